//! Byte ranges: the requested `Range`, its meaning for a given length, and `Content-Range`.
//!
//! Source: RFC 9110 section 14. Only the unit `bytes` is supported.

use std::fmt;
use std::str::FromStr;

/// A parsed `Range` header.
///
/// A header with several ranges is valid, and resolves to the full content: RFC 9110 allows a server to ignore `Range`.
/// [`RangeList`] has its ranges.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RangeHeader(Form);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    From { start: u64, end_inclusive: Option<u64> },
    Last { count: u64 },
    Several,
}

/// The ranges of a header that has several, up to [`RANGES_MAX`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeList(Vec<RangeHeader>);

/// Maximum number of ranges in a [`RangeList`]: the most that podman and CRI-O send in one request.
pub const RANGES_MAX: usize = 1024;

/// A non-empty range of bytes, including both ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ByteRange {
    start: u64,
    end_inclusive: u64,
}

/// The result of a [`RangeHeader`] for content of a known length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResolvedRange {
    /// Respond with 200 and the full content.
    Full,
    /// Respond with 206 and this part.
    Partial(ByteRange),
    /// Respond with 416.
    Unsatisfiable,
}

/// A parsed `Content-Range` header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ContentRange {
    /// `bytes 0-9/100`, or `bytes 0-9/*` if the length is unknown.
    Part {
        /// The range of the bytes in the body.
        range: ByteRange,
        /// The length of the complete content in bytes.
        total: Option<u64>,
    },
    /// `bytes */100`, for a 416 response.
    Unsatisfied {
        /// The length of the complete content in bytes.
        total: u64,
    },
}

/// The error for a header that is not a valid range.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid byte range {0:?}")]
pub struct RangeError(String);

impl RangeHeader {
    /// Parses `bytes=0-9`, `bytes=5-`, `bytes=-5` and lists of these.
    ///
    /// # Errors
    /// [`RangeError`] for another unit, an empty list or a range that ends before it starts. RFC 9110 lets a server
    /// ignore such a header.
    pub fn parse(text: &str) -> Result<Self, RangeError> {
        let error = || RangeError(text.chars().take(80).collect());
        let set = text.trim().strip_prefix("bytes=").ok_or_else(error)?;
        let mut forms = set.split(',').map(|spec| parse_spec(spec.trim()));
        let first = forms.next().flatten().ok_or_else(error)?;
        let mut several = false;
        for form in forms {
            form.ok_or_else(error)?;
            several = true;
        }
        Ok(Self(if several { Form::Several } else { first }))
    }

    /// Returns the range of everything from `start` on.
    pub fn from_offset(start: u64) -> Self {
        Self(Form::From {
            start,
            end_inclusive: None,
        })
    }

    /// Returns the offset of the first byte, if it does not depend on the length.
    pub fn start(&self) -> Option<u64> {
        match self.0 {
            Form::From { start, .. } => Some(start),
            Form::Last { .. } | Form::Several => None,
        }
    }

    /// Resolves the range for content of `size_bytes`.
    pub fn resolve(&self, size_bytes: u64) -> ResolvedRange {
        let Some(last) = size_bytes.checked_sub(1) else {
            return match self.0 {
                Form::Several => ResolvedRange::Full,
                _ => ResolvedRange::Unsatisfiable,
            };
        };
        match self.0 {
            Form::Several => ResolvedRange::Full,
            Form::From { start, .. } if start > last => ResolvedRange::Unsatisfiable,
            Form::From { start, end_inclusive } => {
                let end_inclusive = end_inclusive.map_or(last, |end| end.min(last));
                ResolvedRange::Partial(ByteRange { start, end_inclusive })
            }
            Form::Last { count: 0 } => ResolvedRange::Unsatisfiable,
            Form::Last { count } => ResolvedRange::Partial(ByteRange {
                start: size_bytes.saturating_sub(count),
                end_inclusive: last,
            }),
        }
    }
}

impl From<ByteRange> for RangeHeader {
    fn from(range: ByteRange) -> Self {
        Self(Form::From {
            start: range.start,
            end_inclusive: Some(range.end_inclusive),
        })
    }
}

