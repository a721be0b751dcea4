//! The only writer of a log: takes changes from the queue in groups, writes and syncs them, and confirms them in order.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};

use super::Shared;
use crate::log::io::{LogIo, LogOp};
use crate::metrics;

/// Maximum number of changes that share one sync. A full group is large enough to make the cost of the sync per change
/// small.
const GROUP_LEN_MAX: usize = 512;

/// Maximum number of bytes that share one sync, so that a vote never waits long behind one group.
const GROUP_BYTES_MAX: usize = 8 << 20;

pub(super) enum Request {
    Append {
        sequence: u64,
        entries: Vec<(u64, Bytes)>,
        /// The record of the commit index, if that has changed.
        committed: Option<Bytes>,
        done: Box<dyn FnOnce(io::Result<()>) + Send>,
    },
    Vote {
        record: Bytes,
        done: oneshot::Sender<io::Result<()>>,
    },
    Committed {
        record: Bytes,
    },
    Truncate(std::ops::Range<u64>),
    /// Makes all earlier changes durable.
    Sync {
        done: oneshot::Sender<io::Result<()>>,
    },
    Purge {
        upto: u64,
        record: Bytes,
    },
}

impl Request {
    fn bytes(&self) -> usize {
        match self {
            Request::Append { entries, .. } => entries.iter().map(|(_, value)| value.len()).sum(),
            _ => 0,
        }
    }

    /// Whether the caller waits until this change is durable. Other changes become durable with the next sync.
    fn must_sync(&self) -> bool {
        matches!(
            self,
            Request::Append { .. } | Request::Vote { .. } | Request::Sync { .. }
        )
    }

    fn ops(&self, ops: &mut Vec<LogOp>) {
        match self {
            Request::Append { entries, committed, .. } => {
                ops.extend(entries.iter().map(|(index, value)| LogOp::Put {
                    index: *index,
                    value: value.clone(),
                }));
                ops.extend(committed.clone().map(LogOp::Committed));
            }
            Request::Vote { record, .. } => ops.push(LogOp::Vote(record.clone())),
            Request::Committed { record } => ops.push(LogOp::Committed(record.clone())),
            Request::Truncate(range) => ops.push(LogOp::Truncate(range.clone())),
            Request::Sync { .. } => {}
            Request::Purge { upto, record } => ops.push(LogOp::Purge {
                upto: *upto,
                record: record.clone(),
            }),
        }
    }

    fn complete(self, result: io::Result<()>) {
        match self {
            Request::Append { done, .. } => done(result),
            // The caller may have stopped waiting.
            Request::Vote { done, .. } | Request::Sync { done } => drop(done.send(result)),
            Request::Committed { .. } | Request::Truncate(_) | Request::Purge { .. } => {}
        }
    }
}

/// Returns how long each sync takes in a simulation.
pub type SyncDelay = Box<dyn FnMut() -> Duration + Send>;

/// Runs the log's writer.
pub enum Driver {
    /// A thread of its own, because a disk blocks.
    Thread,
    /// A task on the current runtime, for a simulated disk. The function returns how long a sync takes.
    Task(SyncDelay),
}

impl Driver {
    pub(super) fn start<IO: LogIo>(self, writer: Writer<IO>) -> io::Result<()> {
        match self {
            Driver::Thread => {
                std::thread::Builder::new()
                    .name("raft-log".to_owned())
                    .spawn(move || writer.run())?;
            }
            Driver::Task(delay) => {
                let task: Pin<Box<dyn Future<Output = ()> + Send>> = Box::pin(writer.run_simulated(delay));
                #[expect(clippy::disallowed_methods, reason = "ends with the last handle of its queue")]
                tokio::spawn(task);
            }
        }
        Ok(())
    }
}

pub(super) struct Writer<IO> {
    shared: Arc<Shared<IO>>,
    requests: mpsc::Receiver<Request>,
}

impl<IO: LogIo> Writer<IO> {
    pub(super) fn new(shared: Arc<Shared<IO>>, requests: mpsc::Receiver<Request>) -> Self {
        Writer { shared, requests }
    }

    fn run(mut self) {
        while let Some(first) = self.requests.blocking_recv() {
            let group = self.gather(first);
            let work = self.shared.disk.begin("write the log");
            let result = self
                .write(&group)
                .and_then(|must_sync| if must_sync { self.sync() } else { Ok(()) });
            drop(work);
            self.finish(group, result);
        }
    }

    async fn run_simulated(mut self, mut delay: SyncDelay) {
        while let Some(first) = self.requests.recv().await {
            let group = self.gather(first);
            let result = match self.write(&group) {
                Ok(true) => {
                    tokio::time::sleep(delay()).await;
                    self.shared.io.sync()
                }
                Ok(false) => Ok(()),
                Err(error) => Err(error),
            };
            self.finish(group, result);
        }
    }

    fn gather(&mut self, first: Request) -> Vec<Request> {
        let mut bytes = first.bytes();
        let mut group = vec![first];
        while group.len() < GROUP_LEN_MAX && bytes < GROUP_BYTES_MAX {
            let Ok(next) = self.requests.try_recv() else { break };
            bytes += next.bytes();
            group.push(next);
        }
        group
    }

    fn write(&self, group: &[Request]) -> io::Result<bool> {
        let mut ops = Vec::new();
        for request in group {
            request.ops(&mut ops);
        }
        self.shared.io.write(&ops)?;
        Ok(group.iter().any(Request::must_sync))
    }

    fn sync(&self) -> io::Result<()> {
        let timer = metrics::FsyncTimer::start();
        self.shared.io.sync()?;
        timer.stop();
        Ok(())
    }

    fn finish(&mut self, group: Vec<Request>, result: io::Result<()>) {
        if let Err(error) = &result {
            // From here on it is unknown what is durable, so nothing more is acknowledged.
            self.shared.on_fatal.fatal(&format!("log write failed: {error}"));
            self.requests.close();
        }
        for request in group {
            let sequence = match &request {
                Request::Append { sequence, .. } => Some(*sequence),
                _ => None,
            };
            request.complete(
                result
                    .as_ref()
                    .map(|_| ())
                    .map_err(|error| io::Error::new(error.kind(), error.to_string())),
            );
            if let (Some(sequence), Ok(())) = (sequence, &result) {
                self.shared.tail().mark_written(sequence);
            }
        }
        if result.is_err() {
            self.fail_queued();
        }
    }

    fn fail_queued(&mut self) {
        while let Ok(request) = self.requests.try_recv() {
            request.complete(Err(io::Error::other("an earlier log write failed")));
        }
    }
}
