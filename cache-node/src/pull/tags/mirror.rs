//! Tags that a mirror has resolved, because they were not cached and their source did not answer, or because their
//! repository has moved (ADR 37).

use std::sync::Arc;

use distribution::{Source, Warning};
use meta::{Candidate, Command, SetCandidate, TagRecord};
use oci::{RawManifest, Repository, Tag};
use upstream::{Fetched, ManifestHead};

use super::cached_tag::CachedTag;
use super::check::TagRequest;
use super::{TagAnswer, Tags};
use crate::error::PullError;
use crate::sources::TAG_CHECK_TTL;

impl Tags {
    /// If `head` is from a mirror, caches the tag as not confirmed by its source, and returns it as stale.
    pub(super) fn answer_of_mirror(
        &self,
        tag_request: TagRequest<'_>,
        head: &Fetched<ManifestHead>,
    ) -> Option<TagAnswer> {
        let raw = head.content.manifest.as_ref().filter(|_| head.is_from_mirror())?;
        let TagRequest { repository, tag, .. } = tag_request;
        let of = Candidate {
            tag: tag.clone(),
            upstream_etag: Some(TagRecord::MIRROR_ETAG.to_owned()),
        };
        self.parts.manifests.store(repository, raw, Some(of));
        self.parts
            .completion
            .promote_when_complete(repository, tag, raw.digest());
        Some(unconfirmed_answer(raw.clone()))
    }

    /// Returns a newer image of a cached tag from the *successor*, a mirror to which the repository has moved. `error`
    /// is the source's answer for the tag.
    ///
    /// A refusal may only mean that the source's logins are failing, so it does not move a tag that the source has
    /// confirmed. A frozen tag or a tag with a cool-down does not move either, because a mirror's image would bypass
    /// those rules.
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
        let raw = Box::pin(self.follow_successor(repository, tag, cached)).await?;
        Some(unconfirmed_answer(raw))
    }

    /// Makes the successor's image the tag's candidate. The work continues even if the pull stops waiting for it.
    async fn follow_successor(&self, repository: &Repository, tag: &Tag, cached: &CachedTag) -> Option<RawManifest> {
        let (parts, key) = (&self.parts, (repository.clone(), tag.clone(), cached.image.clone()));
        let ((repository, tag, known), expected_serving) = (key.clone(), cached.record.serving.clone());
        let client = parts.sources.with_mirrors(parts.sources.client());
        let manifests = Arc::clone(&parts.manifests);
        let (proposals, completion) = (parts.proposals.clone(), parts.completion.clone());
        let follow = async move {
            let raw = client.newer_at_successor(&repository, &tag, &known).await?;
            manifests.store(&repository, &raw, None);
            completion.promote_when_complete(&repository, &tag, raw.digest());
            // Storing a mirror's manifest never moves a cached tag. That takes this command, which names the image that
            // it replaces.
            proposals.propose(Command::SetCandidate(SetCandidate {
                repository,
                tag,
                digest: raw.digest().clone(),
                upstream_etag: Some(TagRecord::MIRROR_ETAG.to_owned()),
                expected_serving,
            }));
            Some(raw)
        };
        parts.sources.successors.get(key, follow, |_| TAG_CHECK_TTL).await?
    }
}

fn unconfirmed_answer(raw: RawManifest) -> TagAnswer {
    TagAnswer {
        raw,
        source: Source::Upstream,
        warning: Some(Warning::Stale),
        cache_index: None,
    }
}
