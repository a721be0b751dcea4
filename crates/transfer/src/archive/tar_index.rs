//! Finds where each file of a tar is. Links are resolved among the entries, and never on the disk.

use std::cell::Cell;
use std::collections::HashMap;
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;

use tar::EntryType;

use super::files::Section;
use crate::error::{Result, fail};

/// Enough for 20,000 images with ten blobs of their own, in about 40 MiB.
pub(super) const ENTRIES_MAX: usize = 250_000;
pub(super) const BLOCK_BYTES: u64 = 512;
/// Limits the memory for names. No file of an image has a longer name, even below a few folders.
const NAME_BYTES_MAX: usize = 512;
/// Limit of the headers of one entry, which the library reads into memory.
const HEADER_BYTES_MAX: u64 = 1 << 20;
const LINKS_MAX: usize = 8;
/// How many bytes after the end of a tar are searched at once for a further archive.
const SEARCHED_BYTES: u64 = 16 << 10;

#[derive(Default)]
pub(super) struct TarIndex {
    entries: HashMap<String, Entry>,
    /// The files that a later entry with the same name has replaced.
    replaced: HashMap<String, Vec<Range<u64>>>,
    pub(super) n_entries: usize,
    pub(super) end: End,
}

/// How a tar ends.
#[derive(Default)]
pub(super) enum End {
    #[default]
    Whole,
    /// More data begins at this offset, as in the output of `cat a.tar b.tar`.
    Followed(u64),
    /// The last entry, which has this name, is whole, but the end mark is missing. Some programs write such tars.
    Unmarked(String),
    /// An entry is cut off or unreadable. The text says where.
    Damaged(String),
}

enum Entry {
    File(Range<u64>),
    Link(String),
}

/// A reader that reports the end of the file after `left_bytes` were read. Bytes that are skipped by seeking do not
/// count.
struct Limited<'a> {
    tar: &'a Section,
    position: u64,
    left_bytes: &'a Cell<u64>,
}

impl TarIndex {
    /// Reads the headers of all entries, up to the end mark. Blocks.
    pub(super) fn read(section: &Section) -> Result<Self> {
        let (length, left_bytes) = (section.size_bytes(), &Cell::new(HEADER_BYTES_MAX));
        let mut tar = tar::Archive::new(Limited {
            tar: section,
            position: 0,
            left_bytes,
        });
        let (mut index, mut last, mut end) = (Self::default(), "its start".to_owned(), 0);
        for entry in tar.entries_with_seek()? {
            index.n_entries += 1;
            if index.n_entries > ENTRIES_MAX {
                return fail(format!("it has more than {ENTRIES_MAX} entries"));
            }
            let Ok(entry) = entry else {
                return Ok(index.damaged(&format!("truncated or damaged after {last}")));
            };
            let path = entry.path_bytes();
            if path.len() > NAME_BYTES_MAX {
                return fail(format!(
                    "the entry after {last} has a name of more than {NAME_BYTES_MAX} bytes"
                ));
            }
            last = normal(&String::from_utf8_lossy(&path));
            end = entry.raw_file_position().saturating_add(entry.size());
            if end > length {
                return Ok(index.damaged(&format!("truncated at {last}")));
            }
            let target = String::from_utf8_lossy(&entry.link_name_bytes().unwrap_or_default()).into_owned();
            match entry.header().entry_type() {
                EntryType::Regular => index.add(&last, Entry::File(entry.raw_file_position()..end)),
                EntryType::Symlink => index.add(&last, Entry::Link(normal(&format!("{last}/../{target}")))),
                EntryType::Link => index.add(&last, Entry::Link(normal(&target))),
                EntryType::GNUSparse => {
                    return fail(format!("{last} is stored as a sparse file: unpack the tar first"));
                }
                _ => {}
            }
            left_bytes.set(HEADER_BYTES_MAX);
        }
        index.end = match next_data(section, end.next_multiple_of(BLOCK_BYTES))? {
            Some(offset) => End::Followed(offset),
            None if end + 2 * BLOCK_BYTES > length => End::Unmarked(last),
            None => End::Whole,
        };
        Ok(index)
    }

    fn add(&mut self, path: &str, entry: Entry) {
        if let Some(Entry::File(earlier)) = self.entries.insert(path.to_owned(), entry) {
            self.replaced.entry(path.to_owned()).or_default().push(earlier);
        }
    }

    fn damaged(self, how: &str) -> Self {
        let end = End::Damaged(format!("the archive is {how}: copy it again"));
        Self { end, ..self }
    }

    pub(super) fn paths(&self) -> impl Iterator<Item = &str> {
        self.entries.keys().map(String::as_str)
    }

    pub(super) fn is_link(&self, path: &str) -> bool {
        matches!(self.entries.get(path), Some(Entry::Link(_)))
    }

    pub(super) fn replaced(&self, path: &str) -> &[Range<u64>] {
        self.replaced.get(&normal(path)).map_or(&[], Vec::as_slice)
    }

    /// Returns the offsets of a file's content.
    pub(super) fn find(&self, path: &str) -> Option<Range<u64>> {
        let mut entry = self.entries.get(&normal(path))?;
        for _ in 0..LINKS_MAX {
            match entry {
                Entry::File(range) => return Some(range.clone()),
                Entry::Link(target) => entry = self.entries.get(target)?,
            }
        }
        None
    }
}

/// Returns the offset of the first byte from `start` on that is not zero.
fn next_data(section: &Section, start: u64) -> io::Result<Option<u64>> {
    let (mut rest, mut offset) = (section.part(start..u64::MAX), start);
    while rest.size_bytes() > 0 {
        let bytes = rest.next(SEARCHED_BYTES)?;
        if let Some(at) = bytes.iter().position(|byte| *byte != 0) {
            return Ok(Some(offset + at as u64));
        }
        offset += bytes.len() as u64;
    }
    Ok(None)
}

/// Returns a path without `.` and `..`, and of limited length.
pub(super) fn normal(path: &str) -> String {
    let mut parts = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            _ => parts.push(part),
        }
    }
    let path = parts.join("/");
    path[..path.floor_char_boundary(NAME_BYTES_MAX)].to_owned()
}

impl Read for Limited<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let end = self.position.saturating_add(self.left_bytes.get());
        let n_bytes = self.tar.part(self.position..end).read(buffer)?;
        self.position += n_bytes as u64;
        self.left_bytes.update(|left| left - n_bytes as u64);
        Ok(n_bytes)
    }
}

impl Seek for Limited<'_> {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        let position = match position {
            SeekFrom::Start(offset) => Some(offset),
            SeekFrom::Current(offset) => self.position.checked_add_signed(offset),
            SeekFrom::End(offset) => self.tar.size_bytes().checked_add_signed(offset),
        };
        self.position = position.ok_or(io::ErrorKind::InvalidInput)?;
        Ok(self.position)
    }
}
