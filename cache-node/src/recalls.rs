//! Keeps the list of recalled digests in memory for pulls, and remembers which list each proxy enforces (ADR 55).

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use meta::{Change, Read, ReadError, view};
use oci::{Digest, ImageReference};
use proto::recall::{self, RecallList, RecallStatus, SYNC_INTERVAL, Version};
use raft::{ChangeFollower, MetaHandle};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::worker::{Next, Worker, WorkerError, Workers};

/// A proxy is forgotten once it has missed a few reports. It may have been replaced by an earlier version.
const PROXY_KNOWN_FOR: Duration = SYNC_INTERVAL.saturating_mul(4);
/// Maximum number of remembered proxies: twice as many as the largest cluster has nodes.
const PROXIES_MAX: usize = 10_000;

/// The recalls that this node enforces.
pub(crate) struct Recalls {
    pub metadata: MetaHandle,
    /// Whether controllers set the recalls. Until they first do, the empty list of a new cluster says nothing.
    awaits_controller: bool,
    /// The list, and its JSON form, which all proxies fetch after a change.
    list: watch::Sender<(Arc<RecallList>, Bytes)>,
    proxies: Mutex<BTreeMap<String, (Option<Version>, Instant)>>,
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
            proxies: Mutex::default(),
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

    /// Takes note of the version that a proxy enforces. Returns the list as JSON if the proxy needs it.
    pub(crate) fn sync(&self, proxy: &str, version: Option<Version>) -> Option<Bytes> {
        let (list, json) = self.list.borrow().clone();
        let is_needed = list.replaces(version.as_ref());
        let mut proxies = self.proxies();
        if proxies.len() < PROXIES_MAX || proxies.contains_key(proxy) {
            proxies.insert(proxy.to_owned(), (version, Instant::now()));
        }
        is_needed.then_some(json)
    }

    pub(crate) fn status(&self) -> RecallStatus {
        let mut status = RecallStatus::default();
        status.version.clone_from(&self.list.borrow().0.version);
        for (name, (version, _)) in self.proxies().iter() {
            status.proxies.insert(name.clone(), version.clone());
        }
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

    fn proxies(&self) -> MutexGuard<'_, BTreeMap<String, (Option<Version>, Instant)>> {
        self.proxies.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Worker for Updates {
    const NAME: &'static str = "recalls";
    const INTERVAL: Duration = SYNC_INTERVAL;

    async fn step(&mut self) -> Result<Next, WorkerError> {
        self.recalls
            .proxies()
            .retain(|_, (_, at)| at.elapsed() < PROXY_KNOWN_FOR);
        self.recalls.update()?;
        Ok(Next::Interval)
    }

    async fn wait(&mut self, pause: Duration) {
        timeout(pause, self.changes.next()).await.ok();
    }
}

/// Returns the error that reports show for an image whose pulls a recall refuses.
pub(crate) fn error_of(state: &impl Read, image: &ImageReference) -> Result<Option<String>, ReadError> {
    let recall = view::recall_of_image(state, image)?;
    Ok(recall.map(|recall| recall::message(&recall.digest, &recall.reason)))
}
