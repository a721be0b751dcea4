//! The images in the cache: completes them, caches desired images in advance, merges the images of a backup,
//! checks images at their sources, and removes unused images.
//!
//! These tasks change the replicated state. They delete no file: [`crate::replicas`] and [`crate::object_store`] do
//! that.

pub(crate) mod attestations;
pub(crate) mod completion;
pub(crate) mod desired;
pub(crate) mod gc;
pub(crate) mod history;
pub(crate) mod merge;
pub(crate) mod regular_checks;
pub(crate) mod stale_tags;
pub(crate) mod versions;
