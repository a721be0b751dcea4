//! `kuik status`: members, leader, lag, replicas and running fills.

use std::time::Duration;

use clap::Args;
use daemon::runtime::{Failure, one_line};
use daemon::shutdown::{Ended, Phase, Shutdown};
use reports::ReportError;
use reports::status::{ClusterStatus, MemberState, Proxies};
use tokio::time::{Instant, sleep};

use crate::args::{ClusterArguments, QueryArguments, duration};
use crate::local::port_owner::PortOwner;
use crate::output::console::Console;
use crate::output::hints;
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
    /// Exit with 3 unless all cache nodes are ok and all proxies are ready, 4 without a quorum or any ready proxy, and 5 if
    /// the cluster does not respond
    #[arg(long)]
    exit_code: bool,
    /// First wait, with a progress bar, until all nodes have their replicas and all blobs are moved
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
    let mut status = match ask(&arguments.query.cluster).await {
        Ok(status) => status,
        Err(error) if arguments.exit_code => {
            eprintln!("error: {}", hints::adapted(&one_line(&error)));
            return Err(Failure::ExitCode(EXIT_NO_RESPONSE));
        }
        Err(error) => return Err(Failure::failed(error)),
    };
    status.lists_all_jobs = arguments.jobs;
    let done = query::print(&status, arguments.query.output)?;
    match exit_code(&status) {
        Some(code) if arguments.exit_code => Err(Failure::ExitCode(code)),
        _ => Ok(done),
    }
}

async fn ask(arguments: &ClusterArguments) -> Result<ClusterStatus, ReportError> {
    let running = RunningCluster::find(arguments).await?;
    let mut status = running.status().await?;
    if let Some((cluster, _)) = running.local() {
        // The nodes do not report their process ids. Both lists are in the order of ordinals.
        for (member, node) in status.nodes.iter_mut().zip(&cluster.nodes) {
            member.pid = PortOwner::of(node.listen.admin.port()).child_pid();
        }
    }
    Ok(status)
}

fn exit_code(status: &ClusterStatus) -> Option<u8> {
    let proxies = status.proxies.as_ref();
    if !status.quorum || proxies.is_some_and(Proxies::are_down) {
        return Some(EXIT_DOWN);
    }
    let are_nodes_ok = status.nodes.iter().all(|node| node.state == MemberState::Ok);
    (!are_nodes_ok || proxies.and_then(Proxies::caveat).is_some()).then_some(EXIT_DEGRADED)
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
