//! The cluster and node id that a disk belongs to. Stored apart from the log, because they are needed before the log
//! is.

use std::io;
use std::sync::{Arc, Mutex, PoisonError};

use meta::{ClusterId, JoinNonce, NodeId};

use super::next_epoch::NextEpoch;

/// The cluster of a node, and its id there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Member {
    /// Id of the cluster.
    pub cluster: ClusterId,
    /// Id of the node in that cluster.
    pub node: NodeId,
    /// The epoch that this node is bootstrapping. `None` once the bootstrap is done, and on nodes that joined.
    pub bootstrapping: Option<u64>,
}

/// Identifies a disk; written before anything else.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// Generated randomly when the disk was empty.
    pub nonce: JoinNonce,
    /// How many times a node has started on this disk, including this start.
    pub boot_count: u64,
    /// Set once the node has an id.
    pub member: Option<Member>,
}

/// Stores the identity of one node.
///
/// An implementation must guarantee that an identity is durable when `store` returns, and that no other process uses
/// the same storage.
pub trait IdentityStore: Send + Sync + 'static {
    /// Returns the identity that was stored last; `None` on an empty disk.
    fn load(&self) -> io::Result<Option<Identity>>;
    /// Replaces the stored identity.
    fn store(&self, identity: &Identity) -> io::Result<()>;
    /// Makes this node bootstrap the epoch `next` when it restarts.
    ///
    /// # Errors
    /// If the storage cannot do that.
    fn plan_epoch(&self, next: &NextEpoch) -> io::Result<()> {
        let _ = next;
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// An identity in memory. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct MemoryIdentity(Arc<Mutex<Option<Identity>>>);

impl IdentityStore for MemoryIdentity {
    fn load(&self) -> io::Result<Option<Identity>> {
        Ok(self.0.lock().unwrap_or_else(PoisonError::into_inner).clone())
    }

    fn store(&self, identity: &Identity) -> io::Result<()> {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(identity.clone());
        Ok(())
    }
}
