//! Loads an image into the cache in three steps: asks which blobs are missing, uploads them, and has the image
//! recorded. After a temporary error, it starts again with the first step.

use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use oci::Digest;
use proto::v1::{BlobPiece, LoadRequest, NeededBlob};

use super::Cache;
use crate::error::{Result, TransferError, retrying};
use crate::image::Image;
use crate::progress::Progress;
use crate::resolve::{platforms_of, resolve};
use crate::source::Source;

/// Enough to keep three cache nodes busy.
const BLOBS_AT_ONCE: usize = 4;

/// The options of a load. `LoadRequest` in `transfer.proto` explains the fields.
#[derive(Clone, Copy, Debug)]
pub struct LoadOptions {
    pub public: bool,
    pub replace: bool,
    pub only_missing: bool,
    pub pin: bool,
    pub dry_run: bool,
}

#[derive(Debug, Default)]
pub struct Loaded {
    /// Whether the cache lacked a part of the image or of its attachments.
    pub was_absent: bool,
    /// If the tag was not moved because it points to another image in the cache: the digest of that image.
    pub kept_digest: Option<String>,
    pub warnings: Vec<String>,
}

impl Cache {
    /// Loads an image and its attachments.
    ///
    /// # Errors
    /// If the cache refuses the image, or a blob is damaged. A tag changes only once its image is complete.
    pub async fn load(
        &self,
        source: &dyn Source,
        image: &Image,
        options: LoadOptions,
        progress: &Progress,
    ) -> Result<Loaded> {
        // Verify the attachments first. They are loaded after the tag is written, when it is too late to fail cleanly.
        for digest in image.attachments.iter().flat_map(|attachment| attachment.blobs.keys()) {
            verify(source, image, digest)
                .await
                .map_err(|error| error.of(format_args!("blob {digest}")))?;
        }
        let mut loaded = retrying(|| self.attempt(source, image, options, progress)).await?;
        if loaded.kept_digest.is_some() {
            loaded.warnings.extend(self.skipped_platform(source, image).await);
            return Ok(loaded);
        }
        // Attachments need no pin, because they stay as long as their image.
        let options = LoadOptions {
            only_missing: !options.replace,
            pin: false,
            ..options
        };
        for attachment in &image.attachments {
            let attached = retrying(|| self.attempt(source, attachment, options, progress)).await;
            let attached = attached.map_err(|error| error.of(&attachment.name))?;
            loaded.was_absent |= attached.was_absent;
            if attached.kept_digest.is_some() {
                loaded.warnings.push(format!(
                    "{} keeps other signatures than the archive's: add --replace",
                    image.name
                ));
            }
        }
        Ok(loaded)
    }

    /// For an `image` that was skipped because its tag points to another image in the cache: returns a warning if the
    /// cached image lacks one of its platforms.
    async fn skipped_platform(&self, source: &dyn Source, image: &Image) -> Option<String> {
        let cached = platforms_of(self, &resolve(self, &image.name, &[]).await.ok()?).await;
        let mut skipped = platforms_of(source, image).await.into_iter();
        let platform = skipped.find(|own| {
            !cached
                .iter()
                .any(|other| (&other.os, &other.architecture) == (&own.os, &own.architecture))
        })?;
        Some(format!(
            "only the archive has {} for {}, so keep the archive",
            image.name,
            platform.to_string().escape_debug()
        ))
    }

    async fn attempt(
        &self,
        source: &dyn Source,
        image: &Image,
        options: LoadOptions,
        progress: &Progress,
    ) -> Result<Loaded> {
        let request = &LoadRequest {
            reference: image.name.canonical(),
            manifests: image.manifests.iter().map(Into::into).collect(),
            platforms: platforms_of(source, image)
                .await
                .iter()
                .map(ToString::to_string)
                .collect(),
            public: options.public,
            replace: options.replace,
            only_missing: options.only_missing,
            pin: options.pin,
            dry_run: options.dry_run,
        };
        let plan = self
            .ask(|mut node| async move { node.plan_load(request.clone()).await })
            .await?;
        let mut needed = Vec::new();
        for (digest, size_bytes) in &image.blobs {
            match plan.blobs.iter().find(|blob| blob.digest == digest.as_str()) {
                Some(NeededBlob { owner, .. }) => needed.push((digest, *owner)),
                None => progress.skipped(digest, *size_bytes),
            }
        }
        let mut loaded = Loaded {
            was_absent: plan.kept_digest.is_none() && !(plan.is_recorded && needed.is_empty()),
            kept_digest: plan.kept_digest,
            warnings: Vec::new(),
        };
        if options.dry_run || (options.only_missing && !loaded.was_absent) {
            return Ok(loaded);
        }
        let puts = stream::iter(needed).map(|(digest, owner)| async move {
            let put = self.put_blob(source, (image, digest), owner, progress.clone()).await;
            put.map_err(|error| error.of(format_args!("blob {digest}")))
        });
        puts.buffer_unordered(BLOBS_AT_ONCE).try_collect::<()>().await?;
        loaded.warnings = self
            .ask(|mut node| async move { node.finish_load(request.clone()).await })
            .await?
            .warnings;
        Ok(loaded)
    }

    async fn put_blob(
        &self,
        source: &dyn Source,
        (image, digest): (&Image, &Digest),
        owner: u32,
        progress: Progress,
    ) -> Result<()> {
        let first = BlobPiece {
            data: Bytes::new(),
            reference: format!("{}@{digest}", image.name.repository),
            size_bytes: image.blobs.get(digest).copied().filter(|size_bytes| *size_bytes > 0),
        };
        // A gRPC request stream cannot carry an error. After a read error, the stream just ends, and the node reports a
        // damaged blob. Keep the read error, to report it instead.
        let read_error = Arc::new(OnceLock::<TransferError>::new());
        let bytes = source.blob(&image.name.repository, digest, 0).await?;
        let pieces = bytes.scan(
            (Arc::clone(&read_error), digest.clone()),
            move |(error, digest), data| {
                let data = data.map_err(|cause| error.set(cause)).ok();
                progress.copied(digest, data.as_ref().map_or(0, Bytes::len));
                std::future::ready(data.map(|data| BlobPiece {
                    data,
                    ..BlobPiece::default()
                }))
            },
        );
        // The owner may be unknown here, if it joined after the command began. Any other node can take the blob
        // instead.
        let owner = self
            .nodes
            .iter()
            .find(|(ordinal, _)| *ordinal == owner && !self.avoids_owners.load(Ordering::Relaxed));
        let (_, mut node) = owner
            .unwrap_or(&self.nodes[self.current.load(Ordering::Relaxed)])
            .clone();
        let put = node.put_blob(stream::iter([first]).chain(pieces)).await;
        self.avoids_owners
            .fetch_or(put.as_ref().is_err_and(super::is_temporary), Ordering::Relaxed);
        put.map(drop)
            .map_err(|status| read_error.get().cloned().unwrap_or_else(|| status.into()))
    }
}

async fn verify(source: &dyn Source, image: &Image, digest: &Digest) -> Result<()> {
    let mut verifier = digest.verifier().map_err(TransferError::new)?;
    let mut pieces = source.blob(&image.name.repository, digest, 0).await?;
    while let Some(piece) = pieces.try_next().await? {
        verifier.update(&piece);
    }
    verifier
        .finish()
        .map(drop)
        .map_err(|_| TransferError::new("its bytes do not match its digest"))
}
