//! Opens the node's disk, and starts the scrub of its blobs.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use daemon::task::TaskSet;
use meta::view;
use tokio::sync::watch;

use super::Base;
use crate::blob_store::BlobStore;
use crate::blob_store::disk::{DiskState, STORE_DIRECTORY, Usage};
use crate::blob_store::generations::{EPOCH_UNKNOWN, Generations};
use crate::blob_store::local::{LocalBlobStore, LocalOptions};
use crate::blob_store::provenance::Provenance;
use crate::config::Config;
use crate::fill::Fills;
use crate::node::StartError;
use crate::node::descriptors::Descriptors;
use crate::pull::blobs::Blobs;
use crate::pull::fill_sink::StoredBlobs;
use crate::replicas::scrub::{self, Scrub, ScrubParts};
use crate::worker::Workers;

/// Number of blobs listed at a time while the disk is scanned at startup.
const PAGE: usize = 10_000;

/// The node's disk, without the Raft log and the replicated state.
pub(in crate::node) struct Disk {
    pub(super) state: watch::Receiver<DiskState>,
    pub(super) store: Arc<dyn BlobStore>,
    pub(super) provenance: Arc<Provenance>,
    pub(super) generations: Arc<Generations>,
    pub(super) fills: Fills,
}

impl Disk {
    pub(in crate::node) async fn open(
        config: &Config,
        base: &Base,
        state: watch::Receiver<DiskState>,
        (usage, descriptors): (Usage, Descriptors),
        fill_tasks: TaskSet,
    ) -> Result<Self, StartError> {
        let options = descriptors.bound_open_blobs(LocalOptions {
            quota_bytes: usage.quota_bytes(),
            usage,
            // Clients of the shared port must not take the files that pods need.
            open_blobs_max: LocalOptions::default().open_blobs_max
                + config.share.as_ref().map_or(0, |share| share.connection_limit()),
            ..LocalOptions::default()
        });
        let opened = LocalBlobStore::open(&config.data_dir.join(STORE_DIRECTORY), options).await;
        let store: Arc<dyn BlobStore> = Arc::new(opened.map_err(StartError::Blobs)?);
        let provenance = open_provenance(&config.data_dir, store.as_ref()).await?;
        let cluster = view::cluster(&base.metadata.local()).map_err(StartError::State)?;
        let epoch = cluster.map_or(EPOCH_UNKNOWN, |cluster| cluster.epoch);
        let (node, boot_count) = (base.metadata.member().node, base.metadata.boot_count());
        let generations = Arc::new(Generations::new(epoch, node, boot_count));
        let sink = Arc::new(StoredBlobs::new(
            base.proposals.clone(),
            Arc::clone(&provenance),
            base.sources.client().clone(),
        ));
        let fills = Fills::new(
            Arc::clone(&store),
            Arc::clone(&generations),
            sink,
            fill_tasks,
            descriptors.bound_fills(config.fill),
        );
        Ok(Self {
            state,
            store,
            provenance,
            generations,
            fills,
        })
    }
}

/// Starts the scrub of the blob store, unless the scrub is disabled.
pub(super) fn start_scrub(
    config: &Config,
    store: &Arc<dyn BlobStore>,
    state: &watch::Receiver<DiskState>,
    blobs: &Arc<Blobs>,
    workers: &Workers,
) -> Option<Scrub> {
    let blobs = Arc::clone(blobs);
    let parts = ScrubParts {
        store: Arc::clone(store),
        disk: state.clone(),
        has_waiting_clients: Box::new(move || blobs.has_waiting_clients()),
        data_dir: config.data_dir.clone(),
        interval: config.scrub_interval?,
    };
    Some(scrub::start(parts, workers))
}

async fn open_provenance(dir: &Path, store: &dyn BlobStore) -> Result<Arc<Provenance>, StartError> {
    let mut stored = BTreeSet::new();
    let mut after = None;
    loop {
        let page = store.list(after.as_ref(), PAGE).await.map_err(StartError::Blobs)?;
        let is_last = page.len() < PAGE;
        after = page.last().map(|stat| stat.key.clone());
        stored.extend(page.into_iter().map(|stat| stat.key.digest));
        if is_last {
            break;
        }
    }
    Ok(Arc::new(Provenance::open(dir, |digest| stored.contains(digest))))
}
