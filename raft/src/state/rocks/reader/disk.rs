//! Reads that may wait for the disk of the state.
//!
//! Callers read the state between two awaits and expect the result immediately. Most records are in memory. The few
//! other reads run on a thread of their own, so that a hanging disk costs their callers a timeout and an error, and
//! affects nothing else: a node whose async workers all wait for its disk could not even answer a liveness probe.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use daemon::runtime::BLOCKING_THREADS_MAX;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::Semaphore;
use tokio::task::{block_in_place, spawn_blocking};
use tokio::time::{Instant, timeout};

/// Timeout of one read of some KiB: far longer than a hard disk under load takes.
const READ_MAX: Duration = Duration::from_secs(5);
/// Timeout while another read hangs. Reads from the page cache are far faster.
const READ_MAX_WHILE_HUNG: Duration = Duration::from_millis(100);
/// Maximum number of threads that hanging reads may occupy; further reads fail immediately. Other work needs threads
/// too, for example DNS lookups.
const HUNG_MAX: usize = BLOCKING_THREADS_MAX / 4;

/// The reads of one disk.
#[derive(Debug)]
pub(in crate::state::rocks) struct DiskReads {
    /// Reads that timed out and have not ended.
    hung: Arc<AtomicUsize>,
    /// Limits concurrent async reads. Otherwise, any number of them could begin before the first one times out.
    threads: Arc<Semaphore>,
    read_max: Duration,
}

impl Default for DiskReads {
    fn default() -> Self {
        Self::with_timeout(READ_MAX)
    }
}

impl DiskReads {
    fn with_timeout(read_max: Duration) -> Self {
        Self {
            hung: Arc::default(),
            threads: Arc::new(Semaphore::new(HUNG_MAX)),
            read_max,
        }
    }

    /// Runs `read`, and waits for it as long as a healthy disk may take. If the caller is an async worker, other
    /// workers take over its tasks meanwhile.
    ///
    /// # Errors
    /// The errors of `read`; [`io::ErrorKind::TimedOut`] if it does not end in time. It then runs on in the background.
    pub(super) fn run<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let Ok(runtime) = Handle::try_current() else {
            // This is not an async thread. It may belong to a command line tool, for example.
            return read();
        };
        let limit = self.limit()?;
        // Without a buffer, a result is either received or, once the caller has timed out, refused.
        let (done, result) = sync_channel(0);
        let hung = Arc::clone(&self.hung);
        runtime.spawn_blocking(move || {
            if done.send(read()).is_err() {
                hung.fetch_sub(1, Ordering::Relaxed);
            }
        });
        let wait = || match result.recv_timeout(limit) {
            Ok(read) => read,
            Err(RecvTimeoutError::Disconnected) => Err(io::Error::other("the process is ending")),
            Err(RecvTimeoutError::Timeout) => {
                self.hung.fetch_add(1, Ordering::Relaxed);
                Err(hangs())
            }
        };
        match runtime.runtime_flavor() {
            RuntimeFlavor::MultiThread => block_in_place(wait),
            _ => wait(),
        }
    }

    /// Does the same as [`run`](Self::run) for a caller that can await the end, which saves a thread switch. Cancel
    /// safe.
    pub(super) async fn run_async(&self, read: impl FnOnce() + Send + 'static) -> io::Result<()> {
        let limit = self.limit()?;
        let running = Arc::new(OnceLock::new());
        let _waiter = Waiter {
            running: Arc::downgrade(&running),
            hung: &self.hung,
            hung_from: Instant::now() + READ_MAX_WHILE_HUNG.min(limit),
        };
        let reading = async {
            let thread = Arc::clone(&self.threads).acquire_owned().await;
            let reading = spawn_blocking(move || {
                let _held = (running, thread);
                read();
            });
            reading.await.map_err(io::Error::other)
        };
        timeout(limit, reading).await.map_err(|_| hangs())?
    }

    /// Returns the timeout of the next read.
    fn limit(&self) -> io::Result<Duration> {
        match self.hung.load(Ordering::Relaxed) {
            0 => Ok(self.read_max),
            1..HUNG_MAX => Ok(READ_MAX_WHILE_HUNG.min(self.read_max)),
            _ => Err(hangs()),
        }
    }
}

/// Counts a slow read as hung if it still runs when its caller stops waiting.
struct Waiter<'reads> {
    running: Weak<OnceLock<HungRead>>,
    hung: &'reads Arc<AtomicUsize>,
    hung_from: Instant,
}

/// Is dropped when the read ends.
struct HungRead(Arc<AtomicUsize>);

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        if let Some(running) = self.running.upgrade()
            && Instant::now() >= self.hung_from
        {
            self.hung.fetch_add(1, Ordering::Relaxed);
            running.get_or_init(|| HungRead(Arc::clone(self.hung)));
        }
    }
}

impl Drop for HungRead {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

fn hangs() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "the disk hangs")
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Sender, channel};

    use tokio::sync::oneshot;

    use super::*;

    /// Longer than a busy machine takes for a read that does not hang.
    const LONG_TIMEOUT: Duration = Duration::from_secs(60);

    /// Returns a read that signals when it begins, and ends when it is told to.
    fn stuck() -> (
        oneshot::Receiver<()>,
        Sender<()>,
        impl FnOnce() -> io::Result<u8> + Send + 'static,
    ) {
        let (begin, begun) = oneshot::channel();
        let (end, ended) = channel();
        let read = move || {
            begin.send(()).ok();
            ended.recv().ok();
            Ok(1)
        };
        (begun, end, read)
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn a_wait_for_the_disk_blocks_no_other_task() {
        let (begun, end, read) = stuck();
        let reading = tokio::task::spawn(async move { DiskReads::with_timeout(LONG_TIMEOUT).run(read) });
        begun.await.unwrap();
        // The only worker waits for something that another task does.
        tokio::task::spawn(async move { end.send(()) }).await.unwrap().unwrap();
        assert_eq!(reading.await.unwrap().unwrap(), 1);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn reads_of_a_hanging_disk_fail_immediately_until_it_responds_again() {
        let reads = DiskReads::with_timeout(Duration::from_millis(1));
        let mut ends = Vec::new();
        for _ in 0..HUNG_MAX {
            let (_begun, end, read) = stuck();
            assert_eq!(reads.run(read).unwrap_err().kind(), io::ErrorKind::TimedOut);
            ends.push(end);
        }
        let untouched = || -> io::Result<u8> { panic!("a hanging disk was read again") };
        assert_eq!(reads.run(untouched).unwrap_err().kind(), io::ErrorKind::TimedOut);
        drop(ends);
        while reads.hung.load(Ordering::Relaxed) > 0 {
            tokio::task::yield_now().await;
        }
        let reads = DiskReads {
            read_max: LONG_TIMEOUT,
            ..reads
        };
        assert_eq!(reads.run(|| Ok(2)).unwrap(), 2);
    }

    #[tokio::test]
    async fn awaited_read_counts_as_hung_from_its_timeout_until_it_ends() {
        let reads = DiskReads::with_timeout(Duration::from_millis(1));
        let (_begun, end, read) = stuck();
        let error = reads.run_async(|| drop(read())).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert_eq!(reads.hung.load(Ordering::Relaxed), 1);
        drop(end);
        while reads.hung.load(Ordering::Relaxed) > 0 {
            tokio::task::yield_now().await;
        }
    }
}
