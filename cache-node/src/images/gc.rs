//! Garbage collection: removes the images that nobody uses from the replicated state (ADR 27), provided that their
//! registries still have them (ADR 45).
//!
//! [`usage_log`] records on each node which images are pulled. The leader's [`collector`] runs a [`scan`], in which
//! [`expiry`] selects images by their age, and [`candidates`] lines up the images from which [`eviction`] chooses.
//! [`confirmations`] asks the registries about them. The collector then removes them, with the manifests and blobs that
//! only those images needed, and [`crate::replicas::unneeded`] reclaims the space on each disk.

mod answers;
mod candidates;
pub(crate) mod collector;
mod confirmations;
mod contents;
mod eviction;
mod expiry;
#[cfg(test)]
pub(crate) mod fixture;
pub(crate) mod offers;
mod requests;
mod scan;
pub(crate) mod usage_log;
