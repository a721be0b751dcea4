//! The binary `kuik-proxy`: reads arguments and configuration, and runs the proxy.
//!
//! It uses the system's allocator, since mimalloc nearly doubles the memory of an idle server.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use clap::{Parser, Subcommand};
use daemon::admin::{Admin, AdminError};
use daemon::readiness::Readiness;
use daemon::runtime::{Failure, one_line};
use daemon::shutdown::{Ended, Phase, Shutdown};
use daemon::telemetry::{self, Metrics};
use proxy::mirror_files::{self, MirrorSettings};
use proxy::{BoundSocket, Config, Proxy, StartError, bind_all, check};

/// Maximum number of threads. Four fill the network of most nodes, and each further one costs memory on every node of a
/// cluster.
const THREADS_MAX: usize = 4;

/// Time for the rest of the shutdown, after the time for answers in flight.
const AFTER_DRAIN: Duration = Duration::from_secs(10);

/// The proxy that container runtimes pull through: from the cache nodes first, and from the source registry if they
/// cannot help.
#[derive(Parser)]
#[command(
    name = "kuik-proxy",
    version = daemon::version::text(),
    args_conflicts_with_subcommands = true,
    subcommand_negates_reqs = true
)]
struct Arguments {
    /// Configuration file (TOML)
    #[arg(long, value_name = "FILE", required = true)]
    config: Option<PathBuf>,
    /// Exit when standard input ends, because the process that started this one has died
    #[arg(long)]
    exit_with_stdin: bool,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Subcommand)]
enum Command {
    /// Checks whether the running proxy is ready; exits with 0 if it is
    Check {
        /// Configuration file of the proxy, which has the key `check_socket`
        #[arg(long, value_name = "FILE", required_unless_present = "socket")]
        config: Option<PathBuf>,
        /// Check socket of the proxy
        #[arg(long, value_name = "PATH")]
        socket: Option<PathBuf>,
    },
    /// Points the container runtime at the running proxy while that is healthy, and undoes this at the end
    Mirror(MirrorSettings),
}

fn main() -> ExitCode {
    daemon::version::set_commit(option_env!("KUIK_COMMIT"));
    let arguments = Arguments::parse();
    match (arguments.command, arguments.config) {
        (Some(Command::Check { config, socket }), _) => check(config.as_deref(), socket),
        (Some(Command::Mirror(settings)), _) => daemon::runtime::run_on(1, keep_mirror_files(settings)),
        (None, config) => {
            let config = config.unwrap_or_default();
            daemon::runtime::run_on(n_threads(), run(config, arguments.exit_with_stdin))
        }
    }
}

/// Returns the number of threads: one for every two cores. The container runtime needs more CPU time for each byte than the
/// proxy does, and threads that share a pull spend a fifth of their time on waking each other.
fn n_threads() -> usize {
    let n_cores = std::thread::available_parallelism().map_or(1, usize::from);
    n_cores.div_ceil(2).min(THREADS_MAX)
}

fn check(config: Option<&Path>, socket: Option<PathBuf>) -> ExitCode {
    let socket = socket.map_or_else(|| Config::load_check_socket(config.unwrap_or(Path::new(""))), Ok);
    let answer = socket
        .map_err(Failure::bad_start)
        .and_then(|socket| check::query(&socket).map_err(Failure::failed));
    match answer {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {}", one_line(&error));
            ExitCode::FAILURE
        }
    }
}

async fn keep_mirror_files(settings: MirrorSettings) -> Result<Ended, Failure> {
    telemetry::init().map_err(Failure::bad_start)?;
    let shutdown = Shutdown::new();
    shutdown.begin_on_signals().map_err(Failure::failed)?;
    mirror_files::start(settings, shutdown.tasks(Phase::Work));
    Ok(shutdown.run(AFTER_DRAIN).await)
}

async fn run(config: PathBuf, exit_with_stdin: bool) -> Result<Ended, Failure> {
    telemetry::init().map_err(Failure::bad_start)?;
    let metrics = Metrics::install().map_err(Failure::failed)?;
    let config = Config::load(&config).map_err(Failure::bad_start)?;
    let shutdown = Shutdown::new();
    shutdown.begin_on_signals().map_err(Failure::failed)?;
    if exit_with_stdin {
        shutdown.begin_when_stdin_ends().map_err(Failure::failed)?;
    }
    let readiness = Readiness::new(&shutdown);
    // The admin port answers before anything else does. `start` opens this gate once the proxy listens.
    readiness.gate("proxy");
    metrics.start_upkeep(shutdown.tasks(Phase::Flush));
    daemon::heap::start_trimming(shutdown.tasks(Phase::Flush));
    let started = Arc::new(OnceLock::<Proxy>::new());
    if let Some(address) = config.admin {
        let listener = BoundSocket::bind(address, config.reuse_port).and_then(BoundSocket::listen);
        let listener = listener.map_err(Failure::failed)?;
        // If two proxies share the port, scrapes must not alternate between the old proxy and the new one.
        let phase = if config.reuse_port { Phase::Serve } else { Phase::Flush };
        let started = Arc::clone(&started);
        let mirror_report = move |_| {
            let report = started.get().map(Proxy::mirror_report);
            std::future::ready(report.ok_or_else(|| AdminError::Unavailable("the proxy is starting".to_owned())))
        };
        let admin = Admin::new(readiness.clone(), metrics).json(proto::mirror::REPORT_PATH, mirror_report);
        admin.start(listener, shutdown.tasks(phase));
    }
    if let Some(socket) = &config.check_socket {
        check::serve(socket, readiness.clone(), &shutdown).map_err(Failure::failed)?;
    }
    let sockets = bind_all(&config.listen, config.reuse_port).map_err(Failure::failed)?;
    let grace = config.drain + AFTER_DRAIN;
    let proxy = proxy::start(config, sockets, &shutdown, &readiness).map_err(|error| match error {
        StartError::Listen(error) => Failure::failed(error),
        error => Failure::bad_start(error),
    })?;
    tracing::info!(addresses = ?proxy.addresses(), "listening");
    started.set(proxy).ok();
    Ok(shutdown.run(grace).await)
}
