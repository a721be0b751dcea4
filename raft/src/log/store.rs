//! openraft's log storage, on a [`LogIo`].
//!
//! Every change goes through one queue to one writer, which writes and syncs changes in groups and confirms them in
//! order. Queued entries can be read immediately from the tail in memory. The tail also keeps recent entries, so that
//! replication to followers that keep up never reads the disk.

mod tail;
#[cfg(test)]
mod tests;
mod writer;

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{OptionalSend, RaftLogReader};
use prost::Message;
use tokio::sync::{mpsc, oneshot, watch};

use crate::codec;
use crate::disk::health::LogDisk;
use crate::environment::fatal::OnFatal;
use crate::environment::runtime::Runtime;
use crate::log::io::LogIo;
use crate::types::{Entry, LogId, TypeConfig, Vote};
pub(in crate::log) use tail::Tail;
pub use writer::{Driver, SyncDelay};
use writer::{Request, Writer};

/// Maximum bytes of entries in one read for replication. This keeps messages far below the gRPC limit, and one slow
/// follower takes little memory.
const READ_BYTES_MAX: usize = 1 << 20;

/// Maximum number of changes waiting for the writer. openraft awaits each vote and bounds its appends, so this only
/// smooths bursts.
const QUEUE_LEN_MAX: usize = 4096;

/// The commit index waits at most this long for an append to share a write with. A node that is killed meanwhile has the
/// entries, and applies them once there is a leader, as after a power cut.
const COMMIT_DELAY: Duration = Duration::from_millis(20);

/// The log of one node. Clones read the same log.
pub(crate) struct LogStore<IO> {
    shared: Arc<Shared<IO>>,
    queue: mpsc::Sender<Request>,
}

struct Shared<IO> {
    io: IO,
    tail: Mutex<Tail>,
    on_fatal: Arc<dyn OnFatal>,
    disk: LogDisk,
    // Declared after `io`, so that a `CloseWaiter` returns only when the disk is closed.
    _closed: watch::Sender<()>,
}

impl<IO> Clone for LogStore<IO> {
    fn clone(&self) -> Self {
        LogStore {
            shared: Arc::clone(&self.shared),
            queue: self.queue.clone(),
        }
    }
}

/// Waits until the log store and everything that reads it are dropped, and its disk is closed.
pub(crate) struct CloseWaiter(watch::Receiver<()>);

impl CloseWaiter {
    pub(crate) async fn wait(mut self) {
        while self.0.changed().await.is_ok() {}
    }
}

impl<IO: LogIo> LogStore<IO> {
    /// Reads the end of the log from the disk, and starts the writer.
    pub(crate) fn open(
        io: IO,
        driver: Driver,
        on_fatal: Arc<dyn OnFatal>,
        disk: LogDisk,
    ) -> io::Result<(Self, CloseWaiter)> {
        let tail = Tail::recover(io.recover()?)?;
        let (closed_tx, closed_rx) = watch::channel(());
        let shared = Arc::new(Shared {
            io,
            tail: Mutex::new(tail),
            on_fatal,
            disk,
            _closed: closed_tx,
        });
        let (queue, requests) = mpsc::channel(QUEUE_LEN_MAX);
        driver.start(Writer::new(Arc::clone(&shared), requests))?;
        Ok((LogStore { shared, queue }, CloseWaiter(closed_rx)))
    }

    async fn submit(&self, request: Request) -> io::Result<()> {
        self.queue
            .send(request)
            .await
            .map_err(|_| io::Error::other("the log writer has stopped"))
    }

    /// Waits until all queued changes are durable.
    pub(crate) async fn sync(&self) -> io::Result<()> {
        self.submit_and_sync(|done| Request::Sync { done }).await
    }

    /// Queues a change, and waits until it is durable.
    async fn submit_and_sync(
        &self,
        request: impl FnOnce(oneshot::Sender<io::Result<()>>) -> Request,
    ) -> io::Result<()> {
        let (done, durable) = oneshot::channel();
        self.submit(request(done)).await?;
        durable
            .await
            .map_err(|_| io::Error::other("the log writer has stopped"))?
    }

