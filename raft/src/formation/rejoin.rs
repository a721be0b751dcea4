//! Lets the node of a lost disk join its cluster again as a new node.
//!
//! The other nodes first commit the registration of the new node. That proves that they have a quorum without this
//! node, so nothing that exists only on this disk is removed.

use std::sync::Arc;
use std::time::Duration;

use meta::{ClusterId, JoinNonce};

use super::plan::{members, replacement};
use super::{Dependencies, Joiner, POLL_INTERVAL, probe};
use crate::config::Config;
use crate::disk::data_dir::DataDir;
use crate::disk::identity::{Identity, IdentityStore, Member};
use crate::disk::replacement::REPLACED_AGAIN_AFTER;
use crate::network::connect::Peers;

/// How long the other nodes may take to register the new node: longer than an election.
const REGISTRATION_DEADLINE: Duration = Duration::from_secs(20);

/// Why the node of a lost disk cannot join its cluster again automatically.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RejoinError {
    /// The disk has never belonged to a cluster.
    #[error("the disk belongs to no cluster")]
    NoCluster,
    /// The other nodes cannot register a new node, or there are no other nodes.
    #[error("the other nodes of the cluster have no quorum, or none responds")]
    NoQuorum,
    /// The disk was lost a short time ago.
    #[error("this disk was already lost in the last 24 hours and is probably faulty: replace it")]
    LostAgain,
    /// The disk failed.
    #[error("replace the identity of this node")]
    Disk(#[from] std::io::Error),
}

/// Replaces the identity, the log and the state on a disk that counts as lost for `reason`. The node that then starts
/// on it joins the same cluster with a new id and takes over the vote of the old id. Blobs stay.
///
/// # Errors
/// [`RejoinError`]. The disk is then as it was, except after [`RejoinError::Disk`].
pub(crate) async fn rejoin(
    config: &Config,
    dependencies: &Dependencies,
    directory: &DataDir,
    reason: &str,
) -> Result<(), RejoinError> {
    let now_ms = dependencies.clock.now_ms();
    let lost = directory.lost_disk()?;
    let successor = lost.successor.as_ref().and_then(|cluster| cluster.parse().ok());
    // A time in the future was set by a wrong clock.
    let last = lost.replaced_at_ms.and_then(|at_ms| now_ms.checked_sub(at_ms));
    if let Some(ago) = last.map(Duration::from_millis)
        && ago < REPLACED_AGAIN_AFTER
        && successor.is_none()
    {
        return Err(RejoinError::LostAgain);
    }
    let member = directory.load()?.and_then(|identity| identity.member);
    let cluster = successor.unwrap_or(member.ok_or(RejoinError::NoCluster)?.cluster);
    let joiner = Joiner {
        config: config.clone(),
        identity: Identity {
            nonce: JoinNonce::new(dependencies.entropy.draw()),
            boot_count: 0,
            member: None,
        },
        peers: Arc::new(Peers::new(Arc::clone(&dependencies.connect))),
    };
    let registration = tokio::time::timeout(REGISTRATION_DEADLINE, register(&joiner, cluster));
    let member = registration.await.map_err(|_| RejoinError::NoQuorum)?;
    let identity = Identity {
        member: Some(member),
        ..joiner.identity
    };
    directory.replace_identity(&identity, reason, now_ms)?;
    tracing::warn!(reason, node = %member.node, "disk lost, joining the cluster again as a new node");
    Ok(())
}

/// Gets an id from the members of `cluster`, however long it takes.
async fn register(joiner: &Joiner, cluster: ClusterId) -> Member {
    loop {
        let peers = probe::all(&joiner.peers, &joiner.config.searched_addresses(None)).await;
        // The disk may belong to an epoch that is over.
        let cluster = replacement(cluster, &peers).unwrap_or(cluster);
        let members = members(&peers).filter(|(_, peer)| peer.cluster == cluster);
        let members: Vec<String> = members.map(|(address, _)| address.clone()).collect();
        if let Ok(node) = joiner.request_id(&members).await {
            return Member {
                cluster,
                node,
                bootstrapping: None,
            };
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
