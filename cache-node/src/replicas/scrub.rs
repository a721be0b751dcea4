//! Scrubbing: reads every blob on this node's disk again within weeks, and compares it with its digest.
//!
//! The blob store quarantines a corrupt replica, and forgets a replica whose file is missing. [`repair`](super::repair)
//! then fetches the blob again. [`round`] spreads the work over the interval; [`saved`] keeps the position across
//! restarts.
//!
//! The checksums reveal most bad replicas earlier, when a client or another node reads them. Only the scrub finds a
//! wrong file that has matching checksums. Until then, clients reject its bytes because of their digest.

mod bad_copies;
mod round;
mod saved;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use daemon::runtime::one_line;
use futures::StreamExt;
use metrics::counter;
use oci::Verifier;
use proto::report::ScrubStatus;
use tokio::sync::watch;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep};

use self::round::Round;
use self::saved::{SavedFile, State};
use crate::blob_store::disk::DiskState;
use crate::blob_store::{BlobStat, BlobStore, ReadError};
use crate::clock::now_ms;
use crate::worker::{Next, Worker, WorkerError, Workers};

/// Maximum read rate, for a round that is late: a tenth of a hard disk's throughput. In 20 days, it covers 30 TB.
const BYTES_PER_SECOND_MAX: u64 = 20_000_000;
/// How often it is checked whether clients still wait for fills.
const CLIENTS_CHECKED_EVERY: Duration = Duration::from_millis(50);
/// How long each MiB waits for clients. If they never stop coming, 2 MB/s are still checked.
const YIELD_MAX: Duration = Duration::from_millis(500);
/// Bytes hashed before yielding to other tasks: 0.1 to 0.3 milliseconds of work.
const HASHED_AT_ONCE: usize = 128 << 10;
/// How often the position is saved. A killed node repeats at most this much work.
const SAVE_EVERY: Duration = Duration::from_secs(30);
/// Attempts to read a replica after errors that do not show it to be bad, and the pause after each attempt.
const ATTEMPTS: u32 = 3;
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// Counts the replicas that were found corrupt or missing.
const BAD_REPLICAS: &str = "kube_image_keeper_node_scrub_bad_copies_total";

/// The parts of the node that scrubbing needs.
pub(crate) struct ScrubParts {
    pub store: Arc<dyn BlobStore>,
    /// Nothing is checked while the disk hangs.
    pub disk: watch::Receiver<DiskState>,
    /// Whether clients wait for blobs that this node is fetching.
    pub has_waiting_clients: Box<dyn Fn() -> bool + Send + Sync>,
    /// The position is saved in this directory.
    pub data_dir: PathBuf,
    /// Time in which all blobs are checked once.
    pub interval: Duration,
}

/// Reports the progress.
pub(crate) struct Scrub {
    state: watch::Receiver<State>,
    store: Arc<dyn BlobStore>,
    interval: Duration,
}

impl Scrub {
    pub(crate) fn status(&self) -> ScrubStatus {
        let (state, now_ms) = (self.state.borrow(), now_ms());
        let bad_copies = state.bad_copies.recent(now_ms);
        ScrubStatus {
            percent: state.round.percent(self.store.total()),
            began_ms_ago: state.round.elapsed_ms(now_ms),
            overdue: state.round.is_overdue(self.interval, now_ms),
            bad_copies: bad_copies.map_or(0, |bad| bad.count),
            bad_copy_found_ms_ago: bad_copies.map(|bad| now_ms.saturating_sub(bad.found_at_ms)),
        }
    }
}

/// Starts to check the blobs.
pub(crate) fn start(parts: ScrubParts, workers: &Workers) -> Scrub {
    // Prometheus shows an increase only from a value that it has seen.
    counter!(BAD_REPLICAS).increment(0);
    let (state, receiver) = watch::channel(State::begin(now_ms()));
    let scrub = Scrub {
        state: receiver,
        store: Arc::clone(&parts.store),
        interval: parts.interval,
    };
    workers.start(Scrubber {
        has_resumed: false,
        file: SavedFile::new(&parts.data_dir),
        parts,
        state,
        n_known_bad: 0,
        n_failed_attempts: 0,
        saved_at: Instant::now(),
        is_writable: true,
    });
    scrub
}

struct Scrubber {
    parts: ScrubParts,
    file: SavedFile,
    /// Whether the saved position was read.
    has_resumed: bool,
    state: watch::Sender<State>,
    /// Number of quarantined replicas that `state` already accounts for.
    n_known_bad: u64,
    /// Failed attempts to read the next replica.
    n_failed_attempts: u32,
    saved_at: Instant,
    /// Whether the last position could be saved. A disk that rejects writes may be failing altogether, and then its
    /// replicas must not be quarantined one after another.
    is_writable: bool,
}

/// A replica could not be read, for a reason that does not show it to be bad.
struct NotChecked(ReadError);

impl Worker for Scrubber {
    const NAME: &'static str = "scrub";
    /// Maximum pause between two checks of the clock, the disk and the blob store.
    const INTERVAL: Duration = Duration::from_secs(1);
    const IS_CRITICAL: bool = false;

