//! Disks, and the space that blobs take on them.

use oci::Digest;

/// The disk of a cache node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Disk {
    /// Space that blobs may still take.
    pub free_bytes: u64,
    /// How far the disk is over its limit. This much must be reclaimed before any new blob fits.
    pub overdrawn_bytes: u64,
    /// The free space that the node wants to keep, so that it can store a new layer during the pull, without waiting
    /// for an eviction.
    pub reserve_bytes: u64,
    /// Maximum space to reclaim, unless an image that waits for space needs more. This limit keeps the cache from being
    /// emptied when other programs' files fill the disk.
    pub spare_bytes: u64,
    /// The size of a blob that the node could not store, such as a replica; 0 if there is none.
    pub refused_bytes: u64,
}

/// A blob of an image.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Blob {
    /// Its digest.
    pub digest: Digest,
    /// The size of one replica.
    pub size_bytes: u64,
    /// Whether it needs space, or could give space back.
    pub state: BlobState,
    /// The disks on which it has or needs a replica, as positions in the list of disks.
    pub disks: Vec<usize>,
}

/// What a blob means for the free space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum BlobState {
    /// It has yet to be stored.
    Absent,
    /// Only candidates for eviction have it, so its space is free once they are gone.
    Reclaimable,
    /// An image that stays has it too.
    Kept,
}

/// A number of bytes for each disk.
pub(crate) type Sizes = Vec<u64>;

impl Disk {
    /// Returns the space that the disk lacks for new blobs of this size.
    pub(crate) fn lacks_for(&self, bytes: u64) -> u64 {
        let overdrawn_bytes = if bytes > 0 { self.overdrawn_bytes } else { 0 };
        bytes.saturating_add(overdrawn_bytes).saturating_sub(self.free_bytes)
    }
}

impl Blob {
    /// Describes a blob.
    pub fn new(digest: Digest, size_bytes: u64, state: BlobState, disks: Vec<usize>) -> Self {
        Self {
            digest,
            size_bytes,
            state,
            disks,
        }
    }
}

/// Returns the space that each disk lacks for the absent `blobs`. An image fits if the result is 0 for every disk. For
/// a pulled image, evictions may make up the shortage. A load must fit without evictions.
pub fn shortage<'a>(disks: &[Disk], blobs: impl IntoIterator<Item = &'a Blob>) -> Vec<u64> {
    let absent = blobs.into_iter().filter(|blob| blob.state == BlobState::Absent);
    let needed = sizes(disks.len(), absent).into_iter().zip(disks);
    needed.map(|(bytes, disk)| disk.lacks_for(bytes)).collect()
}

/// Returns the space that these blobs take on each disk.
pub(crate) fn sizes<'a>(n_disks: usize, blobs: impl IntoIterator<Item = &'a Blob>) -> Sizes {
    let mut sizes = vec![0_u64; n_disks];
    for blob in blobs {
        for disk in &blob.disks {
            sizes[*disk] = sizes[*disk].saturating_add(blob.size_bytes);
        }
    }
    sizes
}

pub(crate) fn covers(available: &[u64], needed: &[u64]) -> bool {
    available.iter().zip(needed).all(|(one, other)| one >= other)
}

/// Combines two lists of sizes, disk by disk.
pub(crate) fn each(one: &[u64], other: &[u64], combine: fn(u64, u64) -> u64) -> Sizes {
    one.iter()
        .zip(other)
        .map(|(one, other)| combine(*one, *other))
        .collect()
}
