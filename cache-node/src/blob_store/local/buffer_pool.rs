//! Reusable buffers of one chunk. Allocating and zeroing a new one would cost as much as filling it.

use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;

use crate::blob_store::CHUNK_BYTES;

/// Unused buffers that stay allocated. With more readers at the same time, further buffers are allocated.
const IDLE_MAX: usize = 8;
/// Alignment of buffer addresses, in bytes.
///
/// The kernel copies file content from page boundaries, and allocators place a large buffer 16 bytes after one. With
/// these offsets within a page, AMD's Zen 3 copies six times slower
/// (<https://xuanwo.io/2023/04-rust-std-fs-slower-than-python/>).
const ALIGNMENT: usize = 64;

#[derive(Debug, Default)]
pub(super) struct BufferPool {
    idle: Mutex<Vec<Buffer>>,
}

/// Aligned memory for one chunk, within a slightly larger allocation.
#[derive(Debug, Default)]
struct Buffer {
    memory: Box<[u8]>,
    start: usize,
}

/// A buffer in use. It returns to its pool when dropped.
pub(super) struct PooledBuffer {
    pool: Arc<BufferPool>,
    buffer: Buffer,
    length: usize,
}

impl BufferPool {
    /// Returns a buffer of `length` bytes, at most one chunk. It may contain old data.
    pub(super) fn get(self: &Arc<Self>, length: usize) -> PooledBuffer {
        let idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner).pop();
        PooledBuffer {
            pool: Arc::clone(self),
            buffer: idle.unwrap_or_else(Buffer::allocate),
            length,
        }
    }
}

impl Buffer {
    fn allocate() -> Self {
        let memory = vec![0; CHUNK_BYTES as usize + ALIGNMENT].into_boxed_slice();
        let start = memory.as_ptr().align_offset(ALIGNMENT);
        Self { memory, start }
    }
}

impl PooledBuffer {
    fn range(&self) -> Range<usize> {
        self.buffer.start..self.buffer.start + self.length
    }

    /// Converts to [`Bytes`]. The buffer returns to the pool when the last clone is dropped.
    pub(super) fn into_bytes(self) -> Bytes {
        Bytes::from_owner(self)
    }
}

impl AsRef<[u8]> for PooledBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.buffer.memory[self.range()]
    }
}

impl AsMut<[u8]> for PooledBuffer {
    fn as_mut(&mut self) -> &mut [u8] {
        let range = self.range();
        &mut self.buffer.memory[range]
    }
}

impl Drop for PooledBuffer {
    fn drop(&mut self) {
        let mut idle = self.pool.idle.lock().unwrap_or_else(PoisonError::into_inner);
        if idle.len() < IDLE_MAX {
            idle.push(std::mem::take(&mut self.buffer));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffers_are_aligned() {
        let pool = Arc::new(BufferPool::default());
        let buffers: Vec<_> = (0..2 * IDLE_MAX).map(|_| pool.get(CHUNK_BYTES as usize)).collect();
        for buffer in &buffers {
            assert!(buffer.as_ref().as_ptr().addr().is_multiple_of(ALIGNMENT));
            assert_eq!(buffer.as_ref().len() as u64, CHUNK_BYTES);
        }
    }
}
