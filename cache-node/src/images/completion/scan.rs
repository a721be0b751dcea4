//! Decides when this node scans all tags, a page at a time. Pure: the time is an argument.
//!
//! The worker is notified of changed tags. A scan finds the other incomplete images: images from before this node
//! started, images that another node owned, and images that lost a blob.

use std::time::Duration;

use meta::view::ImageCursor;
use tokio::time::Instant;

/// Delay of a scan that is not urgent, such as the scan for images that did not fit in the waitlist.
const AGAIN_AFTER: Duration = Duration::from_secs(10 * 60);
/// Interval between scans if nothing requests one. These scans catch any image that the notifications have missed.
const INTERVAL: Duration = Duration::from_secs(24 * 60 * 60);

/// The schedule and progress of the scans of all tags.
pub(super) struct Scan {
    /// The page to read next; `None` between scans.
    next: Option<Page>,
    /// Whether a full scan is to begin now, or after the current scan.
    is_requested: bool,
    again_at: Option<Instant>,
}

/// A page of tags, identified by the last tag of the previous page.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Page {
    pub(super) after: Option<ImageCursor>,
}

impl Scan {
    /// Creates a schedule in which the first scan is due immediately.
    pub(super) fn new() -> Self {
        Self {
            next: None,
            is_requested: true,
            again_at: None,
        }
    }

    /// Requests a full scan that begins after this call.
    pub(super) fn request(&mut self) {
        self.is_requested = true;
    }

    /// Requests a full scan that begins in a few minutes.
    pub(super) fn request_later(&mut self, now: Instant) {
        self.begin_by(now + AGAIN_AFTER);
    }

    fn begin_by(&mut self, at: Instant) {
        self.again_at = Some(self.again_at.map_or(at, |earlier| earlier.min(at)));
    }

    /// Returns the page to read now, if any. Returns the same page until [`end_page`](Self::end_page) is called.
    pub(super) fn page(&mut self, now: Instant) -> Option<&Page> {
        if self.again_at.is_some_and(|at| at <= now) {
            self.again_at = None;
            self.is_requested = true;
        }
        if self.next.is_none() && self.is_requested {
            self.is_requested = false;
            self.next = Some(Page { after: None });
        }
        self.next.as_ref()
    }

    /// Whether a scan has begun and has pages left.
    pub(super) fn is_under_way(&self) -> bool {
        self.next.is_some()
    }

    /// Notes that the page was read. `last` is its last tag, or `None` if it was the last page.
    pub(super) fn end_page(&mut self, last: Option<ImageCursor>, now: Instant) {
        self.next = last.map(|last| Page { after: Some(last) });
        if self.next.is_none() {
            self.begin_by(now + INTERVAL);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_are_read_once_and_again_for_a_reason() {
        let (mut scan, now) = (Scan::new(), Instant::now());
        let first = Page { after: None };
        assert_eq!(scan.page(now), Some(&first));
        assert_eq!(scan.page(now), Some(&first), "the page was not read");
        scan.request();
        scan.end_page(None, now);
        assert_eq!(scan.page(now), Some(&first), "requested during the last scan");
        scan.end_page(None, now);
        assert_eq!(scan.page(now + INTERVAL / 2), None);
        scan.request_later(now);
        scan.request_later(now + AGAIN_AFTER / 2);
        assert_eq!(scan.page(now + AGAIN_AFTER / 2), None);
        assert_eq!(scan.page(now + AGAIN_AFTER), Some(&first));
        scan.end_page(None, now);
        assert_eq!(scan.page(now + INTERVAL), Some(&first), "once a day");
    }
}
