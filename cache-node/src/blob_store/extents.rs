//! The parts of an unfinished blob that are written ahead of its appended bytes, with their checksums.

use std::collections::BTreeMap;
use std::ops::Range;

/// No checksum covers more bytes, so a short read has little to check.
const BLOCK_BYTES: u64 = 64 << 10;
/// Limit of blocks: 16 GiB of a blob, in about 10 MiB of memory.
const BLOCKS_MAX: usize = 1 << 18;

#[derive(Debug, Default)]
pub(super) struct Extents {
    appended_bytes: u64,
    /// The end of each extent, by its start. No two extents touch.
    extents: BTreeMap<u64, u64>,
    /// The blocks of all extents, by their end.
    blocks: BTreeMap<u64, Block>,
}

#[derive(Clone, Copy, Debug)]
struct Block {
    start: u64,
    crc: u32,
}

/// Consecutive blocks.
pub(super) struct Blocks {
    pub(super) range: Range<u64>,
    /// The length and the checksum of each.
    sums: Vec<(usize, u32)>,
}

impl Extents {
    /// Returns the extents in ascending order.
    pub(super) fn all(&self) -> Vec<Range<u64>> {
        self.extents.iter().map(|(start, end)| *start..*end).collect()
    }

    /// Returns the number of all bytes of the blob that are written, the appended bytes included.
    pub(super) fn written_bytes(&self) -> u64 {
        self.appended_bytes + self.extents.iter().map(|(start, end)| end - start).sum::<u64>()
    }

    pub(super) fn is_full(&self) -> bool {
        self.blocks.len() >= BLOCKS_MAX
    }

    /// Returns the part of `bytes` that fits at `offset` without replacing a written byte.
    pub(super) fn fitting<'a>(&self, offset: u64, bytes: &'a [u8]) -> &'a [u8] {
        if offset < self.appended_bytes {
            return &[];
        }
        let next = self.blocks.range(offset + 1..).next();
        let room = next.map_or(u64::MAX, |(_, block)| block.start.saturating_sub(offset));
        &bytes[..room.min(bytes.len() as u64) as usize]
    }

    /// Records bytes that are [fitting](Self::fitting).
    pub(super) fn insert(&mut self, mut offset: u64, mut bytes: &[u8]) {
        if bytes.is_empty() {
            return;
        }
        let end = offset + bytes.len() as u64;
        let end = self.extents.remove(&end).unwrap_or(end);
        let before = self.extents.range(..offset).next_back();
        let touching = before.filter(|(_, end)| **end == offset);
        self.extents.insert(touching.map_or(offset, |(start, _)| *start), end);
        while !bytes.is_empty() {
            let room = BLOCK_BYTES - offset % BLOCK_BYTES;
            let (now, later) = bytes.split_at(bytes.len().min(room as usize));
            let begun = if room < BLOCK_BYTES {
                self.blocks.remove(&offset)
            } else {
                None
            };
            let Block { start, crc } = begun.unwrap_or(Block { start: offset, crc: 0 });
            let crc = crc32c::crc32c_append(crc, now);
            offset += now.len() as u64;
            self.blocks.insert(offset, Block { start, crc });
            bytes = later;
        }
    }

    /// Records that the blob is appended up to `end`.
    pub(super) fn note_appended(&mut self, end: u64) {
        self.appended_bytes = end;
        self.blocks = self.blocks.split_off(&(end + 1));
        let last_end = self.extents.range(..end).next_back().map(|(_, end)| *end);
        self.extents = self.extents.split_off(&end);
        if let Some(last_end) = last_end.filter(|last_end| *last_end > end) {
            self.extents.insert(end, last_end);
        }
    }

    /// Returns the blocks with the bytes of `range`, up to the first gap. `None` if its first byte is missing.
    pub(super) fn blocks(&self, range: &Range<u64>) -> Option<Blocks> {
        let following = self.blocks.range(range.start + 1..);
        let start = following.clone().next()?.1.start;
        if start > range.start || range.is_empty() {
            return None;
        }
        let mut blocks = Blocks {
            range: start..start,
            sums: Vec::new(),
        };
        for (end, block) in following {
            if block.start != blocks.range.end || block.start >= range.end {
                break;
            }
            blocks.range.end = *end;
            blocks.sums.push(((end - block.start) as usize, block.crc));
        }
        Some(blocks)
    }
}

impl Blocks {
    /// Returns the part of the blocks' `content` that is within `range`; `None` if a checksum differs.
    pub(super) fn checked(&self, content: Vec<u8>, range: &Range<u64>) -> Option<Vec<u8>> {
        let mut rest = content.as_slice();
        for (length, crc) in &self.sums {
            if crc32c::crc32c(rest.split_off(..*length)?) != *crc {
                return None;
            }
        }
        let within = |at: u64| (at.min(self.range.end) - self.range.start) as usize;
        let part = &content[within(range.start)..within(range.end)];
        // A few bytes must not keep a whole block in memory.
        Some(if part.len() < content.len() {
            part.to_vec()
        } else {
            content
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::blob_store::suite::content;

    const UNIT: usize = 24 << 10;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn each_byte_is_written_once_and_checked_when_it_is_read(
            steps in proptest::collection::vec((0..16_usize, 1..5_usize, proptest::bool::weighted(0.2)), 1..12),
        ) {
            let (content, mut extents) = (content(20 * UNIT), Extents::default());
            let (mut is_written, mut n_appended) = ([false; 20], 0);
            for (at, length, appends) in steps {
                let offset = (at * UNIT) as u64;
                let bytes = extents.fitting(offset, &content[at * UNIT..][..length * UNIT]);
                let n_free = is_written[at..at + length].iter().take_while(|is_written| !**is_written).count();
                prop_assert_eq!(bytes.len(), n_free * UNIT);
                extents.insert(offset, bytes);
                is_written[at..at + n_free].fill(true);
                n_appended += usize::from(appends);
                is_written[..n_appended].fill(true);
                extents.note_appended((n_appended * UNIT) as u64);
            }
            prop_assert_eq!(extents.written_bytes() as usize, is_written.iter().filter(|is| **is).count() * UNIT);
            prop_assert!(extents.all().windows(2).all(|pair| pair[0].end < pair[1].start));
            for (at, is_written) in is_written.into_iter().enumerate().skip(n_appended) {
                let range = (at * UNIT) as u64..((at + 1) * UNIT) as u64;
                prop_assert_eq!(extents.blocks(&range).is_some(), is_written);
                if let Some(blocks) = extents.blocks(&range) {
                    let mut read = content[blocks.range.start as usize..blocks.range.end as usize].to_vec();
                    prop_assert!(blocks.checked(read.clone(), &range).unwrap() == content[at * UNIT..][..UNIT]);
                    read[UNIT - 1] ^= 1;
                    prop_assert!(blocks.checked(read, &range).is_none());
                }
            }
        }
    }
}
