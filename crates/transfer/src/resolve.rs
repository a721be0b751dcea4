//! Finds the manifests, blobs and signatures of an image. An index is never rewritten, even if some of its platforms
//! are left out, so its digest stays the same.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use futures::TryStreamExt;
use futures::future::try_join_all;
use meta::{BlobReference, ManifestReferences};
use oci::{
    Descriptor, Digest, ImageReference, MANIFEST_SIZE_BYTES_MAX, Manifest, ManifestReference, Platform, RawManifest,
    Repository,
};

use crate::error::{Result, TransferError, fail, retrying};
use crate::image::{Image, PlatformChoice};
use crate::source::{Gaps, Source};

/// Limits of one image. Official images have about twenty manifests of a few kilobytes.
const MANIFESTS_MAX: usize = 512;
const MANIFEST_BYTES_MAX: usize = 8 << 20;
const NESTING_MAX: usize = 4;
const ATTACHMENTS_MAX: usize = 1000;
/// The annotation with which BuildKit links an attestation to the manifest that it describes.
const ATTESTED: &str = "vnd.docker.reference.digest";

/// Reads an image for the chosen `platforms`, or else for all platforms that the source has.
///
/// # Errors
/// If the source lacks the image, a chosen platform, or a part of a platform.
pub async fn resolve(source: &dyn Source, name: &ImageReference, platforms: &[PlatformChoice]) -> Result<Image> {
    let Some(image) = find(source, name.normalized(), platforms).await? else {
        return fail(format!("it is not in {}", source.name(&name.repository)));
    };
    if platforms.is_empty() {
        return Ok(image);
    }
    let own = platforms_of(source, &image).await;
    match platforms
        .iter()
        .find(|chosen| !own.iter().any(|platform| chosen.matches(platform)))
    {
        Some(platform) if !own.is_empty() => fail(format!(
            "its platform {platform} is not in {}",
            source.name(&name.repository)
        )),
        _ => Ok(image),
    }
}

/// Returns the platforms of an image. The list is empty for an artifact, which has no platform.
pub(crate) async fn platforms_of(source: &dyn Source, image: &Image) -> Vec<Platform> {
    let listed = image.platforms.iter().map(|(platform, _)| platform.clone());
    let all = listed.chain(configured_platform(source, image).await);
    all.filter(|platform| !platform.os.is_empty()).collect()
}

/// Returns the platform of an image for which no index names one. The image's configuration blob has it.
async fn configured_platform(source: &dyn Source, image: &Image) -> Option<Platform> {
    if !image.platforms.is_empty() {
        return None;
    }
    let manifest = image.manifests.iter().find_map(|raw| match raw.parse() {
        Ok(Manifest::Image(manifest)) => Some(manifest),
        _ => None,
    })?;
    let mut pieces = source
        .blob(&image.name.repository, &manifest.config.digest, 0)
        .await
        .ok()?;
    let mut config = Vec::new();
    while config.len() <= MANIFEST_SIZE_BYTES_MAX
        && let Some(piece) = pieces.try_next().await.ok()?
    {
        config.extend(piece);
    }
    serde_json::from_slice(&config).ok()
}

/// Adds the attachments of an image and of its platforms: their referrers and cosign's tags. Attachments of attachments
/// are added too.
///
/// # Errors
/// If the source cannot say whether there are any.
pub async fn find_attachments(source: &dyn Source, image: &mut Image) -> Result<()> {
    let repository = image.name.repository.clone();
    let children = image.platforms.iter().map(|(_, digest)| digest);
    let mut subjects: VecDeque<Digest> = [image.digest()].into_iter().chain(children).cloned().collect();
    let mut seen: BTreeSet<Digest> = subjects.iter().cloned().collect();
    while let Some(subject) = subjects.pop_front() {
        let found = attached_to(source, &repository, &subject).await;
        for attachment in found.map_err(|error| error.of("its signatures, which --no-signatures leaves out"))? {
            let digests = attachment.manifests.iter().map(|raw| raw.digest().clone());
            subjects.extend(digests.filter(|digest| seen.insert(digest.clone())));
            image.losses.extend_from_slice(&attachment.losses);
            image.attachments.push(attachment);
        }
        if seen.len() > ATTACHMENTS_MAX {
            return fail(format!(
                "it has more than {ATTACHMENTS_MAX} signatures and referrers: add --no-signatures"
            ));
        }
    }
    Ok(())
}

