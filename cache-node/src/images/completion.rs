//! Completes images: fetches every blob of the requested manifests in the background, and records complete images.
//!
//! Container runtimes skip layers they already have, so their requests alone may never complete an image. The owner of
//! a manifest's digest requests each blob from its owner, waits until the state has all of them as present, and
//! proposes that the manifest is Complete. Then it promotes the tags whose candidate became complete. A repository also
//! needs its proofs, so an image is completed for each of its repositories.
//!
//! The [`worker`] follows the changes of tags, manifests, blobs and links. It reads all tags only for a reason ([`walk`]), such as
//! a restart.

mod plan;
mod waitlist;
mod walk;
mod worker;

use std::sync::Arc;

use daemon::task::TaskSet;
use raft::MetaHandle;

use crate::peers::Peers;
use crate::pull::blobs::Blobs;
use crate::pull::completion_queue::CompletionItems;
use crate::pull::manifests::Manifests;

/// Dependencies of the worker.
pub(crate) struct CompletionParts {
    pub metadata: MetaHandle,
    pub peers: Peers,
    pub blobs: Arc<Blobs>,
    /// Fetches the platforms that a tag needs before it moves.
    pub manifests: Arc<Manifests>,
    pub tasks: TaskSet,
    /// Number of earlier versions of a tag that stay stored.
    pub versions_kept: u32,
}

/// Starts the worker. It completes the images from `queue`.
pub(crate) fn start(parts: CompletionParts, queue: CompletionItems) {
    let tasks = parts.tasks.clone();
    tasks.spawn_critical("completion", worker::Worker::new(parts).run(queue));
}
