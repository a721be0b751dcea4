//! `/images`: the cached images that this node can serve, a page at a time.

mod listing;

use std::collections::{BTreeSet, HashMap};

use daemon::admin::{AdminError, Parameters};
use futures::future::try_join_all;
use meta::{Read, view};
use oci::{Digest, ImageReference};
use proto::report::ImagesReport;
use proto::v1::ImagePhase;

use super::explain::{parse, unknown};
use super::{Reports, is_private, unreadable};
pub(super) use listing::used_at_ms;
use listing::{Listed, Listing};

/// Maximum number of images in one report: a few megabytes.
const IMAGES_MAX: usize = 20_000;
/// Maximum number of bad objects whose images are looked up.
const BAD_OBJECTS_MAX: usize = 1000;
/// Blobs per query to another node.
const QUERIED_AT_ONCE: usize = 2048;

/// The requested part of the list.
pub(crate) struct Page {
    pub(in crate::api) after: Option<ImageReference>,
    /// `None` from clients of earlier releases, which know neither pages nor the number of replicas.
    pub(in crate::api) limit: Option<usize>,
}

impl Page {
    /// Reads the parameters `after` and `limit`.
    ///
    /// # Errors
    /// [`AdminError::BadRequest`] if one is malformed.
    pub(crate) fn parse(parameters: &Parameters) -> Result<Self, AdminError> {
        let limit = parameters.get("limit").map(str::parse).transpose();
        Ok(Self {
            after: parameters
                .get("after")
                .map(parse)
                .transpose()?
                .as_ref()
                .map(ImageReference::normalized),
            limit: limit.map_err(|_| AdminError::BadRequest("parameter limit is not a number".to_owned()))?,
        })
    }
}

impl Reports {
    /// Lists a page of the images in this node's state; without the private images if `hides_private`.
    ///
    /// # Errors
    /// [`AdminError::NotFound`] if the page begins in a repository that is not listed; [`AdminError::Unavailable`] if
    /// the state cannot be read.
    pub(crate) async fn images(&self, page: Page, hides_private: bool) -> Result<ImagesReport, AdminError> {
        let state = self.parts.metadata.local();
        let mut report = ImagesReport {
            epoch: view::cluster(&state).map_err(unreadable)?.map(|cluster| cluster.epoch),
            applied_index: *self.parts.metadata.applied().borrow(),
            copies_per_blob: self.replicas_per_blob(),
            ..ImagesReport::default()
        };
        let after = match page.after {
            Some(after) => {
                let is_hidden = hides_private && is_private(&state, &after.repository).map_err(unreadable)?;
                let id = view::repository_id(&state, &after.repository).map_err(unreadable)?;
                Some((
                    id.filter(|_| !is_hidden).ok_or_else(|| unknown(&after))?,
                    after.manifest(),
                ))
            }
            None => {
                report.damaged = self.damaged_images(&state, hides_private).map_err(unreadable)?;
                // It is not known yet whether the failed images are private.
                if !hides_private {
                    report.failed = self.failed_images().collect();
                }
                None
            }
        };
        let listing = Listing {
            after,
            limit: page.limit.unwrap_or(IMAGES_MAX).min(IMAGES_MAX),
            hides_private,
            objects: self.parts.objects.clone(),
            client: self.parts.sources.client().clone(),
        };
        // The first request of a client only compares the nodes, and must not wait for other scans.
        let (mut listed, has_more) = match listing.limit {
            0 => (Vec::new(), true),
            _ => self.scan(move |state| listing.read(state)).await?,
        };
        if page.limit.is_some() {
            self.count_replicas(&mut listed).await;
        }
        report.truncated = has_more;
        report.next = listed.last().filter(|_| has_more).map(|last| last.image.name());
        let recalled = listed
            .iter()
            .filter_map(|listed| Some((listed.image.name(), listed.recall.clone()?)));
        report.failed.extend(recalled);
        let images = listed.into_iter().map(|listed| listed.image);
        (report.by_digest, report.images) = images.partition(|image| image.tag.is_empty());
        Ok(report)
    }

    /// Returns the number of desired images that the cache has lost, and not fetched again.
    pub(crate) fn n_lost_images(&self) -> usize {
        self.parts
            .status_log
            .read_all(|images| images.filter(|image| image.phase() == ImagePhase::Lost).count())
    }

    fn failed_images(&self) -> impl Iterator<Item = (String, String)> {
        let failed: Vec<_> = self.parts.status_log.read_all(|images| {
            let failed = images.filter(|image| image.phase() == ImagePhase::Failed);
            let errors = failed.map(|image| (image.reference.clone(), image.error.clone()));
            errors.take(IMAGES_MAX).collect()
        });
        failed.into_iter()
    }

    /// Returns the names of images with a blob whose only copy is a bad object.
    fn damaged_images(&self, state: &impl Read, hides_private: bool) -> Result<BTreeSet<String>, meta::ReadError> {
        let health = self.objects().map(|objects| &objects.bucket().health);
        let bad = health.map(|health| health.list_bad(None, BAD_OBJECTS_MAX));
        let mut damaged = BTreeSet::new();
        for object in bad.unwrap_or_default() {
            if view::needs_copies(state, &object.digest)? {
                continue;
            }
            for keeper in view::keepers_of_blob(state, &object.digest)? {
                let is_hidden = hides_private && is_private(state, &keeper.image.repository)?;
                // A tag also keeps its earlier versions, but does not serve them.
                if !is_hidden && view::served_digest(state, &keeper.image)? == Some(keeper.root) {
                    damaged.insert(keeper.image.canonical());
                }
            }
        }
        Ok(damaged)
    }

    /// Asks all nodes that are up which of the blobs they have. If one of them fails, the numbers stay unknown.
    async fn count_replicas(&self, listed: &mut [Listed]) {
        let blobs = listed.iter().flat_map(|listed| &listed.blobs_on_nodes);
        let digests: Vec<Digest> = blobs.cloned().collect::<BTreeSet<_>>().into_iter().collect();
        let (peers, view) = (&self.parts.peers, self.parts.peers.view());
        let mut counts: HashMap<&Digest, u32> = HashMap::new();
        for batch in digests.chunks(QUERIED_AT_ONCE) {
            let up = view.others().filter(|peer| view.is_up(peer.ordinal));
            let Ok(others) = try_join_all(up.map(|peer| peers.list_blobs(peer.ordinal, batch))).await else {
                return;
            };
            let own = self.parts.blobs.are_indexed(batch).await;
            for answer in others.into_iter().chain([own]) {
                for (digest, is_held) in batch.iter().zip(answer) {
                    *counts.entry(digest).or_default() += u32::from(is_held);
                }
            }
        }
        for Listed {
            image, blobs_on_nodes, ..
        } in listed
        {
            image.replicas = blobs_on_nodes.iter().filter_map(|blob| counts.get(blob).copied()).min();
        }
    }
}
