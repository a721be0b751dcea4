//! Describes the images of the replicated state to the planner. Only reads the state.

use std::collections::{BTreeSet, HashMap};

use meta::view::completeness::is_complete;
use meta::{FeatureLevel, Overlay, Read, ReadError, RemovalReason, TagRecord, Usage, simulate_eviction, view};
use oci::{Digest, ImageReference, ManifestReference};
use retention::{Blob, BlobState, Cached, Image, Inventory, Kind, Scan};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::contents::{blobs_of, by_digest, digests_of, is_leftover, is_only_desired, tag_of, was_never_complete};
use super::offers::Offer;
use super::requests::GcRequests;
use super::runs::unused;
use crate::clock::now_ms;
use crate::images::versions::are_same;

/// Images read at a time.
const PAGE: usize = 1000;

/// Reads the facts of one scan.
pub(super) struct Reader<'a, R> {
    state: &'a R,
    /// The images that only their CachedImages keep.
    offers: HashMap<ImageReference, Offer>,
    /// The cluster's uptime and the wall clock, at the same moment.
    now_s: u64,
    now_ms: u64,
}

impl<'a, R: Read> Reader<'a, R> {
    /// Takes the controllers' offer. The deletion of an expired CachedImage is approved at once if it would not delete
    /// an image, because the image is not cached or something else keeps it.
    pub(super) fn new(state: &'a R, requests: &GcRequests, now_s: u64) -> Result<Self, ReadError> {
        let (offered, mut offers) = (requests.offers().take(Instant::now()), HashMap::new());
        for (image, offer) in offered {
            if is_only_desired(state, &image)? && view::is_image(state, &image)? {
                offers.insert(image, offer);
            } else if offer.has_expired {
                requests
                    .offers()
                    .approve(&image, RemovalReason::Expired, Instant::now());
            }
        }
        Ok(Self {
            state,
            offers,
            now_s,
            now_ms: now_ms(),
        })
    }

    /// Reads all images. After `stop`, the result is incomplete.
    pub(super) fn read_images(&self, mut scan: Scan, stop: &CancellationToken) -> Result<Inventory, ReadError> {
        let mut after = None;
        while !stop.is_cancelled() {
            let page = view::list_images(self.state, after.as_ref(), PAGE)?;
            let Some(last) = page.last() else { break };
            after = Some(last.cursor.clone());
            for image in page {
                let name = ImageReference::new(image.repository, ManifestReference::Tag(image.tag));
                self.add(
                    &mut scan,
                    name,
                    image.record.usage.unwrap_or_default(),
                    Some(&image.record),
                )?;
            }
        }
        let mut after = None;
        while !stop.is_cancelled() {
            let page = view::list_digest_images(self.state, after.as_ref(), PAGE)?;
            for (name, usage) in page.images {
                self.add(&mut scan, name, usage, None)?;
            }
            let Some(next) = page.next else { break };
            after = Some(next);
        }
        Ok(scan.end())
    }

    fn add(
        &self,
        scan: &mut Scan,
        name: ImageReference,
        usage: Usage,
        tag: Option<&TagRecord>,
    ) -> Result<(), ReadError> {
        let offer = self.offers.get(&name);
        // A tag whose registry has repaired it may need room for its new image.
        let newest = tag.and_then(|tag| tag.candidate.as_ref().or(tag.serving.as_ref()));
        let digest = newest.or(name.digest.as_ref());
        let is_recalled = digest
            .map_or(Ok(None), |digest| view::recall(self.state, digest))?
            .is_some();
        let kind = match offer {
            _ if is_recalled && usage.released_at_s.is_none() => Kind::Recalled,
            Some(offer) if offer.has_expired => Kind::OfferedAsExpired,
            Some(_) => Kind::Offered,
            None if view::must_stay(self.state, &name)? => Kind::Wanted,
            None if usage.released_at_s.is_some() => Kind::Removed,
            None if is_leftover(self.state, &name, usage)? => Kind::Leftover,
            None => Kind::Pulled,
        };
        let mut image = Image::new(name, kind, usage);
        if let Some(offer) = offer {
            image.used_at_s = image
                .used_at_s
                .max(self.now_s.saturating_sub(offer.unused_for.as_secs()));
        }
        if scan.needs_details(&image) && !matches!(kind, Kind::Removed | Kind::Leftover) {
            self.add_details(&mut image, tag)?;
            // This also finds the recall of a single platform, but costs too many reads for every scan.
            let is_refused = view::recall_of_image(self.state, &image.name)?.is_some();
            if is_refused && kind != Kind::Wanted {
                image.kind = Kind::Recalled;
            }
            let versions = match tag {
                Some(tag) if !is_refused => self.versions(&image, tag)?,
                // The registry would confirm a recalled tag, although only a rollback makes its pulls work again.
                _ => Vec::new(),
            };
            for version in versions {
                image.used_at_s = image.used_at_s.max(version.used_at_s);
                scan.add(&version);
            }
        }
        scan.add(&image);
        Ok(())
    }

