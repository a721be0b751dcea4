//! A circuit breaker for file I/O on a disk that hangs.
//!
//! File I/O cannot be cancelled: its thread stays blocked until the disk responds. So every caller has a timeout. After
//! the first timeout the breaker is open, and no further thread is started until the disk responds again. A caller then
//! waits a moment, in case the disk is only slow, and fails. Reads from the page cache do not go through the breaker.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use tokio::sync::{oneshot, watch};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout};

/// For one read or write of a few MiB. Even a busy hard disk takes far less.
pub(super) const IO_TIMEOUT: Duration = Duration::from_secs(5);
/// For creating a file. A client's pull is blocked in the meantime.
pub(super) const CREATE_TIMEOUT: Duration = Duration::from_secs(1);
/// For syncing a blob of many gigabytes to a slow disk. No pull waits for it.
pub(super) const COMMIT_TIMEOUT: Duration = Duration::from_secs(300);
/// How long a caller waits for an open breaker to close, as the disk may only be slow.
const CLOSE_WAIT: Duration = Duration::from_secs(1);
/// After this time an open breaker fails callers immediately.
const FAIL_AT_ONCE_AFTER: Duration = Duration::from_secs(5);

const QUEUED: u8 = 0;
const RUNNING: u8 = 1;
const DONE: u8 = 2;
const TIMED_OUT: u8 = 3;

/// The breaker for one kind of I/O. Reads and writes have one each, as a disk that no longer writes may still read.
#[derive(Debug, Default)]
pub(super) struct IoBreaker {
    hung: watch::Sender<HungJobs>,
}

/// Jobs that timed out and still occupy a thread.
#[derive(Debug, Clone, Copy, Default)]
struct HungJobs {
    // Briefly negative if a job ends before it is counted.
    count: i64,
    since: Option<Instant>,
}

/// State of a job, shared by its thread and the caller.
#[derive(Debug, Default)]
struct Progress(AtomicU8);

impl Progress {
    /// Changes the state from `QUEUED` to `next`. Returns `false` if it was not `QUEUED`.
    fn leave_queue(&self, next: u8) -> bool {
        let left = self
            .0
            .compare_exchange(QUEUED, next, Ordering::SeqCst, Ordering::SeqCst);
        left.is_ok()
    }
}

/// Held by the thread of a job; marks it as done when dropped.
struct Job {
    breaker: Arc<IoBreaker>,
    progress: Arc<Progress>,
}

impl Drop for Job {
    fn drop(&mut self) {
        if self.progress.0.swap(DONE, Ordering::SeqCst) == TIMED_OUT {
            self.breaker.add_hung(-1);
        }
    }
}

impl IoBreaker {
    /// Whether the disk hangs: a job has timed out and not ended yet.
    pub(super) fn is_open(&self) -> bool {
        self.hung.borrow().count > 0
    }

    /// Runs file I/O outside the async workers. Waits at most `limit` for a free thread, and again for the work, which
    /// continues in the background after a timeout.
    ///
    /// # Errors
    /// [`io::ErrorKind::TimedOut`] after `limit`, or earlier while the breaker is open.
    pub(super) async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        limit: Duration,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        if !self.wait_until_closed().await {
            return Err(timed_out("the disk still does not respond"));
        }
        let progress = Arc::new(Progress::default());
        let job = Job {
            breaker: Arc::clone(self),
            progress: Arc::clone(&progress),
        };
        let (start_sender, started) = oneshot::channel();
        let thread = spawn_blocking(move || {
            job.progress.leave_queue(RUNNING).then(|| {
                // The caller may have stopped waiting.
                start_sender.send(()).ok();
                work()
            })
        });
        if timeout(limit, started).await.is_err() && progress.leave_queue(DONE) {
            return Err(timed_out("no free thread for disk I/O"));
        }
        match timeout(limit, thread).await {
            Ok(result) => result
                .map_err(io::Error::other)?
                .ok_or_else(|| timed_out("disk I/O not started")),
            Err(_) => {
                if progress.0.swap(TIMED_OUT, Ordering::SeqCst) == RUNNING {
                    self.add_hung(1);
                    tracing::warn!(waited = ?limit, "disk hangs: blobs are streamed, not stored, until it responds");
                }
                Err(timed_out("disk I/O timed out"))
            }
        }
    }

    /// Waits a moment if the breaker is open, unless it has been open for long. Returns whether it is closed.
    async fn wait_until_closed(&self) -> bool {
        let mut hung = self.hung.subscribe();
        let current = *hung.borrow();
        if current.count > 0 && current.since.is_some_and(|since| since.elapsed() >= FAIL_AT_ONCE_AFTER) {
            return false;
        }
        timeout(CLOSE_WAIT, hung.wait_for(|hung| hung.count <= 0)).await.is_ok()
    }

    fn add_hung(&self, change: i64) {
        self.hung.send_modify(|hung| {
            hung.count += change;
            hung.since = (hung.count > 0).then(|| hung.since.unwrap_or_else(Instant::now));
        });
    }
}

fn timed_out(why: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, why)
}

#[cfg(test)]
mod tests;
