//! The binary `kuik-webhook`: reads arguments and configuration, and runs the webhook.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use daemon::admin::Admin;
use daemon::listener;
use daemon::readiness::Readiness;
use daemon::runtime::Failure;
use daemon::shutdown::{Ended, GRACE_DEFAULT, Phase, Shutdown};
use daemon::telemetry;
use kube::Client;
use tokio::net::TcpListener;
use webhook::{Config, Metrics, proxies};

/// Reviews are short and few; each further thread would cost memory.
const THREADS_MAX: usize = 2;

/// A connection is dead if no data arrives for this long while a response is due: an API server ends its own requests
/// after a minute, and watches are renewed more often.
const SILENCE_MAX: Duration = Duration::from_secs(65);

/// Sends the images of new pods through the proxy on their node.
#[derive(Parser)]
#[command(name = "kuik-webhook", version = daemon::version::text())]
struct Arguments {
    /// Configuration file (TOML)
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
}

fn main() -> ExitCode {
    daemon::version::set_commit(option_env!("KUIK_COMMIT"));
    let arguments = Arguments::parse();
    daemon::runtime::run_on(THREADS_MAX, run(arguments))
}

async fn run(arguments: Arguments) -> Result<Ended, Failure> {
    telemetry::init().map_err(Failure::bad_start)?;
    let recorder = telemetry::Metrics::install().map_err(Failure::failed)?;
    let config = Config::load(&arguments.config).map_err(Failure::bad_start)?;
    let shutdown = Shutdown::new();
    shutdown.begin_on_signals().map_err(Failure::failed)?;
    let readiness = Readiness::new(&shutdown);
    recorder.start_upkeep(shutdown.tasks(Phase::Flush));
    let metrics = Metrics::new();
    let admin = listen(config.admin)?;
    Admin::new(readiness.clone(), recorder).start(admin, shutdown.tasks(Phase::Flush));
    let client = connect().await.map_err(Failure::failed)?;
    let gate = readiness.gate("proxies");
    let proxies = proxies::start(
        client.clone(),
        &config.proxy,
        gate,
        metrics.clone(),
        shutdown.tasks(Phase::Work),
    );
    let listener = listen(config.listen)?;
    tracing::info!(address = %config.listen, "listening");
    webhook::start(&config, Some(client), listener, proxies, metrics, &shutdown, &readiness);
    Ok(shutdown.run(GRACE_DEFAULT).await)
}

/// Connects to the API server with the credentials of the pod, or with a kubeconfig.
async fn connect() -> Result<Client, kube::Error> {
    let mut config = kube::Config::infer().await.map_err(kube::Error::InferConfig)?;
    config.read_timeout = Some(SILENCE_MAX);
    // Otherwise the idle time before a request would count towards the timeout.
    config.reset_reader_on_write = true;
    Client::try_from(config)
}

fn listen(address: SocketAddr) -> Result<TcpListener, Failure> {
    listener::open(address).map_err(|error| Failure::failed(format!("listen on {address}: {error}")))
}
