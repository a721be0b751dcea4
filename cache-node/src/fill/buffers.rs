//! The sizes of a fill's buffers. With the number of [slots](super::slots), they make the memory budget of all fills.
//!
//! Every fill has small buffers, about half a MiB in all. A few fills get large buffers, which take less CPU time per
//! byte. No fill waits for large buffers (ADR 43).

use std::num::NonZeroU64;

/// Number of fills with large buffers. Each takes 4 MiB, or 10 MiB if its blob cannot be stored.
pub(super) const LARGE_MAX: usize = 12;

/// The limits of one fill, in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Buffers {
    /// One read from the connection to the source.
    pub(super) frame: NonZeroU64,
    /// One write to the disk, if that many bytes are available without waiting.
    pub(super) batch: usize,
    /// The window while the blob is being stored. Older bytes are read from the blob store.
    pub(super) window: u64,
    /// The window while the blob cannot be stored. It is larger, to absorb different speeds of readers.
    pub(super) unstored_window: u64,
}

impl Buffers {
    pub(super) const SMALL: Self = Self {
        // Just below a size at which hyper would double its buffer.
        frame: NonZeroU64::new((64 << 10) - 64).expect("not zero"),
        batch: 128 << 10,
        window: 192 << 10,
        unstored_window: 256 << 10,
    };
    pub(super) const LARGE: Self = Self {
        frame: NonZeroU64::MAX,
        batch: 1 << 20,
        window: 2 << 20,
        unstored_window: 8 << 20,
    };
}
