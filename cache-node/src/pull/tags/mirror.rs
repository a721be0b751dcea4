//! Tags that a mirror has resolved, because they were not cached and their source did not answer, or because their
//! repository has moved (ADR 37).

use distribution::{Source, Warning};
use meta::{Candidate, TagRecord};
use oci::RawManifest;
use upstream::{Fetched, ManifestHead};

use super::cached_tag::CachedTag;
use super::check::TagRequest;
use super::{TagAnswer, Tags};
use crate::error::PullError;

impl Tags {
    /// If `head` is from a mirror, caches the tag as not confirmed by its source, and returns it as stale.
    pub(super) fn answer_of_mirror(
        &self,
        tag_request: TagRequest<'_>,
        head: &Fetched<ManifestHead>,
    ) -> Option<TagAnswer> {
        let raw = head.content.manifest.as_ref().filter(|_| head.is_from_mirror())?;
        Some(self.record_unconfirmed(tag_request, raw))
    }

    /// Returns a newer image of a cached tag from the place to which its repository has moved, after the source's `error`.
    ///
    /// A refusal may be an outage of logins, so it does not move a tag that the source has confirmed. A tag with rules does
    /// not move either, since the image of a mirror would wait for no cool-down.
    pub(super) async fn answer_of_successor(
        &self,
        tag_request: TagRequest<'_>,
        cached: &CachedTag,
        error: &PullError,
    ) -> Option<TagAnswer> {
        let TagRequest {
            repository,
            tag,
            settings,
            ..
        } = tag_request;
        let has_moved = match error {
            PullError::NotFound => true,
            PullError::Denied(_) => cached.record.is_from_mirror(),
            _ => false,
        };
        if !has_moved || settings.frozen_at.is_some() || settings.cool_down_s.is_some_and(|seconds| seconds > 0) {
            return None;
        }
        let client = self.parts.sources.with_mirrors(self.parts.sources.client());
        let raw = Box::pin(client.newer_at_successor(repository, tag, &cached.image)).await?;
        Some(self.record_unconfirmed(tag_request, &raw))
    }

    fn record_unconfirmed(&self, tag_request: TagRequest<'_>, raw: &RawManifest) -> TagAnswer {
        let TagRequest { repository, tag, .. } = tag_request;
        let of = Candidate {
            tag: tag.clone(),
            upstream_etag: Some(TagRecord::MIRROR_ETAG.to_owned()),
        };
        self.parts.manifests.store(repository, raw, Some(of));
        self.parts
            .completion
            .promote_when_complete(repository, tag, raw.digest());
        TagAnswer {
            raw: raw.clone(),
            source: Source::Upstream,
            warning: Some(Warning::Stale),
            cache_index: None,
        }
    }
}