    /// Checks the next replica if it is due.
    async fn step(&mut self) -> Result<Next, WorkerError> {
        if !std::mem::replace(&mut self.has_resumed, true)
            && let Some(state) = self.file.read().await
        {
            self.state.send_replace(state);
        }
        let now_ms = now_ms();
        let has_bad = self.note_bad_replicas(now_ms);
        if has_bad || self.saved_at.elapsed() >= SAVE_EVERY {
            self.save().await;
        }
        let is_hung = self.parts.disk.borrow().hung_operation.is_some() || self.parts.store.copies_token().is_none();
        if is_hung || !self.is_writable {
            return Ok(Next::Interval);
        }
        let round = self.state.borrow().round.clone();
        let next = self.parts.store.list(round.position(), 1).await?;
        let Some(copy) = next.into_iter().next() else {
            if round.is_over(self.parts.interval, now_ms) {
                tracing::info!(blobs = self.parts.store.total().count, "all blobs on this disk checked");
                self.state.send_modify(|state| state.round = Round::begin(now_ms));
            }
            return Ok(Next::Interval);
        };
        let pause = round.pause(&copy.key.digest, self.parts.interval, now_ms);
        if !pause.is_zero() {
            return Ok(Next::After(pause.min(Self::INTERVAL)));
        }
        if let Err(NotChecked(error)) = self.check(&copy).await {
            self.n_failed_attempts += 1;
            if self.n_failed_attempts < ATTEMPTS {
                return Ok(Next::After(RETRY_AFTER));
            }
            tracing::warn!(blob = %copy.key, error = one_line(&error), "blob not checked");
        }
        self.n_failed_attempts = 0;
        self.state.send_modify(|state| state.round.pass(copy));
        Ok(Next::After(Duration::ZERO))
    }
}

impl Scrubber {
    /// Reads a replica and compares it with its digest. Quarantines a bad replica.
    async fn check(&self, copy: &BlobStat) -> Result<(), NotChecked> {
        // Blobs are stored only if they can be verified.
        let Ok(mut verifier) = copy.key.digest.verifier() else {
            return Ok(());
        };
        self.let_clients_pass().await;
        sleep(time_for(round::BYTES_PER_REPLICA)).await;
        let reader = match self.parts.store.open_to_check(&copy.key).await {
            Ok(reader) => reader,
            Err(error) => return known_as_bad(error),
        };
        let mut chunks = reader.read(0..reader.readable_bytes());
        while let Some(chunk) = chunks.next().await {
            let chunk = match chunk {
                Ok(chunk) => chunk,
                Err(error) => return known_as_bad(error),
            };
            hash(&mut verifier, &chunk).await;
            counter!("kube_image_keeper_node_scrub_checked_bytes_total").increment(chunk.len() as u64);
            sleep(time_for(chunk.len() as u64)).await;
            self.let_clients_pass().await;
        }
        if let Err(mismatch) = verifier.finish()
            && let Err(error) = self.parts.store.quarantine(&copy.key, &mismatch.to_string()).await
        {
            tracing::warn!(blob = %copy.key, error = one_line(&error), "corrupt blob not quarantined");
        }
        Ok(())
    }

    async fn let_clients_pass(&self) {
        let since = Instant::now();
        while (self.parts.has_waiting_clients)() && since.elapsed() < YIELD_MAX {
            sleep(CLIENTS_CHECKED_EVERY).await;
        }
    }

    /// Counts the replicas that the blob store has quarantined since the last call. Returns whether there were any.
    fn note_bad_replicas(&mut self, now_ms: u64) -> bool {
        let n_bad = self.parts.store.n_quarantined();
        let n_new = n_bad - std::mem::replace(&mut self.n_known_bad, n_bad);
        if n_new > 0 {
            counter!(BAD_REPLICAS).increment(n_new);
            self.state.send_modify(|state| state.bad_copies.add(n_new, now_ms));
        }
        n_new > 0
    }

    async fn save(&mut self) {
        self.saved_at = Instant::now();
        let state = self.state.borrow().clone();
        let is_writable = match self.file.replace(&state).await {
            Ok(()) => true,
            Err(error) => {
                // Replicas on a full disk can still be checked and quarantined.
                let is_full = matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
                if !is_full && self.is_writable {
                    tracing::warn!(%error, "disk not writable, its blobs are not checked");
                }
                is_full
            }
        };
        self.is_writable = is_writable;
    }
}

/// Returns an error unless the replica is corrupt or gone, which the blob store has already noted.
fn known_as_bad(error: ReadError) -> Result<(), NotChecked> {
    match error {
        ReadError::NotFound(_) | ReadError::Corrupt { .. } => Ok(()),
        ReadError::OutOfRange { .. } | ReadError::Busy | ReadError::Io { .. } => Err(NotChecked(error)),
    }
}

async fn hash(verifier: &mut Verifier, bytes: &[u8]) {
    for part in bytes.chunks(HASHED_AT_ONCE) {
        verifier.update(part);
        yield_now().await;
    }
}

/// Returns the time that reading this much takes at the highest rate.
fn time_for(bytes: u64) -> Duration {
    Duration::from_micros(bytes.saturating_mul(1_000_000) / BYTES_PER_SECOND_MAX)
}

#[cfg(test)]
mod tests;
