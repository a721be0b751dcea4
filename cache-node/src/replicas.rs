//! The replicas of blobs on this node's disk: which ones belong here, and how they are made, checked and deleted.
//!
//! Only [`delete`] deletes a replica. [`extra`] and [`unneeded`] find the candidates.

pub(crate) mod delete;
pub(crate) mod extra;
pub(crate) mod placement;
pub(crate) mod repair;
pub(crate) mod scrub;
#[cfg(test)]
pub(crate) mod simulation;
pub(crate) mod unneeded;
