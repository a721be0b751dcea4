//! Decides when the node scans all blobs and compares them with its disk: when there is a reason, and once a day.
//!
//! Pure: the time is an argument.

use std::time::Duration;

use tokio::time::Instant;

/// A cache of up to this many records is scanned after any change, so that its counts are a few seconds old at most.
const SMALL_MAX: u64 = 20_000;
/// A larger cache is scanned when one percent of its records has changed. A scan then reads this many records per
/// change, which costs less than storing the changed blobs did.
const RECORDS_PER_CHANGE: u64 = 100;
/// Time between the first change and the scan: the blobs of an image change together.
const SETTLED_AFTER: Duration = Duration::from_secs(2);
/// Maximum time without a scan, in case a change was missed. A scan does not notice files that have disappeared,
/// because the blob store lists its replicas from memory. The periodic count of the replicas of desired images does
/// notice them.
const INTERVAL_MAX: Duration = Duration::from_secs(24 * 3600);

/// The reasons for a scan, and the progress of the current scan.
#[derive(Debug)]
pub(super) struct Pace {
    is_requested: bool,
    is_under_way: bool,
    /// When the last scan began.
    began_at: Instant,
    /// Records read by the last complete scan, and by the current scan.
    n_records: u64,
    n_read: u64,
    /// Changes since the last scan began, and the time of the first.
    n_changes: u64,
    changed_at: Option<Instant>,
}

impl Pace {
    /// Begins with a scan.
    pub(super) fn new(now: Instant) -> Self {
        Self {
            is_requested: true,
            is_under_way: false,
            began_at: now,
            n_records: 0,
            n_read: 0,
            n_changes: 0,
            changed_at: None,
        }
    }

    /// Requests a complete scan that begins after this call. A running scan is completed first, so that scans finish
    /// even if requests keep coming.
    pub(super) fn request(&mut self) {
        self.is_requested = true;
    }

    /// Notes that blobs have changed. They are checked individually.
    pub(super) fn note_changes(&mut self, n_changes: usize, now: Instant) {
        if n_changes > 0 {
            self.n_changes += n_changes as u64;
            self.changed_at.get_or_insert(now);
        }
    }

    /// Whether a scan has begun and has pages left.
    pub(super) fn is_under_way(&self) -> bool {
        self.is_under_way
    }

    /// Whether to read a page of records now.
    pub(super) fn is_page_due(&self, now: Instant) -> bool {
        let is_old = now.duration_since(self.began_at) >= INTERVAL_MAX;
        self.is_under_way || self.is_requested || is_old || self.has_changed(now)
    }

    /// Whether enough has changed for another scan.
    fn has_changed(&self, now: Instant) -> bool {
        let is_settled = |at| now.duration_since(at) >= SETTLED_AFTER;
        let is_worth_it = self.n_records <= SMALL_MAX || self.n_changes * RECORDS_PER_CHANGE >= self.n_records;
        self.changed_at.is_some_and(is_settled) && is_worth_it
    }

    /// Notes that a page is read. Returns whether a scan begins with it.
    pub(super) fn begin_page(&mut self, now: Instant) -> bool {
        if self.is_under_way {
            return false;
        }
        *self = Self {
            is_requested: false,
            is_under_way: true,
            n_records: self.n_records,
            ..Self::new(now)
        };
        true
    }

    /// Notes how many records the page had, and whether it was the last of the scan.
    pub(super) fn end_page(&mut self, n_records: usize, is_last: bool) {
        self.n_read += n_records as u64;
        if is_last {
            self.is_under_way = false;
            self.n_records = self.n_read;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 24 * 3600;

    /// A cache with this many pages of 2000 records, which may read one each second.
    struct Cache {
        pace: Pace,
        start: Instant,
        second: u64,
        pages: u32,
        next_page: u32,
    }

    impl Cache {
        /// Returns a cache after its first scan.
        fn swept(pages: u32) -> Self {
            let start = Instant::now();
            let mut cache = Self {
                pace: Pace::new(start),
                start,
                second: 0,
                pages,
                next_page: 0,
            };
            assert_eq!(cache.pages_read(u64::from(pages) + 10), pages);
            cache
        }

        fn now(&self) -> Instant {
            self.start + Duration::from_secs(self.second)
        }

        /// Returns how many pages are read within these seconds.
        fn pages_read(&mut self, seconds: u64) -> u32 {
            let mut n_pages = 0;
            for _ in 0..seconds {
                let now = self.now();
                self.second += 1;
                if self.pace.is_page_due(now) {
                    assert_eq!(self.pace.begin_page(now), self.next_page == 0);
                    self.next_page = (self.next_page + 1) % self.pages;
                    self.pace.end_page(2000, self.next_page == 0);
                    n_pages += 1;
                }
            }
            n_pages
        }
    }

    #[test]
    fn cache_is_swept_once_a_day_if_nothing_changes() {
        for pages in [1, 500] {
            let mut cache = Cache::swept(pages);
            assert_eq!(cache.pages_read(DAY / 2), 0);
            assert_eq!(cache.pages_read(DAY), pages);
        }
    }

    #[test]
    fn changes_are_a_reason_in_a_small_cache_and_in_a_large_one_if_there_are_many() {
        // In pages, changes, and pages read then.
        for (pages, n_changes, expected) in [
            (1, 0, 0),
            (1, 1, 1),
            (10, 1, 10),
            (11, 1, 0),
            (11, 219, 0),
            (11, 220, 11),
            (500, 9_999, 0),
            (500, 10_000, 500),
        ] {
            let mut cache = Cache::swept(pages);
            cache.pace.note_changes(n_changes, cache.now());
            assert_eq!(cache.pages_read(2), 0, "other changes may follow");
            assert_eq!(cache.pages_read(3600), expected, "{n_changes} changes, {pages} pages");
        }
    }

    #[test]
    fn few_changes_in_a_large_cache_add_up() {
        let mut cache = Cache::swept(50);
        for _ in 0..9 {
            cache.pace.note_changes(100, cache.now());
            assert_eq!(cache.pages_read(600), 0);
        }
        cache.pace.note_changes(100, cache.now());
        assert_eq!(cache.pages_read(600), 50);
        cache.pace.note_changes(100, cache.now());
        assert_eq!(cache.pages_read(600), 0);
    }

    #[test]
    fn scan_that_is_requested_during_another_follows_it() {
        let mut cache = Cache::swept(50);
        cache.pace.request();
        assert_eq!(cache.pages_read(20), 20);
        cache.pace.request();
        cache.pace.request();
        assert_eq!(cache.pages_read(600), 30 + 50);
    }
}