    /// Queues the commit index after [`COMMIT_DELAY`], unless an append has already included it. The log stays open
    /// until then.
    async fn queue_commit_later(self) {
        tokio::time::sleep(COMMIT_DELAY).await;
        let Ok(permit) = self.queue.reserve().await else { return };
        // Under the lock, so that it cannot overtake a later index.
        let mut tail = self.shared.tail();
        tail.has_commit_timer = false;
        if let Some(committed) = tail.unqueued_commit.take() {
            permit.send(Request::Committed {
                record: log_id_record(&committed),
            });
        }
    }

    async fn read(&self, start: u64, end: u64, bytes_max: usize) -> io::Result<Vec<Entry>> {
        let (on_disk, mut in_memory) = self.shared.tail().slice(start, end, bytes_max);
        if on_disk.is_empty() {
            return Ok(in_memory);
        }
        let shared = Arc::clone(&self.shared);
        let mut entries = offload::<IO, _>(move || shared.read_disk(on_disk, bytes_max)).await?;
        // A size-limited read returns only the entries from the disk: they may stop short of the entries in memory, and
        // they are enough for one read.
        if bytes_max == usize::MAX || entries.is_empty() {
            entries.append(&mut in_memory);
        }
        Ok(entries)
    }
}

impl<IO: LogIo> Shared<IO> {
    fn tail(&self) -> MutexGuard<'_, Tail> {
        self.tail.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn read_disk(&self, range: std::ops::Range<u64>, bytes_max: usize) -> io::Result<Vec<Entry>> {
        let decode = |(index, value): (u64, Bytes)| codec::entry_from_disk(index, value);
        let entries = self.io.read(range, bytes_max)?;
        entries
            .into_iter()
            .map(decode)
            .collect::<Result<Vec<_>, _>>()
            .map_err(|error| {
                self.on_fatal.lost_disk(&format!("the log is corrupt ({error})"), None);
                io::Error::from(error)
            })
    }
}

/// Runs `work` on a blocking thread if this disk can block.
async fn offload<IO: LogIo, T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    if !IO::BLOCKING {
        return work();
    }
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
}

fn log_id_record(log_id: &LogId) -> Bytes {
    codec::log_id_to_wire(log_id).encode_to_vec().into()
}

impl<RT: Runtime, IO: LogIo> RaftLogReader<TypeConfig<RT>> for LogStore<IO> {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        let start = match range.start_bound() {
            Bound::Included(&start) => start,
            Bound::Excluded(&start) => start.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(&end) => end.saturating_add(1),
            Bound::Excluded(&end) => end,
            Bound::Unbounded => u64::MAX,
        };
        self.read(start, end, usize::MAX).await
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.read(start, end, READ_BYTES_MAX).await
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.shared.tail().vote)
    }
}

impl<RT: Runtime, IO: LogIo> RaftLogStorage<TypeConfig<RT>> for LogStore<IO> {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig<RT>>> {
        let tail = self.shared.tail();
        Ok(LogState {
            last_purged_log_id: tail.purged,
            last_log_id: tail.last,
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let record = codec::vote_to_wire(vote).encode_to_vec().into();
        self.shared.tail().vote = Some(*vote);
        self.submit_and_sync(|done| Request::Vote { record, done }).await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        let Some(committed) = committed else { return Ok(()) };
        let mut tail = self.shared.tail();
        (tail.committed, tail.unqueued_commit) = (Some(committed), Some(committed));
        if !std::mem::replace(&mut tail.has_commit_timer, true) {
            drop(RT::spawn(self.clone().queue_commit_later()));
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.shared.tail().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig<RT>>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let (sequence, entries) = self.shared.tail().append(entries);
        let committed = self.shared.tail().unqueued_commit.take();
        let done = Box::new(move |result| callback.io_completed(result));
        self.submit(Request::Append {
            sequence,
            entries,
            committed: committed.as_ref().map(log_id_record),
            done,
        })
        .await
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let range = self.shared.tail().truncate_after(last);
        if range.is_empty() {
            return Ok(());
        }
        self.submit(Request::Truncate(range)).await?;
        // The entries that replace these may be applied, and reach the disk as part of the state, before the log is
        // synced. After a power cut, the log must not contradict that state.
        self.sync().await
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        self.shared.tail().purge(upto);
        self.submit(Request::Purge {
            upto: upto.index,
            record: log_id_record(&upto),
        })
        .await
    }
}
