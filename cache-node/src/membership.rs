//! This node as a member of the cluster: joining, restarting, decommissioning, its ordinal, and the feature level.
//!
//! [`state_machine`] defines the states of a node from its start to its stop, and [`lifecycle`] takes the node through
//! them. The work of each state is in [`catch_up`], [`restart_permit`] and [`decommission`]. On the leader,
//! [`restart_order`] grants the permits. `docs/design/membership.md` has the diagram.

pub(crate) mod catch_up;
pub(crate) mod decommission;
pub(crate) mod feature_level;
pub(crate) mod layout;
pub(crate) mod lifecycle;
pub(crate) mod own_ordinal;
pub(crate) mod restart_order;
pub(crate) mod restart_permit;
pub(crate) mod state_machine;
pub(crate) mod wait;
