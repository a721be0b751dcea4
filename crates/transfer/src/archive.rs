//! Reads OCI layouts, Docker's archives and skopeo's directories. An archive is untrusted input, so its files are never
//! extracted, and every list and document has a size limit.

mod docker;
mod files;
mod spool;
mod tar_index;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};

use async_trait::async_trait;
use oci::{
    Descriptor, Digest, ImageIndex, ImageReference, MANIFEST_SIZE_BYTES_MAX, ManifestReference, RawManifest, Repository,
};

use self::files::{Files, Section};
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

pub struct Archive {
    files: Files,
    listed: Vec<Listed>,
    /// The manifests that have no file under their digest.
    manifests: BTreeMap<Digest, RawManifest>,
    /// The files of the blobs that are not named after their digest.
    paths: BTreeMap<Digest, String>,
    read_manifest_bytes: AtomicUsize,
}

/// An image in the index of an archive.
#[derive(Clone, Debug)]
pub struct Listed {
    pub name: Option<ImageReference>,
    /// An error if the image is from a Docker archive, and no manifest could be built for it.
    pub digest: Result<Digest>,
    /// Whether the archive lacks the original manifest, so that the digest differs from that in any registry.
    pub has_new_digest: bool,
    attachments: Vec<(ManifestReference, Digest)>,
}

impl Archive {
    /// Opens a directory, a tar file or a pipe. Blocks.
    ///
    /// # Errors
    /// If it is no archive of images.
    pub fn open(path: &Path) -> Result<Self> {
        if path.is_dir() {
            return Self::of(Files::Directory(path.canonicalize()?));
        }
        Self::of(Files::of_tar(spool::seekable(File::open(path)?)?)?)
    }

    /// Opens a tar stream, plain or compressed with gzip, by copying it to a temporary file. Blocks.
    ///
    /// # Errors
    /// As [`Archive::open`].
    pub fn read(input: impl Read) -> Result<Self> {
        Self::of(Files::of_tar(spool::to_file(input)?)?)
    }

    fn of(files: Files) -> Result<Self> {
        let mut archive = Self {
            files,
            listed: Vec::new(),
            manifests: BTreeMap::new(),
            paths: BTreeMap::new(),
            read_manifest_bytes: AtomicUsize::new(0),
        };
        if let Some(index) = archive.files.document(INDEX, INDEX_BYTES_MAX)? {
            let index: ImageIndex =
                serde_json::from_slice(&index).map_err(|error| TransferError::new(error).of(INDEX))?;
            archive.listed = list(index.manifests);
            // Only Docker's classic image store writes this file. That store generates new manifests when it saves an
            // image, so the digests differ from those in the registry.
            let is_classic = archive.files.open("repositories")?.is_some();
            archive
                .listed
                .iter_mut()
                .for_each(|image| image.has_new_digest = is_classic);
        } else if let Some(index) = archive.files.document(DOCKER_INDEX, INDEX_BYTES_MAX)? {
            archive
                .add_docker_index(index)
                .map_err(|error| error.of(DOCKER_INDEX))?;
        } else {
            archive.files.check_whole()?;
            if archive.files.open(MARKER)?.is_some() {
                return fail("it is unfinished: repeat the command that wrote it");
            }
            return fail(
                "it has no index.json or manifest.json: write it with kuik save or docker save, not docker export",
            );
        }
        if archive.listed.is_empty() {
            return fail("it lists no image");
        }
        Ok(archive)
    }

    pub fn listed(&self) -> &[Listed] {
        &self.listed
    }

    /// Reads the manifests of a listed image and of its attachments, and gives them the repository of `name`.
    ///
    /// # Errors
    /// As [`resolve`].
    pub async fn image(&self, listed: &Listed, name: &ImageReference, platforms: &[PlatformChoice]) -> Result<Image> {
        let named = |reference| ImageReference::new(name.repository.clone(), reference);
        let mut image = resolve(
            self,
            &named(ManifestReference::Digest(listed.digest.clone()?)),
            platforms,
        )
        .await?;
        image.name = name.normalized();
        for (reference, digest) in &listed.attachments {
            let mut attachment = resolve(self, &named(ManifestReference::Digest(digest.clone())), &[]).await?;
            attachment.name = named(reference.clone());
            image.attachments.push(attachment);
        }
        Ok(image)
    }

    /// Finds the file of a blob or manifest. In a truncated or damaged archive, a missing file is an error rather than
    /// `None`, so that it is not mistaken for a platform that was left out on purpose.
    fn find(&self, digest: &Digest) -> Result<Option<Section>> {
        let encoded = digest.encoded();
        let usual = [
            blob_path(digest),
            encoded.to_owned(),
            format!("{encoded}.manifest.json"),
        ];
        let named = |error: TransferError| error.of(format_args!("blob {digest}"));
        for path in self.paths.get(digest).into_iter().chain(&usual) {
            if let Some(section) = self.files.open(path).map_err(named)? {
                return Ok(Some(section));
            }
        }
        self.files.check_whole().map(|()| None).map_err(named)
    }
}

#[async_trait]
impl Source for Archive {
    fn name(&self, _: &Repository) -> String {
        "the archive".to_owned()
    }

    async fn manifest(&self, _: &Repository, reference: &ManifestReference) -> Result<Option<RawManifest>> {
        let Some(digest) = reference.digest() else {
            return Ok(None);
        };
        if let Some(raw) = self.manifests.get(digest) {
            return Ok(Some(raw.clone()));
        }
        if self.read_manifest_bytes.load(Ordering::Relaxed) > MANIFEST_BYTES_MAX {
            return fail(format!(
                "the archive has more than {} MiB of manifests: split it",
                MANIFEST_BYTES_MAX >> 20
            ));
        }
        let read = |section: Section| {
            let bytes = section.read_all(MANIFEST_SIZE_BYTES_MAX)?;
            self.read_manifest_bytes.fetch_add(bytes.len(), Ordering::Relaxed);
            manifest_of(bytes, digest)
        };
        self.find(digest)?
            .map(read)
            .transpose()
            .map_err(|error| error.of(format_args!("blob {digest}")))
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
            attachments: Vec::new(),
        }
    }
}

pub(crate) fn blob_path(digest: &Digest) -> String {
    format!("blobs/{}/{}", digest.algorithm_name(), digest.encoded())
}

fn list(entries: Vec<Descriptor>) -> Vec<Listed> {
    let (mut listed, mut seen) = (Vec::<Listed>::new(), BTreeSet::new());
    for entry in entries {
        let name_in = |key: &str| full_name(entry.annotations.get(key)?);
        if let (Some(name), Some(image)) = (name_in(ATTACHMENT), listed.last_mut()) {
            image.attachments.push((name.manifest(), entry.digest));
            continue;
        }
        let name = NAMES.into_iter().find_map(name_in);
        if seen.insert((name.clone(), entry.digest.clone())) {
            listed.push(Listed::new(name, Ok(entry.digest)));
        }
    }
    // containerd lists each image a second time, under its id. Drop unnamed entries that repeat a named image.
    let named: BTreeSet<Digest> = seen
        .into_iter()
        .filter_map(|(name, digest)| name.and(Some(digest)))
        .collect();
    listed.retain(|image| image.name.is_some() || !image.digest.as_ref().is_ok_and(|digest| named.contains(digest)));
    listed
}

/// Parses an image's name. Rejects a bare tag and an image id, which would both parse as images of Docker Hub.
fn full_name(text: &str) -> Option<ImageReference> {
    let is_name = text.contains(['/', ':']) && !text.starts_with("sha256:");
    is_name.then(|| text.parse().ok())?
}
