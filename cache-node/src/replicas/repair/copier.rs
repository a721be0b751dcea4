//! Creates the missing replicas, a few at a time. Clients that wait for other blobs have priority.

use std::num::NonZeroU64;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use oci::Digest;
use proto::report::BlobCount;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};

use super::missing::{MissingBlob, MissingCopies, Next};

/// Maximum number of concurrent transfers: enough for small blobs, which wait for the disk more than for the network.
const COPIES_MAX: usize = 4;
/// How often to check whether clients still wait for fills.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// While clients wait, transfers get this fraction of their usual rate.
const YIELDING_SHARE: u32 = 10;
/// How long a large blob yields at most. Even under constant load, a blob with one replica left must not wait forever.
const YIELD_MAX: Duration = Duration::from_secs(2);
/// A failed transfer counts as running for this long. Otherwise thousands might fail as fast as the CPU allows.
const FAILURE_PAUSE: Duration = Duration::from_millis(100);
/// The pause instead if the following transfers will fail too, perhaps for days.
const BLOCKED_PAUSE: Duration = Duration::from_secs(1);

/// The result of an attempt to copy a blob.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Attempt {
    /// The blob is not missing any more.
    Done,
    Failed,
    /// The attempt failed, and so will later attempts: the disk is full, or only blobs that no node has are left.
    Blocked,
}

/// How replicas are made.
#[async_trait]
pub(super) trait Copying: Send + Sync {
    /// Whether clients wait for blobs that this node is fetching.
    fn has_waiting_clients(&self) -> bool;

    /// The configured rate of all transfers.
    fn bytes_per_second(&self) -> NonZeroU64;

    /// Tries to copy a blob from another cache node.
    async fn copy(&self, blob: &MissingBlob) -> Attempt;
}

/// The missing replicas, shared by the scan that finds them and the copier.
#[derive(Default)]
pub(super) struct CopyQueue {
    missing: Mutex<MissingCopies>,
    added: Notify,
}

impl CopyQueue {
    fn lock(&self) -> MutexGuard<'_, MissingCopies> {
        self.missing.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn add(&self, blobs: impl IntoIterator<Item = MissingBlob>) {
        let mut missing = self.lock();
        blobs.into_iter().for_each(|blob| missing.add(blob));
        drop(missing);
        self.added.notify_one();
    }

    /// Removes a blob that is not missing any more.
    pub(super) fn remove(&self, digest: &Digest) {
        self.lock().remove(digest);
    }

    /// Returns the number and the total size of the missing replicas.
    pub(super) fn total(&self) -> BlobCount {
        self.lock().total()
    }

    /// Returns all missing blobs if every one of them has failed to copy.
    pub(super) fn all_failed(&self) -> Option<Vec<Digest>> {
        self.lock().all_failed()
    }

    /// Whether a blob is queued with its current number of replicas.
    pub(super) fn is_counted(&self, digest: &Digest) -> bool {
        self.lock().is_counted(digest)
    }

    /// Notes that a scan begins.
    pub(super) fn begin_scan(&self) {
        self.lock().begin_scan();
    }

    /// Notes that the scan has found all missing replicas.
    pub(super) fn end_scan(&self) {
        self.lock().end_scan();
    }

    /// Whether a scan is needed to find the blobs that did not fit in the queue.
    pub(super) fn needs_scan(&self) -> bool {
        self.lock().needs_scan()
    }

    /// Notes that the set of nodes that share the blobs has changed. Replica counts may differ now, and failed
    /// transfers may succeed.
    pub(super) fn nodes_changed(&self) {
        self.lock().outdate_counts();
        self.retry_now();
    }

    /// Makes all failed transfers due for a retry immediately.
    pub(super) fn retry_now(&self) {
        self.lock().retry_now();
        self.added.notify_one();
    }

