//! Runs on the leader: gathers the facts for the planner, and carries out its decisions.

use std::panic::resume_unwind;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use daemon::backoff::Backoff;
use futures::future::join_all;
use meta::{FeatureLevel, ReadError, RemovalReason, view};
use oci::Digest;
use raft::MetaHandle;
use retention::{Image, Planner, Purpose, Rules};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::checks::Checks;
use super::irreplaceable::Counter;
use super::requests::{EvictionRequest, GcRequests};
use super::runs::Runs;
use super::scan::Reader;
use crate::peers::{Ordinal, Peers};
use crate::pull::blobs::Blobs;
use crate::pull::source_checks::SourceChecks;
use crate::worker::{Next, Worker, WorkerError};

/// The pause after a scan of all images, as a multiple of the scan's duration. The shorter pause applies while nodes
/// need space; see [`pause_for_space`].
const SCAN_SHARE: u32 = 100;
const URGENT_SCAN_SHARE: u32 = 5;

/// The dependencies of the [`Collector`].
#[derive(Clone)]
pub(crate) struct CollectorParts {
    pub metadata: MetaHandle,
    pub checks: SourceChecks,
    pub peers: Peers,
    pub blobs: Arc<Blobs>,
    pub rules: Rules,
    pub requests: GcRequests,
}

/// The worker. It does nothing while another node is the leader.
pub(crate) struct Collector {
    parts: CollectorParts,
    term: Option<Term>,
}

/// The collector's state for as long as this node is the leader.
struct Term {
    parts: CollectorParts,
    planner: Planner,
    runs: Runs,
    checks: Checks,
    counter: Counter,
    /// `None` if a scan is due at once.
    last_scan: Option<LastScan>,
}

struct LastScan {
    ended_at: Instant,
    /// How long the scan took, capped at twice the value for the previous scan. The next pause is a multiple of this
    /// duration, and one stall of the node must not cause a long pause.
    duration: Duration,
    n_images: u64,
    /// The total number of removed images that the state had counted before the scan.
    n_released: u64,
    /// The nodes that needed space. Cleared once images to evict were found for them.
    short: Vec<(Ordinal, EvictionRequest)>,
    /// The value of [`LastScan::n_futile`] for the previous scan.
    n_futile_before: u32,
}

impl LastScan {
    /// Returns how many scans in a row, up to this one, have found nothing to evict for the nodes that needed space.
    fn n_futile(&self) -> u32 {
        if self.short.is_empty() {
            return 0;
        }
        self.n_futile_before.saturating_add(1)
    }
}

impl Collector {
    pub(crate) fn new(parts: CollectorParts) -> Self {
        Self { parts, term: None }
    }
}

impl Worker for Collector {
    const NAME: &'static str = "garbage collection";
    /// How often a node checks whether it is the leader, and whether anything is due.
    const INTERVAL: Duration = Duration::from_secs(1);

    async fn step(&mut self) -> Result<Next, WorkerError> {
        if !self.parts.metadata.status().borrow().is_leader() {
            self.parts.requests.reset();
            self.term = None;
            return Ok(Next::Standby);
        }
        if view::feature_level(&self.parts.metadata.local())? >= FeatureLevel::COLLECTION {
            let term = self.term.get_or_insert_with(|| Term::new(self.parts.clone()));
            // The planner returns each deletion only once, so a failed one has to be found again.
            term.step().await.inspect_err(|_| term.last_scan = None)?;
        }
        Ok(Next::Interval)
    }

    async fn wait(&mut self, pause: Duration) {
        let answered = async {
            match &mut self.term {
                Some(term) => term.checks.wait().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = answered => {}
            () = self.parts.requests.changed.notified() => {}
            () = sleep(pause) => {}
        }
    }
}

impl Term {
    fn new(parts: CollectorParts) -> Self {
        Self {
            planner: Planner::new(parts.rules),
            runs: Runs::new(parts.metadata.clone(), parts.requests.clone()),
            checks: Checks::new(parts.checks.clone()),
            counter: Counter::default(),
            last_scan: None,
            parts,
        }
    }

