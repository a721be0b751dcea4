//! Checks a tag at its source registry, through the node that owns the tag, and records what it points to.

use std::time::Duration;

use daemon::defect::Defect;
use distribution::Source;
use meta::{Candidate, Command, TagCheck, TagChecked, TagSettings, view};
use oci::{Digest, ImageReference, ManifestReference, RawManifest, Repository, Tag};
use tokio::time::Instant;
use upstream::ManifestHead;

use super::cached_tag::CachedTag;
use super::stalled_manifests::Waiting;
use super::{TagAnswer, Tags};
use crate::clock::now_ms;
use crate::error::PullError;
use crate::peers::{Ordinal, Owner};
use crate::pull::freshness::Freshness;
use crate::pull::manifests::FoundManifest;
use crate::request::RequestScope;
use crate::sources::TAG_CHECK_TTL;
use crate::sources::downloads::Downloader;

/// Minimum time between records of checks that changed nothing.
const CHECK_RECORDED_EVERY: Duration = Duration::from_secs(600);

/// A requested tag, with its settings, its freshness policy and the scope of the request.
#[derive(Clone, Copy)]
pub(super) struct TagRequest<'a> {
    pub(super) repository: &'a Repository,
    pub(super) tag: &'a Tag,
    pub(super) settings: &'a TagSettings,
    pub(super) policy: Freshness,
    pub(super) request: RequestScope,
}

impl Tags {
    /// Returns the image that the tag points to at its source now, or the cached image while a rule holds that back.
    pub(super) async fn check(
        &self,
        tag_request: TagRequest<'_>,
        cached: Option<&CachedTag>,
        deadline: Instant,
    ) -> Result<TagAnswer, PullError> {
        let TagRequest { repository, tag, .. } = tag_request;
        let request = match cached {
            Some(_) => tag_request.request.with_fallback(),
            None => tag_request.request,
        };
        let tag_request = TagRequest { request, ..tag_request };
        if request.may_ask_owner()
            && let Owner::Peer(owner) = self.parts.peers.view().owner(&format!("{repository}:{tag}"))
            && let Some(answer) = self.ask_owner(owner, tag_request).await
            && !cached.is_some_and(|cached| cached.is_newer_than(&answer))
        {
            return answer;
        }
        let sources = &self.parts.sources;
        let pass = sources.wait_for_turn(repository, None, request.urgency()).await;
        let wait_max = deadline.saturating_duration_since(Instant::now());
        let head = if cached.is_none() && request.accepts_tag_of_mirror() && sources.has_mirrors(repository, None) {
            let head = sources
                .head_new_tag(repository, tag, request.urgency(), wait_max)
                .await?;
            if let Some(answer) = self.answer_of_mirror(tag_request, &head) {
                return Ok(answer);
            }
            head.content
        } else if sources.allows_head(repository, request.urgency()) {
            let head = sources.head_tag(repository, tag, request.urgency(), wait_max).await;
            // For a frozen tag it only matters whether the source has the digest.
            if cached.is_some() && tag_request.settings.frozen_at.is_none() {
                let image = ImageReference::new(repository.clone(), ManifestReference::Tag(tag.clone()));
                self.parts
                    .source_checks
                    .note_answer(&image, head.as_ref().err(), &self.parts.tasks);
            }
            if let (Some(cached), Err(error)) = (cached, &head)
                && let Some(answer) = self.answer_of_successor(tag_request, cached, error).await
            {
                return Ok(answer);
            }
            head?
        } else {
            return Err(PullError::reserved_for_pulls(&repository.host));
        };
        drop(pass);
        let has_moved = cached.is_some_and(|cached| cached.image != head.digest);
        if has_moved && self.stalled.has(repository, &head.digest) {
            let why = format!("{} does not send {}", repository.host, head.digest);
            return Err(PullError::Timeout(why));
        }
        // Background work also waits at the registry's gate, so its delay says nothing about the manifest.
        let is_pull = has_moved && request.has_client();
        let waiting = is_pull.then(|| self.stalled.wait_for(repository, &head.digest, request));
        let found = Box::pin(self.manifest_of(tag_request, &head)).await;
        waiting.into_iter().for_each(Waiting::arrived);
        let found = found?;
        let is_allowed = self.allows(tag_request.settings, cached, found.raw.digest())?;
        self.record(tag_request, cached, (&head, &found.raw), is_allowed);
        if let Some(cached) = cached.filter(|_| !is_allowed) {
            return Box::pin(self.serve(tag_request, cached, None)).await;
        }
        let cache_index = cached.map(|cached| cached.cache_index);
        Ok(TagAnswer {
            raw: found.raw,
            source: found.source,
            warning: None,
            // The source's answer is current, whatever this node has missed. So an index that is older than the
            // client's is left out, or the proxy would reject the answer as outdated.
            cache_index: cache_index.filter(|index| Some(*index) >= request.cache_index),
        })
    }

