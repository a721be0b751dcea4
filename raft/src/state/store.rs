//! Port [`StateStore`]: storage for the replicated state of one node.

use std::collections::BTreeSet;
use std::fmt;
use std::io;

use bytes::Bytes;
use futures::future::BoxFuture;
use meta::{Family, Mutation, Read, ReadError};
use tokio::sync::oneshot;

use crate::snapshot::{Manifest, Snapshot, SnapshotWriter};

/// The state store.
///
/// An adapter must guarantee:
/// - [`commit`](StateStore::commit) makes the mutations and the applied record visible atomically. After a crash, the
///   state store contains the state after some earlier commit, never a mix of two.
/// - A snapshot is durable once [`seal`](StateStore::seal) or [`install`](StateStore::install) returned.
/// - Only one caller at a time commits, checkpoints or installs; reads may run concurrently.
pub trait StateStore: Send + Sync + 'static {
    /// Whether calls may block on a device, and so must stay off the async threads.
    const BLOCKING: bool;
    /// Reads the state after the latest commit.
    type Latest: Read;
    /// A snapshot that is begun and not sealed yet.
    type Checkpoint: Send + Sync + 'static;

    /// Returns the applied record of the latest commit; `None` before the first.
    fn applied(&self) -> io::Result<Option<Bytes>>;

    /// Returns a reader for the task that applies entries.
    fn latest(&self) -> Self::Latest;

    /// Returns a view that later commits do not change.
    fn view(&self) -> LocalView;

    /// Writes `mutations`, which name each record at most once, together with the applied record.
    fn commit(&self, mutations: Vec<Mutation>, applied: Bytes) -> io::Result<()>;

    /// Begins a snapshot of the state, which `manifest` describes. Must be quick, since no entry is applied meanwhile.
    fn checkpoint(&self, manifest: Manifest) -> io::Result<Self::Checkpoint>;

    /// Makes a checkpoint the current snapshot, and drops the previous snapshot. The snapshot may include commits made
    /// since the checkpoint; its manifest then describes the last of these commits.
    fn seal(&self, checkpoint: Self::Checkpoint) -> io::Result<Snapshot>;

    /// Called after an operation has failed, which ends the process.
    fn note_failure(&self) {}

    /// Returns the newest snapshot, if there is one.
    fn current_snapshot(&self) -> Option<Snapshot>;

    /// Returns the names of the files of another node's snapshot that an interrupted transfer has already delivered
    /// completely.
    fn kept(&self, manifest: &Manifest) -> io::Result<Vec<String>>;

    /// Starts to receive a snapshot from another node. The sender leaves out `kept_files`: the last result of
    /// [`kept`](StateStore::kept) for this snapshot must have named them.
    fn receive(&self, manifest: Manifest, kept_files: BTreeSet<String>) -> io::Result<SnapshotWriter>;

    /// Replaces the state by that of `snapshot`, atomically, and makes it the current snapshot.
    fn install(&self, snapshot: &Snapshot) -> io::Result<()>;
}

/// The state of this node as it was at one moment.
///
/// Each read of a record that is not in memory costs a thread switch. Callers that need several records fast try
/// [`read_from_memory`](Self::read_from_memory), and then [`read_from_disk`](Self::read_from_disk), which switches
/// threads only once.
pub struct LocalView(Box<dyn View>);

/// Several reads, which may wait for the disk.
pub(crate) type Reads = Box<dyn FnOnce(&dyn Read) + Send>;

/// The content of a state store at one moment. The default methods suit a state store in memory.
pub(crate) trait View: Read + Send + Sync {
    /// Runs `reads` without the disk. Returns `false` if one of them failed for that reason.
    fn read_from_memory(&self, reads: &mut dyn FnMut(&dyn Read)) -> bool {
        reads(&self);
        true
    }

    /// Runs `reads` where they may wait for the disk.
    fn read_from_disk(&self, reads: Reads) -> BoxFuture<'_, io::Result<()>> {
        reads(&self);
        Box::pin(async { Ok(()) })
    }
}

impl LocalView {
    pub(crate) fn new(view: impl View + 'static) -> Self {
        LocalView(Box::new(view))
    }

    /// Returns the result of `read`; `None` if it needs a record that is not in memory.
    pub fn read_from_memory<T>(&self, read: impl Fn(&dyn Read) -> T) -> Option<T> {
        let mut result = None;
        let is_complete = self.0.read_from_memory(&mut |state| result = Some(read(state)));
        result.filter(|_| is_complete)
    }

    /// Returns the result of `read`, which runs on a thread that may wait for the disk. Its records are in memory afterwards.
    ///
    /// # Errors
    /// [`io::ErrorKind::TimedOut`] if the disk hangs.
    pub async fn read_from_disk<T: Send + 'static>(
        &self,
        read: impl FnOnce(&dyn Read) -> T + Send + 'static,
    ) -> io::Result<T> {
        let (done, result) = oneshot::channel();
        let reads = move |state: &dyn Read| drop(done.send(read(state)));
        self.0.read_from_disk(Box::new(reads)).await?;
        result.await.map_err(io::Error::other)
    }
}

impl fmt::Debug for LocalView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LocalView")
    }
}

impl Read for LocalView {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        self.0.get(family, key)
    }

    fn scan(
        &self,
        family: Family,
        prefix: &[u8],
        start_after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<(Vec<u8>, Vec<u8>)>, ReadError> {
        self.0.scan(family, prefix, start_after, limit)
    }
}
