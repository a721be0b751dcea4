//! Port [`StateStore`]: storage for the replicated state of one node.

use std::collections::BTreeSet;
use std::fmt;
use std::io;

use bytes::Bytes;
use meta::{Family, Mutation, Read, ReadError};

use crate::snapshot::{Manifest, Snapshot, SnapshotWriter};

/// A store for the state.
///
/// An adapter must guarantee:
/// - [`commit`](StateStore::commit) makes the mutations and the applied record visible at once, all or none. After a
///   crash, the store contains the state after some earlier commit, never a mix of two.
/// - A snapshot is durable once [`seal`](StateStore::seal) or [`install`](StateStore::install) returned.
/// - Only one caller at a time commits, checkpoints or installs; reads go on beside it.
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

    /// Makes a checkpoint the current snapshot, and drops the older one. It may include commits since the checkpoint;
    /// its manifest then describes the last of them.
    fn seal(&self, checkpoint: Self::Checkpoint) -> io::Result<Snapshot>;

    /// Returns the newest snapshot, if there is one.
    fn current_snapshot(&self) -> Option<Snapshot>;

    /// Returns the names of the files of another node's snapshot that an interrupted transfer has already brought
    /// complete.
    fn kept(&self, manifest: &Manifest) -> io::Result<Vec<String>>;

    /// Starts to receive a snapshot from another node. The sender leaves out `kept_files`: the last result of
    /// [`kept`](StateStore::kept) for this snapshot must have named them.
    fn receive(&self, manifest: Manifest, kept_files: BTreeSet<String>) -> io::Result<SnapshotWriter>;

    /// Replaces the state by that of `snapshot`, atomically, and makes it the current snapshot.
    fn install(&self, snapshot: &Snapshot) -> io::Result<()>;
}

/// The state of this node as it was at one moment.
pub struct LocalView(Box<dyn Read + Send + Sync>);

impl LocalView {
    pub(crate) fn new(read: impl Read + Send + Sync + 'static) -> Self {
        LocalView(Box::new(read))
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
