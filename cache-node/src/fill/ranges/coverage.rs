//! Which bytes of a blob have arrived or are on their way, and which range to request next.
//!
//! Pure: no clock, no waiting, no locks.

use std::ops::Range;

use super::NextFrom;

/// Maximum length of one range. A client's range may be far longer than it needs: containerd requests everything up to
/// the blob's end for each part.
pub(super) const RANGE_BYTES_MAX: u64 = 32 << 20;
/// Read-ahead stays this close to the hashed bytes, so that it is likely to be read back from the page cache.
const LEAD_BYTES_MAX: u64 = 512 << 20;
/// Read-ahead near the hashed bytes ends at multiples of this, like the checksums of objects and the ranges of most clients.
const ALIGNMENT: u64 = 1 << 20;

pub(super) struct Coverage {
    pub(super) total: u64,
    /// The bytes that the fill has received in order.
    received_bytes: u64,
    /// The ranges that have arrived after these bytes, in ascending order. No two of them touch.
    extents: Vec<Range<u64>>,
    /// The main response, unless ranges have overtaken it.
    response: Option<Incoming>,
    ranges: Vec<Incoming>,
}

/// The bytes that a connection is still to deliver.
pub(super) struct Incoming {
    pub(super) rest: Range<u64>,
    /// How many of these bytes will arrive before the response to a new request could.
    pub(super) soon_bytes: u64,
}

impl Incoming {
    fn reaches_soon(&self, offset: u64) -> bool {
        self.rest.contains(&offset) && offset - self.rest.start <= self.soon_bytes
    }
}

impl Coverage {
    pub(super) fn new(total: u64, received_bytes: u64, extents: Vec<Range<u64>>) -> Self {
        Self {
            total,
            received_bytes,
            extents,
            response: None,
            ranges: Vec::new(),
        }
    }

    pub(super) fn add_response(&mut self, response: Incoming) {
        if response.reaches_soon(self.first_missing(0)) {
            self.response = Some(response);
        }
    }

    pub(super) fn has_response(&self) -> bool {
        self.response.is_some()
    }

    pub(super) fn add_range(&mut self, range: Incoming) {
        self.ranges.push(range);
    }

    pub(super) fn missing_bytes(&self) -> u64 {
        let ahead_bytes: u64 = self.extents.iter().map(|extent| extent.end - extent.start).sum();
        self.total.saturating_sub(self.received_bytes + ahead_bytes)
    }

    /// Returns `range` from its first missing byte on.
    pub(super) fn rest_of(&self, range: &Range<u64>) -> Range<u64> {
        self.first_missing(range.start).min(range.end)..range.end
    }

    pub(super) fn next_from(&self) -> NextFrom {
        let next = self.received_bytes;
        if self.first_missing(next) > next {
            return NextFrom::Disk;
        }
        let has_range = self.ranges.iter().any(|range| range.rest.contains(&next));
        match &self.response {
            Some(response) if !has_range || response.rest.start == next => NextFrom::Response,
            None if !has_range => NextFrom::NewResponse,
            _ => NextFrom::Range,
        }
    }

    /// Returns the range to request for a client; `None` if the next byte that it lacks arrives soon anyway.
    pub(super) fn range_for(&self, wanted: &Range<u64>) -> Option<Range<u64>> {
        let Range { start, end } = self.rest_of(wanted);
        if self
            .response
            .iter()
            .chain(&self.ranges)
            .any(|incoming| incoming.reaches_soon(start))
        {
            return None;
        }
        let later_starts = self.taken().map(|taken| taken.start).filter(|other| *other > start);
        let end = later_starts.fold(end.min(self.total).min(start + RANGE_BYTES_MAX), u64::min);
        (start < end).then_some(start..end)
    }

    /// Returns a range of about `length` bytes that no connection is to deliver yet.
    pub(super) fn range_to_read_ahead(&self, length: u64) -> Option<Range<u64>> {
        let after = |offset: u64| (offset + length).next_multiple_of(ALIGNMENT);
        let left_to_response = self.response.as_ref().map(|response| after(response.rest.start));
        let mut gaps = self.gaps_from(left_to_response.unwrap_or(self.received_bytes));
        // The first range is taken from the blob's end. There it never interrupts the main response, so it costs
        // nothing if the link turns out to be saturated already.
        if self.has_response() && self.ranges.is_empty() {
            let gap = gaps.pop()?;
            return Some(gap.end.saturating_sub(length).max(gap.start)..gap.end);
        }
        let gap = gaps.first()?;
        (gap.start < self.received_bytes + LEAD_BYTES_MAX).then(|| gap.start..gap.end.min(after(gap.start)))
    }

    pub(super) fn first_missing(&self, offset: u64) -> u64 {
        let offset = offset.max(self.received_bytes);
        let next = self
            .extents
            .get(self.extents.partition_point(|extent| extent.end <= offset));
        next.filter(|extent| extent.start <= offset)
            .map_or(offset, |extent| extent.end)
    }

    /// Returns the ranges that have arrived ahead of the fill's position, and those that are still being fetched.
    fn taken(&self) -> impl Iterator<Item = Range<u64>> {
        let incoming = self.ranges.iter().map(|range| &range.rest);
        self.extents
            .iter()
            .chain(incoming)
            .filter(|taken| !taken.is_empty())
            .cloned()
    }

    fn gaps_from(&self, offset: u64) -> Vec<Range<u64>> {
        let mut offset = offset.max(self.received_bytes);
        let mut taken: Vec<_> = self.taken().collect();
        taken.sort_by_key(|taken| taken.start);
        taken.push(self.total..self.total);
        let mut gaps = Vec::new();
        for taken in taken {
            if offset < taken.start {
                gaps.push(offset..taken.start);
            }
            offset = offset.max(taken.end);
        }
        gaps
    }
}
