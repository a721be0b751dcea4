//! Commands about the cluster as a whole.

use minicbor::{Decode, Encode};

use crate::feature_level::FeatureLevel;
use crate::id::{ClusterId, StorageId};

/// Creates the cluster: the first entry of an epoch. Every other command is rejected before it.
///
/// In a cluster that exists, it begins a new epoch with the same state, if it names the same storage, a greater epoch
/// and at least [`FeatureLevel::RECOVERY`]. After that, versions below that level can no longer join the cluster.
///
/// Its outcome is [`Outcome::Initialized`](crate::Outcome::Initialized), also if it is repeated with the same ids.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct InitCluster {
    /// Generated randomly by the node that bootstraps the cluster.
    #[n(0)]
    pub cluster_id: ClusterId,
    /// Greater than the epoch of any earlier cluster of these nodes: the time when the bootstrap began, in milliseconds
    /// since the Unix epoch.
    #[n(1)]
    pub epoch: u64,
    /// Identifies the cluster in all its epochs.
    #[n(2)]
    pub storage_id: StorageId,
    /// The level that the bootstrapping node supports.
    #[n(3)]
    pub feature_level: FeatureLevel,
}

/// Raises the feature level. Rejected while any registered node supports less, or none is registered.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SetFeatureLevel {
    /// The new feature level.
    #[n(0)]
    pub level: FeatureLevel,
}
