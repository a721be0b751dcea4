//! The reports for a view that stays open and asks again every few seconds: the page, and `kuik top`.
//!
//! Only the list of images is expensive. A task reads it while somebody asks, and pauses five times as long as that
//! took. A caller waits briefly for a new list, and otherwise gets the previous list, or the part that was read so far.

mod details;

use std::sync::Arc;
use std::time::Duration;

use daemon::runtime::one_line;
use daemon::task::TaskSet;
use proto::traffic::Period;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

use crate::cached_images::CachedImages;
use crate::cluster::Cluster;
use crate::error::ReportError;
use crate::images::{Catalog, Listing};
use crate::sources::{self, Source};
use crate::status::Proxies;
use crate::text::now_ms;
use crate::traffic;
pub use details::{ImageDetails, ObjectDetails};

/// A node that takes longer counts as unreachable, so that it does not freeze the view.
const NODE_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for the list of all CachedImages, which has many megabytes on a large cluster.
const OBJECTS_TIMEOUT: Duration = Duration::from_secs(90);
/// How long a caller waits for a new list.
const WAIT_MAX: Duration = Duration::from_millis(300);
/// A list is used for this many times as long as it took to read, but at least for `PAUSE_MIN`.
const PAUSE_FACTOR: u32 = 5;
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(120);
/// The list is dropped if nobody has asked for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(180);

/// The reports of a cluster for a live view.
pub struct Monitor {
    cluster: Cluster,
    is_wanted: Notify,
    state: watch::Sender<State>,
}

#[derive(Default)]
struct State {
    /// The latest list, or why there is none.
    latest: Option<Result<Arc<Snapshot>, String>>,
    /// Until when `latest` is good enough; `None` if it is not.
    expires_at: Option<Instant>,
    /// Number of times that the caller has changed images.
    n_changes: u64,
}

/// The images at one time.
#[derive(Default)]
pub struct Snapshot {
    pub catalog: Catalog,
    /// Whether the list is still being read for the first time.
    pub is_loading: bool,
    /// When the reading began, in milliseconds since 1970.
    pub listed_at_ms: u64,
    /// Why the CachedImages could not be listed. The list then has the last known pods and private images, if any.
    objects_error: Option<String>,
    objects: Option<Arc<CachedImages>>,
    proxies: Option<Proxies>,
}

impl Monitor {
    /// Starts the task that lists the images in `tasks`. It sends no request until somebody asks.
    pub fn start(cluster: Cluster, tasks: &TaskSet) -> Arc<Self> {
        let monitor = Arc::new(Self {
            cluster: cluster.waiting_at_most(NODE_TIMEOUT),
            is_wanted: Notify::new(),
            state: watch::Sender::default(),
        });
        let (own, stop) = (Arc::clone(&monitor), tasks.stop_token());
        tasks.spawn_critical("image list", async move {
            stop.run_until_cancelled_owned(own.run()).await;
        });
        monitor
    }

    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// Returns the list of images within a fraction of a second.
    ///
    /// # Errors
    /// If no node responded at the last attempt.
    pub async fn images(&self) -> Result<Arc<Snapshot>, ReportError> {
        let loading = || Snapshot {
            is_loading: true,
            listed_at_ms: now_ms(),
            ..Snapshot::default()
        };
        self.latest().await.unwrap_or_else(|| Ok(Arc::new(loading())))
    }

    /// Returns the list, which may be incomplete, but has the CachedImages. `None` until these are read.
    async fn latest(&self) -> Option<Result<Arc<Snapshot>, ReportError>> {
        let mut state = self.state.subscribe();
        if !state.borrow().is_fresh() {
            self.is_wanted.notify_one();
            let _elapsed = timeout(WAIT_MAX, state.wait_for(State::is_fresh)).await.map(drop);
        }
        let latest = state.borrow().latest.clone();
        latest.map(|latest| latest.map_err(ReportError::new))
    }

    /// Returns the list of images once it is complete, however long that takes.
    ///
    /// # Errors
    /// As [`images`](Self::images).
    pub async fn all_images(&self) -> Result<Arc<Snapshot>, ReportError> {
        loop {
            let snapshot = self.images().await?;
            if !snapshot.is_loading {
                return Ok(snapshot);
            }
        }
    }

