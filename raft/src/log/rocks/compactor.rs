//! Reclaims the space of truncated entries, on a separate thread from the writer.
//!
//! Indexes are reused after a truncation, so files in the range may contain newer entries. Compaction keeps the newer
//! entries; such files are never deleted as a whole.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::JoinHandle;

use rocksdb::{CompactOptions, DB};

use crate::disk::rocks;

/// Truncations only follow leader changes, so they are rare. If the queue is full, RocksDB eventually compacts the
/// range automatically.
const QUEUE_LEN: usize = 4;

/// A thread that compacts ranges of entries. When this is dropped, it ends after the current range.
pub(super) struct Compactor {
    ranges: Option<SyncSender<Range<u64>>>,
    stopping: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Compactor {
    pub(super) fn start(db: Arc<DB>, column: &'static str) -> io::Result<Self> {
        let (ranges, queue) = sync_channel(QUEUE_LEN);
        let stopping = Arc::new(AtomicBool::new(false));
        let thread_stopping = Arc::clone(&stopping);
        let thread = std::thread::Builder::new()
            .name("raft-log-compact".to_owned())
            .spawn(move || run(&db, column, &queue, &thread_stopping))?;
        Ok(Compactor {
            ranges: Some(ranges),
            stopping,
            thread: Some(thread),
        })
    }

    /// Queues a range for compaction. Never blocks.
    pub(super) fn add(&self, range: Range<u64>) {
        if let Some(ranges) = &self.ranges {
            // A full queue is not an error: the space is reclaimed later.
            ranges.try_send(range).ok();
        }
    }
}

impl Drop for Compactor {
    fn drop(&mut self) {
        self.stopping.store(true, Ordering::Relaxed);
        drop(self.ranges.take());
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::warn!("log compaction thread panicked");
        }
    }
}

fn run(db: &DB, column: &str, queue: &Receiver<Range<u64>>, stopping: &AtomicBool) {
    let mut options = CompactOptions::default();
    // Do not block the flushes and compactions that the writer depends on.
    options.set_exclusive_manual_compaction(false);
    while let Ok(range) = queue.recv() {
        if stopping.load(Ordering::Relaxed) {
            return;
        }
        let (start, end) = (range.start.to_be_bytes(), range.end.to_be_bytes());
        match rocks::family(db, column) {
            Ok(entries) => db.compact_range_cf_opt(entries, Some(start), Some(end), &options),
            Err(error) => tracing::warn!(%error, "log compaction failed, truncated entries still take space"),
        }
    }
}
