//! The state on RocksDB: databases in `state/<generation>/`, of which `state/CURRENT` names the current one, and
//! snapshots beside them in `snap/`.

pub(crate) mod bulk_load;
mod database;
mod generation;
mod reader;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, PoisonError, RwLock};

use bytes::Bytes;
use meta::Mutation;
use prost::Message;
use rocksdb::WriteBatch;

use crate::codec;
use crate::disk::data_dir::DataDir;
use crate::disk::rocks::to_io;
use crate::snapshot::{Files, Manifest, Snapshot, SnapshotRoot, SnapshotWriter};
use crate::state::machine::AppliedState;
use crate::state::store::{LocalView, StateStore};
use generation::{Generation, Generations};
pub(crate) use reader::LatestReader;
use reader::{DiskReads, PinnedReader};

/// The state store of a node with a disk.
pub(crate) struct RocksState {
    generations: Generations,
    snapshots: Arc<SnapshotRoot>,
    current: RwLock<Arc<Generation>>,
    disk: Arc<DiskReads>,
    // Dropped last: the directory must stay locked until its databases are closed.
    directory: Option<Arc<DataDir>>,
}

/// The database that a snapshot is made of. Writing it to the disk takes too long to hold up commits, so that is left to
/// [`StateStore::seal`].
pub(crate) struct UnsealedCheckpoint {
    generation: Arc<Generation>,
    /// The first log index at which the snapshot may end.
    index: u64,
}

impl RocksState {
    pub(crate) fn open(state: PathBuf, snapshots: PathBuf) -> io::Result<Self> {
        let (generations, current) = Generations::open(state)?;
        // The state may share a table with a corrupt snapshot. That snapshot is deleted only after the check has passed,
        // so that each start repeats a check that has failed or was interrupted.
        current.check(SnapshotRoot::has_discarded(&snapshots))?;
        let snapshots = Arc::new(SnapshotRoot::open(snapshots)?);
        Ok(RocksState {
            generations,
            snapshots,
            current: RwLock::new(Arc::new(current)),
            disk: Arc::default(),
            directory: None,
        })
    }

    /// Keeps `directory` locked until this state store is dropped.
    pub(crate) fn keep_locked(mut self, directory: Arc<DataDir>) -> Self {
        self.directory = Some(directory);
        self
    }

    /// Opens a state without changing it, even if a running node uses it. Returns a reader and the applied record.
    pub(crate) fn read_only(state: PathBuf) -> io::Result<(LatestReader, Option<Bytes>)> {
        let generation = Generations::open_read_only(state)?;
        let applied = generation.applied()?;
        Ok((LatestReader(Arc::new(generation)), applied))
    }

    fn current(&self) -> Arc<Generation> {
        Arc::clone(&self.current.read().unwrap_or_else(PoisonError::into_inner))
    }
}

impl StateStore for RocksState {
    const BLOCKING: bool = true;
    type Latest = LatestReader;
    type Checkpoint = UnsealedCheckpoint;

    fn applied(&self) -> io::Result<Option<Bytes>> {
        self.current().applied()
    }

    fn latest(&self) -> LatestReader {
        LatestReader(self.current())
    }

    fn view(&self) -> LocalView {
        LocalView::new(PinnedReader::new(self.current(), Arc::clone(&self.disk)))
    }

    fn commit(&self, mutations: Vec<Mutation>, applied: Bytes) -> io::Result<()> {
        let generation = self.current();
        let db = generation.db();
        let mut batch = WriteBatch::default();
        for Mutation { family, key, value } in mutations {
            let column = db.column_to_write(family)?;
            match value {
                Some(value) => batch.put_cf(&column, key, value),
                None => batch.delete_cf(&column, key),
            }
        }
        let (column, key) = db.applied()?;
        batch.put_cf(&column, key, applied);
        // Not synced: after a crash, the log is applied again from wherever this database ends.
        db.write(batch).map_err(to_io)
    }

    fn checkpoint(&self, manifest: Manifest) -> io::Result<UnsealedCheckpoint> {
        Ok(UnsealedCheckpoint {
            generation: self.current(),
            index: manifest.index(),
        })
    }

    fn seal(&self, UnsealedCheckpoint { generation, index }: UnsealedCheckpoint) -> io::Result<Snapshot> {
        let path = self.snapshots.unfinished_path(index)?;
        let sealed = generation.db().checkpoint(&path).and_then(|applied| {
            let applied = applied.unwrap_or_else(|| AppliedState::default().encode());
            let manifest = Manifest::of(codec::decode(applied, "applied state")?);
            self.snapshots.finish(&path, manifest)
        });
        let snapshot = sealed.inspect_err(|_| {
            // If this fails, the next start removes it.
            fs::remove_dir_all(&path).ok();
        })?;
        // A snapshot that was installed in the meantime is newer.
        let current = self.current.read().unwrap_or_else(PoisonError::into_inner);
        if Arc::ptr_eq(&current, &generation) {
            self.snapshots.set_current(&snapshot);
        }
        Ok(snapshot)
    }

    fn note_failure(&self) {
        self.current().request_check();
    }

    fn current_snapshot(&self) -> Option<Snapshot> {
        self.snapshots.current()
    }

    fn kept(&self, manifest: &Manifest) -> io::Result<Vec<String>> {
        self.snapshots.kept_files(manifest)
    }

    fn receive(&self, manifest: Manifest, kept_files: BTreeSet<String>) -> io::Result<SnapshotWriter> {
        self.snapshots.receive(manifest, kept_files)
    }

    fn install(&self, snapshot: &Snapshot) -> io::Result<()> {
        let Files::Directory(directory) = &snapshot.files else {
            return Err(io::Error::other("a snapshot in memory cannot be installed on disk"));
        };
        let expected = snapshot.manifest.applied().encode_to_vec();
        let files = snapshot.manifest.file_names();
        let generation = self.generations.prepare(directory.path(), files, &expected)?;
        let generation = Arc::new(self.generations.switch_to(generation)?);
        let old = std::mem::replace(
            &mut *self.current.write().unwrap_or_else(PoisonError::into_inner),
            generation,
        );
        // Its files are removed with the last view of it.
        old.retire();
        self.snapshots.set_current(snapshot);
        Ok(())
    }
}
