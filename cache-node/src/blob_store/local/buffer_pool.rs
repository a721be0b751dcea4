//! The buffers of reads. A few have the size of a chunk and are reused, because allocating and zeroing one would cost as
//! much as filling it. While all of these are in use, reads get by with small buffers.

use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use crate::blob_store::CHUNK_BYTES;

/// Number of buffers for whole chunks. A client that keeps up needs two.
pub(super) const CHUNK_BUFFERS: usize = 6;
/// Number of unused buffers for chunks that stay allocated.
const IDLE_MAX: usize = 2;
/// Size of a small buffer. A slow client keeps two in memory.
pub(super) const PART_BYTES: usize = 64 << 10;
/// Alignment of buffer addresses, in bytes.
///
/// The kernel copies file content from page boundaries, and allocators place a large buffer 16 bytes after one. With
/// these offsets within a page, AMD's Zen 3 copies six times slower
/// (<https://xuanwo.io/2023/04-rust-std-fs-slower-than-python/>).
const ALIGNMENT: usize = 64;

#[derive(Debug, Default)]
pub(super) struct BufferPool(Mutex<ChunkBuffers>);

#[derive(Debug, Default)]
struct ChunkBuffers {
    idle: Vec<Memory>,
    n_in_use: usize,
}

/// Aligned memory within a slightly larger allocation.
#[derive(Debug, Default)]
struct Memory {
    allocation: Box<[u8]>,
    start: usize,
}

/// A buffer in use. It may contain old data.
pub(super) struct Buffer {
    /// The pool to which the memory returns, if it has the size of a chunk.
    pool: Option<Arc<BufferPool>>,
    memory: Memory,
    length: usize,
}

impl BufferPool {
    /// Returns a buffer of `length` bytes, at most one chunk; or of [`PART_BYTES`] if all larger buffers are in use.
    pub(super) fn get(self: &Arc<Self>, length: usize) -> Buffer {
        let pooled = (length > PART_BYTES).then(|| self.take()).flatten();
        match pooled {
            Some(memory) => Buffer {
                pool: Some(Arc::clone(self)),
                memory,
                length,
            },
            None => Buffer::allocate(length.min(PART_BYTES)),
        }
    }

    /// As [`BufferPool::get`], but always of the full `length`. For callers that limit their own number.
    pub(super) fn get_whole(self: &Arc<Self>, length: usize) -> Buffer {
        let buffer = Some(self.get(length)).filter(|buffer| buffer.length == length);
        buffer.unwrap_or_else(|| Buffer::allocate(length))
    }

    fn take(&self) -> Option<Memory> {
        let mut buffers = self.lock();
        if buffers.n_in_use == CHUNK_BUFFERS {
            return None;
        }
        buffers.n_in_use += 1;
        let idle = buffers.idle.pop();
        drop(buffers);
        Some(idle.unwrap_or_else(|| Memory::allocate(CHUNK_BYTES as usize)))
    }

    fn lock(&self) -> MutexGuard<'_, ChunkBuffers> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Memory {
    fn allocate(length: usize) -> Self {
        let allocation = vec![0; length + ALIGNMENT].into_boxed_slice();
        let start = allocation.as_ptr().align_offset(ALIGNMENT);
        Self { allocation, start }
    }
}

impl Buffer {
    fn allocate(length: usize) -> Self {
        Self {
            pool: None,
            memory: Memory::allocate(length),
            length,
        }
    }

    fn range(&self) -> Range<usize> {
        self.memory.start..self.memory.start + self.length
    }

    /// Converts to [`Bytes`]. The buffer is in use until the last clone is dropped.
    pub(super) fn into_bytes(self) -> Bytes {
        Bytes::from_owner(self)
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        &self.memory.allocation[self.range()]
    }
}

impl AsMut<[u8]> for Buffer {
    fn as_mut(&mut self) -> &mut [u8] {
        let range = self.range();
        &mut self.memory.allocation[range]
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        if let Some(pool) = &self.pool {
            let mut buffers = pool.lock();
            buffers.n_in_use -= 1;
            if buffers.idle.len() < IDLE_MAX {
                buffers.idle.push(std::mem::take(&mut self.memory));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHUNK: usize = CHUNK_BYTES as usize;

    #[test]
    fn buffers_are_aligned_and_small_while_all_large_buffers_are_in_use() {
        let pool = Arc::new(BufferPool::default());
        let mut buffers: Vec<_> = (0..2 * CHUNK_BUFFERS).map(|_| pool.get(CHUNK)).collect();
        for (n, buffer) in buffers.iter().enumerate() {
            assert!(buffer.as_ref().as_ptr().addr().is_multiple_of(ALIGNMENT));
            assert_eq!(
                buffer.as_ref().len(),
                if n < CHUNK_BUFFERS { CHUNK } else { PART_BYTES }
            );
        }
        assert_eq!(pool.get_whole(CHUNK).as_ref().len(), CHUNK);
        buffers.remove(0);
        assert_eq!(pool.get(CHUNK).as_ref().len(), CHUNK);
    }
}