async fn attached_to(source: &dyn Source, repository: &Repository, subject: &Digest) -> Result<Vec<Image>> {
    let find = |reference| find(source, ImageReference::new(repository.clone(), reference), &[]);
    let tags = subject.attachment_tags().filter_map(|tag| tag.parse().ok());
    let (mut found, referrers) = futures::try_join!(
        try_join_all(tags.map(ManifestReference::Tag).map(find)),
        retrying(|| source.referrers(repository, subject)),
    )?;
    for referrer in referrers.into_iter().take(ATTACHMENTS_MAX) {
        found.push(find(ManifestReference::Digest(referrer)).await?);
    }
    // Some registries answer the tag `sha256-HEX` with the manifest of that digest.
    Ok(found
        .into_iter()
        .flatten()
        .filter(|attachment| attachment.digest() != subject)
        .collect())
}

async fn find(source: &dyn Source, name: ImageReference, platforms: &[PlatformChoice]) -> Result<Option<Image>> {
    let reference = name.manifest();
    let mut walk = Walk {
        source,
        platforms,
        image: Image {
            name,
            manifests: Vec::new(),
            blobs: BTreeMap::new(),
            platforms: Vec::new(),
            attachments: Vec::new(),
            losses: Vec::new(),
        },
        stray_layers: Vec::new(),
        n_manifests: 0,
        n_bytes: 0,
    };
    let Some(root) = walk.read(&reference).await? else {
        return Ok(None);
    };
    let has_content = walk.add(root, 0).await?;
    // If a platform was left out on purpose, the source has only those of its layers that other platforms share. So an
    // incomplete platform with a layer of its own means that the source is damaged.
    if let Some((_, missing)) = walk
        .stray_layers
        .iter()
        .find(|(layer, _)| !walk.image.blobs.contains_key(layer))
        && source.gaps() != Gaps::Any
    {
        return walk.lacks(missing);
    }
    if !has_content {
        if let Some(loss) = walk.image.losses.pop() {
            return fail(loss);
        }
        let which = platforms.first().map_or("any platform".to_owned(), ToString::to_string);
        return fail(format!(
            "{} has no layers of it for {which}",
            source.name(&walk.image.name.repository)
        ));
    }
    walk.image.manifests.reverse();
    Ok(Some(walk.image))
}

/// Collects the manifests of an image, each index after its children.
struct Walk<'a> {
    source: &'a dyn Source,
    platforms: &'a [PlatformChoice],
    image: Image,
    /// The layers that the source has of incomplete platforms, each paired with a blob that the same platform lacks.
    stray_layers: Vec<(Digest, Digest)>,
    n_manifests: usize,
    n_bytes: usize,
}

