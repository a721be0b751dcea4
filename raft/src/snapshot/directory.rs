//! Snapshots as directories: `<root>/<index>-<n>/` with the files and `manifest`. Unfinished snapshots end in `.tmp`,
//! or in `.part` if they come from another node.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use prost::Message;
use proto::v1 as pb;

use super::file_check::hash;
use super::partial::Partials;
use super::unfinished::Unfinished;
use super::{Files, Manifest, Snapshot};
use crate::codec;
use crate::disk::sync_dir;

const MANIFEST: &str = "manifest";
const UNFINISHED: &str = "tmp";

/// The directory of one finished snapshot. It is deleted with its last reader, unless it is the current one.
#[derive(Debug)]
pub(crate) struct SnapshotDir {
    path: PathBuf,
    is_current: AtomicBool,
}

impl SnapshotDir {
    pub(super) fn read(&self, name: &str, offset: u64, bytes_max: usize) -> io::Result<Bytes> {
        let file = File::open(self.path.join(name))?;
        let left = file.metadata()?.len().saturating_sub(offset);
        let mut buffer = vec![0; usize::try_from(left).unwrap_or(usize::MAX).min(bytes_max)];
        file.read_exact_at(&mut buffer, offset)?;
        Ok(buffer.into())
    }

    /// Compares the files with their hashes. After a mismatch, the next start does not load this snapshot.
    pub(super) fn verify(&self, manifest: &Manifest) -> io::Result<()> {
        for file in &manifest.0.files {
            let path = self.path.join(&file.name);
            if hash(&File::open(&path)?)? != (file.size_bytes, file.sha256.clone()) {
                fs::remove_file(self.path.join(MANIFEST))?;
                let message = format!("{} is corrupt; a restart replaces this snapshot", path.display());
                return Err(io::Error::new(io::ErrorKind::InvalidData, message));
            }
        }
        Ok(())
    }

    #[cfg(feature = "rocksdb")]
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for SnapshotDir {
    fn drop(&mut self) {
        if !self.is_current.load(Ordering::Relaxed)
            && let Err(error) = fs::remove_dir_all(&self.path)
        {
            tracing::warn!(%error, path = %self.path.display(), "old snapshot not deleted, retrying at next start");
        }
    }
}

/// The directory with a node's snapshots: the current one, and those being sent or received.
#[derive(Debug)]
pub(crate) struct SnapshotRoot {
    path: PathBuf,
    partials: Arc<Partials>,
    current: Mutex<Option<Snapshot>>,
}

#[cfg_attr(not(feature = "rocksdb"), allow(dead_code, reason = "used by the store on disk"))]
impl SnapshotRoot {
    /// Opens the directory, keeps the newest complete snapshot and a snapshot that was being received, and deletes
    /// everything else.
    pub(crate) fn open(path: PathBuf) -> io::Result<Self> {
        fs::create_dir_all(&path)?;
        let mut newest: Option<Snapshot> = None;
        for entry in fs::read_dir(&path)? {
            let entry_path = entry?.path();
            if Partials::is_partial(&entry_path) {
                continue;
            }
            let snapshot = match entry_path.extension() {
                Some(extension) if extension == UNFINISHED => None,
                _ => load(&entry_path)?,
            };
            let is_newest = snapshot.as_ref().is_some_and(|snapshot| {
                newest
                    .as_ref()
                    .is_none_or(|newest| newest.manifest.index() < snapshot.manifest.index())
            });
            if is_newest {
                newest = snapshot;
            } else if snapshot.is_none() {
                fs::remove_dir_all(&entry_path)?;
            }
        }
        newest.iter().for_each(|newest| mark(newest, true));
        let partials = Partials::new(path.clone());
        partials.trim(newest.as_ref().map_or(0, |newest| newest.manifest.index()))?;
        Ok(SnapshotRoot {
            path,
            partials: Arc::new(partials),
            current: Mutex::new(newest),
        })
    }

    /// Whether a finished snapshot below `path` has lost its manifest, as after [`SnapshotDir::verify`] has failed.
    pub(crate) fn has_discarded(path: &Path) -> bool {
        let mut snapshots = fs::read_dir(path)
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.path());
        snapshots.any(|snapshot| snapshot.extension().is_none() && !snapshot.join(MANIFEST).exists())
    }

    pub(crate) fn current(&self) -> Option<Snapshot> {
        self.slot().clone()
    }

    /// Creates an empty directory for a snapshot from another node.
    fn unfinished(&self, manifest: &Manifest) -> io::Result<PathBuf> {
        let path = self.free_path(&received_stem(manifest))?.with_extension(UNFINISHED);
        fs::create_dir(&path)?;
        Ok(path)
    }

    /// Returns a free path for a snapshot that ends at `index`. The caller creates it.
    pub(crate) fn unfinished_path(&self, index: u64) -> io::Result<PathBuf> {
        Ok(self.free_path(&index.to_string())?.with_extension(UNFINISHED))
    }

    fn free_path(&self, stem: &str) -> io::Result<PathBuf> {
        // More than a handful at one index means something keeps failing.
        const TRIES: u32 = 1000;
        (0..TRIES)
            .map(|n| self.path.join(format!("{stem}-{n}")))
            .find(|path| !path.exists() && !path.with_extension(UNFINISHED).exists())
            .ok_or_else(|| io::Error::other("too many snapshots at one index"))
    }

    /// Hashes and syncs the files of an unfinished snapshot, and turns it into a finished one.
    pub(crate) fn finish(&self, unfinished: &Path, mut manifest: Manifest) -> io::Result<Snapshot> {
        manifest.0.files = hash_files(unfinished, self.current().as_ref())?;
        write_manifest(unfinished, &manifest)?;
        self.publish(unfinished, unfinished.with_extension(""), manifest)
    }

