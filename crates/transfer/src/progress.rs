//! Counts the bytes of a transfer, for a progress bar.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use oci::Digest;

use crate::image::Image;

/// The progress of a transfer. Clones share the counts.
#[derive(Clone, Default)]
pub struct Progress(Arc<Mutex<Counts>>);

#[derive(Default)]
struct Counts {
    copied_bytes: u64,
    left_bytes: HashMap<Digest, u64>,
}

impl Progress {
    /// Creates the progress for these images and their attachments. A blob that they share counts once.
    pub fn of<'a>(images: impl IntoIterator<Item = &'a Image>) -> Self {
        let blobs = images
            .into_iter()
            .flat_map(Image::with_attachments)
            .flat_map(|image| image.blobs.clone());
        let progress = Self::default();
        progress.lock().left_bytes = blobs.collect();
        progress
    }

    /// Returns the number of bytes that were copied, and an upper bound of the bytes that are left.
    pub fn copied_and_left(&self) -> (u64, u64) {
        let counts = self.lock();
        (
            counts.copied_bytes,
            counts.left_bytes.values().copied().fold(0, u64::saturating_add),
        )
    }

    pub(crate) fn copied(&self, digest: &Digest, n_bytes: usize) {
        self.lock().copied_bytes += n_bytes as u64;
        self.skipped(digest, n_bytes as u64);
    }

    pub(crate) fn skipped(&self, digest: &Digest, n_bytes: u64) {
        if let Some(left) = self.lock().left_bytes.get_mut(digest) {
            *left = left.saturating_sub(n_bytes);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Counts> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
