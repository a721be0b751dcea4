//! The extra replicas on this node. Pure.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};
use std::time::Duration;

use proto::report::BlobCount;
use tokio::time::Instant;

use crate::blob_store::{BlobKey, BlobStat};

/// Maximum number of replicas in memory, at about 300 bytes each. A later scan finds the omitted replicas again.
const COPIES_MAX: usize = 20_000;
/// Minimum time between two scans for extra replicas. Each scan reads the list of all blobs.
const SEARCH_INTERVAL: Duration = Duration::from_secs(600);

/// A position in the list. The oldest replicas come first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    /// When the replica was stored, in milliseconds since 1970; 0 if that is unknown.
    stored_at_ms: u64,
    pub(super) key: BlobKey,
}

/// Replicas that this node may delete once the replica nodes confirm theirs.
#[derive(Debug, Default)]
pub(super) struct ExtraReplicaList {
    size_bytes: BTreeMap<Position, u64>,
    total_bytes: u64,
    /// The last replica of the previous page.
    last: Option<Position>,
    /// The replicas that were deleted since the last complete scan, which still counted them.
    deleted: BlobCount,
    searched_at: Option<Instant>,
}

impl ExtraReplicaList {
    /// Adds a replica, unless it is listed. At the limit, the newest replica is left out. Returns whether it is new.
    pub(super) fn add(&mut self, copy: BlobStat, stored_at_ms: u64) -> bool {
        let position = Position {
            stored_at_ms,
            key: copy.key,
        };
        let is_new = self.size_bytes.insert(position, copy.size_bytes).is_none();
        if is_new {
            self.total_bytes += copy.size_bytes;
        }
        if self.size_bytes.len() > COPIES_MAX
            && let Some((_, size_bytes)) = self.size_bytes.pop_last()
        {
            self.total_bytes -= size_bytes;
        }
        is_new
    }

    /// Removes a replica that is no longer extra.
    pub(super) fn remove(&mut self, position: &Position) {
        self.total_bytes -= self.size_bytes.remove(position).unwrap_or(0);
    }

    /// Removes a replica that was deleted.
    pub(super) fn remove_deleted(&mut self, position: &Position, size_bytes: u64) {
        self.remove(position);
        self.deleted.count += 1;
        self.deleted.bytes += size_bytes;
    }

    /// Returns the replicas that were deleted since the last complete scan.
    pub(super) fn deleted(&self) -> BlobCount {
        self.deleted
    }

    pub(super) fn end_scan(&mut self) {
        self.deleted = BlobCount::default();
    }

    /// Returns the total size of the replicas.
    pub(super) fn total_bytes(&self) -> u64 {
        self.total_bytes
    }

    /// Returns up to `limit` more replicas, with their sizes. After the last page it returns one empty page, then
    /// restarts.
    pub(super) fn next_page(&mut self, limit: usize) -> Vec<(Position, u64)> {
        let from = self.last.as_ref().map_or(Unbounded, Excluded);
        let copies = self.size_bytes.range((from, Unbounded)).take(limit);
        let page: Vec<_> = copies.map(|(position, size)| (position.clone(), *size)).collect();
        self.last = page.last().map(|(position, _)| position.clone());
        page
    }

    /// Whether to scan for extra replicas now, because the list is empty. If so, the next scan is not due for a while.
    pub(super) fn is_search_due(&mut self, now: Instant) -> bool {
        let is_recent = |at| now.duration_since(at) < SEARCH_INTERVAL;
        let is_due = self.size_bytes.is_empty() && !self.searched_at.is_some_and(is_recent);
        if is_due {
            self.searched_at = Some(now);
        }
        is_due
    }

    /// Makes the next page begin with the oldest replica.
    pub(super) fn rewind(&mut self) {
        self.last = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::blob_store::suite::key_of;

    fn copy(name: u32) -> BlobStat {
        BlobStat {
            key: key_of(&name.to_be_bytes(), 1),
            size_bytes: 10,
        }
    }

    fn ages(page: &[(Position, u64)]) -> Vec<u64> {
        page.iter().map(|(position, _)| position.stored_at_ms).collect()
    }

    #[test]
    fn pages_begin_with_the_oldest_replicas_and_begin_again_after_the_last() {
        let mut list = ExtraReplicaList::default();
        for (name, stored_at_ms) in [(0, 30), (1, 10), (2, 20), (0, 30)] {
            list.add(copy(name), stored_at_ms);
        }
        assert_eq!(list.total_bytes(), 30);
        let first = list.next_page(2);
        assert_eq!(ages(&first), [10, 20]);
        list.remove(&first[0].0);
        list.remove(&first[0].0);
        assert_eq!(list.total_bytes(), 20);
        assert_eq!(ages(&list.next_page(2)), [30]);
        assert!(list.next_page(2).is_empty());
        assert_eq!(ages(&list.next_page(1)), [20]);
        list.rewind();
        assert_eq!(ages(&list.next_page(1)), [20]);
    }

    #[test]
    fn empty_list_is_a_reason_to_search_once_in_a_while() {
        let (mut list, start) = (ExtraReplicaList::default(), Instant::now());
        list.add(copy(0), 10);
        assert!(!list.is_search_due(start));
        let page = list.next_page(1);
        list.remove(&page[0].0);
        assert!(list.is_search_due(start));
        assert!(!list.is_search_due(start + SEARCH_INTERVAL / 2));
        assert!(list.is_search_due(start + SEARCH_INTERVAL));
    }

    #[test]
    fn list_is_limited_to_the_oldest_replicas() {
        let mut list = ExtraReplicaList::default();
        for name in (0..=COPIES_MAX as u32).rev() {
            list.add(copy(name), name.into());
        }
        assert_eq!(list.size_bytes.len(), COPIES_MAX);
        assert_eq!(list.total_bytes(), 10 * COPIES_MAX as u64);
        assert_eq!(ages(&list.next_page(1)), [0]);
    }
}