    /// Notes that the caller has changed images, so that the list is read again when somebody asks.
    pub fn note_change(&self) {
        self.state.send_modify(|state| {
            state.n_changes += 1;
            state.expires_at = None;
        });
    }

    /// Returns the source registries, with their traffic in `period`, and whether their images are still being counted.
    ///
    /// # Errors
    /// If no node responds.
    pub async fn sources(&self, period: Period) -> Result<(Vec<Source>, bool), ReportError> {
        let (status, traffic) = (self.cluster.status(), traffic::fetch(&self.cluster, period));
        let (status, traffic, images) = tokio::try_join!(status, traffic, self.images())?;
        let sources = sources::list(&status, &traffic, &images.catalog);
        Ok((sources, images.is_loading))
    }

    async fn run(&self) {
        loop {
            if timeout(IDLE_TIMEOUT, self.is_wanted.notified()).await.is_err() {
                self.state
                    .send_modify(|state| (state.latest, state.expires_at) = (None, None));
                self.is_wanted.notified().await;
            }
            // Callers have also asked while the last list was read.
            if self.state.borrow().is_fresh() {
                continue;
            }
            let (began_at, n_changes) = (Instant::now(), self.state.borrow().n_changes);
            let listed = self.list().await.map(Arc::new).map_err(|error| one_line(&error));
            let pause = match listed {
                Ok(_) => (began_at.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX),
                Err(_) => PAUSE_MIN,
            };
            self.state.send_modify(|state| {
                state.latest = Some(listed);
                state.expires_at = (state.n_changes == n_changes).then(|| Instant::now() + pause);
            });
        }
    }

    /// Reads the list. If there is no earlier list, it publishes the part that it has whenever that has doubled.
    async fn list(&self) -> Result<Snapshot, ReportError> {
        let listed_at_ms = now_ms();
        let previous = self.state.borrow().latest.clone().and_then(Result::ok);
        let (is_first, objects_before) = (
            previous.is_none(),
            previous.and_then(|previous| previous.objects.clone()),
        );
        let (objects, listing) = tokio::join!(self.list_objects(), Listing::begin(&self.cluster));
        let (objects_error, objects) = (objects.as_ref().err().cloned(), objects.unwrap_or(objects_before));
        let snapshot = |listing: Listing, is_loading| Snapshot {
            proxies: listing.proxies.clone(),
            catalog: listing.into_catalog(objects.as_deref()),
            is_loading,
            listed_at_ms,
            objects_error: objects_error.clone(),
            objects: objects.clone(),
        };
        let (mut listing, mut n_published) = (listing?, 0);
        while listing.has_more() {
            if is_first && listing.len() >= 2 * n_published {
                n_published = listing.len();
                let part = Arc::new(snapshot(listing.clone(), true));
                self.state.send_modify(|state| state.latest = Some(Ok(part)));
            }
            listing.read_page(&self.cluster).await?;
        }
        Ok(snapshot(listing, false))
    }

    /// Lists the CachedImages; `None` on one machine.
    async fn list_objects(&self) -> Result<Option<Arc<CachedImages>>, String> {
        let Some(api) = self.cluster.api() else { return Ok(None) };
        match timeout(OBJECTS_TIMEOUT, CachedImages::list(Arc::clone(api))).await {
            Ok(listed) => Ok(Some(Arc::new(listed.map_err(|error| one_line(&error))?))),
            Err(_elapsed) => Err(format!("the API server has not responded in {OBJECTS_TIMEOUT:?}")),
        }
    }
}

impl Snapshot {
    /// Returns why more pulls may fail than the list says, if so.
    pub fn caveat(&self) -> Option<String> {
        let is_cut = self.catalog.is_truncated && !self.is_loading;
        let cut = || is_cut.then(|| format!("only the first {} images are listed", self.catalog.rows.len()));
        self.caveat_of_each_image().or_else(cut)
    }

    fn caveat_of_each_image(&self) -> Option<String> {
        match &self.objects_error {
            Some(error) if self.objects.is_some() => Some(format!("pods and private images may be outdated: {error}")),
            Some(error) => Some(format!("pods and private images are missing: {error}")),
            None => self.proxies.as_ref()?.caveat(),
        }
    }
}

impl State {
    fn is_fresh(&self) -> bool {
        self.expires_at.is_some_and(|at| Instant::now() < at)
    }
}
