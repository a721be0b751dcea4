//! The files of an archive, in a directory or in a tar.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Seek, SeekFrom};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use futures::{StreamExt, stream};

use super::tar_index::TarIndex;
use crate::error::{Result, TransferError, fail};
use crate::source::BlobStream;

const PIECE_BYTES: u64 = 512 << 10;

pub(super) enum Files {
    /// A directory, with its canonical path.
    Directory(PathBuf),
    Tar(Arc<Mutex<File>>, TarIndex),
}

/// The unread part of one file of an archive.
#[derive(Clone)]
pub(super) struct Section {
    file: Arc<Mutex<File>>,
    range: Range<u64>,
}

impl Files {
    pub(super) fn of_tar(file: File) -> Result<Self> {
        let index = TarIndex::read(&file)?;
        Ok(Self::Tar(Arc::new(Mutex::new(file)), index))
    }

    pub(super) fn check_whole(&self) -> Result<()> {
        match self {
            Self::Tar(
                _,
                TarIndex {
                    damage: Some(damage), ..
                },
            ) => fail(damage),
            _ => Ok(()),
        }
    }

    pub(super) fn open(&self, path: &str) -> Result<Option<Section>> {
        let root = match self {
            Self::Directory(root) => root,
            Self::Tar(file, index) => {
                let file = Arc::clone(file);
                return Ok(index.find(path).map(|range| Section { file, range }));
            }
        };
        let found = match root.join(path).canonicalize() {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            found => found?,
        };
        if !found.starts_with(root) || !found.is_file() {
            return fail(format!("{path} is no regular file within the directory"));
        }
        let file = File::open(found)?;
        Ok(Some(Section {
            range: 0..file.metadata()?.len(),
            file: Arc::new(Mutex::new(file)),
        }))
    }

    pub(super) fn document(&self, path: &str, bytes_max: usize) -> Result<Option<Bytes>> {
        let read = self.open(path)?.map(|section| section.read_all(bytes_max));
        read.transpose().map_err(|error| error.of(path))
    }
}

impl Section {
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
        let mut file = self.file.lock().unwrap_or_else(PoisonError::into_inner);
        file.seek(SeekFrom::Start(self.range.start))?;
        file.read_exact(&mut bytes)?;
        self.range.start += bytes.len() as u64;
        Ok(bytes.into())
    }

    pub(super) fn stream(mut self, offset: u64) -> BlobStream {
        self.range.start += offset.min(self.size_bytes());
        let next = |mut section: Self| async move {
            if section.range.is_empty() {
                return Ok(None);
            }
            let read = tokio::task::spawn_blocking(move || Ok(Some((section.next(PIECE_BYTES)?, section))));
            read.await.map_err(TransferError::new)?
        };
        stream::try_unfold(self, next).boxed()
    }
}
