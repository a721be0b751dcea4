//! Sends the request of an administrator's command to the leader of the running cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use daemon::tls::TlsError;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use proto::v1::peer_client::PeerClient;
use raft::{BadAddress, Connect};
use tokio::time::{Instant, sleep};
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

use crate::config::Config;
use crate::node::tls::PeerConnect;

/// Timeout of the requests. The leader may have to commit some log entries.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Requests are repeated for as long as an election may take, such as right after a start.
const ELECTION_MAX: Duration = Duration::from_secs(6);
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub enum LeaderRequestError {
    /// The certificates are invalid.
    #[error("certificates of this node")]
    Tls(#[from] TlsError),
    /// The URL of a peer is invalid.
    #[error("configuration key peers")]
    Address(#[from] BadAddress),
    /// The leader refuses the request.
    #[error("{0}")]
    Refused(String),
    /// There is no leader, or it did not respond.
    #[error(
        "no leader ({}): the cluster needs a quorum, so check kuik status and try again",
        .0.as_deref().unwrap_or("no node is configured")
    )]
    NoLeader(Option<String>),
}

/// Sends a request to all nodes concurrently, as the node of `config`. The leader executes it, and the other nodes
/// return `UNAVAILABLE`.
///
/// # Errors
/// [`LeaderRequestError`] if a node refuses the request, or no leader responds.
pub(crate) async fn ask_leader<T, F>(
    config: &Config,
    send: impl Fn(PeerClient<Channel>) -> F,
) -> Result<T, LeaderRequestError>
where
    F: Future<Output = Result<Response<T>, Status>>,
{
    let (connect, began_at) = (PeerConnect::load(config.tls.clone())?, Instant::now());
    loop {
        match ask_all(config, &connect, &send).await {
            Err(LeaderRequestError::NoLeader(_)) if began_at.elapsed() < ELECTION_MAX => sleep(RETRY_AFTER).await,
            answer => return answer,
        }
    }
}

async fn ask_all<T, F>(
    config: &Config,
    connect: &PeerConnect,
    send: impl Fn(PeerClient<Channel>) -> F,
) -> Result<T, LeaderRequestError>
where
    F: Future<Output = Result<Response<T>, Status>>,
{
    let mut answers = FuturesUnordered::new();
    // Also ask the search addresses, as the leader may be a node that joined later. Most of them have no node, so the
    // error of a configured peer is reported in preference.
    let configured: BTreeSet<&str> = config.peers.iter().map(|peer| peer.grpc_address()).collect();
    for address in config.grpc_addresses() {
        let answer = send(PeerClient::new(connect.channel(address)?));
        answers.push(async move {
            let answer = tokio::time::timeout(REQUEST_TIMEOUT, answer).await;
            let answer = answer.unwrap_or_else(|_| Err(Status::deadline_exceeded("request timed out")));
            (address, answer)
        });
    }
    let (mut reason, mut earlier) = (None, None);
    while let Some((address, answer)) = answers.next().await {
        let status = match answer {
            Ok(reply) => return Ok(reply.into_inner()),
            Err(status) => status,
        };
        let message = format!("{address}: {}", status.message());
        if matches!(status.code(), Code::FailedPrecondition | Code::InvalidArgument) {
            return Err(LeaderRequestError::Refused(message));
        }
        if status.code() == Code::Unimplemented {
            earlier = Some(format!(
                "{address} still runs an earlier version: complete the upgrade first"
            ));
        }
        if reason.is_none() || configured.contains(address) {
            reason = Some(message);
        }
    }
    Err(match earlier {
        Some(earlier) => LeaderRequestError::Refused(earlier),
        None => LeaderRequestError::NoLeader(reason),
    })
}