    fn publish(&self, unfinished: &Path, path: PathBuf, manifest: Manifest) -> io::Result<Snapshot> {
        fs::rename(unfinished, &path)?;
        sync_dir(&self.path)?;
        Ok(from_dir(path, manifest))
    }

    /// Makes `snapshot` the current one.
    pub(crate) fn set_current(&self, snapshot: &Snapshot) {
        let old = self.slot().replace(snapshot.clone());
        old.iter().for_each(|old| mark(old, false));
        mark(snapshot, true);
        if let Err(error) = self.partials.trim(snapshot.manifest.index()) {
            tracing::warn!(%error, "partial snapshot not deleted, retrying with the next one");
        }
    }

    /// Returns the names of the files of a snapshot that are already here. Hashes them.
    pub(crate) fn kept_files(&self, manifest: &Manifest) -> io::Result<Vec<String>> {
        self.partials.check(manifest)
    }

    /// Returns the directory for a snapshot whose sender leaves out `kept_files`.
    pub(super) fn begin_received(&self, manifest: &Manifest, kept_files: &BTreeSet<String>) -> io::Result<Unfinished> {
        Ok(match self.partials.begin(manifest, kept_files)? {
            Some(lease) => Unfinished::Kept(lease),
            None => Unfinished::removed(self.unfinished(manifest)?),
        })
    }

    pub(super) fn finish_received(&self, unfinished: &Path, manifest: Manifest) -> io::Result<Snapshot> {
        write_manifest(unfinished, &manifest)?;
        let path = self.free_path(&received_stem(&manifest))?;
        self.publish(unfinished, path, manifest)
    }

    fn slot(&self) -> MutexGuard<'_, Option<Snapshot>> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the name prefix for snapshots from other nodes. It keeps their names distinct from the name of a local
/// checkpoint in progress.
fn received_stem(manifest: &Manifest) -> String {
    format!("{}-received", manifest.index())
}

fn from_dir(path: PathBuf, manifest: Manifest) -> Snapshot {
    let directory = SnapshotDir {
        path,
        is_current: AtomicBool::new(false),
    };
    Snapshot {
        manifest: Arc::new(manifest),
        files: Files::Directory(Arc::new(directory)),
    }
}

fn mark(snapshot: &Snapshot, is_current: bool) {
    if let Files::Directory(directory) = &snapshot.files {
        directory.is_current.store(is_current, Ordering::Relaxed);
    }
}

/// Loads the snapshot in a directory; `None` if it is incomplete. The node that installs it checks the hashes.
fn load(path: &Path) -> io::Result<Option<Snapshot>> {
    let bytes = match fs::read(path.join(MANIFEST)) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let Ok(manifest) = codec::decode::<pb::SnapshotManifest>(bytes.into(), "snapshot manifest") else {
        return Ok(None);
    };
    for file in &manifest.files {
        match fs::metadata(path.join(&file.name)) {
            Ok(actual) if actual.len() == file.size_bytes => {}
            _ => return Ok(None),
        }
    }
    Ok(Some(from_dir(path.to_owned(), Manifest(manifest))))
}

fn write_manifest(directory: &Path, manifest: &Manifest) -> io::Result<()> {
    let mut file = File::create(directory.join(MANIFEST))?;
    file.write_all(&manifest.0.encode_to_vec())?;
    file.sync_all()?;
    sync_dir(directory)
}

/// Returns the entry of a file that is also part of `snapshot`, as a hard link. Such files never change.
fn shared_entry(snapshot: &Snapshot, name: &str, file: &fs::Metadata) -> Option<pb::SnapshotFile> {
    let Files::Directory(directory) = &snapshot.files else {
        return None;
    };
    let other = fs::metadata(directory.path.join(name)).ok()?;
    let entry = snapshot.manifest.0.files.iter().find(|entry| entry.name == name)?;
    (other.ino() == file.ino() && entry.size_bytes == file.len()).then(|| entry.clone())
}

/// Lists and hashes the files in `directory`. Reads only the files that are new since the `last` snapshot: the
/// unchanged files may be gigabytes.
fn hash_files(directory: &Path, last: Option<&Snapshot>) -> io::Result<Vec<pb::SnapshotFile>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let name = entry
            .file_name()
            .into_string()
            .map_err(|_| io::ErrorKind::InvalidData)?;
        let file = File::open(entry.path())?;
        let metadata = file.metadata()?;
        if let Some(known) = last.and_then(|last| shared_entry(last, &name, &metadata)) {
            files.push(known);
            continue;
        }
        let (size_bytes, sha256) = hash(&file)?;
        file.sync_all()?;
        files.push(pb::SnapshotFile {
            name,
            size_bytes,
            sha256,
        });
    }
    files.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_hard_links_keep_their_hash_from_the_last_snapshot() {
        let temp = tempfile::tempdir().unwrap();
        let root = SnapshotRoot::open(temp.path().join("snap")).unwrap();
        let table = temp.path().join("table");
        let take = |content: &str| {
            let path = root.unfinished_path(1).unwrap();
            fs::create_dir(&path).unwrap();
            // A real table never changes. Here, the change shows whether it is read again.
            fs::write(&table, content).unwrap();
            fs::hard_link(&table, path.join("linked")).unwrap();
            fs::copy(&table, path.join("copied")).unwrap();
            let snapshot = root.finish(&path, Manifest::of(pb::AppliedState::default())).unwrap();
            root.set_current(&snapshot);
            snapshot.manifest.0.files.clone()
        };
        let (first, second) = (take("one"), take("two"));
        assert_ne!(first[0], second[0]);
        assert_eq!(first[1], second[1]);
    }
}
