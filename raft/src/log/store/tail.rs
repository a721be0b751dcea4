//! The tail of the log in memory: the entries not written to disk yet, and the recent ones before them.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use bytes::Bytes;
use proto::v1 as pb;

use crate::codec;
use crate::log::io::Recovered;
use crate::types::{Entry, LogId, Vote};

/// Maximum bytes of written entries that are kept for readers. Followers that keep up read only the last few entries.
const CACHED_BYTES_MAX: usize = 4 << 20;

/// The part of the log that can be read without the disk.
#[derive(Debug, Default)]
pub(in crate::log) struct Tail {
    pub(in crate::log) vote: Option<Vote>,
    pub(in crate::log) committed: Option<LogId>,
    /// `committed`, until it is queued for the writer.
    pub(super) unqueued_commit: Option<LogId>,
    /// Whether a task is waiting to queue it.
    pub(super) has_commit_timer: bool,
    pub(in crate::log) purged: Option<LogId>,
    pub(in crate::log) last: Option<LogId>,
    // A contiguous tail of the log. Entries that are neither here nor purged are on disk.
    entries: BTreeMap<u64, CachedEntry>,
    bytes: usize,
    // Number of the last append; appends up to `written` have been passed to the disk.
    sequence: u64,
    written: u64,
}

#[derive(Debug)]
struct CachedEntry {
    entry: Entry,
    bytes: usize,
    sequence: u64,
}

impl Tail {
    pub(in crate::log) fn recover(recovered: Recovered) -> io::Result<Tail> {
        let log_id = |record: Option<Bytes>, what| -> Result<Option<LogId>, codec::CodecError> {
            record
                .map(|bytes| codec::decode::<pb::LogId>(bytes, what).map(codec::log_id_from_wire))
                .transpose()
        };
        let vote = recovered
            .vote
            .map(|bytes| codec::decode::<pb::Vote>(bytes, "vote"))
            .transpose()?;
        let purged = log_id(recovered.purged, "purged log id")?;
        let last = recovered
            .last
            .map(|(index, value)| codec::entry_from_disk(index, value))
            .transpose()?;
        Ok(Tail {
            vote: vote.map(codec::vote_from_wire),
            committed: log_id(recovered.committed, "committed log id")?,
            purged,
            last: last.map(|entry| entry.log_id).max(purged),
            ..Tail::default()
        })
    }

    /// Adds entries, and returns them encoded, with the number of this append.
    pub(super) fn append(&mut self, entries: impl IntoIterator<Item = Entry>) -> (u64, Vec<(u64, Bytes)>) {
        self.sequence += 1;
        let mut encoded = Vec::new();
        for entry in entries {
            let index = entry.log_id.index;
            let value = codec::entry_to_disk(&entry);
            self.last = Some(entry.log_id);
            self.bytes += value.len();
            self.entries.insert(
                index,
                CachedEntry {
                    entry,
                    bytes: value.len(),
                    sequence: self.sequence,
                },
            );
            encoded.push((index, value));
        }
        (self.sequence, encoded)
    }

    /// Records that appends up to `sequence` can be read from the disk, and drops the oldest of them if they take too
    /// much memory.
    pub(super) fn mark_written(&mut self, sequence: u64) {
        self.written = self.written.max(sequence);
        while self.bytes > CACHED_BYTES_MAX {
            match self.entries.first_entry() {
                Some(first) if first.get().sequence <= self.written => self.bytes -= first.remove().bytes,
                _ => break,
            }
        }
    }

    /// Removes every entry after `last` and returns the range of the removed indexes.
    pub(super) fn truncate_after(&mut self, last: Option<LogId>) -> Range<u64> {
        let from = last.map_or(0, |last| last.index + 1);
        let end = self.last.map_or(0, |last| last.index + 1);
        let removed = self.entries.split_off(&from);
        self.bytes -= removed.values().map(|entry| entry.bytes).sum::<usize>();
        if from < end {
            self.last = last;
        }
        from..end.max(from)
    }

    /// Removes every entry up to and including `upto`.
    pub(super) fn purge(&mut self, upto: LogId) {
        let remaining = self.entries.split_off(&(upto.index + 1));
        let removed = std::mem::replace(&mut self.entries, remaining);
        self.bytes -= removed.values().map(|entry| entry.bytes).sum::<usize>();
        self.purged = self.purged.max(Some(upto));
        self.last = self.last.max(Some(upto));
    }

    /// Splits `start..end` into the range that must be read from the disk and the entries in memory after it, up to
    /// `bytes_max`. If the range has any entry, the result has at least one.
    pub(super) fn slice(&self, start: u64, end: u64, bytes_max: usize) -> (Range<u64>, Vec<Entry>) {
        let start = start.max(self.purged.map_or(0, |purged| purged.index + 1));
        let end = end.min(self.last.map_or(0, |last| last.index + 1));
        if start >= end {
            return (start..start, Vec::new());
        }
        let first_cached = self.entries.keys().next().copied().unwrap_or(u64::MAX);
        let on_disk = start..first_cached.clamp(start, end);
        let mut bytes = 0;
        let mut entries = Vec::new();
        for (_, cached) in self.entries.range(on_disk.end..end) {
            bytes += cached.bytes;
            if bytes > bytes_max && !entries.is_empty() {
                break;
            }
            entries.push(cached.entry.clone());
        }
        (on_disk, entries)
    }
}
