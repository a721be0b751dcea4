//! The list of committed blobs, in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use meta::{Gen, NodeId};
use oci::Digest;
use proto::report::BlobCount;

use crate::blob_store::changed_replicas::ChangedReplicas;
use crate::blob_store::{BlobKey, BlobStat};

/// Lower bound for range queries.
const FIRST_GEN: Gen = Gen {
    epoch: 0,
    node: NodeId::new(0),
    boot_count: 0,
    counter: 0,
};
/// Upper bound for range queries.
const LAST_GEN: Gen = Gen {
    epoch: u64::MAX,
    node: NodeId::new(u64::MAX),
    boot_count: u64::MAX,
    counter: u64::MAX,
};

/// The committed blobs.
#[derive(Debug)]
pub(super) struct Index {
    blobs: RwLock<Blobs>,
    /// Changes after each removal. It starts at a random value, so that it differs from the tokens of earlier runs.
    token: AtomicU64,
    changed: ChangedReplicas,
}

#[derive(Debug, Default)]
struct Blobs {
    /// The length of each blob, in key order.
    sizes: BTreeMap<BlobKey, u64>,
    total_bytes: u64,
}

impl Index {
    pub(super) fn new(blobs: impl IntoIterator<Item = (BlobKey, u64)>) -> Self {
        let sizes: BTreeMap<BlobKey, u64> = blobs.into_iter().collect();
        let total_bytes = sizes.values().sum();
        Self {
            blobs: RwLock::new(Blobs { sizes, total_bytes }),
            token: AtomicU64::new(fastrand::u64(..)),
            changed: ChangedReplicas::default(),
        }
    }

    /// Adds a blob; returns `false` if it already existed.
    pub(super) fn insert(&self, key: BlobKey, size_bytes: u64) -> bool {
        let digest = key.digest.clone();
        let mut blobs = self.write();
        let replaced = blobs.sizes.insert(key, size_bytes);
        blobs.total_bytes = blobs.total_bytes - replaced.unwrap_or(0) + size_bytes;
        drop(blobs);
        self.changed.note(&digest);
        replaced.is_none()
    }

    /// Removes a blob and returns its length; `None` if there was none.
    pub(super) fn remove(&self, key: &BlobKey) -> Option<u64> {
        let mut blobs = self.write();
        let removed = blobs.sizes.remove(key);
        blobs.total_bytes -= removed.unwrap_or(0);
        drop(blobs);
        if removed.is_some() {
            self.token.fetch_add(1, Ordering::SeqCst);
            self.changed.note(&key.digest);
        }
        removed
    }

    /// Returns the blobs that were added or removed since the last call. `None` if there were too many.
    pub(super) fn take_changed(&self) -> Option<BTreeSet<Digest>> {
        self.changed.take()
    }

    /// Returns a token that changes after each removal.
    pub(super) fn token(&self) -> u64 {
        self.token.load(Ordering::SeqCst)
    }

    pub(super) fn get(&self, key: &BlobKey) -> Option<BlobStat> {
        self.read().sizes.get_key_value(key).map(stat)
    }

    pub(super) fn newest(&self, digest: &Digest) -> Option<BlobStat> {
        let key = |generation| BlobKey {
            digest: digest.clone(),
            generation,
        };
        let (first, last) = (key(FIRST_GEN), key(LAST_GEN));
        self.read().sizes.range(first..=last).next_back().map(stat)
    }

    pub(super) fn page(&self, after: Option<&BlobKey>, limit: usize) -> Vec<BlobStat> {
        let from = after.map_or(Unbounded, Excluded);
        let blobs = self.read();
        blobs.sizes.range((from, Unbounded)).take(limit).map(stat).collect()
    }

    /// Returns the number of blobs and their total length.
    pub(super) fn total(&self) -> BlobCount {
        let blobs = self.read();
        BlobCount {
            count: blobs.sizes.len() as u64,
            bytes: blobs.total_bytes,
        }
    }

    // A poisoned lock is harmless: nothing panics between updating the map and updating the total.
    fn read(&self) -> RwLockReadGuard<'_, Blobs> {
        self.blobs.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, Blobs> {
        self.blobs.write().unwrap_or_else(PoisonError::into_inner)
    }
}

fn stat((key, size_bytes): (&BlobKey, &u64)) -> BlobStat {
    BlobStat {
        key: key.clone(),
        size_bytes: *size_bytes,
    }
}
