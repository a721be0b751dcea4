//! Garbage collection: removes the images that nobody uses from the replicated state (ADR 27).
//!
//! [`usage_log`] records on each node which images are pulled. The leader's [`collector`] removes the images that [`expiry`] and
//! [`eviction`] select, with the manifests and blobs that only those images needed. [`crate::replicas::unneeded`] then reclaims
//! the space on each disk.

pub(crate) mod collector;
mod eviction;
mod expiry;
#[cfg(test)]
pub(crate) mod fixture;
mod requests;
pub(crate) mod usage_log;
