//! Reads blob files chunk by chunk and checks each chunk before returning any byte of it.
//!
//! Chunks in the page cache are read on the async worker: passing a chunk between threads costs more than copying it.
//! Only reads that need the disk use a blocking thread. Checked bytes stay in a buffer of the process, so the client
//! gets exactly the bytes that were checked, even if a second read of the disk would differ.

mod disk_check;
mod span;

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, IoSliceMut};
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use futures::StreamExt;
use futures::stream;
use rustix::fs::{Advice, fadvise};
use rustix::io::{Errno, ReadWriteFlags, preadv2};
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::yield_now;

use self::span::{Checked, Span};
use super::buffer_pool::{Buffer, BufferPool};
use super::files::Shared;
use super::io_breaker;
use crate::blob_store::checksum::{ChunkSum, ChunkSums, GrowingSums};
use crate::blob_store::{BlobKey, BlobReader, ByteStream, CHUNK_BYTES, ReadError};

pub(super) use self::span::KnownParts;

/// Read-ahead that is requested after a read from the disk.
const READ_AHEAD_BYTES: Option<NonZeroU64> = NonZeroU64::new(4 << 20);

/// An open blob file with its checksums.
#[derive(Debug)]
pub(super) struct BlobFile {
    key: BlobKey,
    file: File,
    sums: Sums,
    /// Whether chunks are read from the disk even if they are in the page cache.
    is_disk_check: bool,
    buffer_pool: Arc<BufferPool>,
    shared: Arc<Shared>,
    _descriptor: OwnedSemaphorePermit,
}

/// Checksums of a committed or of an unfinished blob.
#[derive(Debug)]
pub(super) enum Sums {
    Complete(ChunkSums),
    Growing(Arc<Mutex<GrowingSums>>),
}

/// A reader of a [`BlobFile`], which other readers may share.
#[derive(Debug)]
pub(super) struct OpenBlob(Arc<BlobFile>);

impl OpenBlob {
    /// Opens a committed blob.
    pub(super) async fn open(shared: &Arc<Shared>, key: &BlobKey) -> Result<Self, ReadError> {
        if shared.index.get(key).is_none() {
            return Err(ReadError::NotFound(key.clone()));
        }
        if let Some(file) = shared.open_file(key) {
            return Ok(Self(file));
        }
        let file = Self::open_file(shared, key).await?;
        Ok(Self(shared.share_file(key, file)))
    }

    async fn open_file(shared: &Arc<Shared>, key: &BlobKey) -> Result<BlobFile, ReadError> {
        let descriptor = Arc::clone(&shared.descriptors)
            .try_acquire_owned()
            .map_err(|_| ReadError::Busy)?;
        let (file_key, store) = (key.clone(), Arc::clone(shared));
        let open = move || BlobFile::open(store, file_key, descriptor);
        let file = shared.read_breaker.run(io_breaker::IO_TIMEOUT, open).await;
        file.unwrap_or_else(|source| Err(io_error(key, source)))
    }

    pub(super) fn new(file: Arc<BlobFile>) -> Self {
        Self(file)
    }
}

impl BlobReader for OpenBlob {
    fn readable_bytes(&self) -> u64 {
        self.0.sums.readable_bytes()
    }

    fn read(&self, range: Range<u64>) -> ByteStream {
        let readable_bytes = self.readable_bytes();
        if range.end > readable_bytes {
            let key = self.0.key.clone();
            return stream::iter([Err(ReadError::OutOfRange { key, readable_bytes })]).boxed();
        }
        let cursor = Cursor {
            file: Arc::clone(&self.0),
            range,
            parts: VecDeque::new(),
        };
        stream::try_unfold(cursor, Cursor::next).boxed()
    }
}

