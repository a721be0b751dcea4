//! `kuik status`: whether the cache is healthy and protects its clients, and the state of each cache node.

use std::time::Duration;

use clap::Args;
use daemon::runtime::{Failure, one_line};
use daemon::shutdown::{Ended, Phase, Shutdown};
use reports::ReportError;
use reports::overview::Overview;
use reports::status::ClusterStatus;
use tokio::time::{Instant, sleep};

use crate::args::{ClusterArguments, Output, QueryArguments, duration};
use crate::local::port_owner::PortOwner;
use crate::output::console::Console;
use crate::output::hints;
use crate::target::components;
use crate::target::query::{self, RunningCluster};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The nodes begin their work within a second or two of a change, so an empty backlog counts only after this long.
const SETTLED_AFTER: Duration = Duration::from_secs(4);
/// The codes of `--exit-code`. 1 and 2 mean the same as for all commands.
const EXIT_DEGRADED: u8 = 3;
const EXIT_DOWN: u8 = 4;
const EXIT_NO_RESPONSE: u8 = 5;

/// The arguments of `kuik status`.
#[derive(Debug, Args)]
pub(crate) struct StatusArguments {
    #[command(flatten)]
    query: QueryArguments,
    /// List all background jobs of the cache nodes, not only the failing jobs
    #[arg(long)]
    jobs: bool,
    /// Exit with 3 if a cache node is not ok or a proxy is not ready, with 4 if there is no quorum or no ready proxy at
    /// all, and with 5 if no cache node responds
    #[arg(long)]
    exit_code: bool,
    /// First wait until the cache has finished copying blobs, as it does after a resize or a lost disk
    #[arg(long)]
    wait: bool,
    /// How long --wait waits, such as 90s or 2h
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = duration, requires = "wait")]
    timeout: Duration,
}

pub(crate) async fn run(arguments: StatusArguments) -> Result<Ended, Failure> {
    if arguments.wait {
        wait_until_settled(&arguments.query.cluster, arguments.timeout).await?;
    }
    let (status, overview) = match ask(&arguments).await {
        Ok(found) => found,
        Err(error) if arguments.exit_code => {
            eprintln!("error: {}", hints::adapted(&one_line(&error)));
            return Err(Failure::ExitCode(EXIT_NO_RESPONSE));
        }
        Err(error) => return Err(Failure::failed(error)),
    };
    let done = match overview {
        Some(overview) => query::print_text(&overview, arguments.query.output)?,
        None => query::print(&status, arguments.query.output)?,
    };
    match arguments.exit_code {
        true if status.is_down() => Err(Failure::ExitCode(EXIT_DOWN)),
        true if status.is_degraded() => Err(Failure::ExitCode(EXIT_DEGRADED)),
        _ => Ok(done),
    }
}

/// Returns the status. Only people get the overview, for which all images must be listed.
async fn ask(arguments: &StatusArguments) -> Result<(ClusterStatus, Option<Overview>), ReportError> {
    let running = RunningCluster::find(&arguments.query.cluster).await?;
    if arguments.query.output == Output::Json {
        let mut status = running.status().await?;
        add_process_ids(&mut status, &running);
        return Ok((status, None));
    }
    let other_components = async {
        match running.installation() {
            Some(installation) => components::check(&arguments.query.cluster, &installation).await,
            None => components::Problems::default(),
        }
    };
    let (overview, problems) = tokio::join!(Overview::fetch(&running), other_components);
    let mut overview = overview?;
    overview.status.warnings.extend(problems.warnings);
    overview.is_bypassed = problems.is_bypassed;
    add_process_ids(&mut overview.status, &running);
    overview.status.lists_all_jobs = arguments.jobs;
    Ok((overview.status.clone(), Some(overview)))
}

fn add_process_ids(status: &mut ClusterStatus, running: &RunningCluster) {
    if let Some((cluster, _)) = running.local() {
        // The nodes do not report their process ids. Both lists are in the order of ordinals.
        for (member, node) in status.nodes.iter_mut().zip(&cluster.nodes) {
            member.pid = PortOwner::of(node.listen.admin.port()).child_pid();
        }
    }
}

/// Shows the progress of the cluster's backlog until there is none.
pub(crate) async fn wait_until_settled(arguments: &ClusterArguments, time_max: Duration) -> Result<(), Failure> {
    let shutdown = Shutdown::new();
    let following = RunningCluster::follow(arguments, shutdown.tasks(Phase::Work));
    let (running, console) = (following.await.map_err(Failure::failed)?, Console::new());
    let (began_at, mut busy_at) = (Instant::now(), Instant::now());
    let result = loop {
        let status = running.status().await;
        let (work, left, detail) = match status.map(|status| status.backlog) {
            Ok(None) if busy_at.elapsed() >= SETTLED_AFTER => break Ok(()),
            Ok(None) => {
                console.awaiting("checking that nothing is left");
                sleep(POLL_INTERVAL).await;
                continue;
            }
            Ok(Some(backlog)) => (backlog.work, backlog.left, backlog.detail),
            Err(error) => ("waiting for nodes", 0, error.to_string()),
        };
        if began_at.elapsed() >= time_max {
            break Err(Failure::failed(format!("timed out while {work}: {detail}")));
        }
        console.counting_down(work, left, &detail);
        busy_at = Instant::now();
        sleep(POLL_INTERVAL).await;
    };
    console.clear_spinner();
    shutdown.abort();
    result
}
