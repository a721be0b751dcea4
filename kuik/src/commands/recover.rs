//! `kuik recover`: shows why a cluster has no quorum, and recovers it without the lost disks.
//!
//! The cluster accepts this request only from a cache node. So this command runs the cache node's `recover` subcommand
//! where a node runs.

use std::process::Stdio;

use admin_commands::{AdminCommand, Recover};
use daemon::runtime::Failure;
use daemon::shutdown::Ended;
use proto::report::NodeStatus;
use reports::Answer;

use crate::args::ClusterArguments;
use crate::target::node_command;
use crate::target::query::{self, RunningCluster};

pub(crate) async fn run(mut arguments: Recover<ClusterArguments>) -> Result<Ended, Failure> {
    let node = running_node(&arguments.target).await?;
    arguments.lost = ordinals(&arguments.lost);
    let command = AdminCommand::Recover(arguments);
    let streams = (Stdio::null(), Stdio::inherit());
    node_command::run(command.target(), &node, &command.command_line(), streams).await?;
    Ok(query::done())
}

/// Returns the value for the cache node's `--lost`. Users may give ordinals, or the names that `kuik status` shows.
fn ordinals(nodes: &[String]) -> Vec<String> {
    let ordinals = nodes.iter().map(|node| {
        let ordinal = node.rsplit_once('-').map(|(_, ordinal)| ordinal);
        ordinal.filter(|ordinal| ordinal.parse::<u32>().is_ok()).unwrap_or(node)
    });
    ordinals.map(str::to_owned).collect()
}

/// Returns a node that responds, whether or not it has joined the cluster.
async fn running_node(arguments: &ClusterArguments) -> Result<String, Failure> {
    let cluster = RunningCluster::find(arguments).await.map_err(Failure::failed)?;
    let answers = cluster.ask("/status").await.map_err(Failure::failed)?;
    Ok(choose(&answers).expect("an error if no node responds").to_owned())
}

/// Prefers a node that has a quorum. A node without one may only be partitioned, and would recover a working cluster.
fn choose(answers: &[Answer<NodeStatus>]) -> Option<&str> {
    let has_quorum = |answer: &&Answer<NodeStatus>| answer.result.as_ref().is_ok_and(NodeStatus::has_quorum);
    let with_quorum = answers.iter().find(has_quorum);
    let running = with_quorum.or_else(|| answers.iter().find(|answer| answer.is_reachable()));
    running.map(|answer| answer.node.as_str())
}

#[cfg(test)]
mod tests {
    use proto::report::NO_QUORUM;
    use reports::client::RequestError;
    use testkit::node_status;

    use super::*;

    #[test]
    fn lost_nodes_may_be_given_by_name() {
        let nodes = ["0", "node-1", "kuik-registry-12", "cache-3:7443"].map(str::to_owned);
        assert_eq!(ordinals(&nodes), ["0", "1", "12", "cache-3:7443"]);
    }

    #[test]
    fn node_with_a_quorum_is_asked_first() {
        let mut answers: Vec<_> = (0..3)
            .map(|ordinal| Answer {
                node: format!("node-{ordinal}"),
                result: Ok(node_status(ordinal)),
            })
            .collect();
        answers[0].result = Err(RequestError::Unreachable("down".to_owned()));
        answers[1].result.as_mut().unwrap().degraded = vec![NO_QUORUM.to_owned()];
        assert_eq!(choose(&answers), Some("node-2"));
        answers.pop();
        assert_eq!(choose(&answers), Some("node-1"));
        answers.pop();
        assert_eq!(choose(&answers), None);
    }
}
