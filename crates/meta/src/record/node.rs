//! Cache nodes.
//!
//! Keys: `nodes` big-endian node id; `node_nonces` the join nonce, big-endian.

use minicbor::{Decode, Encode};

use super::Record;
use crate::family::Family;
use crate::feature_level::FeatureLevel;
use crate::id::{JoinNonce, LogPosition, NodeId};

/// A registered cache node. Never deleted, so its id is never given to another node.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct NodeRecord {
    /// The nonce it joined with.
    #[n(0)]
    pub nonce: JoinNonce,
    /// Addresses of its ports.
    #[n(1)]
    pub addresses: Addresses,
    /// Failure domain it runs in; empty if unknown.
    #[n(2)]
    pub zone: String,
    /// The level that its version supports.
    #[n(3)]
    pub feature_level: FeatureLevel,
    /// How often it started; 0 until its first boot is recorded.
    #[n(4)]
    pub boot_count: u64,
    /// End of its log at its latest boot.
    #[n(5)]
    pub last_log: Option<LogPosition>,
    /// Generations of boots below this one are abandoned: they will never be committed.
    #[n(6)]
    pub abandoned_below: u64,
}

/// Addresses of a node's ports, each as `host:port`.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Addresses {
    /// Address of the OCI registry.
    #[n(0)]
    pub registry: String,
    /// Address for the gRPC requests of peers and the controller.
    #[n(1)]
    pub grpc: String,
    /// Address for health checks, metrics and status.
    #[n(2)]
    pub admin: String,
}

impl Record for NodeRecord {
    const FAMILY: Family = Family::Nodes;
}

impl Record for NodeId {
    const FAMILY: Family = Family::NodeNonces;
}

pub(crate) fn nonce_key(nonce: JoinNonce) -> [u8; 16] {
    nonce.to_key()
}
