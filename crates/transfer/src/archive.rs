//! Reads OCI layouts, Docker's archives and skopeo's directories. An archive is untrusted input, so its files are never
//! extracted, and every list and document has a size limit.

mod docker;
mod files;
mod home;
mod layout;
mod outline;
mod search;
mod spool;
mod tar_index;

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};

use async_trait::async_trait;
use oci::{
    Digest, ImageIndex, ImageReference, MANIFEST_SIZE_BYTES_MAX, ManifestReference, RawManifest, Repository, Tag,
};

use self::files::{Files, Section};
use self::home::Home;
use self::outline::Outline;
use self::search::Search;
use crate::error::{Result, TransferError, fail};
use crate::image::{Image, PlatformChoice};
use crate::resolve::resolve;
use crate::source::{BlobStream, Source, manifest_of};

pub(crate) use self::docker::DockerImage;

pub(crate) const MARKER: &str = "oci-layout";
pub(crate) const INDEX: &str = "index.json";
pub(crate) const DOCKER_INDEX: &str = "manifest.json";
/// The annotations that may hold an image's name, in order of preference. containerd's own annotation comes first,
/// because containerd puts only the tag into the OCI annotation.
pub(crate) const NAMES: [&str; 2] = ["io.containerd.image.name", "org.opencontainers.image.ref.name"];
/// The annotation that names an attachment, such as a signature. The attachment belongs to the preceding image in the
/// index. If it had one of the [`NAMES`] instead, runtimes would try to unpack it as an image.
pub(crate) const ATTACHMENT: &str = "io.enix.kuik.attachment";
/// Enough for 40,000 images.
pub(crate) const INDEX_BYTES_MAX: usize = 16 << 20;
/// Maximum total size of the manifests that are read from one archive. They all stay in memory, and an index can name a
/// large manifest many times.
const MANIFEST_BYTES_MAX: usize = 256 << 20;

/// Limit of the names in all lists of an archive together.
const LISTED_MAX: usize = 100_000;
/// The ends of the names of files that are named after the digest of their content.
const BLOB_ENDINGS: [&str; 7] = ["", ".json", ".manifest.json", ".tar", ".tar.gz", ".tgz", ".tar.zst"];

/// The images in one or more inputs, with their blobs.
#[derive(Default)]
pub struct Archive {
    /// All tars and directories that were found.
    files: Vec<Files>,
    listed: Vec<Listed>,
    /// The position in `listed` of each name or tag with its digest.
    positions: BTreeMap<(Option<ImageReference>, Option<Tag>, Digest), usize>,
    /// The manifests that were read or built while the archive was opened.
    manifests: BTreeMap<Digest, RawManifest>,
    outlines: BTreeMap<Digest, Option<Outline>>,
    /// The path of each blob, by its digest and the position in `files`.
    blobs: BTreeMap<(Digest, usize), String>,
    damage: Vec<String>,
    /// The error for a missing file, by the position of each tar that may be truncated.
    cuts: BTreeMap<usize, String>,
    warnings: Vec<String>,
    read_manifest_bytes: AtomicUsize,
    n_visits: usize,
}

/// An image in the index of an archive.
#[derive(Clone, Debug)]
pub struct Listed {
    pub name: Option<ImageReference>,
    /// An error if the archive lists the name, but no image could be made of its files.
    pub digest: Result<Digest>,
    /// Whether the archive lacks the original manifest, so that the digest differs from that in any registry.
    pub has_new_digest: bool,
    /// The tag of an image that is listed without a repository.
    tag: Option<Tag>,
    /// The positions in [`Archive::files`] of the tars and directories that list it.
    homes: BTreeSet<usize>,
    attachments: Vec<(ManifestReference, Digest)>,
}

/// A folder that has a list of images.
struct Folder {
    /// The position of its tar or directory in [`Archive::files`].
    position: usize,
    /// Empty, or with a slash at its end.
    path: String,
}

impl Archive {
    /// Opens a directory, a file or a pipe, and finds all archives in it. A tar may be compressed with gzip, zstd, xz or
    /// bzip2; it is then copied to a temporary file, and so is a pipe. Blocks.
    ///
    /// # Errors
    /// If it has no images, or has a part that may hold images but cannot be read. The exception is a truncated or
    /// damaged tar, whose first images may be whole: see [`Archive::damage`].
    pub fn open(path: &Path) -> Result<Self> {
        Self::open_all(&[path])
    }

    /// Opens several inputs as one archive. Blocks.
    ///
    /// # Errors
    /// As [`Archive::open`].
    pub fn open_all(paths: &[&Path]) -> Result<Self> {
        let mut search = Search::default();
        for path in paths {
            let name = if paths.len() > 1 {
                path.to_string_lossy()
            } else {
                "".into()
            };
            search.add_path(path, &name)?;
        }
        search.finish()
    }

