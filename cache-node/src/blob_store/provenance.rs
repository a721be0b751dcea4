//! Records where each blob on this disk came from, and when, for `/explain`.
//!
//! The record is a text file with one line per blob. Lines are appended as blobs are stored, and the file is compacted
//! when the node starts or most of its lines are out of date. It is not synced: a lost line costs an explanation, never a
//! blob.

use std::collections::HashMap;
use std::fs::{File, OpenOptions};
use std::io::{self, BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

use oci::{Digest, Repository};

/// Maximum number of blobs recorded. The origin of further blobs stays unknown.
const ENTRIES_MAX: usize = 2_000_000;
/// Fewer lines of deleted blobs are not worth a compaction.
const STALE_LINES_MIN: usize = 1000;
/// Longest line read: a digest, a time, a source and a repository.
const LINE_BYTES_MAX: usize = 1024;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Origin {
    /// `upstream`, `parent`, `archive`, `store` or `node-N`.
    pub source: String,
    /// The repository it was fetched for, such as `docker.io/library/nginx`.
    pub repository: String,
    /// Milliseconds since 1970.
    pub fetched_at_ms: u64,
}

/// The origins of the blobs on this disk.
pub(crate) struct Provenance {
    path: PathBuf,
    inner: Mutex<Inner>,
}

struct Inner {
    origins: HashMap<Digest, Origin>,
    /// `None` if the file could not be opened.
    file: Option<File>,
    /// Lines of the file whose blobs are gone.
    n_stale: usize,
}

impl Provenance {
    /// Reads the file of earlier runs in `dir`, and drops blobs that are no longer stored.
    ///
    /// Damaged lines are skipped. An error of the file is only logged, because a node must also start on a full disk.
    pub(crate) fn open(dir: &Path, is_stored: impl Fn(&Digest) -> bool) -> Self {
        let path = dir.join("provenance");
        let mut origins = read(&path)
            .inspect_err(|error| tracing::warn!(%error, "blob origins not read"))
            .unwrap_or_default();
        origins.retain(|digest, _| is_stored(digest));
        let file = rewrite(&path, &lines(&origins))
            .or_else(|_| append(&path))
            .inspect_err(|error| tracing::warn!(%error, "blob origins are not saved"))
            .ok();
        Self {
            path,
            inner: Mutex::new(Inner {
                origins,
                file,
                n_stale: 0,
            }),
        }
    }

    /// Records that a blob from `source` was stored just now.
    pub(crate) fn note(&self, digest: &Digest, source: &str, repository: &Repository) {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let fetched_at_ms = u64::try_from(since.as_millis()).unwrap_or(u64::MAX);
        let origin = Origin {
            source: source.to_owned(),
            repository: repository.to_string(),
            fetched_at_ms,
        };
        let mut inner = self.lock();
        if inner.origins.len() >= ENTRIES_MAX {
            return;
        }
        if let Some(file) = &mut inner.file
            && let Err(error) = file.write_all(line(digest, &origin).as_bytes())
        {
            tracing::debug!(%error, "blob origin not recorded");
        }
        inner.origins.insert(digest.clone(), origin);
    }

    /// Forgets a blob that is not stored any more.
    pub(crate) async fn forget(&self, digest: &Digest) {
        let text = {
            let mut inner = self.lock();
            inner.n_stale += usize::from(inner.origins.remove(digest).is_some());
            if inner.n_stale < inner.origins.len().max(STALE_LINES_MIN) {
                return;
            }
            inner.n_stale = 0;
            lines(&inner.origins)
        };
        // Without the lock, so that no pull waits for the disk. Lines that are appended meanwhile are lost.
        let path = self.path.clone();
        let rewritten = tokio::task::spawn_blocking(move || rewrite(&path, &text)).await;
        match rewritten.map_err(io::Error::other).flatten() {
            Ok(file) => self.lock().file = Some(file),
            Err(error) => tracing::debug!(%error, "blob origins not compacted"),
        }
    }

    /// Returns the origin of a blob; `None` if it is not recorded.
    pub(crate) fn of(&self, digest: &Digest) -> Option<Origin> {
        self.lock().origins.get(digest).cloned()
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn lines(origins: &HashMap<Digest, Origin>) -> String {
    origins.iter().map(|(digest, origin)| line(digest, origin)).collect()
}

fn line(digest: &Digest, origin: &Origin) -> String {
    format!(
        "{digest} {} {} {}\n",
        origin.fetched_at_ms, origin.source, origin.repository
    )
}

fn parse(line: &str) -> Option<(Digest, Origin)> {
    let mut parts = line.trim_end().splitn(4, ' ');
    let digest = parts.next()?.parse().ok()?;
    let fetched_at_ms = parts.next()?.parse().ok()?;
    let source = parts.next().filter(|source| !source.is_empty())?.to_owned();
    let repository = parts.next()?.to_owned();
    Some((
        digest,
        Origin {
            source,
            repository,
            fetched_at_ms,
        },
    ))
}

fn read(path: &Path) -> io::Result<HashMap<Digest, Origin>> {
    let file = match File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(HashMap::new()),
        Err(error) => return Err(error),
    };
    let mut origins = HashMap::new();
    for line in BufReader::new(file).split(b'\n').take(ENTRIES_MAX) {
        let line = line?;
        if let Some((digest, origin)) = (line.len() <= LINE_BYTES_MAX)
            .then(|| parse(&String::from_utf8_lossy(&line)))
            .flatten()
        {
            origins.insert(digest, origin);
        }
    }
    Ok(origins)
}

fn rewrite(path: &Path, text: &str) -> io::Result<File> {
    let fresh = path.with_extension("new");
    // Part of a copy would take the last free space.
    std::fs::write(&fresh, text).inspect_err(|_| drop(std::fs::remove_file(&fresh)))?;
    std::fs::rename(&fresh, path)?;
    append(path)
}

fn append(path: &Path) -> io::Result<File> {
    OpenOptions::new().create(true).append(true).open(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origins_survive_a_restart_while_their_blob_is_stored() {
        let dir = tempfile::tempdir().unwrap();
        let (stored, deleted) = (Digest::sha256(b"stored"), Digest::sha256(b"deleted"));
        let first = Provenance::open(dir.path(), |_| true);
        let repository = "a.example/b".parse().unwrap();
        first.note(&stored, "upstream", &repository);
        first.note(&deleted, "node-2", &repository);
        drop(first);
        let second = Provenance::open(dir.path(), |digest| *digest == stored);
        assert_eq!(second.of(&stored).unwrap().source, "upstream");
        assert_eq!(second.of(&deleted), None);
    }

    #[test]
    fn origins_are_read_and_appended_if_the_disk_has_no_space_for_a_compaction() {
        let dir = tempfile::tempdir().unwrap();
        let (earlier, later) = (Digest::sha256(b"earlier"), Digest::sha256(b"later"));
        let repository = "a.example/b".parse().unwrap();
        Provenance::open(dir.path(), |_| true).note(&earlier, "upstream", &repository);
        let copy = dir.path().join("provenance.new");
        std::os::unix::fs::symlink("/dev/full", &copy).unwrap();

        let on_full_disk = Provenance::open(dir.path(), |_| true);
        on_full_disk.note(&later, "node-2", &repository);

        assert_eq!(on_full_disk.of(&earlier).unwrap().source, "upstream");
        assert!(!copy.is_symlink());
        assert_eq!(read(&on_full_disk.path).unwrap().len(), 2);
    }

    #[test]
    fn damaged_lines_are_skipped() {
        let dir = tempfile::tempdir().unwrap();
        let digest = Digest::sha256(b"x");
        let text = format!("garbage\n{digest} 12 upstream a.example/b\n{digest}\n\u{0}\n{digest} x y z");
        std::fs::write(dir.path().join("provenance"), text).unwrap();
        let read = Provenance::open(dir.path(), |_| true);
        assert_eq!(
            read.of(&digest),
            Some(Origin {
                source: "upstream".into(),
                repository: "a.example/b".into(),
                fetched_at_ms: 12
            })
        );
    }

    #[tokio::test]
    async fn deleted_blobs_take_neither_memory_nor_space_for_ever() {
        let dir = tempfile::tempdir().unwrap();
        let provenance = Provenance::open(dir.path(), |_| true);
        let (repository, stored) = ("a.example/b".parse().unwrap(), Digest::sha256(b"stored"));
        provenance.note(&stored, "upstream", &repository);
        for number in 0..3 * STALE_LINES_MIN + 1 {
            let digest = Digest::sha256(&number.to_be_bytes());
            provenance.note(&digest, "upstream", &repository);
            provenance.forget(&digest).await;
            assert_eq!(provenance.of(&digest), None);
        }
        let saved = read(&provenance.path).unwrap();
        assert!(saved.len() == 2 && saved.contains_key(&stored), "{}", saved.len());
    }
}