    fn add_details(&self, image: &mut Image, tag: Option<&TagRecord>) -> Result<(), ReadError> {
        if matches!(image.kind, Kind::Pulled | Kind::Offered) && view::is_attached(self.state, &image.name)? {
            image.kind = Kind::Attachment;
        }
        let mark = view::only_copy(self.state, &image.name)?;
        image.lost_since_s = mark.map(|mark| self.uptime_at(mark.since_ms));
        let Some(served) = tag.and_then(TagRecord::image_to_serve).or(image.name.digest.as_ref()) else {
            return Ok(());
        };
        let newest = tag.and_then(|tag| tag.candidate.as_ref()).unwrap_or(served);
        image.cached = if is_complete(self.state, newest)? {
            Cached::Complete
        } else if was_never_complete(self.state, served)? {
            Cached::Never
        } else if view::is_lone_blob(self.state, served)? {
            Cached::Complete
        } else {
            Cached::Partial
        };
        Ok(())
    }

    /// Returns the earlier versions of a tag that can be evicted on their own.
    fn versions(&self, image: &Image, tag: &TagRecord) -> Result<Vec<Image>, ReadError> {
        let (mut versions, mut has_previous) = (Vec::new(), false);
        for entry in tag.kept_versions() {
            let is_previous = match &tag.serving {
                Some(serving) => !has_previous && !are_same(self.state, serving, &entry.digest)?,
                None => false,
            };
            has_previous |= is_previous;
            if view::feature_level(self.state)? < FeatureLevel::VERSIONS
                || view::must_stay(self.state, &by_digest(&image.name, &entry.digest))?
            {
                continue;
            }
            let kind = if is_previous {
                Kind::PreviousVersion
            } else {
                Kind::OlderVersion
            };
            let mut version = Image::new(image.name.clone(), kind, image.usage);
            version.name.digest = Some(entry.digest.clone());
            (version.used_at_s, version.lost_since_s) = (self.uptime_at(entry.replaced_at_ms), image.lost_since_s);
            versions.push(version);
        }
        Ok(versions)
    }

    /// Gives the planner the blobs that an eviction depends on. `disks_of` returns the disks that store a blob.
    pub(super) fn read_blobs(
        &self,
        inventory: &mut Inventory,
        disks_of: impl Fn(&Digest) -> Vec<usize>,
    ) -> Result<(), ReadError> {
        // The state's own rules say which blobs would be freed if all candidates were evicted.
        let (mut without, mut reclaimable) = (Overlay::new(self.state), BTreeSet::new());
        for image in inventory.candidates() {
            let version = image.name.digest.as_ref().filter(|_| image.is_version());
            let freed = simulate_eviction(&mut without, &unused(image, None), version)?;
            reclaimable.extend(freed.into_iter().map(|(digest, _)| digest));
        }
        let describe = |(digest, size_bytes): (Digest, u64)| {
            let state = match view::blob(self.state, &digest)? {
                _ if reclaimable.contains(&digest) => BlobState::Reclaimable,
                // A lost blob also counts as kept, and not as absent. So the images of a restored backup, whose blobs
                // are all lost, displace other images only when they are pulled.
                Some(_) => BlobState::Kept,
                None => BlobState::Absent,
            };
            let disks = disks_of(&digest);
            Ok(Blob::new(digest, size_bytes, state, disks))
        };
        let blobs = |digests| blobs_of(self.state, digests)?.into_iter().map(describe).collect();
        let newest = |image: &Image| Ok(Vec::from_iter(digests_of(self.state, &image.name)?.pop()));
        inventory.read_blobs(|image| blobs(self.digests(image)?), |image| blobs(newest(image)?))
    }

    /// Returns the manifests that are deleted when this candidate is evicted.
    fn digests(&self, image: &Image) -> Result<Vec<Digest>, ReadError> {
        if image.is_version() {
            return Ok(Vec::from_iter(image.name.digest.clone()));
        }
        match tag_of(self.state, &image.name)? {
            Some(tag) if image.kind == Kind::Removed => Ok(tag.kept_digests().into_iter().cloned().collect()),
            _ => digests_of(self.state, &image.name),
        }
    }

    /// Converts a time of the wall clock to the cluster's uptime. The uptime stands still without a leader, so the
    /// result is too early if there was no leader for a part of the time since then.
    fn uptime_at(&self, at_ms: u64) -> u64 {
        self.now_s.saturating_sub(self.now_ms.saturating_sub(at_ms) / 1000)
    }
}