    /// Opens a stream like a pipe. Blocks.
    ///
    /// # Errors
    /// As [`Archive::open`].
    pub fn read(input: impl Read) -> Result<Self> {
        let mut search = Search::default();
        search.add_stream(input, "")?;
        search.finish()
    }

    /// Returns where the input is truncated or damaged. Images may be missing from [`Archive::listed`] in that case.
    pub fn damage(&self) -> &[String] {
        &self.damage
    }

    /// Returns what else the user should know, such as the files that have no images.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Returns the images. Two of them have the same name if the input's lists disagree.
    pub fn listed(&self) -> &[Listed] {
        &self.listed
    }

    /// Reads the manifests of a listed image and of its attachments, and gives them the repository of `name`.
    ///
    /// # Errors
    /// As [`resolve`].
    pub async fn image(&self, listed: &Listed, name: &ImageReference, platforms: &[PlatformChoice]) -> Result<Image> {
        let home = Home {
            archive: self,
            positions: &listed.homes,
        };
        let named = |reference| ImageReference::new(name.repository.clone(), reference);
        let mut image = resolve(
            &home,
            &named(ManifestReference::Digest(listed.digest.clone()?)),
            platforms,
        )
        .await?;
        image.name = name.normalized();
        for (reference, digest) in &listed.attachments {
            let mut attachment = resolve(&home, &named(ManifestReference::Digest(digest.clone())), &[]).await?;
            attachment.name = named(reference.clone());
            image.attachments.push(attachment);
        }
        Ok(image)
    }

    /// Takes a tar or a directory with the `paths` of its files, and returns its position.
    fn add_files(&mut self, files: Files, paths: &[String]) -> usize {
        let position = self.files.len();
        self.files.push(files);
        for path in paths {
            let mut parts = path.rsplit('/');
            let (file, folder) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
            let ending = &file[file.find('.').unwrap_or(file.len())..];
            if let (Some("blobs"), Ok(digest)) = (parts.next(), format!("{folder}:{file}").parse()) {
                self.blobs.insert((digest, position), path.clone());
            } else if let Some(digest) = digest_of_file(file).filter(|_| BLOB_ENDINGS.contains(&ending)) {
                self.blobs.entry((digest, position)).or_insert_with(|| path.clone());
            }
        }
        position
    }

    /// Adds the images in the `lists` of a folder. The paths that Docker's lists name are added to `used`.
    fn add_folder(&mut self, folder: &Folder, lists: &[(&str, Section)], used: &mut BTreeSet<String>) -> Result<()> {
        let (mut entries, mut n_bytes) = (Vec::new(), 0);
        for (_, section) in lists.iter().filter(|(kind, _)| *kind == INDEX) {
            let list = section
                .clone()
                .read_all(INDEX_BYTES_MAX)
                .map_err(|error| error.of(INDEX))?;
            let index = serde_json::from_slice::<ImageIndex>(&list);
            entries.extend(index.map_err(|error| TransferError::new(error).of(INDEX))?.manifests);
            n_bytes += list.len();
            if n_bytes > INDEX_BYTES_MAX {
                return fail(format!(
                    "its indexes are larger than {} MiB: split it",
                    INDEX_BYTES_MAX >> 20
                ));
            }
        }
        let mut images = self.images_of(entries)?;
        self.check_number(&images)?;
        let docker_lists = Vec::from_iter(
            lists
                .iter()
                .filter(|(kind, _)| *kind == DOCKER_INDEX)
                .map(|(_, list)| list),
        );
        let added = self.add_docker_lists((folder, &docker_lists), &mut images, used);
        added.map_err(|error| error.of(DOCKER_INDEX))?;
        // Only Docker's classic image store writes this file. That store generates new manifests when it saves an
        // image, so the digests differ from those in the registry.
        let is_classic = self.files[folder.position]
            .open(&folder.path_of("repositories"))?
            .is_some();
        for mut image in images {
            image.has_new_digest |= is_classic;
            image.homes.insert(folder.position);
            self.add_listed(image)?;
        }
        Ok(())
    }

    fn check_number(&self, further: &[Listed]) -> Result<()> {
        if self.listed.len() + further.len() > LISTED_MAX {
            return fail(format!("it lists more than {LISTED_MAX} images"));
        }
        Ok(())
    }

