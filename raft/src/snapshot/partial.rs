//! Partly received snapshots, kept so that the next transfer need not send their complete files again.
//!
//! Each is in `<index>-<hash of its manifest>.part`, so only a transfer of the same snapshot, with the same files,
//! resumes it. At most one partial snapshot is kept, besides the snapshots being received. Its files are trusted only
//! after they are hashed again.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use prost::Message;
use proto::v1 as pb;

use super::Manifest;
use super::file_check::{check_names, hash};

const PARTIAL: &str = "part";

/// The partly received snapshots in a directory.
#[derive(Debug)]
pub(super) struct Partials {
    root: PathBuf,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    leased: BTreeSet<PathBuf>,
    // Result of the last check; valid until somebody writes.
    checked: Option<CheckedFiles>,
}

#[derive(Debug)]
struct CheckedFiles {
    path: PathBuf,
    names: BTreeSet<String>,
}

/// Exclusive access to one partial snapshot. When this is dropped, the directory stays for the next transfer.
pub(super) struct Lease {
    partials: Arc<Partials>,
    path: PathBuf,
}

impl Lease {
    pub(super) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.partials.state().leased.remove(&self.path);
    }
}

impl Partials {
    pub(super) fn new(root: PathBuf) -> Self {
        Partials {
            root,
            state: Mutex::default(),
        }
    }

    pub(super) fn is_partial(path: &Path) -> bool {
        path.extension().is_some_and(|extension| extension == PARTIAL)
    }

    /// Returns the names of the files that an earlier transfer of the snapshot delivered completely. Empty while
    /// another transfer of it runs.
    pub(super) fn check(self: &Arc<Self>, manifest: &Manifest) -> io::Result<Vec<String>> {
        check_names(manifest)?;
        let Some(lease) = self.lease(manifest) else {
            return Ok(Vec::new());
        };
        let mut names = BTreeSet::new();
        for file in &manifest.0.files {
            if is_complete(&lease.path, file)? {
                names.insert(file.name.clone());
            }
        }
        let complete = names.iter().cloned().collect();
        let path = lease.path.clone();
        self.state().checked = Some(CheckedFiles { path, names });
        Ok(complete)
    }

    /// Leases a directory in which to resume the transfer, with the `kept_files` that the last check found, and deletes
    /// the other partial snapshots that are not in use. `None` while another transfer of the snapshot runs.
    ///
    /// # Errors
    /// If `kept_files` names a file that the last check did not find, or the disk fails.
    pub(super) fn begin(
        self: &Arc<Self>,
        manifest: &Manifest,
        kept_files: &BTreeSet<String>,
    ) -> io::Result<Option<Lease>> {
        check_names(manifest)?;
        let lease = self.lease(manifest);
        let checked = lease.as_ref().and_then(|lease| {
            let checked = self.state().checked.take();
            checked.filter(|checked| checked.path == lease.path)
        });
        let checked_names = checked.map(|checked| checked.names).unwrap_or_default();
        if let Some(missing) = kept_files.difference(&checked_names).next() {
            return Err(io::Error::other(format!(
                "the sender left out {missing}, but it is not here"
            )));
        }
        if let Some(lease) = &lease {
            self.remove(|path| path != lease.path)?;
            fs::create_dir_all(&lease.path)?;
        }
        Ok(lease)
    }

    /// Deletes all idle partial snapshots except the newest. Deletes the newest too, unless it ends after `index`, the
    /// end of the current snapshot.
    pub(super) fn trim(&self, index: u64) -> io::Result<()> {
        let newest = self.idle(&self.state())?.into_iter().max_by_key(|path| index_of(path));
        self.remove(|path| index_of(path) <= Some(index) || newest.as_deref() != Some(path))
    }

    fn lease(self: &Arc<Self>, manifest: &Manifest) -> Option<Lease> {
        let path = self.path(manifest);
        let is_free = self.state().leased.insert(path.clone());
        is_free.then(|| Lease {
            partials: Arc::clone(self),
            path,
        })
    }

    fn path(&self, manifest: &Manifest) -> PathBuf {
        let digest = oci::Digest::sha256(&manifest.0.encode_to_vec());
        self.root
            .join(format!("{}-{}.{PARTIAL}", manifest.index(), digest.encoded()))
    }

    fn idle(&self, state: &State) -> io::Result<Vec<PathBuf>> {
        let mut paths = Vec::new();
        for entry in fs::read_dir(&self.root)? {
            let path = entry?.path();
            if Self::is_partial(&path) && !state.leased.contains(&path) {
                paths.push(path);
            }
        }
        Ok(paths)
    }

    fn remove(&self, is_useless: impl Fn(&Path) -> bool) -> io::Result<()> {
        // Hold the lock, so that no directory is leased while it is deleted.
        let state = self.state();
        self.idle(&state)?
            .into_iter()
            .filter(|path| is_useless(path))
            .try_for_each(fs::remove_dir_all)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn index_of(path: &Path) -> Option<u64> {
    path.file_name()?.to_str()?.split('-').next()?.parse().ok()
}

/// Whether a file matches the manifest. If so, it is durable.
fn is_complete(directory: &Path, expected: &pb::SnapshotFile) -> io::Result<bool> {
    let file = match File::open(directory.join(&expected.name)) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        Err(error) => return Err(error),
    };
    if file.metadata()?.len() != expected.size_bytes || hash(&file)?.1 != expected.sha256 {
        return Ok(false);
    }
    // Its writer may have died between the last byte and the sync.
    file.sync_all()?;
    Ok(true)
}
