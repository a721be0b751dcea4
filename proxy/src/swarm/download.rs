//! The state of one download in a swarm, which its reader and its reporter share. Pure: the time is an argument.

use std::collections::VecDeque;
use std::time::Duration;

use proto::swarm::{
    Assignment, CHUNK_BYTES, Event, HASHES_MAX, Parent, Progress, STALL_TIMEOUT, Supplier, WAITING_SHARE,
};
use tokio::time::Instant;

/// How long a download waits for a chunk that the cache node itself is still fetching. Only then does the parent's own
/// timeout, `PEER_TIMEOUT`, start. The sum of both stays below the 30 s after which a response without progress is
/// ended.
pub(super) const FILL_TIMEOUT: Duration = Duration::from_secs(20);
/// A download gives up on peers after this many timeouts, each of which has cost it seconds.
const TIMEOUTS_MAX: u32 = 2;
/// A download asks for hashes before its next regular report if it has fewer than this many left.
const HASHES_MIN: usize = 64;

pub(super) struct Download {
    size_bytes: u64,
    /// Where the next bytes come from; `None` while the download waits for the tracker to assign a supplier.
    supplier: Option<Supplier>,
    /// The parent that has failed, until that is reported.
    failed: Option<Parent>,
    /// The event that is still to be reported.
    event: Option<Event>,
    n_timeouts: u32,
    refuses_parents: bool,
    /// Whether its parent has sent nothing for [`STALL_TIMEOUT`], and that is still to be reported.
    is_stalled: bool,
    offset: u64,
    peer_bytes: u64,
    /// The hashes of the chunks from `first_hash` on.
    hashes: VecDeque<blake3::Hash>,
    first_hash: u64,
    /// Whether the download accepts only chunk hashes from a blob that the cache node has verified. That is necessary
    /// if the proxy does not check the whole blob against its digest on the way to the client.
    needs_verified: bool,
    /// Whether the cache node has answered the last report, and was still fetching the blob then.
    is_filling: bool,
    waiting: Waiting,
}

/// Measures the share of the time that is spent waiting for the supplier.
struct Waiting {
    measured_at: Instant,
    waited: Duration,
    since: Option<Instant>,
    waits: bool,
}

impl Download {
    pub(super) fn new(size_bytes: u64, is_referred: bool, needs_verified: bool, now: Instant) -> Self {
        Self {
            size_bytes,
            supplier: (!is_referred).then_some(Supplier::CacheNode),
            failed: None,
            event: None,
            n_timeouts: 0,
            refuses_parents: false,
            is_stalled: false,
            offset: 0,
            peer_bytes: 0,
            hashes: VecDeque::new(),
            first_hash: 0,
            needs_verified,
            is_filling: !needs_verified,
            waiting: Waiting {
                measured_at: now,
                waited: Duration::ZERO,
                since: None,
                waits: false,
            },
        }
    }

    pub(super) fn supplier(&self) -> Option<Supplier> {
        self.supplier
    }

    /// Returns the length of the chunk that starts at `start`.
    pub(super) fn chunk_bytes(&self, start: u64) -> usize {
        self.size_bytes.saturating_sub(start).min(CHUNK_BYTES) as usize
    }

    /// Returns the hash of the chunk that starts at `start`, if it is known.
    pub(super) fn hash(&self, start: u64) -> Option<blake3::Hash> {
        let position = (start / CHUNK_BYTES).checked_sub(self.first_hash)?;
        self.hashes.get(usize::try_from(position).ok()?).copied()
    }

    /// Whether the cache node itself is still fetching the current chunk. In that case the wait is not the parent's
    /// fault.
    pub(super) fn awaits_fill(&self) -> bool {
        self.is_filling && self.hashes.is_empty() && self.supplier != Some(Supplier::CacheNode)
    }

    /// Notes that no cache node has answered a report.
    pub(super) fn lose_tracker(&mut self) {
        self.is_filling = false;
    }

    /// Whether a report is due immediately.
    pub(super) fn has_news(&self) -> bool {
        self.event.is_some() || self.is_stalled
    }

    /// Whether a report is due as soon as the cache node allows it.
    pub(super) fn lacks_hashes(&self) -> bool {
        self.supplier != Some(Supplier::CacheNode) && self.hashes.len() < HASHES_MIN && self.hashes_from().is_some()
    }

