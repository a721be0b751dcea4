//! Writes an OCI layout, as a directory or as a tar.
//!
//! The blobs of a tar are first collected in the directory `NAME.partial`. That way they can be downloaded in parallel,
//! a repeated command can reuse them, and the file `NAME` is never an incomplete archive.

mod blobs;
mod documents;
mod resumed;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File};
use std::io::{self, BufWriter, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use futures::{StreamExt, stream};
use oci::{Digest, Repository};

use crate::archive::{Archive, INDEX, MARKER, blob_path};
use crate::error::{Result, TransferError, fail, retrying};
use crate::image::Image;
use crate::progress::Progress;
use crate::source::Source;

/// Number of concurrent downloads, the same as in skopeo.
const BLOBS_AT_ONCE: usize = 6;
const BUFFER_BYTES: usize = 1 << 20;
/// The name prefix of the temporary file that is being written. A killed command leaves that file behind.
const UNFINISHED: &str = ".unfinished";
const MARKER_CONTENT: &[u8] = br#"{"imageLayoutVersion":"1.0.0"}"#;

pub struct ArchiveWriter {
    directory: PathBuf,
    /// The path of the tar file; `None` if the directory itself is the archive.
    tar: Option<PathBuf>,
    /// The archive that is being replaced. Its blobs are not fetched again.
    previous: Option<Archive>,
    may_overwrite: bool,
    /// Whether the download of a manifest has failed, so that the directory has manifests for the next command.
    is_interrupted: AtomicBool,
    /// The open `oci-layout` file. Its lock keeps a second command from writing to the same directory.
    marker: File,
}

impl ArchiveWriter {
    /// Begins an archive. It is a directory if `path` is one, or ends with a slash. Blocks.
    ///
    /// # Errors
    /// If something else is at `path`, or it cannot be written.
    pub fn create(path: &Path, may_overwrite: bool) -> Result<Self> {
        let is_directory = path.is_dir() || path.to_string_lossy().ends_with(std::path::is_separator);
        let (directory, list) = if is_directory {
            (path.to_owned(), path.join(INDEX))
        } else {
            (path.with_added_extension("partial"), path.to_owned())
        };
        if list.exists() && !list.is_file() {
            return fail("it is no regular file");
        }
        let has_content = list.metadata().is_ok_and(|metadata| metadata.len() > 0);
        let previous = has_content.then(|| Archive::open(path));
        if let (Some(Err(error)), false) = (&previous, may_overwrite) {
            return fail(format!("it exists ({error}): choose another name, or add --overwrite"));
        }
        Ok(Self {
            marker: claim(&directory)?,
            directory,
            tar: (!is_directory).then(|| path.to_owned()),
            previous: previous.and_then(Result::ok),
            may_overwrite,
            is_interrupted: AtomicBool::new(false),
        })
    }

    /// Checks that the new archive has everything that the previous archive has, which may be the last copy of an
    /// image. Permission to overwrite waives the check, except for the `failed` images, which the command could not
    /// fetch.
    ///
    /// # Errors
    /// Names an image that would be lost.
    pub async fn check_nothing_is_lost(&self, images: &[Image], failed: &[String]) -> Result<()> {
        let Some(previous) = &self.previous else { return Ok(()) };
        let kept: BTreeSet<&Digest> = images.iter().flat_map(manifest_digests).collect();
        let names: BTreeSet<String> = images.iter().map(|image| image.name.canonical()).collect();
        for listed in previous.listed() {
            let name = listed
                .name
                .as_ref()
                .map_or("an unnamed image".to_owned(), |name| name.canonical());
            let old = match &listed.name {
                Some(reference) if names.contains(&name) => previous.image(listed, reference, &[]).await.ok(),
                _ => None,
            };
            if old.is_some_and(|old| manifest_digests(&old).all(|digest| kept.contains(digest))) {
                continue;
            }
            if failed.contains(&name) {
                return fail(format!("it may have the last copy of {name}: choose another name"));
            }
            if !self.may_overwrite {
                return fail(format!(
                    "it has content of {name} that the new archive would lack: choose another name, or add --overwrite"
                ));
            }
        }
        Ok(())
    }

    /// Fetches the missing blobs. Returns a result for each image.
    pub async fn fetch(&self, source: &dyn Source, images: &[Image], progress: &Progress) -> Vec<Result<()>> {
        let mut wanted = BTreeMap::<&Digest, (u64, BTreeSet<&Repository>)>::new();
        for image in images.iter().flat_map(Image::with_attachments) {
            for (digest, size_bytes) in &image.blobs {
                let (_, repositories) = wanted.entry(digest).or_insert((*size_bytes, BTreeSet::new()));
                repositories.insert(&image.name.repository);
            }
        }
        let fetches = stream::iter(wanted).map(|(digest, (size_bytes, repositories))| async move {
            let fetched = self
                .fetch_blob(source, &repositories, (digest, size_bytes), progress)
                .await;
            progress.skipped(digest, size_bytes);
            (digest, fetched.map_err(|error| error.of(format_args!("blob {digest}"))))
        });
        let results: BTreeMap<_, _> = fetches.buffer_unordered(BLOBS_AT_ONCE).collect().await;
        let result = |image| blob_digests(image).try_for_each(|digest| results[digest].clone());
        images.iter().map(result).collect()
    }

    /// Fetches a blob from the previous archive, or else from the source. Tries each of the `repositories` in turn,
    /// because one repository may have lost a blob that another still has.
    async fn fetch_blob(
        &self,
        source: &dyn Source,
        repositories: &BTreeSet<&Repository>,
        (digest, size_bytes): (&Digest, u64),
        progress: &Progress,
    ) -> Result<()> {
        let file = blobs::BlobFile {
            path: self.directory.join(blob_path(digest)),
            digest,
            size_bytes,
        };
        let mut result = Ok(());
        for repository in repositories {
            if let Some(previous) = &self.previous
                && matches!(previous.may_have_blob(digest).await, Ok(true))
                && file.fetch(previous, repository, &Progress::default()).await.is_ok()
            {
                return Ok(());
            }
            result = retrying(|| file.fetch(source, repository, progress)).await;
            if result.is_ok() {
                break;
            }
        }
        result
    }

    /// Completes the archive with `images`, whose blobs must have been fetched. If `is_done` is false, the directory
    /// `NAME.partial` stays, so that the next command can reuse the blobs of the remaining images. Blocks.
    ///
    /// # Errors
    /// If it cannot be written. The previous archive is then unchanged.
    pub fn finish(mut self, images: &[Image], is_done: bool) -> Result<()> {
        self.previous = None;
        let documents = documents::of(images)?;
        let mut seen: BTreeSet<String> = documents.iter().map(|(path, _)| path.clone()).collect();
        let blobs = images.iter().flat_map(blob_digests).map(blob_path);
        let blobs = Vec::from_iter(blobs.filter(|path| seen.insert(path.clone())));
        let Some(tar) = &self.tar else {
            for path in blobs {
                File::options()
                    .append(true)
                    .open(self.directory.join(path))?
                    .sync_all()?;
            }
            for (path, content) in documents.iter().rev() {
                self.replace(&self.directory.join(path), |mut file| file.write_all(content))?;
            }
            return Ok(());
        };
        self.replace(tar, |file| {
            let mut builder = tar::Builder::new(BufWriter::with_capacity(BUFFER_BYTES, file));
            append(&mut builder, MARKER, MARKER_CONTENT.len() as u64, MARKER_CONTENT)?;
            for (path, content) in &documents {
                append(&mut builder, path, content.len() as u64, &content[..])?;
            }
            for path in blobs {
                let file = self.directory.join(&path);
                append(&mut builder, &path, file.metadata()?.len(), File::open(&file)?)?;
                // Delete each blob once it is in the tar, or the disk would need twice the space of the archive.
                fs::remove_file(file)?;
            }
            builder.into_inner()?.flush()
        })?;
        self.marker.unlock()?;
        if is_done && !self.is_interrupted.load(Ordering::Relaxed) {
            fs::remove_dir_all(&self.directory)?;
        }
        Ok(())
    }

    /// Writes a file atomically: writes a temporary file that only its owner can read, syncs it, and renames it to
    /// `path`.
    fn replace(&self, path: &Path, write: impl FnOnce(&File) -> io::Result<()>) -> Result<()> {
        let file = tempfile::Builder::new()
            .prefix(UNFINISHED)
            .tempfile_in(&self.directory)?;
        write(file.as_file())?;
        file.as_file().sync_all()?;
        path.parent().map_or(Ok(()), create_directories)?;
        file.persist(path)
            .map(drop)
            .map_err(|failure| TransferError::new(failure.error))
    }
}

impl Drop for ArchiveWriter {
    /// Removes the directory `NAME.partial` if no blob was fetched, since a later command would have nothing to reuse.
    fn drop(&mut self) {
        if self.tar.is_some() && !self.directory.join("blobs").exists() {
            fs::remove_dir_all(&self.directory).ok();
        }
    }
}

/// Marks an empty directory as a layout, and locks the layout.
fn claim(directory: &Path) -> Result<File> {
    create_directories(directory)?;
    let path = directory.join(MARKER);
    if !path.exists() && fs::read_dir(directory)?.next().is_some() {
        return fail(format!(
            "{} has other files: name a new directory, or a tar file",
            directory.display()
        ));
    }
    let mut marker = File::options().read(true).append(true).create(true).open(path)?;
    // Ignore other errors, because some network file systems do not support locks.
    if matches!(marker.try_lock(), Err(fs::TryLockError::WouldBlock)) {
        return fail("another command is writing it");
    }
    // Delete the temporary files of earlier commands. On a file system without locks, such a command may still be
    // running, and then fails. It cannot rename our temporary file by mistake, because the names are random.
    for entry in fs::read_dir(directory)?.flatten() {
        if entry.file_name().to_string_lossy().starts_with(UNFINISHED) {
            fs::remove_file(entry.path()).ok();
        }
    }
    if marker.metadata()?.len() == 0 {
        marker.write_all(MARKER_CONTENT)?;
    }
    Ok(marker)
}

/// Creates a directory and its parents. Only the owner may enter them, since images may be private.
fn create_directories(path: &Path) -> io::Result<()> {
    let mut builder = DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder.recursive(true).create(path)
}

fn append(builder: &mut tar::Builder<impl Write>, path: &str, size_bytes: u64, content: impl Read) -> io::Result<()> {
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(tar::EntryType::Regular);
    header.set_size(size_bytes);
    header.set_mode(0o644);
    header.set_uid(0);
    header.set_gid(0);
    builder.append_data(&mut header, path, io::BufReader::with_capacity(BUFFER_BYTES, content))
}

fn manifest_digests(image: &Image) -> impl Iterator<Item = &Digest> {
    image
        .with_attachments()
        .flat_map(|image| &image.manifests)
        .map(|raw| raw.digest())
}

fn blob_digests(image: &Image) -> impl Iterator<Item = &Digest> {
    image.with_attachments().flat_map(|image| image.blobs.keys())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_never_publishes_the_unfinished_file_of_another_if_locks_do_not_work() {
        let directory = tempfile::tempdir().unwrap();
        let start = || {
            let marker = claim(directory.path()).unwrap();
            marker.unlock().unwrap();
            ArchiveWriter {
                marker,
                directory: directory.path().to_owned(),
                tar: None,
                previous: None,
                may_overwrite: true,
                is_interrupted: AtomicBool::new(false),
            }
        };
        let (path, turn) = (directory.path().join("index.json"), std::sync::Barrier::new(2));
        let write_slowly = |mut file: &File| {
            turn.wait();
            turn.wait();
            file.write_all(b"first")
        };
        std::thread::scope(|scope| {
            let first = scope.spawn(|| start().replace(&path, write_slowly));
            turn.wait();
            let second = start().replace(&path, |mut file| {
                turn.wait();
                assert!(first.join().unwrap().is_err());
                file.write_all(b"second")
            });
            second.unwrap();
        });
        assert_eq!(fs::read(&path).unwrap(), b"second");
    }
}
