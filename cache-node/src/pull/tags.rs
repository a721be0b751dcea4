//! Tags: the image that a tag points to, from its source registry, or from the cache while the source is unavailable.
//!
//! Three steps: read the cached tag ([`cached_tag`]), decide by policy and age whether to check it at its source
//! ([`freshness`](super::freshness)), and check it ([`check`]). Nothing here waits for a commit.
//!
//! A frozen tag skips these steps, and is a pull by digest.

mod cached_tag;
mod check;
mod confirmations;
mod head;
mod mirror;
mod signature;
mod stalled_manifests;

use std::sync::Arc;
use std::time::Duration;

use daemon::defect::Defect;
use daemon::runtime::one_line;
use daemon::task::TaskSet;
use distribution::{CacheIndex, Source, Warning};
use meta::{Lookup, TagCheck, TagSettings};
use oci::{Digest, RawManifest, Repository, Tag};
use raft::MetaHandle;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

use self::cached_tag::CachedTag;
use self::check::TagRequest;
use self::confirmations::Confirmations;
use self::stalled_manifests::StalledManifests;
use crate::error::PullError;
use crate::peers::Peers;
use crate::proposals::Proposals;
use crate::pull::completion_queue::CompletionQueue;
use crate::pull::freshness::{CacheAge, Freshness, FreshnessPolicies, TagDecision, decide, wait_max};
use crate::pull::lookups::Lookups;
use crate::pull::manifests::Manifests;
use crate::pull::source_checks::SourceChecks;
use crate::request::RequestScope;
use crate::sources::Sources;
use crate::sources::health::{Health, Query};

pub(crate) use cached_tag::LAG_ENTRIES_MAX;

/// Limit of the tags that wait for a pull after a `HEAD` request. A further tag is recorded by a later pull.
const AWAITED_PULLS_MAX: usize = 256;

/// The answer to a request for a tag.
#[derive(Debug, Clone)]
pub(crate) struct TagAnswer {
    pub raw: RawManifest,
    pub source: Source,
    /// [`Warning::Stale`] if the tag could not be checked at its source.
    pub warning: Option<Warning>,
    pub cache_index: Option<CacheIndex>,
}

/// Answers requests for tags.
pub(crate) struct Tags {
    parts: TagParts,
    stalled: StalledManifests,
    confirmations: Confirmations,
    awaited_pulls: Arc<Semaphore>,
}

/// The dependencies of [`Tags`].
pub(crate) struct TagParts {
    /// The replicated state.
    pub metadata: MetaHandle,
    /// The other cache nodes. Each tag has one cache node as its owner.
    pub peers: Peers,
    pub sources: Arc<Sources>,
    pub manifests: Arc<Manifests>,
    /// Knows which signatures do not exist.
    pub lookups: Lookups,
    /// Records whether the source still provides a tag.
    pub source_checks: SourceChecks,
    /// The policies of tags for which no rule of their repository sets one.
    pub policies: FreshnessPolicies,
    /// Records the results of checks.
    pub proposals: Proposals,
    /// Promotes new images once they are complete.
    pub completion: CompletionQueue,
    /// Runs probes of sources that are down.
    pub tasks: TaskSet,
}

impl Tags {
    pub(crate) fn new(parts: TagParts) -> Self {
        let attempt_max = parts.sources.response_timeout();
        let stalled = StalledManifests::new(Arc::clone(&parts.manifests), attempt_max, parts.tasks.clone());
        Self {
            parts,
            stalled,
            confirmations: Confirmations::new(),
            awaited_pulls: Arc::new(Semaphore::new(AWAITED_PULLS_MAX)),
        }
    }

    /// Answers a request for a tag.
    ///
    /// # Errors
    /// [`PullError`] if neither the source registry nor the cache has an answer.
    pub(crate) async fn by_tag(
        &self,
        repository: &Repository,
        tag: &Tag,
        request: RequestScope,
    ) -> Result<TagAnswer, PullError> {
        self.check_own_state()?;
        let (settings, cached) = self.cached_since(repository, tag, request.cache_index).await?;
        if let Some(digest) = &settings.frozen_at {
            return self.serve_frozen(repository, digest, cached.as_ref(), request).await;
        }
        let health = self.parts.sources.health(repository, &Query::Tag(tag.clone()));
        if health == Health::ProbeDue {
            self.parts.sources.probe(repository, tag, &self.parts.tasks);
        }
        let tag_request = TagRequest {
            repository,
            tag,
            settings: &settings,
            policy: if cached.as_ref().is_some_and(CachedTag::is_provisional) {
                Freshness::Always
            } else {
                self.policy(repository, tag, &settings)
            },
            request,
        };
        let age = cached.as_ref().map(|cached| CacheAge {
            checked_ago: cached.checked_ago(),
            is_outdated: cached.is_outdated(request),
        });
        match (decide(tag_request.policy, age, health == Health::Down), cached) {
            (_, Some(cached)) if !request.may_ask_source() => {
                self.serve(tag_request, &cached, Some(Warning::Stale)).await
            }
            (TagDecision::ServeCached, Some(cached)) => {
                self.serve(tag_request, &cached, self.warning_without_check()).await
            }
            (TagDecision::ServeStale, Some(cached)) => self.serve(tag_request, &cached, Some(Warning::Stale)).await,
            (TagDecision::CheckThenServe, Some(cached))
                if !cached.is_outdated(request) && self.confirmations.has(repository, tag, &cached.image) =>
            {
                self.serve(tag_request, &cached, None).await
            }
            (TagDecision::CheckThenServe, Some(cached)) => self.check_or_stale(tag_request, &cached, health).await,
            (TagDecision::Ask, _) | (_, None) => match Lookup::subject_of(tag) {
                Some(subject) => Box::pin(self.look_up_signature(tag_request, subject, health)).await,
                None => self.ask(tag_request).await,
            },
        }
    }