impl RangeList {
    /// Parses `bytes=0-9,20-29`. Returns `None` for an invalid header, a single range, or too many.
    pub fn parse(text: &str) -> Option<Self> {
        let specs = text.trim().strip_prefix("bytes=")?.split(',').take(RANGES_MAX + 1);
        let ranges = specs.map(|spec| parse_spec(spec.trim()).map(RangeHeader));
        let ranges: Vec<_> = ranges.collect::<Option<_>>()?;
        (2..=RANGES_MAX).contains(&ranges.len()).then_some(Self(ranges))
    }

    /// Returns the first range.
    pub fn first(&self) -> RangeHeader {
        self.0[0]
    }

    /// Resolves the ranges for content of `size_bytes`. The result is empty if all ranges are unsatisfiable.
    ///
    /// Clients match the parts with their ranges by position, so the parts keep their order and are not joined. Only if
    /// ranges overlap are they sorted and merged, so that no byte is sent twice.
    pub fn resolve(&self, size_bytes: u64) -> Vec<ByteRange> {
        let part = |range: &RangeHeader| match range.resolve(size_bytes) {
            ResolvedRange::Partial(part) => Some(part),
            ResolvedRange::Full | ResolvedRange::Unsatisfiable => None,
        };
        let parts: Vec<_> = self.0.iter().filter_map(part).collect();
        let mut merged = parts.clone();
        merged.sort_by_key(ByteRange::start);
        merged.dedup_by(|next, last| {
            let overlaps = next.start <= last.end_inclusive;
            if overlaps {
                last.end_inclusive = last.end_inclusive.max(next.end_inclusive);
            }
            overlaps
        });
        if merged.len() < parts.len() { merged } else { parts }
    }
}

fn parse_spec(spec: &str) -> Option<Form> {
    let (start, end) = spec.split_once('-')?;
    if start.is_empty() {
        return Some(Form::Last {
            count: parse_number(end)?,
        });
    }
    let start = parse_number(start)?;
    if end.is_empty() {
        return Some(Form::From {
            start,
            end_inclusive: None,
        });
    }
    let end_inclusive = parse_number(end)?;
    (start <= end_inclusive).then_some(Form::From {
        start,
        end_inclusive: Some(end_inclusive),
    })
}

fn parse_number(text: &str) -> Option<u64> {
    let digits = !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
    digits.then(|| text.parse().ok()).flatten()
}

impl ByteRange {
    /// Creates the range `start..=end_inclusive`; `None` if that is empty.
    pub fn new(start: u64, end_inclusive: u64) -> Option<Self> {
        (start <= end_inclusive && end_inclusive < u64::MAX).then_some(Self { start, end_inclusive })
    }

    /// Creates the range of all `size_bytes`; `None` if there are none.
    pub fn whole(size_bytes: u64) -> Option<Self> {
        Self::new(0, size_bytes.checked_sub(1)?)
    }

    /// Returns the offset of the first byte.
    pub fn start(&self) -> u64 {
        self.start
    }

    /// Returns the offset of the last byte.
    pub fn end_inclusive(&self) -> u64 {
        self.end_inclusive
    }

    /// Returns the offset after the last byte.
    pub fn end_exclusive(&self) -> u64 {
        self.end_inclusive.saturating_add(1)
    }

    /// Returns the number of bytes, at least one.
    pub fn len_bytes(&self) -> u64 {
        self.end_exclusive() - self.start
    }
}

impl FromStr for ContentRange {
    type Err = RangeError;

    fn from_str(text: &str) -> Result<Self, RangeError> {
        parse_content_range(text.trim()).ok_or_else(|| RangeError(text.chars().take(80).collect()))
    }
}

fn parse_content_range(text: &str) -> Option<ContentRange> {
    let (range, total) = text.strip_prefix("bytes ")?.split_once('/')?;
    if range == "*" {
        return Some(ContentRange::Unsatisfied {
            total: parse_number(total)?,
        });
    }
    let (start, end) = range.split_once('-')?;
    let range = ByteRange::new(parse_number(start)?, parse_number(end)?)?;
    let total = if total == "*" { None } else { Some(parse_number(total)?) };
    if total.is_some_and(|total| range.end_inclusive >= total) {
        return None;
    }
    Some(ContentRange::Part { range, total })
}

