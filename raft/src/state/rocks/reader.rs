//! `meta::Read` for a generation: as it is now, or as it was at one moment.

#![allow(unsafe_code)]

mod disk;

use std::cell::Cell;
use std::io;
use std::sync::Arc;

use futures::future::BoxFuture;
use meta::{Family, Read, ReadError};
use rocksdb::{Direction, IteratorMode, PrefixRange, ReadOptions, ReadTier};

use super::database::{Database, Snapshot};
use super::generation::Generation;
use crate::disk::rocks::{NOT_IN_MEMORY, to_io};
use crate::state::store::{Reads, View};

pub(super) use disk::DiskReads;

/// Reads the latest commit, for threads that may wait for the disk.
pub(crate) struct LatestReader(pub(super) Arc<Generation>);

/// Reads the state as it was when this was created, for async tasks. Reads that need the disk run on another thread.
pub(super) struct PinnedReader {
    pinned: Arc<Pinned>,
    disk: Arc<DiskReads>,
}

/// The state at one moment.
struct Pinned {
    // Declared before the generation, so it is released first.
    snapshot: Snapshot<'static>,
    generation: Arc<Generation>,
}

/// Reads the state at one moment on the caller's thread, either from memory only or also from the disk.
struct TierReader<'pinned> {
    pinned: &'pinned Pinned,
    tier: ReadTier,
    needs_disk: Cell<bool>,
}

impl PinnedReader {
    pub(super) fn new(generation: Arc<Generation>, disk: Arc<DiskReads>) -> Self {
        let pinned = Arc::new(Pinned::new(generation));
        Self { pinned, disk }
    }

    fn wait_for_disk<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Pinned) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let pinned = Arc::clone(&self.pinned);
        self.disk.run(move || read(&pinned))
    }
}

impl Pinned {
    fn new(generation: Arc<Generation>) -> Self {
        let snapshot = generation.db().snapshot();
        // SAFETY: the snapshot borrows the `Database` inside `*generation`. That value never moves, since it is behind an
        // Arc that nothing can take it out of, and lives at least as long as the Arc in this struct, which is dropped
        // after the snapshot because fields are dropped in the order they are declared. The prolonged lifetime does
        // not leave this struct.
        let snapshot = unsafe { std::mem::transmute::<Snapshot<'_>, Snapshot<'static>>(snapshot) };
        Pinned { snapshot, generation }
    }

    fn reader(&self, tier: ReadTier) -> TierReader<'_> {
        TierReader {
            pinned: self,
            tier,
            needs_disk: Cell::new(false),
        }
    }

    fn options(&self, tier: ReadTier) -> ReadOptions {
        let mut options = ReadOptions::default();
        options.set_snapshot(&self.snapshot);
        options.set_read_tier(tier);
        options
    }

    fn get(&self, tier: ReadTier, family: Family, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        get(self.generation.db(), &self.options(tier), family, key).inspect_err(|error| self.note(error))
    }

    fn scan(
        &self,
        tier: ReadTier,
        family: Family,
        prefix: &[u8],
        start_after: Option<&[u8]>,
        limit: usize,
    ) -> io::Result<Entries> {
        scan(
            self.generation.db(),
            self.options(tier),
            family,
            prefix,
            start_after,
            limit,
        )
        .inspect_err(|error| self.note(error))
    }

    fn note(&self, error: &io::Error) {
        if error.kind() == io::ErrorKind::InvalidData {
            self.generation.request_check();
        }
    }
}

fn needs_disk<T>(read: &io::Result<T>) -> bool {
    read.as_ref().is_err_and(|error| error.kind() == NOT_IN_MEMORY)
}

fn storage_error(family: Family) -> impl Fn(io::Error) -> ReadError {
    move |error| ReadError::Storage {
        family,
        source: Box::new(error),
    }
}

fn get(db: &Database, options: &ReadOptions, family: Family, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
    match db.column(family) {
        Some(column) => db.get_cf_opt(&column, key, options).map_err(to_io),
        None => Ok(None),
    }
}

type Entries = Vec<(Vec<u8>, Vec<u8>)>;

fn scan(
    db: &Database,
    mut options: ReadOptions,
    family: Family,
    prefix: &[u8],
    start_after: Option<&[u8]>,
    limit: usize,
) -> io::Result<Entries> {
    let mut entries = Vec::new();
    let Some(column) = db.column(family) else {
        return Ok(entries);
    };
    // Without an end, the scan would step over all deleted records up to the next one that exists.
    options.set_iterate_range(PrefixRange(prefix));
    // A scan of a whole family must not displace the records that pulls read from the cache.
    options.fill_cache(!prefix.is_empty() || start_after.is_none());
    let from = start_after.map_or(prefix, |start| start.max(prefix));
    let iterator = db.iterator_cf_opt(&column, options, IteratorMode::From(from, Direction::Forward));
    for item in iterator {
        let (key, value) = item.map_err(to_io)?;
        if entries.len() == limit {
            break;
        }
        if start_after.is_none_or(|start| &*key > start) {
            entries.push((key.into_vec(), value.into_vec()));
        }
    }
    Ok(entries)
}

impl Read for LatestReader {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        get(self.0.db(), &ReadOptions::default(), family, key).map_err(storage_error(family))
    }

    fn scan(
        &self,
        family: Family,
        prefix: &[u8],
        start_after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Entries, ReadError> {
        scan(self.0.db(), ReadOptions::default(), family, prefix, start_after, limit).map_err(storage_error(family))
    }
}

impl Read for PinnedReader {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        let mut result = self.pinned.get(ReadTier::BlockCache, family, key);
        if needs_disk(&result) {
            let key = key.to_vec();
            result = self.wait_for_disk(move |pinned| pinned.get(ReadTier::All, family, &key));
        }
        result.map_err(storage_error(family))
    }

    fn scan(
        &self,
        family: Family,
        prefix: &[u8],
        start_after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Entries, ReadError> {
        let mut result = self
            .pinned
            .scan(ReadTier::BlockCache, family, prefix, start_after, limit);
        if needs_disk(&result) {
            let (prefix, start_after) = (prefix.to_vec(), start_after.map(<[u8]>::to_vec));
            result = self.wait_for_disk(move |pinned| {
                pinned.scan(ReadTier::All, family, &prefix, start_after.as_deref(), limit)
            });
        }
        result.map_err(storage_error(family))
    }
}

impl View for PinnedReader {
    fn read_from_memory(&self, reads: &mut dyn FnMut(&dyn Read)) -> bool {
        let reader = self.pinned.reader(ReadTier::BlockCache);
        reads(&reader);
        !reader.needs_disk.get()
    }

    fn read_from_disk(&self, reads: Reads) -> BoxFuture<'_, io::Result<()>> {
        let pinned = Arc::clone(&self.pinned);
        Box::pin(self.disk.run_async(move || reads(&pinned.reader(ReadTier::All))))
    }
}

impl TierReader<'_> {
    fn noted<T>(&self, family: Family, result: io::Result<T>) -> Result<T, ReadError> {
        self.needs_disk.set(self.needs_disk.get() || needs_disk(&result));
        result.map_err(storage_error(family))
    }
}

impl Read for TierReader<'_> {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        self.noted(family, self.pinned.get(self.tier, family, key))
    }

    fn scan(
        &self,
        family: Family,
        prefix: &[u8],
        start_after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Entries, ReadError> {
        self.noted(family, self.pinned.scan(self.tier, family, prefix, start_after, limit))
    }
}
