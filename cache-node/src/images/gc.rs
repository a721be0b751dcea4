//! Garbage collection: removes the images that nobody uses from the replicated state (ADR 27), provided that their
//! registries still have them (ADR 45). The planner in the crate `retention` decides which images to delete (ADR 52).
//!
//! [`usage_log`] records on each node which images are pulled. The leader's [`collector`] describes all images to the
//! planner in a [`scan`], asks the registries in [`checks`], and deletes images in [`runs`].
//! [`crate::replicas::unneeded`] then reclaims the space on each disk.

mod checks;
pub(crate) mod collector;
mod contents;
#[cfg(test)]
pub(crate) mod fixture;
mod irreplaceable;
pub(crate) mod offers;
pub(crate) mod requests;
mod runs;
mod scan;
pub(crate) mod settings;
pub(crate) mod usage_log;
