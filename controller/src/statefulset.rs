//! The StatefulSet of the cache nodes: tells the nodes their number, replaces lost volumes, and reports their health as
//! events and conditions.

pub(crate) mod availability;
mod conditions;
mod corrupt_disks;
pub(crate) mod failed_install;
pub(crate) mod free_space;
pub(crate) mod lost_volumes;
pub(crate) mod missing_volumes;
mod object_store;
pub(crate) mod observed;
mod problem;
mod replica_progress;
pub(crate) mod scale;
mod scrub_progress;