    /// Adds an image. If it is listed already, only its attachments are added.
    fn add_listed(&mut self, image: Listed) -> Result<()> {
        let Ok(digest) = image.digest.clone() else {
            self.listed.push(image);
            return Ok(());
        };
        let key = (
            image.name.as_ref().map(ImageReference::normalized),
            image.tag.clone(),
            digest,
        );
        let position = *self.positions.entry(key).or_insert(self.listed.len());
        if position == self.listed.len() {
            let attachments = Vec::new();
            self.listed.push(Listed {
                attachments,
                ..image.clone()
            });
        }
        self.count_visits(self.listed[position].attachments.len())?;
        self.listed[position].homes.extend(image.homes);
        let attachments = &mut self.listed[position].attachments;
        let mut known = BTreeSet::from_iter(
            attachments
                .iter()
                .map(|(reference, digest)| format!("{reference} {digest}")),
        );
        let is_new = |(reference, digest): &(ManifestReference, Digest)| known.insert(format!("{reference} {digest}"));
        attachments.extend(image.attachments.into_iter().filter(is_new));
        Ok(())
    }

    /// Finds the file of a blob or manifest in any tar or directory.
    fn find(&self, digest: &Digest) -> Result<Option<Section>> {
        let mut places = self.blobs.range((digest.clone(), 0)..=(digest.clone(), usize::MAX));
        let found = places
            .next()
            .map(|((_, position), path)| self.files[*position].open(path));
        found
            .transpose()
            .map(Option::flatten)
            .map_err(|error| error.of(format_args!("blob {digest}")))
    }

    /// Fails if one of these tars may be truncated.
    fn check_whole<'a>(&self, positions: impl IntoIterator<Item = &'a usize>) -> Result<()> {
        positions
            .into_iter()
            .find_map(|position| self.cuts.get(position))
            .map_or(Ok(()), fail)
    }

    fn read_manifest(&self, digest: &Digest) -> Result<Option<RawManifest>> {
        if let Some(raw) = self.manifests.get(digest) {
            return Ok(Some(raw.clone()));
        }
        self.count_manifest(0)?;
        let read = |section: Section| {
            let bytes = section.read_all(MANIFEST_SIZE_BYTES_MAX)?;
            self.count_manifest(bytes.len())?;
            manifest_of(bytes, digest)
        };
        let read = self.find(digest)?.map(read).transpose();
        read.map_err(|error| error.of(format_args!("blob {digest}")))
    }

    fn count_manifest(&self, size_bytes: usize) -> Result<()> {
        if self.read_manifest_bytes.fetch_add(size_bytes, Ordering::Relaxed) > MANIFEST_BYTES_MAX {
            let mebibytes = MANIFEST_BYTES_MAX >> 20;
            return fail(format!(
                "the archive has more than {mebibytes} MiB of manifests: split it"
            ));
        }
        Ok(())
    }
}

#[async_trait]
impl Source for Archive {
    fn name(&self, _: &Repository) -> String {
        "the archive".to_owned()
    }

    async fn manifest(&self, _: &Repository, reference: &ManifestReference) -> Result<Option<RawManifest>> {
        reference.digest().map_or(Ok(None), |digest| self.read_manifest(digest))
    }

    async fn blob(&self, _: &Repository, digest: &Digest, offset: u64) -> Result<BlobStream> {
        self.find(digest)?.map_or_else(
            || fail("it is not in the archive"),
            |section| Ok(section.stream(offset)),
        )
    }

    async fn may_have_blob(&self, digest: &Digest) -> Result<bool> {
        Ok(self.find(digest)?.is_some())
    }
}

impl Listed {
    fn new(name: Option<ImageReference>, digest: Result<Digest>) -> Self {
        Self {
            name,
            digest,
            has_new_digest: false,
            tag: None,
            homes: BTreeSet::new(),
            attachments: Vec::new(),
        }
    }

    /// Returns the tag of an image that the archive lists without a repository, as skopeo and oras do.
    pub fn tag(&self) -> Option<&Tag> {
        self.tag.as_ref()
    }

    fn is_anonymous(&self) -> bool {
        self.name.is_none() && self.tag.is_none()
    }
}

impl Folder {
    fn path_of(&self, file: &str) -> String {
        tar_index::normal(&format!("{}{file}", self.path))
    }
}

pub(crate) fn blob_path(digest: &Digest) -> String {
    format!("blobs/{}/{}", digest.algorithm_name(), digest.encoded())
}

/// Returns the digest after which a file is named, as in `HEX.tar.gz` and `sha256:HEX`.
fn digest_of_file(path: &str) -> Option<Digest> {
    let stem = path.rsplit(['/', ':']).next()?.split('.').next()?;
    format!("sha256:{stem}").parse().ok()
}

/// Parses an image's name. Rejects a bare tag and an image id, which would both parse as images of Docker Hub.
fn full_name(text: &str) -> Option<ImageReference> {
    let is_name = text.contains(['/', ':']) && !text.starts_with("sha256:");
    is_name.then(|| text.parse().ok())?
}

#[cfg(test)]
mod tests;