    /// Returns the first chunk whose hash is wanted.
    pub(super) fn hashes_from(&self) -> Option<u64> {
        let next = self.first_hash + self.hashes.len() as u64;
        (next * CHUNK_BYTES < self.size_bytes && self.hashes.len() < HASHES_MAX).then_some(next)
    }

    pub(super) fn peer_bytes(&self) -> u64 {
        self.peer_bytes
    }

    pub(super) fn begin_waiting(&mut self, now: Instant) {
        self.waiting.since.get_or_insert(now);
    }

    /// Notes that the bytes up to `offset` have arrived, which need not be verified yet.
    pub(super) fn receive(&mut self, offset: u64) {
        self.offset = self.offset.max(offset);
    }

    /// Notes that the bytes up to `offset` go to the client, and drops their hashes.
    pub(super) fn end_waiting(&mut self, offset: u64, now: Instant) {
        self.receive(offset);
        self.waiting.waited += self.waiting.since.take().map_or(Duration::ZERO, |since| now - since);
        let first_hash = offset / CHUNK_BYTES;
        // The offset goes back if the blob is read again to verify it.
        let n_dropped = first_hash
            .checked_sub(self.first_hash)
            .map_or(usize::MAX, |n| n as usize);
        self.hashes.drain(..n_dropped.min(self.hashes.len()));
        self.first_hash = first_hash;
    }

    pub(super) fn count_from_peer(&mut self, n_bytes: usize) {
        self.peer_bytes += n_bytes as u64;
    }

    pub(super) fn note_stall(&mut self) {
        self.is_stalled = !self.awaits_fill();
    }

    /// Notes that `parent` has failed and asks for another, unless the tracker has already assigned a different
    /// supplier.
    pub(super) fn fail(&mut self, parent: Parent) {
        if self.supplier == Some(Supplier::Peer(parent)) {
            (self.supplier, self.failed, self.event) = (None, Some(parent), Some(Event::ParentFailed));
        }
    }

    /// Continues with a cache node, without waiting for an assignment; `for_good` gives up on peers.
    pub(super) fn leave_peers(&mut self, for_good: bool) {
        self.n_timeouts += 1;
        self.refuses_parents |= for_good || self.n_timeouts >= TIMEOUTS_MAX;
        (self.supplier, self.failed, self.event) = (Some(Supplier::CacheNode), None, Some(Event::TimedOut));
    }

    /// Notes [`Event::Finished`] or [`Event::Left`].
    pub(super) fn end(&mut self, event: Event) {
        self.event = Some(event);
    }

    /// Returns the progress for a report.
    pub(super) fn progress(&mut self, now: Instant) -> Progress {
        self.is_stalled = false;
        let parent = match self.supplier {
            Some(Supplier::Peer(parent)) => Some(parent),
            Some(Supplier::CacheNode) | None => self.failed,
        };
        Progress {
            parent: parent.map(|parent| parent.ticket),
            offset: self.offset,
            waits: self.waiting.measure(now) && !self.awaits_fill(),
            refuses_parents: self.refuses_parents,
            event: self.event,
        }
    }

    /// Applies the tracker's response to a report. `reported` is the progress in that report, and `hashes_from` the
    /// first chunk whose hash it asked for.
    pub(super) fn assign(&mut self, assignment: &Assignment, reported: &Progress, hashes_from: Option<u64>) {
        self.is_filling = assignment.filling && !self.needs_verified;
        // If another event has happened since the report, the assigned supplier is out of date.
        if self.event == reported.event {
            (self.failed, self.event) = (None, None);
            self.supplier = assignment.supplier.filter(|_| !self.refuses_parents).or(self.supplier);
        }
        let next = self.first_hash + self.hashes.len() as u64;
        let n_known = hashes_from.and_then(|first| next.checked_sub(first));
        if let Some(n_known) = n_known.filter(|_| assignment.verified || !self.needs_verified) {
            let new = assignment.hashes.iter().skip(n_known as usize);
            self.hashes
                .extend(new.map_while(|hash| hash.parse::<blake3::Hash>().ok()));
        }
    }
}

