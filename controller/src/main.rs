//! The binary `kuik-controller`: parses arguments, reads the configuration and runs the controller.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Parser, Subcommand};
use controller::{Config, ExtendedConfig, ObjectName, PageSettings, SelfTestTargets, StartupTaint, crd};
use daemon::admin::Admin;
use daemon::listener;
use daemon::readiness::Readiness;
use daemon::runtime::Failure;
use daemon::shutdown::{Cause, Ended, GRACE_DEFAULT, Phase, Shutdown};
use daemon::telemetry::{self, Metrics};

/// The controller is idle most of the time, and each thread costs memory.
const THREADS_MAX: usize = 2;

/// Manages certificates, CachedImages and Repositories, and tells the cache nodes which images the cluster uses.
#[derive(Parser)]
#[command(name = "kuik-controller", version = daemon::version::text(), args_conflicts_with_subcommands = true)]
struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    /// Configuration file (TOML)
    #[arg(long, value_name = "FILE", required = true)]
    config: Option<PathBuf>,
    /// Secret of the web page's login; a random password is added if it has none
    #[arg(long, value_name = "NAME")]
    login_secret: Option<String>,
    #[command(flatten)]
    startup_taint: StartupTaint,
    /// Name of this program's pod
    #[arg(long, env = "POD_NAME", default_value = "controller", hide = true)]
    pod: String,
}

#[derive(Subcommand)]
enum Command {
    /// Print the custom resource definitions of CachedImage, Repository, Prefetch and Recall
    Crds {
        /// Include validation rules, which need Kubernetes 1.25 or later
        #[arg(long)]
        rules: bool,
    },
    /// Before an uninstall: delete the webhook configuration, restore the original images of waiting pods, list the other pods
    Cleanup {
        /// Configuration file (TOML)
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
        /// If pods need a proxy to restart, only delete the webhook configuration, name the pods, and exit with 3. A second run continues
        #[arg(long)]
        warn_first: bool,
        /// Key of a taint to remove from all nodes
        #[arg(long, value_name = "KEY")]
        startup_taint: Option<String>,
    },
    /// Check the webhook by a dry run, and that proxies and cache nodes are ready, for `helm test`
    SelfTest(SelfTestArguments),
    /// Serve the web page, behind a login
    Page(PageArguments),
    /// The first container of a prefetch pod: check that the images fit on the node's disk
    #[command(hide = true)]
    PreparePrefetch {
        #[arg(long)]
        bytes: u64,
        #[arg(long)]
        max_percent: u8,
    },
}

#[derive(Args)]
struct SelfTestArguments {
    /// Namespace whose pods are rewritten
    #[arg(long, default_value = "default")]
    namespace: String,
    /// Port of the proxy on this node, which is checked if --proxies is not given
    #[arg(long, default_value_t = 7439)]
    proxy_port: u16,
    /// DaemonSet of the proxies, all of which must be ready
    #[arg(long, value_name = "NAMESPACE/NAME")]
    proxies: Option<ObjectName>,
    /// StatefulSet of the cache nodes, all of which must be ready
    #[arg(long, value_name = "NAMESPACE/NAME")]
    cache_nodes: Option<ObjectName>,
    /// Admin ports of the cache nodes, which must have a quorum
    #[arg(long, value_name = "HOST:PORT")]
    cache_status: Option<String>,
    /// Do not check the webhook, which rewrites no pods in mirror mode
    #[arg(long)]
    no_webhook: bool,
    /// Admin port of this node's proxy, which must be the mirror of the container runtime
    #[arg(long, value_name = "PORT", requires = "node_address")]
    mirror_report_port: Option<u16>,
    /// Address of this node
    #[arg(long, value_name = "IP")]
    node_address: Option<IpAddr>,
}

