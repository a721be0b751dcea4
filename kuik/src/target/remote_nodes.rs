//! The cache nodes of `--admin`. Their admin ports have reports, but change nothing.

use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;

use async_trait::async_trait;
use clap::Arg;
use proto::report::NodeStatus;
use reports::client::RequestError;
use reports::{Cluster, Node, Nodes, ReportError};

struct RemoteNodes(Vec<Node>);

/// Lets a command that only reads take `--admin`.
pub(crate) fn allow(admin: Arg) -> Arg {
    admin.hide(false).value_parser(resolve)
}

/// A name that does not resolve counts as a node that is down.
fn resolve(text: &str) -> Result<Node, &'static str> {
    let name = text
        .trim()
        .trim_start_matches("http://")
        .trim_end_matches('/')
        .to_owned();
    if name.contains(['/', '@'])
        || name
            .rsplit_once(':')
            .is_none_or(|(_, port)| port.parse::<u16>().is_err())
    {
        return Err("write the admin port of a cache node, which has no TLS, as in cache-0.corp:7443");
    }
    let address = name
        .to_socket_addrs()
        .ok()
        .and_then(|all| all.min_by_key(SocketAddr::is_ipv6));
    let admin = address.ok_or_else(|| RequestError::Unreachable("its name does not resolve".to_owned()));
    Ok(Node { name, admin })
}

/// Refuses a part of a cluster, whose reports would show neither its quorum nor its replicas.
pub(super) async fn open(nodes: Vec<Node>) -> Result<Cluster, ReportError> {
    let cluster = Cluster::on_machine(Arc::new(RemoteNodes(nodes)));
    let answers = cluster.ask::<NodeStatus>("/status").await?;
    for (ordinal, answer) in (0..).zip(&answers) {
        if let Ok(status) = &answer.result
            && (status.ordinal != ordinal || status.voters.len() > answers.len())
        {
            return Err(ReportError::new(format!(
                "--admin needs all cache nodes, in the order of their ordinals and separated by commas: {} has ordinal {} in a cluster of {}",
                answer.node,
                status.ordinal,
                status.voters.len() + status.learners.len()
            )));
        }
    }
    Ok(cluster)
}

#[async_trait]
impl Nodes for RemoteNodes {
    async fn list(&self) -> Result<Vec<Node>, ReportError> {
        Ok(self.0.clone())
    }

    fn name(&self) -> String {
        self.0.first().map(|node| node.name.clone()).unwrap_or_default()
    }

    fn none_responds(&self, reason: RequestError) -> ReportError {
        ReportError::new(format!(
            "no cache node responds ({reason}): --admin takes the addresses of their listen.admin"
        ))
    }
}