    /// Whether the rules let a tag serve the digest that its source has now.
    fn allows(&self, settings: &TagSettings, cached: Option<&CachedTag>, digest: &Digest) -> Result<bool, PullError> {
        let Some(cached) = cached.filter(|cached| cached.image != *digest) else {
            return Ok(true);
        };
        let uptime_s = view::uptime_s(&self.parts.metadata.local(), now_ms());
        let uptime_s = uptime_s.map_err(|error| PullError::unreadable_state(&error))?;
        Ok(settings.allows(&cached.record, digest, uptime_s) || Defect::IgnoredCoolDown.is_on())
    }

    /// Returns the manifest that a tag points to now. Some sources serve it by tag only, or report a digest that does not
    /// match it.
    async fn manifest_of(&self, tag_request: TagRequest<'_>, head: &ManifestHead) -> Result<FoundManifest, PullError> {
        let TagRequest {
            repository,
            tag,
            request,
            ..
        } = tag_request;
        let from_source = |raw| FoundManifest {
            raw,
            source: Source::Upstream,
        };
        if let Some(raw) = &head.manifest {
            return Ok(from_source(raw.clone()));
        }
        let (parts, digest) = (&self.parts, &head.digest);
        let by_digest = parts.manifests.by_digest(repository, digest, request).await;
        let Err(PullError::NotFound | PullError::Denied(_) | PullError::Unavailable { .. } | PullError::Corrupt(_)) =
            &by_digest
        else {
            return by_digest;
        };
        if parts.sources.is_limiting(repository) || !parts.sources.allows_manifest(repository, request.urgency()) {
            return by_digest;
        }
        match parts.sources.fetch_tag(repository, tag, request.urgency()).await {
            Ok(raw) => Ok(from_source(raw)),
            Err(_) => by_digest,
        }
    }

    /// Returns `None` if the owner could not answer.
    async fn ask_owner(&self, owner: Ordinal, tag_request: TagRequest<'_>) -> Option<Result<TagAnswer, PullError>> {
        let TagRequest {
            repository,
            tag,
            request,
            ..
        } = tag_request;
        let reference = ManifestReference::Tag(tag.clone());
        // The owner says for how long its answer stays fresh. That time is counted from before the request, so that it
        // ends no later here than at the owner.
        let asked_at = Instant::now();
        match self.parts.peers.manifest(owner, repository, &reference, request).await {
            Ok((raw, notes)) => {
                if let Some(until) = notes.fresh_for.map(|time| asked_at + time.min(TAG_CHECK_TTL)) {
                    self.confirmations.insert(repository, tag, raw.digest(), until);
                }
                if notes.source == Some(Source::Upstream) {
                    self.parts
                        .sources
                        .downloads()
                        .note(raw.digest(), Downloader::Peer(owner));
                }
                Some(Ok(TagAnswer {
                    raw,
                    source: Source::Peer,
                    warning: notes.warning,
                    cache_index: notes.cache_index,
                }))
            }
            Err(PullError::Unavailable { why, .. }) => {
                tracing::debug!(peer = owner, %repository, %tag, why, "tag owner unavailable");
                None
            }
            Err(error) => Some(Err(error)),
        }
    }

    /// Records the result of a check if it adds information. A new image becomes the tag's candidate.
    pub(super) fn record(
        &self,
        tag_request: TagRequest<'_>,
        cached: Option<&CachedTag>,
        (head, raw): (&ManifestHead, &RawManifest),
        is_allowed: bool,
    ) {
        let TagRequest {
            repository,
            tag,
            policy,
            ..
        } = tag_request;
        let is_due = |cached: &CachedTag| {
            matches!(policy, Freshness::After(_))
                || cached.checked_ago() >= CHECK_RECORDED_EVERY
                || cached.record.is_stale()
        };
        if let Some(cached) = cached
            && cached.record.serving.as_ref() == Some(raw.digest())
        {
            if is_due(cached) || cached.record.candidate.is_some() {
                let check = TagCheck::Confirmed {
                    digest: raw.digest().clone(),
                    upstream_etag: head.etag.clone(),
                };
                self.record_check(repository, tag, check);
            }
            return;
        }
        let candidate = cached.and_then(|cached| cached.record.candidate.as_ref());
        // A cool-down does not end by time alone: a check that is made after the time has passed must be recorded.
        let confirms = cached.is_some_and(|cached| cached.is_held_back && (is_allowed || is_due(cached)));
        let was_from_mirror = cached.is_some_and(|cached| cached.record.is_from_mirror());
        if confirms || was_from_mirror || candidate != Some(raw.digest()) {
            let of = Candidate {
                tag: tag.clone(),
                upstream_etag: head.etag.clone(),
            };
            self.parts.manifests.store(repository, raw, Some(of));
            self.parts
                .sources
                .announce_tag((repository, tag), raw.digest(), &self.parts.tasks);
        }
        let completion = &self.parts.completion;
        completion.promote_when_complete(repository, tag, raw.digest());
    }

    pub(super) fn record_check(&self, repository: &Repository, tag: &Tag, check: TagCheck) {
        let checked = TagChecked {
            repository: repository.clone(),
            tag: tag.clone(),
            at_ms: now_ms(),
            check,
        };
        self.parts.proposals.propose(Command::TagChecked(checked));
    }
}