impl BlobFile {
    pub(super) fn growing(
        shared: Arc<Shared>,
        key: BlobKey,
        file: File,
        sums: Arc<Mutex<GrowingSums>>,
        descriptor: OwnedSemaphorePermit,
    ) -> Self {
        Self {
            key,
            file,
            sums: Sums::Growing(sums),
            is_disk_check: false,
            buffer_pool: shared.buffer_pool(),
            shared,
            _descriptor: descriptor,
        }
    }

    pub(super) fn file(&self) -> &File {
        &self.file
    }

    fn open(shared: Arc<Shared>, key: BlobKey, descriptor: OwnedSemaphorePermit) -> Result<Self, ReadError> {
        let parts = || -> io::Result<(File, u64, Vec<u8>)> {
            let file = File::open(shared.layout.data(&key))?;
            let length = file.metadata()?.len();
            Ok((file, length, fs::read(shared.layout.sums(&key))?))
        };
        let (file, length, sums) = parts().map_err(|error| failed(&shared, &key, error))?;
        let sums = ChunkSums::decode(&sums).map_err(|error| corrupt(&shared, &key, &error.to_string()))?;
        if sums.length() != length {
            let reason = format!("it has {length} bytes, expected {}", sums.length());
            return Err(corrupt(&shared, &key, &reason));
        }
        Ok(Self {
            key,
            file,
            sums: Sums::Complete(sums),
            is_disk_check: false,
            buffer_pool: shared.buffer_pool(),
            shared,
            _descriptor: descriptor,
        })
    }

    fn chunk(&self, chunk: u64) -> Result<Span, ReadError> {
        let sum = self.sums.chunk(chunk).ok_or_else(|| ReadError::OutOfRange {
            key: self.key.clone(),
            readable_bytes: self.sums.readable_bytes(),
        })?;
        Ok(Span::of_chunk(chunk, sum))
    }

    /// Reads and checks a span, from the page cache or the disk.
    async fn read(self: &Arc<Self>, span: Span) -> Result<Checked, ReadError> {
        if !self.is_disk_check
            && let Some(checked) = self.read_cached(span)
        {
            return Ok(checked);
        }
        let file = Arc::clone(self);
        let read = move || {
            if file.is_disk_check {
                file.read_from_disk(span)
            } else {
                file.read_blocking(span)
            }
        };
        let read = self.shared.read_breaker.run(io_breaker::IO_TIMEOUT, read);
        read.await.unwrap_or_else(|error| Err(io_error(&self.key, error)))
    }

    /// Reads a span if the page cache has all of it. Otherwise, and on any error, the caller reads it on a thread that
    /// may block.
    fn read_cached(&self, span: Span) -> Option<Checked> {
        let (buffer, known) = (self.buffer_pool.get(span.length), &self.shared.known_parts);
        if buffer.as_ref().len() < span.length
            && let Some(parts) = known.get(&self.key, span)
        {
            return Some(Checked::Parts(parts));
        }
        let checked = span.read(buffer, |bytes, at| self.read_page_cache(bytes, at)).ok()??;
        if let Checked::Parts(parts) = &checked {
            known.insert(&self.key, span, parts);
        }
        Some(checked)
    }

    /// Fills `bytes` without blocking, or fails.
    pub(super) fn read_page_cache(&self, bytes: &mut [u8], at: u64) -> io::Result<()> {
        let n_bytes = preadv2(&self.file, &mut [IoSliceMut::new(bytes)], at, ReadWriteFlags::NOWAIT)?;
        if n_bytes == bytes.len() {
            Ok(())
        } else {
            Err(io::ErrorKind::WouldBlock.into())
        }
    }

    fn read_blocking(&self, span: Span) -> Result<Checked, ReadError> {
        let checked = self.read_into(self.buffer_pool.get(span.length), span)?;
        // The disk reads ahead while this span is sent. This is only a hint, so errors do not matter.
        let _ = fadvise(&self.file, span.range().end, READ_AHEAD_BYTES, Advice::WillNeed);
        Ok(checked)
    }

