//! Writes a blob to a temporary file, adds a checksum file, and renames both into place.

mod sparse;

use std::fs::{self, File};
use std::io::{self, IoSlice, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use async_trait::async_trait;
use bytes::Bytes;
use daemon::defect::Defect;
use oci::{DigestMismatch, Verifier};
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;

use super::budget::Reservation;
use super::files::Shared;
use super::io_breaker::{self, IoBreaker};
use super::layout::sync_directory;
use super::reader::{BlobFile, OpenBlob};
use super::writeback::Writeback;
use crate::blob_store::checksum::{ChunkSums, GrowingSums};
use crate::blob_store::extents::Extents;
use crate::blob_store::{BlobKey, BlobReader, BlobStat, BlobWriter, SparseBlob, VerifiedBlob, WriteError};

/// Slices per write call. The kernel accepts at most 1024.
const SLICES_MAX: usize = 256;
/// A smaller batch is hashed in less time than it takes to wake a second thread.
const PARALLEL_HASH_BYTES_MIN: u64 = 128 << 10;

pub(super) struct LocalWriter {
    partial_file: Arc<PartialFile>,
    /// The batch being written; empty once it is stored.
    last_batch: Vec<Bytes>,
    /// All bytes passed to `append`, including a failed call.
    appended_bytes: u64,
    writeback: Writeback,
}

/// A blob that matches its digest.
struct VerifiedFile {
    partial_file: Arc<PartialFile>,
    sums: ChunkSums,
}

/// A temporary file with the checksums and the hash of its content. Methods that do I/O block.
struct PartialFile {
    shared: Arc<Shared>,
    key: BlobKey,
    temporary: TemporaryFile,
    file: Arc<BlobFile>,
    sums: Arc<Mutex<GrowingSums>>,
    hash: Arc<SharedHash>,
    extents: Mutex<Extents>,
    // Locked for a complete write, so that writes cannot overlap. No reader waits for it.
    reservation: Mutex<Option<Reservation>>,
}

/// A hash that any thread may advance. It is never locked during I/O.
struct SharedHash(Mutex<Hash>);

struct Hash {
    verifier: Verifier,
    bytes: u64,
}

/// A path in `tmp/` whose file is removed on drop.
struct TemporaryFile {
    path: PathBuf,
    breaker: Arc<IoBreaker>,
}

impl LocalWriter {
    pub(super) async fn begin(
        shared: &Arc<Shared>,
        key: &BlobKey,
        expected_bytes: Option<u64>,
    ) -> Result<Self, WriteError> {
        let verifier = key.digest.verifier()?;
        let (store, key) = (Arc::clone(shared), key.clone());
        let create = move || PartialFile::create(store, key, verifier, expected_bytes);
        let partial_file = shared.write_breaker.run(io_breaker::CREATE_TIMEOUT, create).await;
        let partial_file = partial_file
            .unwrap_or_else(|error| Err(write_error(shared, "start writing in", shared.layout.root(), error)))?;
        Ok(Self {
            partial_file: Arc::new(partial_file),
            last_batch: Vec::new(),
            appended_bytes: 0,
            writeback: shared.writeback.clone(),
        })
    }

    /// Hashes the last batch in a second thread while it is written. Without SHA extensions, the hash takes longer than
    /// the write.
    fn start_hashing(&self) {
        let (hash, batch) = (Arc::clone(&self.partial_file.hash), self.last_batch.clone());
        let end = self.appended_bytes;
        // The write waits for this thread, or hashes the batch itself if the thread has not started.
        drop(spawn_blocking(move || hash.update_once(&batch, end)));
    }

    async fn extend(&mut self, batch: Vec<Bytes>, is_written: bool) -> Result<(), WriteError> {
        let batch_bytes = batch.iter().map(|bytes| bytes.len() as u64).sum::<u64>();
        self.appended_bytes += batch_bytes;
        // After a timeout it is unknown whether the batch was hashed.
        self.last_batch.clone_from(&batch);
        if self.writeback.has_many_files() {
            // Dozens of blocking threads would outweigh Raft and cached pulls, despite their low priority. The fills' own
            // runtime has only one thread for each core.
            self.partial_file.hash.update_once(&batch, self.appended_bytes);
        } else if batch_bytes >= PARALLEL_HASH_BYTES_MIN {
            self.start_hashing();
        }
        let (partial_file, end) = (Arc::clone(&self.partial_file), self.appended_bytes);
        let append = move || {
            let written = partial_file.append(&batch, end, is_written);
            partial_file.hash.update_once(&batch, end);
            written
        };
        let appended = self
            .partial_file
            .shared
            .write_breaker
            .run(io_breaker::IO_TIMEOUT, append)
            .await;
        appended.unwrap_or_else(|error| Err(self.partial_file.error("write", error)))?;
        self.last_batch.clear();
        self.writeback
            .appended(&self.partial_file.temporary.path, end - batch_bytes..end);
        Ok(())
    }
}

#[async_trait]
impl BlobWriter for LocalWriter {
    async fn append(&mut self, batch: Vec<Bytes>) -> Result<(), WriteError> {
        self.extend(batch, false).await
    }

    async fn append_written(&mut self, batch: Vec<Bytes>) -> Result<(), WriteError> {
        self.extend(batch, true).await
    }

    fn sparse(&self) -> Arc<dyn SparseBlob> {
        Arc::new(sparse::SparseFile::new(Arc::clone(&self.partial_file)))
    }

    fn partial(&self) -> Arc<dyn BlobReader> {
        Arc::new(OpenBlob::new(Arc::clone(&self.partial_file.file)))
    }

    fn verify(self: Box<Self>) -> Result<Box<dyn VerifiedBlob>, DigestMismatch> {
        if !Defect::SkippedDigest.is_on() {
            self.partial_file.hash.verifier().finish()?;
        }
        let sums = self.partial_file.sums().finish();
        Ok(Box::new(VerifiedFile {
            partial_file: self.partial_file,
            sums,
        }))
    }

    fn into_verifier(self: Box<Self>) -> Verifier {
        let hash = &self.partial_file.hash;
        hash.update_once(&self.last_batch, self.appended_bytes);
        hash.verifier()
    }
}

#[async_trait]
impl VerifiedBlob for VerifiedFile {
    async fn commit(self: Box<Self>) -> Result<BlobStat, WriteError> {
        let partial_file = Arc::clone(&self.partial_file);
        let commit = move || self.partial_file.commit(&self.sums);
        let committed = partial_file
            .shared
            .write_breaker
            .run(io_breaker::COMMIT_TIMEOUT, commit)
            .await;
        committed.unwrap_or_else(|error| Err(partial_file.error("commit", error)))
    }
}

impl PartialFile {
    fn create(
        shared: Arc<Shared>,
        key: BlobKey,
        verifier: Verifier,
        expected_bytes: Option<u64>,
    ) -> Result<Self, WriteError> {
        let descriptor = Arc::clone(&shared.descriptors)
            .try_acquire_owned()
            .map_err(|_| WriteError::Busy)?;
        let reservation = shared
            .budget
            .reserve(shared.layout.root(), expected_bytes.unwrap_or(0))?;
        let temporary = TemporaryFile::new(&shared, shared.layout.temporary(&shared.temporary_name()));
        let file = File::options()
            .read(true)
            .write(true)
            .create_new(true)
            .open(&temporary.path);
        let file = file.map_err(|error| write_error(&shared, "create", &temporary.path, error))?;
        let sums = Arc::new(Mutex::new(GrowingSums::default()));
        let file = BlobFile::growing(Arc::clone(&shared), key.clone(), file, Arc::clone(&sums), descriptor);
        Ok(Self {
            shared,
            key,
            temporary,
            file: Arc::new(file),
            sums,
            hash: Arc::new(SharedHash(Mutex::new(Hash { verifier, bytes: 0 }))),
            extents: Mutex::default(),
            reservation: Mutex::new(Some(reservation)),
        })
    }

    /// Appends the next batch, which ends at byte `end`.
    fn append(&self, batch: &[Bytes], end: u64, is_written: bool) -> Result<(), WriteError> {
        let mut reservation = self.reservation();
        self.extents().note_appended(end);
        let written_bytes = self.extents().written_bytes();
        if let Some(reservation) = &mut *reservation {
            reservation.grow_to(self.shared.layout.root(), written_bytes)?;
        }
        let written = if is_written {
            self.file.file().seek(SeekFrom::Start(end)).map(drop)
        } else {
            write_all(self.file.file(), batch)
        };
        written.map_err(|error| self.error("write", error))?;
        // Only after the write, as readers may read every chunk with a checksum.
        for bytes in batch {
            self.sums().add(bytes);
        }
        if let Some(reservation) = &mut *reservation {
            reservation.wrote(written_bytes);
        }
        Ok(())
    }

    fn commit(&self, sums: &ChunkSums) -> Result<BlobStat, WriteError> {
        let shared = &self.shared;
        if !Defect::UnsyncedBlob.is_on() {
            self.file
                .file()
                .sync_data()
                .map_err(|error| self.error("sync", error))?;
        }
        let sums_file = TemporaryFile::new(shared, self.temporary.path.with_added_extension("sums"));
        write_durably(&sums_file.path, &sums.encode())
            .map_err(|error| write_error(shared, "write", &sums_file.path, error))?;
        self.publish(&sums_file.path).inspect_err(|_| self.unpublish())?;
        if shared.index.insert(self.key.clone(), sums.length())
            && let Some(reservation) = self.reservation().take()
        {
            reservation.commit(sums.length());
        }
        Ok(BlobStat {
            key: self.key.clone(),
            size_bytes: sums.length(),
        })
    }

    /// Renames the checksum file first, so that a data file under its final name always has one.
    fn publish(&self, sums_file: &Path) -> Result<(), WriteError> {
        let layout = &self.shared.layout;
        let data = layout.data(&self.key);
        let rename = || -> io::Result<()> {
            let directory = layout.make_directory(&self.key)?;
            fs::rename(sums_file, layout.sums(&self.key))?;
            fs::rename(&self.temporary.path, &data)?;
            sync_directory(&directory)
        };
        rename().map_err(|error| write_error(&self.shared, "rename to", &data, error))
    }

    fn unpublish(&self) {
        // An earlier replica with the same name was committed and stays.
        if self.shared.index.get(&self.key).is_none() {
            let _ = fs::remove_file(self.shared.layout.data(&self.key));
            let _ = fs::remove_file(self.shared.layout.sums(&self.key));
        }
    }

    fn error(&self, action: &'static str, error: io::Error) -> WriteError {
        write_error(&self.shared, action, &self.temporary.path, error)
    }

    fn reservation(&self) -> MutexGuard<'_, Option<Reservation>> {
        self.reservation.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn extents(&self) -> MutexGuard<'_, Extents> {
        self.extents.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn sums(&self) -> MutexGuard<'_, GrowingSums> {
        self.sums.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl SharedHash {
    /// Hashes `batch`, which ends at byte `end`, unless another thread has done so or is doing so. Returns once it is
    /// hashed.
    fn update_once(&self, batch: &[Bytes], end: u64) {
        let mut hash = self.lock();
        if hash.bytes < end {
            batch.iter().for_each(|bytes| hash.verifier.update(bytes));
            hash.bytes = end;
        }
    }

    fn verifier(&self) -> Verifier {
        self.lock().verifier.clone()
    }

    fn lock(&self) -> MutexGuard<'_, Hash> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl TemporaryFile {
    fn new(shared: &Shared, path: PathBuf) -> Self {
        let breaker = Arc::clone(&shared.write_breaker);
        Self { path, breaker }
    }
}

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        if self.breaker.is_open() {
            // The blob store removes the file when it is next opened. Removing it now would block another thread.
            return;
        }
        let path = std::mem::take(&mut self.path);
        // After a commit the file has been renamed, so this does nothing. After an error the next open removes the
        // file.
        let remove = move || drop(fs::remove_file(path));
        match Handle::try_current() {
            // Removing a large file may take long.
            Ok(runtime) => drop(runtime.spawn_blocking(remove)),
            Err(_) => remove(),
        }
    }
}

fn write_all(mut file: &File, batch: &[Bytes]) -> io::Result<()> {
    for run in batch.chunks(SLICES_MAX) {
        let mut slices: Vec<IoSlice<'_>> = run.iter().map(|bytes| IoSlice::new(bytes)).collect();
        let mut left = &mut slices[..];
        IoSlice::advance_slices(&mut left, 0);
        while !left.is_empty() {
            match file.write_vectored(left) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(n) => IoSlice::advance_slices(&mut left, n),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
    }
    Ok(())
}

fn write_durably(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = File::create(path)?;
    file.write_all(bytes)?;
    file.sync_data()
}

fn write_error(shared: &Shared, action: &'static str, path: &Path, source: io::Error) -> WriteError {
    let full = matches!(
        source.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded | io::ErrorKind::FileTooLarge
    );
    if !full {
        let path = path.to_owned();
        return WriteError::Io { action, path, source };
    }
    // Only after a write reported a full disk, so this does not wait for a hung disk.
    let space = shared.budget.space(shared.layout.root());
    WriteError::NoSpace {
        path: path.to_owned(),
        free_bytes: space.map_or(0, |space| space.free_bytes),
    }
}