impl Walk<'_> {
    async fn read(&mut self, reference: &ManifestReference) -> Result<Option<RawManifest>> {
        let raw = match retrying(|| self.source.manifest(&self.image.name.repository, reference)).await {
            Err(error) if self.n_manifests > 0 && self.source.gaps() == Gaps::Any && !error.is_temporary() => {
                self.image.losses.push(error.to_string());
                None
            }
            raw => raw?,
        };
        self.n_manifests += 1;
        self.n_bytes += raw.as_ref().map_or(0, |raw| raw.bytes().len());
        if self.n_manifests > MANIFESTS_MAX || self.n_bytes > MANIFEST_BYTES_MAX {
            let mebibytes = MANIFEST_BYTES_MAX >> 20;
            return fail(format!(
                "it has more than {MANIFESTS_MAX} manifests, or more than {mebibytes} MiB of them"
            ));
        }
        Ok(raw)
    }

    fn has(&self, digest: &str) -> bool {
        self.image.manifests.iter().any(|raw| raw.digest().as_str() == digest)
    }

    /// Adds a manifest, its blobs and its chosen children to the image. Returns `false`, without adding the manifest,
    /// if the source lacks one of its blobs or all of its chosen children.
    async fn add(&mut self, raw: RawManifest, depth: usize) -> Result<bool> {
        if raw.signed_payload().is_some() || depth > NESTING_MAX {
            return fail("it has Docker's schema 1, or indexes that are nested too deeply");
        }
        let manifest = raw
            .parse()
            .map_err(|error| TransferError::new(error).of(raw.digest()))?;
        let ManifestReferences {
            mut blobs, children, ..
        } = ManifestReferences::of(&manifest);
        blobs.retain(|blob| blob.required);
        if !self.has_blobs(&blobs, depth).await? {
            return Ok(false);
        }
        let children: BTreeSet<Digest> = children.into_iter().map(|child| child.digest).collect();
        let mut listed = Vec::from_iter(
            manifest
                .children()
                .iter()
                .filter(|child| children.contains(&child.digest)),
        );
        listed.sort_by_key(|child| child.annotations.contains_key(ATTESTED));
        let mut has_content = listed.is_empty();
        for child in listed {
            has_content |= self.is_chosen(child) && Box::pin(self.add_child(child, depth + 1)).await?;
        }
        if has_content {
            self.image
                .blobs
                .extend(blobs.into_iter().map(|blob| (blob.digest, blob.size)));
            self.image.manifests.push(raw);
        }
        Ok(has_content)
    }

    fn is_chosen(&self, child: &Descriptor) -> bool {
        match (child.annotations.get(ATTESTED), &child.platform) {
            (Some(attested), _) => self.has(attested),
            (None, Some(own)) => self.platforms.is_empty() || self.platforms.iter().any(|chosen| chosen.matches(own)),
            (None, None) => true,
        }
    }

    async fn add_child(&mut self, child: &Descriptor, depth: usize) -> Result<bool> {
        if !self.has(child.digest.as_str()) {
            let Some(raw) = self.read(&ManifestReference::Digest(child.digest.clone())).await? else {
                self.note_absent(child);
                return Ok(false);
            };
            if !self.add(raw, depth).await? {
                return Ok(false);
            }
        }
        if let Some(platform) = &child.platform
            && !child.annotations.contains_key(ATTESTED)
        {
            self.image.platforms.push((platform.clone(), child.digest.clone()));
        }
        Ok(true)
    }

    fn note_absent(&mut self, child: &Descriptor) {
        if self.source.gaps() == Gaps::None && !child.annotations.contains_key(ATTESTED) {
            let part = child
                .platform
                .as_ref()
                .map_or(child.digest.to_string(), ToString::to_string);
            self.image.losses.push(format!(
                "its registry has lost {}, which --platform can leave out",
                part.escape_debug()
            ));
        }
    }

    async fn has_blobs(&mut self, blobs: &[BlobReference], depth: usize) -> Result<bool> {
        let (mut missing, mut layers) = (None, Vec::new());
        for (position, blob) in blobs.iter().enumerate() {
            if !self.source.may_have_blob(&blob.digest).await? {
                missing = Some(&blob.digest);
            } else if position > 0 {
                layers.push(&blob.digest);
            }
        }
        let Some(missing) = missing else { return Ok(true) };
        self.stray_layers
            .extend(layers.into_iter().map(|layer| (layer.clone(), missing.clone())));
        if depth == 0 { self.lacks(missing) } else { Ok(false) }
    }

    fn lacks<T>(&self, blob: &Digest) -> Result<T> {
        fail(format!(
            "blob {blob} is not in {}",
            self.source.name(&self.image.name.repository)
        ))
    }
}
