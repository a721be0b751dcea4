//! Finds where each file of a tar is. Links are resolved among the entries, and never on the disk.

use std::cell::Cell;
use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;

use tar::EntryType;

use super::{DOCKER_INDEX, INDEX};
use crate::error::{Result, fail};

/// Enough for 20,000 images with ten blobs of their own, in about 40 MiB.
const ENTRIES_MAX: usize = 250_000;
/// Names are cut off at this length, to limit memory. No file of an image has a longer name.
const NAME_BYTES_MAX: usize = 255;
/// Limit of the headers of one entry, which the library reads into memory.
const HEADER_BYTES_MAX: u64 = 1 << 20;
const LINKS_MAX: usize = 8;
const BLOCK_BYTES: u64 = 512;

#[derive(Default)]
pub(super) struct TarIndex {
    entries: HashMap<String, Entry>,
    /// The top-level folder that contains the index, if the tar was made from a directory. Otherwise empty.
    folder: String,
    /// If the tar is truncated or damaged, the error to report for a file that is not found.
    pub(super) damage: Option<String>,
}

enum Entry {
    File(Range<u64>),
    Link(String),
}

/// A reader that reports the end of the file after `left_bytes` were read. Bytes that are skipped by seeking do not
/// count.
struct Limited<'a> {
    file: &'a File,
    left_bytes: &'a Cell<u64>,
}

impl TarIndex {
    /// Reads the headers of all entries. Blocks.
    pub(super) fn read(file: &File) -> Result<Self> {
        let (length, left_bytes) = (file.metadata()?.len(), &Cell::new(HEADER_BYTES_MAX));
        let mut tar = tar::Archive::new(Limited { file, left_bytes });
        let (mut index, mut last) = (Self::default(), None);
        let mut is_damaged = false;
        for (number, entry) in tar.entries_with_seek()?.enumerate() {
            if number == ENTRIES_MAX {
                return fail(format!("it has more than {ENTRIES_MAX} entries"));
            }
            let Ok(entry) = entry else {
                is_damaged = true;
                break;
            };
            let name = normal(&String::from_utf8_lossy(&entry.path_bytes()));
            let range = entry.raw_file_position()..entry.raw_file_position().saturating_add(entry.size());
            last = Some((name.clone(), range.end));
            if range.end > length {
                break;
            }
            let target = String::from_utf8_lossy(&entry.link_name_bytes().unwrap_or_default()).into_owned();
            let found = match entry.header().entry_type() {
                EntryType::Regular => Some(Entry::File(range)),
                EntryType::Symlink => Some(Entry::Link(normal(&format!("{name}/../{target}")))),
                EntryType::Link => Some(Entry::Link(normal(&target))),
                _ => None,
            };
            index.entries.extend(found.map(|found| (name, found)));
            left_bytes.set(HEADER_BYTES_MAX);
        }
        let Some((name, end)) = last else {
            return fail("it is no tar file");
        };
        // A complete tar ends with two empty blocks.
        if end.saturating_add(2 * BLOCK_BYTES) > length {
            index.damage = Some(format!("the archive is truncated at {name}: copy it again"));
        } else if is_damaged {
            index.damage = Some(format!("the archive is damaged after {name}: copy it again"));
        }
        index.folder = index.topmost_folder().to_owned();
        Ok(index)
    }

    fn topmost_folder(&self) -> &str {
        let paths = self
            .entries
            .keys()
            .map(|path| path.rsplit_once('/').unwrap_or(("", path)));
        let lists = paths.filter(|(folder, file)| [INDEX, DOCKER_INDEX].contains(file) && !folder.contains('/'));
        lists.map(|(folder, _)| folder).min().unwrap_or_default()
    }

    /// Returns the offsets of a file's content.
    pub(super) fn find(&self, path: &str) -> Option<Range<u64>> {
        let mut entry = self.entries.get(&normal(&format!("{}/{path}", self.folder)))?;
        for _ in 0..LINKS_MAX {
            match entry {
                Entry::File(range) => return Some(range.clone()),
                Entry::Link(target) => entry = self.entries.get(target)?,
            }
        }
        None
    }
}

/// Returns a path without `.` and `..`, and of limited length.
fn normal(path: &str) -> String {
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
        let n_bytes = self.file.take(self.left_bytes.get()).read(buffer)?;
        self.left_bytes.update(|left| left - n_bytes as u64);
        Ok(n_bytes)
    }
}

impl Seek for Limited<'_> {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        self.file.seek(position)
    }
}