    async fn step(&mut self) -> Result<(), WorkerError> {
        if self.parts.requests.take_gc() {
            self.runs.begin_gc();
            self.last_scan = None;
        }
        self.runs.run_if_due().await?;
        let now_s = self.runs.uptime_s()?;
        for (question, answer) in self.checks.take_answers() {
            self.planner.note_answer(&question, answer, now_s);
        }
        self.scan_if_due(now_s).await?;
        let decision = self.planner.step(self.runs.uptime_s()?);
        let (n_questions, n_victims) = (decision.ask.len(), decision.evict.len());
        tracing::debug!(
            is_evicting = self.planner.is_evicting(),
            n_questions,
            n_victims,
            "retention planned"
        );
        self.checks
            .start(decision.ask, self.planner.is_evicting() || self.runs.is_gc());
        if decision
            .delete
            .iter()
            .any(|(_, reason)| *reason == RemovalReason::Removed)
        {
            self.delete_for_space(decision.delete).await?;
        } else {
            self.runs.delete(decision.delete).await?;
        }
        if !decision.evict.is_empty() {
            if self.are_nodes_still_short().await {
                self.delete_for_space(decision.evict).await?;
            }
            // The scan has found images to evict, so the next scan needs only the short pause. That holds even if the
            // eviction was skipped because a node had regained space.
            self.last_scan.iter_mut().for_each(|scan| scan.short.clear());
        }
        if self.last_scan.is_some() && !self.planner.is_expiring() {
            self.runs.end_gc();
        }
        let now_s = self.runs.uptime_s()?;
        self.counter.count_if_due(&self.parts, &mut self.planner, now_s).await
    }

    async fn scan_if_due(&mut self, now_s: u64) -> Result<(), WorkerError> {
        let (state, requests) = (self.parts.metadata.local(), &self.parts.requests);
        let n_nodes = view::layout(&state)?.slots.len();
        let n_released = view::collection(&state)?.n_released.unwrap_or(0);
        drop(state);
        let Some(last) = &self.last_scan else {
            return self.scan(requests.take_short(n_nodes), n_released).await;
        };
        // More than half of the images were removed since the last scan. Scan at once to record their one-day grace
        // period: once somebody starts to restore them, they may no longer be the majority.
        if n_released.saturating_sub(last.n_released) * 2 > last.n_images {
            return self.scan(Vec::new(), n_released).await;
        }
        if self.planner.is_evicting() {
            return Ok(());
        }
        let has_paused = |share: u32| last.ended_at.elapsed() >= last.duration * share;
        let short = if last.ended_at.elapsed() >= pause_for_space(last.duration, last.n_futile()) {
            requests.take_short(n_nodes)
        } else {
            Vec::new()
        };
        let may_be_due =
            n_released != last.n_released || requests.offers().has_news() || self.planner.is_scan_due(now_s);
        if !short.is_empty() || (may_be_due && has_paused(SCAN_SHARE) && !self.planner.is_expiring()) {
            self.scan(short, n_released).await?;
        }
        Ok(())
    }

    /// Gives the planner all images, and the disks of the nodes that are `short` of space.
    async fn scan(&mut self, short: Vec<(Ordinal, EvictionRequest)>, n_released: u64) -> Result<(), WorkerError> {
        let (state, peers, began_at) = (self.parts.metadata.local(), self.parts.peers.view(), Instant::now());
        let (requests, now_s) = (self.parts.requests.clone(), self.runs.uptime_s()?);
        let recorded_delay_s = view::collection(&state)?.delayed_through_s;
        let mut purpose = Purpose::default();
        purpose.disks = short.iter().map(|(_, request)| request.disk()).collect();
        // Only the first scan of `kuik gc` skips the grace period. The command may then wait for checks for a long
        // time, and images that are removed meanwhile must keep their grace period.
        let is_gc = self.runs.is_gc() && self.last_scan.is_none();
        (purpose.is_gc, purpose.delayed_through_s) = (is_gc, recorded_delay_s);
        let (scan, nodes) = (
            self.planner.scan(purpose, now_s),
            Vec::from_iter(short.iter().map(|(node, _)| *node)),
        );
        // A scan of a large cache must not delay a shutdown, which drops this future.
        let stop = CancellationToken::new();
        let _guard = stop.clone().drop_guard();
        let inventory = off_thread(move || {
            let reader = Reader::new(&state, &requests, now_s)?;
            let mut inventory = reader.read_images(scan, &stop)?;
            if !nodes.is_empty() {
                let disks_of = |blob: &Digest| {
                    let replicas = peers.current_replicas(blob);
                    Vec::from_iter((0..nodes.len()).filter(|disk| replicas.contains(&nodes[*disk])))
                };
                reader.read_blobs(&mut inventory, disks_of)?;
            }
            Ok(inventory)
        });
        let inventory = inventory.await?;
        let (duration, n_short) = (began_at.elapsed(), short.len());
        tracing::debug!(?duration, n_images = inventory.n_images(), n_short, "images scanned");
        let duration = duration.min(self.last_scan.as_ref().map_or(duration, |last| last.duration * 2));
        let n_futile_before = self.last_scan.as_ref().map_or(0, LastScan::n_futile);
        // If `kuik gc` has more removed images to delete than one scan returns, `None` makes the next scan due at once.
        self.last_scan = (!is_gc || !inventory.has_more_removed()).then(|| LastScan {
            ended_at: Instant::now(),
            duration,
            n_images: inventory.n_images() as u64,
            n_released,
            short,
            n_futile_before,
        });
        if inventory.delayed_through_s() > recorded_delay_s {
            self.runs.record_delay(inventory.delayed_through_s()).await?;
        }
        let n_images = inventory.n_kept_longer() as u64;
        if self.parts.requests.n_kept_longer.swap(n_images, Ordering::Relaxed) == 0 && n_images > 0 {
            tracing::warn!(
                n_images,
                "most images were removed together, they stay for a day unless kuik gc is run"
            );
        }
        self.planner.note_images(inventory);
        Ok(())
    }