impl Waiting {
    /// Returns whether the download spends more than `WAITING_SHARE` of its time waiting for its supplier. A
    /// measurement needs some time, so reports in quick succession repeat the last result.
    fn measure(&mut self, now: Instant) -> bool {
        let elapsed = now - self.measured_at;
        if elapsed >= STALL_TIMEOUT / 2 {
            let current = self
                .since
                .as_mut()
                .map_or(Duration::ZERO, |since| now - std::mem::replace(since, now));
            self.waits = std::mem::take(&mut self.waited) + current > elapsed.mul_f64(WAITING_SHARE);
            self.measured_at = now;
        }
        self.waits
    }
}

#[cfg(test)]
mod tests {
    use proto::swarm::Ticket;

    use super::*;

    fn parent(number: usize) -> Parent {
        let (address, ticket) = (([10, 0, 0, 1], 1).into(), Ticket::numbered(number));
        Parent { address, ticket }
    }

    fn assignment(number: usize, chunks: std::ops::Range<u8>, verified: bool) -> Assignment {
        Assignment {
            supplier: Some(Supplier::Peer(parent(number))),
            hashes: chunks.map(|chunk| blake3::hash(&[chunk]).to_string()).collect(),
            verified,
            filling: !verified,
            ask_again_ms: 0,
        }
    }

    fn referred(needs_verified: bool) -> Download {
        Download::new(10 * CHUNK_BYTES, true, needs_verified, Instant::now())
    }

    #[test]
    fn hashes_stay_with_their_chunks_while_the_download_moves_on() {
        let (mut download, now) = (referred(false), Instant::now());
        download.assign(&assignment(1, 0..2, false), &Progress::default(), Some(0));
        let hashes_from = download.hashes_from();
        download.end_waiting(3 * CHUNK_BYTES + 5, now);
        download.assign(&assignment(1, 2..10, false), &Progress::default(), hashes_from);
        assert_eq!(download.hash(3 * CHUNK_BYTES), Some(blake3::hash(&[3])));
        assert_eq!((download.hash(0), download.hashes_from()), (None, None));
        download.end_waiting(5, now);
        assert_eq!((download.hash(0), download.hashes_from()), (None, Some(0)));
    }

    #[test]
    fn hashes_of_a_fill_do_not_continue_a_stored_replica() {
        let mut download = referred(true);
        download.assign(&assignment(1, 0..2, false), &Progress::default(), Some(0));
        assert_eq!(download.hash(0), None);
        download.assign(&assignment(1, 0..2, true), &Progress::default(), Some(0));
        assert!(download.hash(0).is_some());
    }

    #[test]
    fn response_to_an_earlier_report_does_not_bring_a_failed_parent_back() {
        let (mut download, now) = (referred(false), Instant::now());
        download.assign(&assignment(1, 0..0, false), &Progress::default(), None);
        let earlier = download.progress(now);
        download.fail(parent(1));
        download.assign(&assignment(1, 0..0, false), &earlier, None);
        assert_eq!(download.supplier(), None);
        let failure = download.progress(now);
        assert_eq!(
            (failure.parent, failure.event),
            (Some(parent(1).ticket), Some(Event::ParentFailed))
        );
        download.assign(&assignment(2, 0..0, false), &failure, None);
        assert_eq!(download.supplier(), Some(Supplier::Peer(parent(2))));
    }

    #[test]
    fn only_time_spent_on_the_supplier_counts_as_waiting() {
        let (mut download, began) = (referred(true), Instant::now());
        let at = |ms| began + Duration::from_millis(ms);
        download.begin_waiting(at(0));
        download.end_waiting(1, at(100));
        assert!(!download.progress(at(1000)).waits);
        download.begin_waiting(at(1500));
        assert!(download.progress(at(2000)).waits && download.progress(at(3000)).waits);
    }

    #[test]
    fn parent_gets_no_blame_while_the_cache_node_lacks_the_chunk() {
        let (mut download, began) = (referred(false), Instant::now());
        download.begin_waiting(began);
        download.note_stall();
        assert!(!download.has_news() && !download.progress(began + Duration::from_secs(1)).waits);
        download.lose_tracker();
        download.note_stall();
        assert!(download.has_news() && download.progress(began + Duration::from_secs(2)).waits);
    }
}