    /// Waits until a transfer can start. If two calls are concurrent, one may wait too long.
    async fn ready(&self) {
        loop {
            let retry_at = match self.lock().next(Instant::now()) {
                Next::Now => return,
                Next::RetryAt(retry_at) => Some(retry_at),
                Next::Nothing => None,
            };
            let retry = async {
                match retry_at {
                    Some(retry_at) => sleep_until(retry_at).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = self.added.notified() => {}
                () = retry => {}
            }
        }
    }
}

/// Makes the replicas in `queue`. Never returns.
pub(super) async fn run(queue: &CopyQueue, copying: &impl Copying) {
    let mut copies = FuturesUnordered::new();
    let mut turn = None;
    loop {
        tokio::select! {
            Some((digest, is_missing)) = copies.next() => queue.lock().end(&digest, is_missing, Instant::now()),
            blob = next(queue, copying, &mut turn), if copies.len() < COPIES_MAX => copies.push(async move {
                let attempt = copying.copy(&blob).await;
                match attempt {
                    Attempt::Done => {}
                    Attempt::Failed => sleep(FAILURE_PAUSE).await,
                    Attempt::Blocked => sleep(BLOCKED_PAUSE).await,
                }
                (blob.digest, attempt != Attempt::Done)
            }),
        }
    }
}

/// Waits until the next transfer may start. Cancel-safe: `turn` keeps the blob that yields, and the end of its wait.
async fn next(queue: &CopyQueue, copying: &impl Copying, turn: &mut Option<(MissingBlob, Instant)>) -> MissingBlob {
    loop {
        let now = Instant::now();
        if let Some((blob, _)) = turn.take_if(|(_, until)| now >= *until || !copying.has_waiting_clients()) {
            return blob;
        }
        if let Some((_, until)) = turn {
            sleep_until((*until).min(now + CHECK_INTERVAL)).await;
            continue;
        }
        queue.ready().await;
        *turn = queue.lock().take().map(|blob| {
            let seconds = blob.size_bytes as f64 / copying.bytes_per_second().get() as f64;
            let pause = Duration::from_secs_f64(seconds.min(YIELD_MAX.as_secs_f64())) * YIELDING_SHARE;
            (blob, Instant::now() + pause.min(YIELD_MAX))
        });
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use tokio::time::timeout;

    use super::*;

    const RATE: u64 = 1_000_000;

    /// Copies each blob in a second, and logs when it began.
    #[derive(Default)]
    struct Log {
        started: Mutex<Vec<(u64, u32)>>,
        has_waiting_clients: AtomicBool,
        created: Option<Instant>,
    }

    #[async_trait]
    impl Copying for Log {
        fn has_waiting_clients(&self) -> bool {
            self.has_waiting_clients.load(Ordering::Relaxed)
        }

        fn bytes_per_second(&self) -> NonZeroU64 {
            NonZeroU64::new(RATE).unwrap()
        }

        async fn copy(&self, blob: &MissingBlob) -> Attempt {
            let second = self.created.unwrap().elapsed().as_secs();
            self.started.lock().unwrap().push((second, blob.n_replicas.unwrap()));
            if blob.n_replicas == Some(0) {
                return Attempt::Blocked;
            }
            sleep(Duration::from_secs(1)).await;
            Attempt::Done
        }
    }

    impl Log {
        fn new(has_waiting_clients: bool) -> Arc<Self> {
            Arc::new(Self {
                has_waiting_clients: AtomicBool::new(has_waiting_clients),
                created: Some(Instant::now()),
                ..Self::default()
            })
        }

        /// Runs the copier for a while. Returns the second at which each transfer began, and its blob's replica count.
        async fn after(&self, queue: &CopyQueue, seconds: u64) -> Vec<(u64, u32)> {
            timeout(Duration::from_secs(seconds), run(queue, self)).await.ok();
            self.started.lock().unwrap().clone()
        }
    }

    fn queue(copies: impl IntoIterator<Item = u32>) -> CopyQueue {
        queue_of_size(RATE, copies)
    }

    fn queue_of_size(size_bytes: u64, copies: impl IntoIterator<Item = u32>) -> CopyQueue {
        let queue = CopyQueue::default();
        let blobs = copies.into_iter().enumerate().map(|(name, n_replicas)| MissingBlob {
            digest: Digest::sha256(&name.to_be_bytes()),
            size_bytes,
            n_replicas: Some(n_replicas),
        });
        queue.add(blobs);
        queue
    }

    #[tokio::test(start_paused = true)]
    async fn few_replicas_are_made_at_once_and_the_last_ones_first() {
        let queue = queue([2, 1, 2, 1, 2, 1]);
        let started = Log::new(false).after(&queue, 10).await;
        assert_eq!(started, [(0, 1), (0, 1), (0, 1), (0, 2), (1, 2), (1, 2)]);
    }

    #[tokio::test(start_paused = true)]
    async fn blobs_that_no_node_has_are_tried_slowly() {
        let started = Log::new(false).after(&queue([0; 1000]), 10).await;
        assert!((40..=44).contains(&started.len()), "{}", started.len());
    }

    #[tokio::test(start_paused = true)]
    async fn no_copy_begins_while_clients_wait() {
        let (queue, log) = (queue([1, 1]), Log::new(true));
        let clients_leave = async {
            sleep(Duration::from_secs(1)).await;
            log.has_waiting_clients.store(false, Ordering::Relaxed);
        };
        let (started, ()) = tokio::join!(log.after(&queue, 10), clients_leave);
        assert_eq!(started, [(1, 1), (1, 1)]);
    }

    #[tokio::test(start_paused = true)]
    async fn replicas_are_made_slowly_if_clients_always_wait() {
        let queue = queue([1, 1, 1]);
        assert_eq!(Log::new(true).after(&queue, 60).await, [(2, 1), (4, 1), (6, 1)]);
    }

    #[tokio::test(start_paused = true)]
    async fn small_blobs_get_a_tenth_of_the_rate_while_clients_wait() {
        let started = Log::new(true).after(&queue_of_size(RATE / 20, [1; 100]), 10).await;
        assert!((19..=20).contains(&started.len()), "{}", started.len());
    }

    #[tokio::test(start_paused = true)]
    async fn blobs_that_go_missing_later_are_copied_too() {
        let (queue, log) = (CopyQueue::default(), Log::new(false));
        let add = async {
            sleep(Duration::from_secs(5)).await;
            queue.add([MissingBlob {
                digest: Digest::sha256(b"later"),
                size_bytes: 1,
                n_replicas: Some(1),
            }]);
            std::future::pending::<()>().await;
        };
        tokio::select! {
            () = add => {}
            started = log.after(&queue, 10) => assert_eq!(started, [(5, 1)]),
        }
    }
}
