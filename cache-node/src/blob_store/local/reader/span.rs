//! Checks a stretch of a file with a buffer of any size.
//!
//! No byte of a chunk may be sent before the whole chunk is checked, but a whole chunk for every slow client would take
//! too much memory. So a chunk that does not fit its buffer is read twice. The first pass checks the chunk, and notes the
//! state of the checksum after each part. The second pass reads one part at a time, and checks it against those states.
//! Further readers of the chunk need only the second pass.

use std::io;
use std::num::NonZeroUsize;
use std::ops::Range;
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use daemon::defect::Defect;
use lru::LruCache;

use crate::blob_store::checksum::ChunkSum;
use crate::blob_store::local::buffer_pool::Buffer;
use crate::blob_store::{BlobKey, CHUNK_BYTES};

/// Bytes per read: few enough that they are still in the CPU's cache when their checksum is computed.
const STEP_BYTES: usize = 256 << 10;
/// Limit of chunks with known parts: a GiB of a rollout, in about 600 KiB.
const KNOWN_CHUNKS_MAX: NonZeroUsize = NonZeroUsize::new(1024).expect("not zero");

/// A chunk or a part of one, with the CRC-32C of the chunk up to its start and up to its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Span {
    start: u64,
    pub(super) length: usize,
    crc_before: u32,
    crc: u32,
}

/// A span whose checksum was right.
pub(super) enum Checked {
    Bytes(Bytes),
    /// The span did not fit the buffer. Each of these parts does.
    Parts(Vec<Span>),
}

/// The results of the latest first passes.
#[derive(Debug)]
pub(in crate::blob_store::local) struct KnownParts(Mutex<LruCache<(BlobKey, Span), Vec<Span>>>);

impl Default for KnownParts {
    fn default() -> Self {
        Self(Mutex::new(LruCache::new(KNOWN_CHUNKS_MAX)))
    }
}

impl KnownParts {
    pub(super) fn get(&self, key: &BlobKey, chunk: Span) -> Option<Vec<Span>> {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        known.get(&(key.clone(), chunk)).cloned()
    }

    pub(super) fn insert(&self, key: &BlobKey, chunk: Span, parts: &[Span]) {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        known.put((key.clone(), chunk), parts.to_vec());
    }
}

impl Span {
    pub(super) fn of_chunk(chunk: u64, sum: ChunkSum) -> Self {
        Self {
            start: chunk * CHUNK_BYTES,
            length: sum.length,
            crc_before: 0,
            crc: sum.crc,
        }
    }

    /// Returns the offsets in the file.
    pub(super) fn range(&self) -> Range<u64> {
        self.start..self.start + self.length as u64
    }

    /// Reads the span through `buffer`, with a function that fills a slice from an offset. Returns `None` if the
    /// checksum is wrong.
    pub(super) fn read(
        self,
        mut buffer: Buffer,
        read_exact_at: impl Fn(&mut [u8], u64) -> io::Result<()>,
    ) -> io::Result<Option<Checked>> {
        let (mut parts, mut at, mut crc) = (Vec::new(), self.start, self.crc_before);
        while at < self.range().end {
            let (start, crc_before) = (at, crc);
            let length = buffer.as_ref().len().min((self.range().end - at) as usize);
            for step in buffer.as_mut()[..length].chunks_mut(STEP_BYTES) {
                read_exact_at(step, at)?;
                crc = crc32c::crc32c_append(crc, step);
                at += step.len() as u64;
            }
            parts.push(Self {
                start,
                length,
                crc_before,
                crc,
            });
        }
        let is_right = crc == self.crc || Defect::SkippedChecksum.is_on();
        Ok(is_right.then(|| match parts.len() {
            1 => Checked::Bytes(buffer.into_bytes()),
            _ => Checked::Parts(parts),
        }))
    }
}