#[derive(Args)]
struct PageArguments {
    /// Address of the page, without TLS
    #[arg(long, value_name = "ADDRESS", default_value = "0.0.0.0:80")]
    listen: SocketAddr,
    /// Address of /livez, /readyz and /metrics
    #[arg(long, value_name = "ADDRESS", default_value = "0.0.0.0:8080")]
    admin: SocketAddr,
    /// Directory with the files `username` and `password`, which may change at any time
    #[arg(long, value_name = "DIR")]
    login_dir: PathBuf,
    /// StatefulSet of the cache nodes; its headless Service is NAME-peers
    #[arg(long, value_name = "NAMESPACE/NAME")]
    cache_nodes: ObjectName,
}

fn main() -> ExitCode {
    daemon::version::set_commit(option_env!("KUIK_COMMIT"));
    let arguments = Arguments::parse();
    match (arguments.command, arguments.config) {
        (Some(Command::Crds { rules }), _) => print_definitions(rules),
        (
            Some(Command::Cleanup {
                config,
                warn_first,
                startup_taint,
            }),
            _,
        ) => daemon::runtime::run_on(THREADS_MAX, clean_up(config, warn_first, startup_taint)),
        (Some(Command::SelfTest(arguments)), _) => daemon::runtime::run_on(THREADS_MAX, self_test(arguments)),
        (Some(Command::Page(arguments)), _) => daemon::runtime::run_on(THREADS_MAX, serve_page(arguments)),
        (Some(Command::PreparePrefetch { bytes, max_percent }), _) => prepare_prefetch(bytes, max_percent),
        (None, Some(config)) => daemon::runtime::run_on(
            THREADS_MAX,
            run(config, arguments.login_secret, arguments.startup_taint, arguments.pod),
        ),
        (None, None) => unreachable!("clap requires --config without a subcommand"),
    }
}

