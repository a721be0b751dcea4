//! The files of an archive, in a directory or in a tar.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use futures::{StreamExt, stream};

use super::tar_index::{ENTRIES_MAX, TarIndex};
use crate::error::{Result, TransferError, fail};
use crate::source::BlobStream;

const PIECE_BYTES: u64 = 512 << 10;

pub(super) enum Files {
    /// A directory, with its canonical path.
    Directory(PathBuf),
    Tar(Section, TarIndex),
}

/// The unread part of one file of an archive.
#[derive(Clone)]
pub(super) struct Section {
    file: Handle,
    range: Range<u64>,
}

#[derive(Clone)]
enum Handle {
    Open(Arc<Mutex<File>>),
    /// The file is opened for each read, because a directory can have more archives than a process may keep open.
    Closed(Arc<Path>),
}

impl Files {
    /// Returns the paths of all files and links, in order. Blocks.
    pub(super) fn paths(&self) -> Result<Vec<String>> {
        let mut paths = match self {
            Self::Directory(root) => walk(root)?,
            Self::Tar(_, index) => index.paths().map(str::to_owned).collect(),
        };
        paths.sort_unstable();
        Ok(paths)
    }

    pub(super) fn open(&self, path: &str) -> Result<Option<Section>> {
        let root = match self {
            Self::Directory(root) => root,
            Self::Tar(tar, index) => return Ok(index.find(path).map(|range| tar.part(range))),
        };
        let found = match root.join(path).canonicalize() {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            found => found?,
        };
        if !found.starts_with(root) || !found.is_file() {
            return fail(
                "it is no regular file within the directory, nor a symbolic link to such a file: move it out, and name it \
                 separately if it is an archive",
            );
        }
        Section::of_path(&found).map(Some)
    }

    /// Opens every file with this path, the last first. A tar has several if another tar was appended to it.
    pub(super) fn open_all(&self, path: &str) -> Result<Vec<Section>> {
        let mut all = Vec::from_iter(self.open(path)?);
        if let Self::Tar(tar, index) = self {
            all.extend(index.replaced(path).iter().map(|range| tar.part(range.clone())));
        }
        Ok(all)
    }

    pub(super) fn is_link_in_tar(&self, path: &str) -> bool {
        matches!(self, Self::Tar(_, index) if index.is_link(path))
    }
}

/// Lists a directory. It does not follow links, so a link to a directory counts as a file.
fn walk(root: &Path) -> Result<Vec<String>> {
    let (mut paths, mut folders, mut n_entries) = (Vec::new(), vec![String::new()], 0);
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(root.join(&folder)).map_err(|error| TransferError::new(error).at(&folder))? {
            let entry = entry?;
            let Ok(name) = entry.file_name().into_string() else {
                return fail(format!(
                    "the name of {} is not UTF-8: rename it",
                    entry.path().display()
                ));
            };
            if name == "lost+found" {
                // Only root may read this directory, which is at the top of many removable disks.
                continue;
            }
            if entry.file_type()?.is_dir() {
                folders.push(format!("{folder}{name}/"));
            } else {
                paths.push(format!("{folder}{name}"));
            }
            n_entries += 1;
            if n_entries > ENTRIES_MAX {
                return fail(format!("it has more than {ENTRIES_MAX} entries"));
            }
        }
    }
    Ok(paths)
}

impl Section {
    pub(super) fn of_path(path: &Path) -> Result<Self> {
        Ok(Self {
            range: 0..File::open(path)?.metadata()?.len(),
            file: Handle::Closed(path.into()),
        })
    }

    pub(super) fn of_file(file: &Arc<Mutex<File>>, range: Range<u64>) -> Self {
        let file = Handle::Open(Arc::clone(file));
        Self { file, range }
    }

    /// Returns the bytes at these offsets from the start of this section.
    pub(super) fn part(&self, range: Range<u64>) -> Self {
        let at = |offset: u64| self.range.start + offset.min(self.size_bytes());
        Self {
            file: self.file.clone(),
            range: at(range.start)..at(range.end),
        }
    }

    pub(super) fn size_bytes(&self) -> u64 {
        self.range.end - self.range.start
    }

    pub(super) fn read_all(mut self, bytes_max: usize) -> Result<Bytes> {
        if self.size_bytes() > bytes_max as u64 {
            return fail(format!("it is larger than {} MiB", bytes_max >> 20));
        }
        Ok(self.next(u64::MAX)?)
    }

    /// Reads the next bytes, at most `bytes_max`. The result is empty at the end of the section. Blocks.
    pub(super) fn next(&mut self, bytes_max: u64) -> io::Result<Bytes> {
        let mut bytes = vec![0; self.size_bytes().min(bytes_max) as usize];
        self.read_exact(&mut bytes)?;
        Ok(bytes.into())
    }

    pub(super) fn stream(self, offset: u64) -> BlobStream {
        let next = |mut section: Self| async move {
            if section.range.is_empty() {
                return Ok(None);
            }
            let read = tokio::task::spawn_blocking(move || Ok(Some((section.next(PIECE_BYTES)?, section))));
            read.await.map_err(TransferError::new)?
        };
        stream::try_unfold(self.part(offset..u64::MAX), next).boxed()
    }
}

impl Read for Section {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut read = |mut file: &File| {
            file.seek(SeekFrom::Start(self.range.start))?;
            file.take(self.size_bytes()).read(buffer)
        };
        let n_bytes = match &self.file {
            Handle::Open(file) => read(&file.lock().unwrap_or_else(PoisonError::into_inner))?,
            Handle::Closed(path) => read(&File::open(path)?)?,
        };
        self.range.start += n_bytes as u64;
        Ok(n_bytes)
    }
}
