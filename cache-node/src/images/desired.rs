//! Caches desired images (images with a CachedImage or a pin) in advance, even if no client pulls them.
//!
//! The owner of an image's name fetches the manifests for every wanted platform, and leaves the blobs to completion
//! ([`filler`]). Every node computes the status of each image ([`state`]) and streams changes to watchers
//! ([`status_log`]).

mod assess;
pub(crate) mod bootstrap;
pub(crate) mod filler;
mod images;
mod noted_reads;
pub(crate) mod observer;
pub(crate) mod platforms;
mod recorded;
mod replica_count;
pub(crate) mod state;
mod status_inputs;
pub(crate) mod status_log;