    /// Returns for how much longer this node would give the same `answer` without a new check. Only another cache node
    /// is told, and only if the answer is not stale.
    pub(crate) fn fresh_for(
        &self,
        (repository, tag): (&Repository, &Tag),
        answer: &TagAnswer,
        request: RequestScope,
    ) -> Option<Duration> {
        let is_shared = request.is_from_cache_node() && answer.warning.is_none();
        is_shared.then(|| self.parts.sources.fresh_for(repository, tag, answer.raw.digest()))?
    }

    /// Returns the freshness policy of a tag: that of its Repository, or else that of the configuration.
    fn policy(&self, repository: &Repository, tag: &Tag, settings: &TagSettings) -> Freshness {
        if Defect::UncheckedTag.is_on() {
            return Freshness::Never;
        }
        let own_policy = settings.freshness.as_ref().and_then(|policy| policy.parse().ok());
        own_policy.unwrap_or_else(|| self.parts.policies.policy(repository, tag))
    }

    /// Serves the digest at which a tag is frozen, or fails. The tag never falls back to another image.
    async fn serve_frozen(
        &self,
        repository: &Repository,
        digest: &Digest,
        cached: Option<&CachedTag>,
        request: RequestScope,
    ) -> Result<TagAnswer, PullError> {
        let found = Box::pin(self.parts.manifests.by_digest(repository, digest, request)).await;
        let found = found.map_err(|error| match error {
            PullError::Internal(_) | PullError::Unavailable { after: None, .. } => error,
            // After any other error, the proxy would request the tag from the source registry.
            _ => PullError::LastSeenMissing,
        })?;
        Ok(TagAnswer {
            raw: found.raw,
            source: found.source,
            warning: None,
            cache_index: cached.map(|cached| cached.cache_index),
        })
    }

    /// Waits for the source of a tag that is not cached, as a direct pull would.
    async fn ask(&self, tag_request: TagRequest<'_>) -> Result<TagAnswer, PullError> {
        self.parts.manifests.admit_miss(tag_request.request).await?;
        let deadline = Instant::now() + self.parts.sources.response_timeout();
        self.check(tag_request, None, deadline).await
    }

    /// Checks a tag at its source registry, and records the result. The policy only matters with `skip_never`.
    ///
    /// # Errors
    /// [`PullError`] if the source has no answer; a cached tag is then recorded as stale.
    pub(crate) async fn refresh(&self, repository: &Repository, tag: &Tag, skip_never: bool) -> Result<(), PullError> {
        let (settings, cached) = self.cached_since(repository, tag, None).await?;
        if skip_never && self.policy(repository, tag, &settings) == Freshness::Never {
            return Ok(());
        }
        let deadline = Instant::now() + self.parts.sources.response_timeout();
        let tag_request = TagRequest {
            repository,
            tag,
            settings: &settings,
            // With this policy every result is recorded, as it is for tags that are checked only from time to time.
            policy: Freshness::After(Duration::ZERO),
            request: RequestScope::background_at_source(),
        };
        let checked = self.check(tag_request, cached.as_ref(), deadline).await;
        let was_fresh = cached.is_some_and(|cached| cached.record.stale_since_ms.is_none());
        if checked.is_err() && was_fresh {
            self.record_check(repository, tag, TagCheck::Failed);
        }
        checked.map(|_| ())
    }

    /// The warning for a cached tag that the policy serves without a check. While there is no leader, the tag may have
    /// moved without this node knowing.
    fn warning_without_check(&self) -> Option<Warning> {
        let has_leader = self.parts.metadata.status().borrow().leader.is_some();
        (!has_leader).then_some(Warning::Stale)
    }

    async fn serve(
        &self,
        tag_request: TagRequest<'_>,
        cached: &CachedTag,
        warning: Option<Warning>,
    ) -> Result<TagAnswer, PullError> {
        let manifests = &self.parts.manifests;
        let found = manifests.by_digest(tag_request.repository, &cached.image, tag_request.request);
        let found = found.await?;
        Ok(TagAnswer {
            raw: found.raw,
            source: found.source,
            warning,
            cache_index: Some(cached.cache_index),
        })
    }

    /// Checks a cached tag, and serves it as stale if there is no answer in time.
    async fn check_or_stale(
        &self,
        tag_request: TagRequest<'_>,
        cached: &CachedTag,
        health: Health,
    ) -> Result<TagAnswer, PullError> {
        let (repository, tag) = (tag_request.repository, tag_request.tag);
        let deadline = Instant::now() + wait_max(health).unwrap_or_default();
        match timeout_at(deadline, self.check(tag_request, Some(cached), deadline)).await {
            Ok(Ok(answer)) => return Ok(answer),
            Ok(Err(error)) => {
                tracing::debug!(%repository, %tag, error = one_line(&error), "tag check failed, serving the cached image");
            }
            Err(_) => tracing::debug!(%repository, %tag, "tag check timed out, serving the cached image"),
        }
        if cached.record.stale_since_ms.is_none() {
            self.record_check(repository, tag, TagCheck::Failed);
        }
        let warning = (!Defect::UnmarkedStaleTag.is_on()).then_some(Warning::Stale);
        self.serve(tag_request, cached, warning).await
    }
}
