//! Keeps the list of recalled digests in memory for pulls, and hands it to the proxies (ADR 55).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use meta::{Change, Read, ReadError, view};
use oci::{Digest, ImageReference};
use proto::recall::{self, RecallList, RecallStatus, SYNC_INTERVAL, Version};
use raft::{ChangeFollower, MetaHandle};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::proxy_reports::ProxyReports;
use crate::worker::{Next, Worker, WorkerError, Workers};

/// The recalls that this node enforces.
pub(crate) struct Recalls {
    pub metadata: MetaHandle,
    /// What the proxies report when they ask for the list.
    pub proxies: ProxyReports,
    /// Whether controllers set the recalls. Until they first do, the empty list of a new cluster says nothing.
    awaits_controller: bool,
    /// The list, and its JSON form, which all proxies fetch after a change.
    list: watch::Sender<(Arc<RecallList>, Bytes)>,
}

struct Updates {
    recalls: Arc<Recalls>,
    changes: ChangeFollower,
}

impl Recalls {
    /// Reads the recalls before the first pull, and follows their changes.
    pub(crate) fn start(metadata: MetaHandle, awaits_controller: bool, workers: &Workers) -> Arc<Self> {
        let changes = metadata.follow_changes(|change| matches!(change, Change::Wanted));
        let recalls = Arc::new(Self {
            metadata,
            awaits_controller,
            list: watch::Sender::default(),
            proxies: ProxyReports::default(),
        });
        // The worker's first step reports an unreadable state.
        recalls.update().ok();
        workers.start(Updates {
            recalls: Arc::clone(&recalls),
            changes,
        });
        recalls
    }

    /// Returns the error for a client if `digest` is recalled.
    pub(crate) fn refusal(&self, digest: &Digest) -> Option<String> {
        self.list.borrow().0.refusal(digest)
    }

    /// Returns the list as JSON, if a proxy with this version needs it.
    pub(crate) fn newer_than(&self, version: Option<&Version>) -> Option<Bytes> {
        let (list, json) = self.list.borrow().clone();
        list.replaces(version).then_some(json)
    }

    pub(crate) fn status(&self) -> RecallStatus {
        let mut status = RecallStatus::default();
        status.version.clone_from(&self.list.borrow().0.version);
        status.proxies = self.proxies.recalls();
        status
    }

    /// Brings the list up to date with this node's state, and returns it.
    pub(crate) fn update(&self) -> Result<Arc<RecallList>, ReadError> {
        let state = self.metadata.local();
        let changes = view::recall_changes(&state)?.or((!self.awaits_controller).then_some(0));
        let cluster = view::cluster(&state)?.zip(changes);
        let version =
            cluster.map(|(cluster, changes)| Version::new(cluster.storage_id.to_string(), cluster.epoch, changes));
        if version != self.list.borrow().0.version {
            let mut by_reason: BTreeMap<String, Vec<Digest>> = BTreeMap::new();
            for recall in view::recalls(&state)? {
                by_reason
                    .entry(recall.reason.clone())
                    .or_default()
                    .extend(recall.digests().cloned());
            }
            let new = Arc::new(RecallList::new(version, by_reason));
            let json = serde_json::json!(*new).to_string().into();
            // Another task may have read a later state meanwhile.
            self.list.send_modify(|list| {
                if new.replaces(list.0.version.as_ref()) {
                    *list = (new, json);
                }
            });
        }
        Ok(Arc::clone(&self.list.borrow().0))
    }
}

impl Worker for Updates {
    const NAME: &'static str = "recalls";
    const INTERVAL: Duration = SYNC_INTERVAL;

    async fn step(&mut self) -> Result<Next, WorkerError> {
        self.recalls.proxies.forget_silent();
        self.recalls.update()?;
        Ok(Next::Interval)
    }

    async fn wait(&mut self, pause: Duration) {
        timeout(pause, self.changes.next()).await.ok();
    }
}

/// Returns the error that reports show for an image whose pulls a recall refuses.
pub(crate) fn error_of(state: &impl Read, image: &ImageReference) -> Result<Option<String>, ReadError> {
    let Some(recall) = view::recall_of_image(state, image)? else {
        return Ok(None);
    };
    let mut error = recall::message(&recall.digest, &recall.reason);
    if image.digest.is_none() && view::is_frozen(state, &image.normalized())? {
        error += "; the tag is frozen at that image";
    }
    Ok(Some(error))
}

/// Returns [`error_of`] an image, or else the error that its pulls get in an outage of its registry, when a tag falls
/// back to its [served digest](view::served_digest).
pub(crate) fn error_in_outage(
    state: &impl Read,
    image: &ImageReference,
    served: Option<&Digest>,
) -> Result<Option<String>, ReadError> {
    let recall = served.map_or(Ok(None), |digest| view::recall_of(state, digest))?;
    let in_outage = recall.map(|recall| {
        let error = recall::message(&recall.digest, &recall.reason);
        format!("{error}; the tag has a new image, but its pulls need the registry until that image is cached")
    });
    Ok(error_of(state, image)?.or(in_outage))
}