impl fmt::Display for ContentRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Part {
                range,
                total: Some(total),
            } => write!(f, "bytes {}-{}/{total}", range.start, range.end_inclusive),
            Self::Part { range, total: None } => write!(f, "bytes {}-{}/*", range.start, range.end_inclusive),
            Self::Unsatisfied { total } => write!(f, "bytes */{total}"),
        }
    }
}

impl fmt::Display for RangeHeader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Form::From {
                start,
                end_inclusive: None,
            } => write!(f, "bytes={start}-"),
            Form::From {
                start,
                end_inclusive: Some(end),
            } => write!(f, "bytes={start}-{end}"),
            Form::Last { count } => write!(f, "bytes=-{count}"),
            Form::Several => f.write_str("bytes=0-"),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn resolve(header: &str, size_bytes: u64) -> ResolvedRange {
        RangeHeader::parse(header).unwrap().resolve(size_bytes)
    }

    fn partial(start: u64, end_inclusive: u64) -> ResolvedRange {
        ResolvedRange::Partial(ByteRange::new(start, end_inclusive).unwrap())
    }

    #[test]
    fn ranges_are_resolved_according_to_the_specification() {
        let table = [
            ("bytes=0-9", 100, partial(0, 9)),
            ("bytes=90-", 100, partial(90, 99)),
            ("bytes=-10", 100, partial(90, 99)),
            ("bytes=-500", 100, partial(0, 99)),
            ("bytes=0-500", 100, partial(0, 99)),
            ("bytes=100-", 100, ResolvedRange::Unsatisfiable),
            ("bytes=500-", 100, ResolvedRange::Unsatisfiable),
            ("bytes=-0", 100, ResolvedRange::Unsatisfiable),
            ("bytes=0-", 0, ResolvedRange::Unsatisfiable),
            ("bytes=0-1,5-6", 100, ResolvedRange::Full),
        ];
        for (header, size_bytes, expected) in table {
            assert_eq!(resolve(header, size_bytes), expected, "{header} of {size_bytes}");
        }
    }

    #[test]
    fn malformed_ranges_are_rejected() {
        for bad in [
            "",
            "bytes",
            "bytes=",
            "items=0-1",
            "bytes=-",
            "bytes=5-4",
            "bytes=a-b",
            "bytes=+1-2",
            "bytes=1-2,",
            "bytes=99999999999999999999-",
        ] {
            assert!(RangeHeader::parse(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn displayed_content_ranges_are_parsed_back() {
        for text in ["bytes 0-9/100", "bytes 0-9/*", "bytes */100"] {
            assert_eq!(text.parse::<ContentRange>().unwrap().to_string(), text);
        }
        for bad in [
            "",
            "bytes 9-0/100",
            "bytes 0-100/100",
            "bytes */*",
            "bytes 0-9",
            "0-9/100",
        ] {
            assert!(bad.parse::<ContentRange>().is_err(), "{bad}");
        }
    }

    proptest! {
        #[test]
        fn a_resolved_part_is_within_the_content(text in "bytes=[0-9]{0,3}-[0-9]{0,3}", size_bytes in 0u64..500) {
            if let Ok(header) = RangeHeader::parse(&text) {
                if let ResolvedRange::Partial(range) = header.resolve(size_bytes) {
                    prop_assert!(range.start() <= range.end_inclusive() && range.end_exclusive() <= size_bytes);
                    prop_assert!(range.len_bytes() >= 1);
                }
                prop_assert_eq!(RangeHeader::parse(&header.to_string()).unwrap(), header);
            }
        }

        #[test]
        fn the_parsers_do_not_panic_on_any_text(text in "\\PC{0,60}") {
            let _ = RangeHeader::parse(&text);
            let _ = text.parse::<ContentRange>();
        }
    }
}
