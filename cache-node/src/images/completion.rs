//! Completes images: fetches every blob of the requested manifests in the background, and records complete images.
//!
//! Container runtimes skip layers they already have, so their requests alone may never complete an image. The owner of
//! a manifest's digest requests each blob from the blob's owner, waits until the state records all blobs as present,
//! and proposes that the manifest is Complete. Then it promotes the tags whose candidate became complete.
//!
//! An image is completed once for each of its repositories, because a repository may serve content that is not public
//! only with a proof: the record that its own source registry has delivered that content (ADR 30).
//!
//! The [`worker`] follows the changes of tags, manifests, blobs and links. It scans all tags ([`scan`]) only after an
//! event such as a restart, and once a day.

mod plan;
mod scan;
mod waitlist;
mod worker;

pub(crate) use self::worker::promotion::platforms_of;

use std::sync::Arc;

use daemon::task::TaskSet;
use raft::MetaHandle;

use crate::images::attestations::Attestations;
use crate::peers::Peers;
use crate::pull::blobs::Blobs;
use crate::pull::completion_queue::CompletionItems;
use crate::pull::manifests::Manifests;
use crate::worker::Workers;

/// Dependencies of the worker.
pub(crate) struct CompletionParts {
    pub metadata: MetaHandle,
    pub peers: Peers,
    pub blobs: Arc<Blobs>,
    /// Fetches the manifests of the platforms that a tag needs before it is promoted.
    pub manifests: Arc<Manifests>,
    /// Fetches the attestations that an index waits for before it is Complete.
    pub attestations: Arc<Attestations>,
    pub tasks: TaskSet,
    /// Number of earlier versions of a tag that stay stored.
    pub versions_kept: u32,
}

/// Starts the worker. It completes the images from `queue`.
pub(crate) fn start(parts: CompletionParts, queue: CompletionItems, workers: &Workers) {
    workers.start(worker::Completion::new(parts, queue));
}
