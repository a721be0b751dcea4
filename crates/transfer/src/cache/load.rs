//! Loads an image into the cache in three steps: asks which blobs are missing, uploads them, and has the image
//! recorded. After a temporary error, it starts again with the first step.

use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use oci::Digest;
use proto::v1::transfer_client::TransferClient;
use proto::v1::{BlobPiece, LoadRequest, NeededBlob};
use tonic::transport::Channel;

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

/// How far an attempt goes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    /// The cache has the blobs, but serves nothing new.
    Upload,
    Record,
}

impl Cache {
    /// Loads an image and its attachments. The image's tag moves last, so a failure leaves the tag as it was.
    ///
    /// # Errors
    /// If the cache refuses the image or an attachment, or a blob is damaged.
    pub async fn load(
        &self,
        source: &dyn Source,
        image: &Image,
        options: LoadOptions,
        progress: &Progress,
    ) -> Result<Loaded> {
        let load = |part, options, last_step| async move {
            let loaded = retrying(|| self.attempt(source, part, (options, last_step), progress)).await;
            loaded.map_err(|error| {
                if std::ptr::eq(part, image) {
                    error
                } else {
                    error.of(&part.name)
                }
            })
        };
        let first_step = if image.attachments.is_empty() {
            Step::Record
        } else {
            Step::Upload
        };
        let mut loaded = load(image, options, first_step).await?;
        if loaded.kept_digest.is_some() {
            loaded.warnings.extend(self.skipped_platform(source, image).await);
            return Ok(loaded);
        }
        // Attachments need no pin, because they stay as long as their image.
        let attached_options = LoadOptions {
            only_missing: !options.replace,
            pin: false,
            ..options
        };
        for attachment in &image.attachments {
            let attached = load(attachment, attached_options, Step::Upload).await?;
            loaded.was_absent |= attached.was_absent;
            if attached.kept_digest.is_some() {
                let warning = format!(
                    "{} keeps other signatures than the archive's: add --replace",
                    image.name
                );
                loaded.warnings.push(warning);
            }
        }
        if options.dry_run || first_step == Step::Record {
            return Ok(loaded);
        }
        for attachment in &image.attachments {
            load(attachment, attached_options, Step::Record).await?;
        }
        let recorded = load(image, options, Step::Record).await?;
        // Another load may have taken the tag meanwhile.
        if recorded.kept_digest.is_some() {
            return Ok(recorded);
        }
        loaded.warnings.extend(recorded.warnings);
        // A cache node of version 0.3.0 lists a referrer only if it is recorded after its image.
        let again = LoadOptions {
            only_missing: false,
            ..attached_options
        };
        for referrer in image
            .attachments
            .iter()
            .filter(|attachment| attachment.name.tag.is_none())
        {
            if let Err(error) = load(referrer, again, Step::Record).await {
                loaded
                    .warnings
                    .push(format!("repeat the command to be sure that clients find {error}"));
            }
        }
        Ok(loaded)
    }

    /// Returns the earlier versions that the cache would delete if the tag of `image` moved to it, and that their registry
    /// does not confirm. It changes nothing.
    ///
    /// # Errors
    /// If the cache would refuse the image.
    pub async fn versions_lost_by(
        &self,
        source: &dyn Source,
        image: &Image,
        options: LoadOptions,
    ) -> Result<Vec<Digest>> {
        let request = &request(
            source,
            image,
            LoadOptions {
                dry_run: true,
                ..options
            },
        )
        .await;
        let plan = |mut node: TransferClient<Channel>| async move {
            let response = node.plan_load(request.clone()).await?;
            let values = response.metadata().get_all(proto::transfer::LOSES_VERSION).iter();
            let digests = values.filter_map(|value| value.to_str().ok()?.parse().ok()).collect();
            Ok(response.map(|_| digests))
        };
        retrying(|| async move { Ok(self.ask(plan).await?) }).await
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
        (options, last_step): (LoadOptions, Step),
        progress: &Progress,
    ) -> Result<Loaded> {
        let request = &request(source, image, options).await;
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
        if last_step == Step::Upload {
            return Ok(loaded);
        }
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

async fn request(source: &dyn Source, image: &Image, options: LoadOptions) -> LoadRequest {
    LoadRequest {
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
    }
}