fn print_definitions(rules: bool) -> ExitCode {
    match crd::print(rules) {
        Ok(text) => {
            print!("{text}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

fn prepare_prefetch(bytes: u64, max_percent: u8) -> ExitCode {
    match controller::prepare_prefetch(bytes, max_percent) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(controller::EXIT_NO_ROOM),
        Err(error) => {
            eprintln!("error: prepare the prefetch pod: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn run(
    path: PathBuf,
    login_secret: Option<String>,
    startup_taint: StartupTaint,
    pod: String,
) -> Result<Ended, Failure> {
    telemetry::init().map_err(Failure::bad_start)?;
    let config = Config {
        login_secret,
        ..Config::load(&path).map_err(Failure::bad_start)?
    };
    let (shutdown, readiness) = start_admin(config.admin)?;
    let client = controller::connect().await.map_err(Failure::failed)?;
    let mut config = ExtendedConfig::from(config);
    config.startup_taint = startup_taint;
    controller::start_extended(config, client, &identity(&pod), &shutdown, &readiness);
    Ok(shutdown.run(GRACE_DEFAULT).await)
}

async fn serve_page(arguments: PageArguments) -> Result<Ended, Failure> {
    telemetry::init().map_err(Failure::bad_start)?;
    let listener = listener::open(arguments.listen).map_err(Failure::failed)?;
    let client = controller::connect().await.map_err(Failure::failed)?;
    let (shutdown, readiness) = start_admin(arguments.admin)?;
    let settings = PageSettings {
        cache_nodes: arguments.cache_nodes,
        login_dir: arguments.login_dir,
    };
    controller::start_page(settings, listener, client, &readiness, shutdown.tasks(Phase::Serve));
    Ok(shutdown.run(GRACE_DEFAULT).await)
}

/// Starts what both servers have: metrics, the admin port, and the shutdown on a signal.
fn start_admin(address: SocketAddr) -> Result<(Shutdown, Readiness), Failure> {
    let metrics = Metrics::install().map_err(Failure::failed)?;
    let shutdown = Shutdown::new();
    shutdown.begin_on_signals().map_err(Failure::failed)?;
    let readiness = Readiness::new(&shutdown);
    metrics.start_upkeep(shutdown.tasks(Phase::Flush));
    daemon::heap::start_trimming(shutdown.tasks(Phase::Flush));
    let listener = listener::open(address).map_err(Failure::failed)?;
    Admin::new(readiness.clone(), metrics).start(listener, shutdown.tasks(Phase::Flush));
    Ok((shutdown, readiness))
}

async fn clean_up(path: PathBuf, warn_first: bool, taint: Option<String>) -> Result<Ended, Failure> {
    telemetry::init().map_err(Failure::bad_start)?;
    let config = Config::load(&path).map_err(Failure::bad_start)?;
    let client = controller::connect().await.map_err(Failure::failed)?;
    if warn_first {
        let warning = controller::warn_before_cleanup(&client, &config).await;
        if let Some(warning) = warning.map_err(Failure::failed)? {
            println!("{warning}");
            return Err(Failure::ExitCode(3));
        }
    }
    let mut config = ExtendedConfig::from(config);
    config.startup_taint.key = taint;
    let cleanup = controller::clean_up_extended(&client, &config)
        .await
        .map_err(Failure::failed)?;
    if let Some(key) = &config.startup_taint.key {
        println!("from now on, nothing removes the taint {key} from new nodes: take it out of the node pools");
    }
    for pod in &cleanup.restored {
        println!("pod {pod}: original images restored");
    }
    for pod in &cleanup.running {
        println!(
            "pod {pod}: still runs from images named through the proxy; make sure that the registries have these images, then recreate the pod"
        );
    }
    for failure in &cleanup.failures {
        println!("not done: {failure}");
    }
    if cleanup.n_failures > cleanup.failures.len() {
        println!("not done: {} in total", cleanup.n_failures);
    }
    let cause = Cause::Requested("cleaned up");
    Ok(Ended {
        cause,
        still_running: Vec::new(),
    })
}

async fn self_test(arguments: SelfTestArguments) -> Result<Ended, Failure> {
    let namespace = arguments.namespace;
    let targets = SelfTestTargets {
        cache_nodes: arguments.cache_nodes,
        proxies: arguments.proxies,
        proxy_port: arguments.proxy_port,
        cache_status: arguments.cache_status,
        skips_webhook: arguments.no_webhook,
        mirror_report: arguments
            .node_address
            .zip(arguments.mirror_report_port)
            .map(SocketAddr::from),
    };
    telemetry::init().map_err(Failure::bad_start)?;
    let client = controller::connect().await.map_err(Failure::failed)?;
    let cache_status = targets.cache_status.clone();
    let result = controller::self_test(&client, &namespace, &targets).await;
    let report = result.map_err(Failure::failed)?;
    if !targets.skips_webhook {
        println!("the webhook answers for namespace {namespace}");
    }
    match targets.proxies {
        Some(_) => println!("all proxies are ready"),
        None => println!("the proxy answers at localhost:{}", targets.proxy_port),
    }
    if targets.cache_nodes.is_some() {
        println!("all cache nodes are ready");
    }
    match (report.failure_tolerance, &cache_status) {
        (Some(losses), _) => println!("the cache has a quorum; cache nodes that can still fail: {losses}"),
        (None, Some(address)) => {
            println!("quorum not checked: no cache node responds at {address}, perhaps because of a network policy");
        }
        (None, None) => {}
    }
    match (report.is_mirror_used, targets.mirror_report) {
        (Some(true), _) => println!("the container runtime of this node uses kuik as its mirror"),
        (Some(false), _) => println!("this node has not pulled through its mirror yet: run kubectl kuik preflight"),
        (None, Some(address)) => println!("mirror not checked: the proxy does not respond at {address}"),
        (None, None) => {}
    }
    Ok(Ended {
        cause: Cause::Requested("tested"),
        still_running: Vec::new(),
    })
}

/// Returns a new identity for each process, so that a restarted container does not mistake its predecessor's lease for
/// its own.
fn identity(pod: &str) -> String {
    format!(
        "{pod}-{}-{}",
        std::process::id(),
        jiff::Timestamp::now().as_millisecond()
    )
}
