//! This node as a member of the cluster: its ordinal, the feature level, the order of restarts, and decommissioning.
//!
//! `docs/design/membership.md` has the diagram of a cache node's life.

pub(crate) mod decommission;
pub(crate) mod feature_level;
pub(crate) mod layout;
pub(crate) mod new_disk;
pub(crate) mod own_ordinal;
pub(crate) mod restart_order;
pub(crate) mod restart_permit;
pub(crate) mod wait;