    /// Deletes images, and discards the nodes' requests for space, which do not account for this deletion. The nodes
    /// ask again if they still need space.
    async fn delete_for_space(&mut self, images: Vec<(Image, RemovalReason)>) -> Result<(), WorkerError> {
        let frees_space = images.iter().any(|(image, _)| !image.is_offered());
        self.runs.delete(images).await?;
        if frees_space {
            self.parts.requests.note_eviction();
        }
        self.last_scan.iter_mut().for_each(|scan| scan.short.clear());
        Ok(())
    }

    /// Asks the nodes whether they all still need the space that they requested. A request may be half a minute old,
    /// and another program may have deleted its files since then.
    async fn are_nodes_still_short(&self) -> bool {
        let short = self.last_scan.iter().flat_map(|scan| &scan.short);
        let answers = join_all(short.map(|(node, request)| self.recheck(*node, request))).await;
        !answers.contains(&false)
    }

    /// Returns whether a node's request still holds, and discards the request otherwise. A node older than version
    /// 0.3.0 does not report its free space, so its request holds as long as the node responds.
    async fn recheck(&self, node: Ordinal, request: &EvictionRequest) -> bool {
        let CollectorParts { peers, blobs, .. } = &self.parts;
        let free_bytes = if node == peers.view().own() {
            Ok(blobs.spare_bytes().await)
        } else {
            peers.blobs_and_spare_bytes(node, &[]).await.map(|(_, bytes)| bytes)
        };
        let holds = free_bytes.is_ok_and(|bytes| bytes.is_none_or(|bytes| bytes <= request.free_bytes));
        if !holds {
            self.parts.requests.discard(node);
        }
        holds
    }
}

/// Returns the pause before a scan for nodes that need space, from the last scan's duration. The pause
/// doubles with each scan that has found nothing to evict. The first such scan may only have met a short outage of a
/// registry, and the longest pause would then leave a large cache without space for minutes.
fn pause_for_space(scan: Duration, n_futile: u32) -> Duration {
    Backoff::new(scan * URGENT_SCAN_SHARE, scan * SCAN_SHARE).pause(n_futile.saturating_add(1))
}

/// Runs `read` on a thread for blocking work, so that it does not delay the threads that serve pulls.
pub(super) async fn off_thread<T: Send + 'static>(
    read: impl FnOnce() -> Result<T, ReadError> + Send + 'static,
) -> Result<T, WorkerError> {
    match spawn_blocking(read).await {
        Ok(result) => Ok(result?),
        Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
        Err(error) => Err(WorkerError::Other(error.into())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_grows_gradually_while_scans_find_nothing_to_evict() {
        let shares = [0, 1, 2, 3, 4, 5, u32::MAX].map(|n| pause_for_space(Duration::from_secs(1), n).as_secs());
        assert_eq!(shares, [5, 10, 20, 40, 80, 100, 100]);
    }
}