    fn read_into(&self, buffer: Buffer, span: Span) -> Result<Checked, ReadError> {
        let read = span.read(buffer, |bytes, at| self.file.read_exact_at(bytes, at));
        read.map_err(|error| self.failed(error))?.ok_or_else(|| {
            let chunk = span.range().start / CHUNK_BYTES;
            self.corrupt(&format!("checksum mismatch in chunk {chunk}"))
        })
    }

    fn failed(&self, error: io::Error) -> ReadError {
        match self.sums {
            Sums::Complete(_) => failed(&self.shared, &self.key, error),
            Sums::Growing(_) => io_error(&self.key, error),
        }
    }

    fn corrupt(&self, reason: &str) -> ReadError {
        match self.sums {
            Sums::Complete(_) => corrupt(&self.shared, &self.key, reason),
            // Not committed yet, so there is no replica to quarantine.
            Sums::Growing(_) => ReadError::Corrupt {
                key: self.key.clone(),
                reason: reason.to_owned(),
            },
        }
    }
}

impl Sums {
    fn readable_bytes(&self) -> u64 {
        match self {
            Self::Complete(sums) => sums.length(),
            Self::Growing(sums) => sums.lock().unwrap_or_else(PoisonError::into_inner).readable_bytes(),
        }
    }

    fn chunk(&self, chunk: u64) -> Option<ChunkSum> {
        match self {
            Self::Complete(sums) => sums.chunk(chunk),
            Self::Growing(sums) => sums.lock().unwrap_or_else(PoisonError::into_inner).chunk(chunk),
        }
    }
}

/// The rest of a range to read.
struct Cursor {
    file: Arc<BlobFile>,
    range: Range<u64>,
    /// The unread parts of the current chunk, if it did not fit a buffer.
    parts: VecDeque<Span>,
}

impl Cursor {
    async fn next(mut self) -> Result<Option<(Bytes, Self)>, ReadError> {
        while !self.range.is_empty() {
            let span = match self.parts.pop_front() {
                Some(part) if part.range().end <= self.range.start => continue,
                Some(part) => part,
                None => {
                    // A chunk is about 200 microseconds of work.
                    yield_now().await;
                    self.file.chunk(self.range.start / CHUNK_BYTES)?
                }
            };
            match self.file.read(span).await? {
                Checked::Parts(parts) => self.parts = parts.into(),
                Checked::Bytes(bytes) => {
                    let within = |at: u64| (at.min(span.range().end) - span.range().start) as usize;
                    let slice = bytes.slice(within(self.range.start)..within(self.range.end));
                    self.range.start += slice.len() as u64;
                    return Ok(Some((slice, self)));
                }
            }
        }
        Ok(None)
    }
}

/// Distinguishes a corrupt replica from a temporary I/O error.
fn failed(shared: &Shared, key: &BlobKey, error: io::Error) -> ReadError {
    let unreadable = error.raw_os_error() == Some(Errno::IO.raw_os_error());
    match error.kind() {
        io::ErrorKind::NotFound if shared.index.get(key).is_none() => ReadError::NotFound(key.clone()),
        io::ErrorKind::NotFound => corrupt(shared, key, "one of its files is missing"),
        io::ErrorKind::UnexpectedEof => corrupt(shared, key, "its file is truncated"),
        _ if unreadable => corrupt(shared, key, "disk read error"),
        _ => io_error(key, error),
    }
}

fn corrupt(shared: &Shared, key: &BlobKey, reason: &str) -> ReadError {
    if let Err(error) = shared.quarantine(key, reason) {
        tracing::warn!(blob = %key, error = &error as &dyn std::error::Error, "corrupt blob not quarantined");
    }
    ReadError::Corrupt {
        key: key.clone(),
        reason: reason.to_owned(),
    }
}

fn io_error(key: &BlobKey, source: io::Error) -> ReadError {
    ReadError::Io {
        key: key.clone(),
        source,
    }
}
