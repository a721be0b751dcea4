//! Counters for a connection's watchdog, updated by the socket and the service.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed};

/// Counters of one connection. Only the connection's task uses them; they are atomics only to make the type `Sync`.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    read_bytes: AtomicU64,
    written_bytes: AtomicU64,
    write_blocked: AtomicBool,
    busy: AtomicU32,
    had_request: AtomicBool,
    /// `read_bytes` at the start or end of the last request. Further bytes belong to the next request's head.
    mark: AtomicU64,
}

/// The activity of a connection, with a number that changes when it makes progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Activity {
    /// The client has not yet accepted all written bytes.
    Writing { written_bytes: u64 },
    /// The server is processing a request.
    Answering { written_bytes: u64 },
    /// Part of a request's head has arrived. Further bytes do not count as progress: the timeout is for the complete
    /// head.
    ReadingHead { mark: u64 },
    /// No data since the last request.
    Idle { mark: u64 },
}

impl Progress {
    pub(crate) fn activity(&self) -> Activity {
        let written_bytes = self.written_bytes.load(Relaxed);
        let mark = self.mark.load(Relaxed);
        if self.write_blocked.load(Relaxed) {
            Activity::Writing { written_bytes }
        } else if self.busy.load(Relaxed) > 0 {
            Activity::Answering { written_bytes }
        } else if self.read_bytes.load(Relaxed) > mark {
            Activity::ReadingHead { mark }
        } else {
            Activity::Idle { mark }
        }
    }

    pub(crate) fn add_read(&self, n_bytes: usize) {
        self.read_bytes.fetch_add(n_bytes as u64, Relaxed);
    }

    pub(crate) fn add_written(&self, n_bytes: usize) {
        self.write_blocked.store(false, Relaxed);
        self.written_bytes.fetch_add(n_bytes as u64, Relaxed);
    }

    pub(crate) fn block_write(&self) {
        self.write_blocked.store(true, Relaxed);
    }

    /// Returns true if the connection has had a request.
    pub(crate) fn had_request(&self) -> bool {
        self.had_request.load(Relaxed)
    }

    /// Records that none of the bytes read so far belong to the next request.
    pub(crate) fn set_mark(&self) {
        self.mark.store(self.read_bytes.load(Relaxed), Relaxed);
    }
}

/// Marks a connection as busy from a request's head to the end of the response's body.
#[derive(Debug)]
pub(crate) struct Busy(Arc<Progress>);

impl Busy {
    pub(crate) fn new(progress: &Arc<Progress>) -> Self {
        progress.busy.fetch_add(1, Relaxed);
        progress.had_request.store(true, Relaxed);
        progress.set_mark();
        Self(Arc::clone(progress))
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        self.0.set_mark();
        self.0.busy.fetch_sub(1, Relaxed);
    }
}
