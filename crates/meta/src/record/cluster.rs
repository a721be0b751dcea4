//! The cluster: its identity, and the counters of the log.
//!
//! Key: empty; there is only one record.

use minicbor::{Decode, Encode};

use super::{ObjectStoreRecord, Record};
use crate::family::Family;
use crate::feature_level::FeatureLevel;
use crate::id::{ClusterId, NodeId, RepositoryId, StorageId};

/// Identity and counters of the cluster. Absent until the cluster is created.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ClusterRecord {
    /// Generated randomly when the cluster was created.
    #[n(0)]
    pub cluster_id: ClusterId,
    /// Number of the cluster's incarnation: greater after each creation, and after each recovery from a lost quorum.
    #[n(1)]
    pub epoch: u64,
    /// Identifies the cluster in all its epochs.
    #[n(2)]
    pub storage_id: StorageId,
    /// The level that every node is known to support.
    #[n(3)]
    pub feature_level: FeatureLevel,
    /// The leader's time at the last entry, in milliseconds since the Unix epoch. Below [`FeatureLevel::KEEPING`] it
    /// never goes back.
    #[n(4)]
    pub logical_now_ms: u64,
    /// Id of the next node to register.
    #[n(5)]
    pub next_node_id: NodeId,
    /// Id of the next repository to be named.
    #[n(6)]
    pub next_repository_id: RepositoryId,
    /// How often any tag changed the digest it serves. Its value at a tag's latest change is that tag's monotonic
    /// token.
    #[n(7)]
    pub serving_changes: u64,
    /// How many requests were remembered so far. Determines which one is forgotten next.
    #[n(8)]
    pub requests_remembered: u64,
    /// `None` if the cluster has never been told to use an object store.
    #[n(9)]
    pub object_store: Option<ObjectStoreRecord>,
    /// Since when a claim gives access only to content of public repositories, in logical milliseconds. `None` until the
    /// cluster has both [`FeatureLevel::PROOFS`] and a private repository.
    #[n(10)]
    pub proofs_since_ms: Option<u64>,
    /// The ids of the saved states in the object store that this state contains. The last id is that of its own latest save.
    #[n(11)]
    pub saves: Option<Vec<u64>>,
}

impl ClusterRecord {
    pub(crate) const KEY: &[u8] = b"";

    /// Returns the id of the saved state that has this record. Saves of older versions have none, so their id is
    /// derived from other fields.
    pub fn save_id(&self) -> u64 {
        let own = self.saves.iter().flatten().next_back();
        own.copied()
            .unwrap_or(self.epoch.rotate_left(24) ^ self.requests_remembered)
    }

    /// Whether this state descends from the `saved` one, or has merged it.
    pub fn contains(&self, saved: &Self) -> bool {
        let is_own_past = self.cluster_id == saved.cluster_id && self.requests_remembered >= saved.requests_remembered;
        self.saves.iter().flatten().any(|id| *id == saved.save_id()) || (saved.saves.is_none() && is_own_past)
    }
}

impl Record for ClusterRecord {
    const FAMILY: Family = Family::Cluster;
}
