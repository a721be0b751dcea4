//! Requests to source registries. Callers that request the same thing at the same time share one request, and the
//! outcomes update the source's health.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use daemon::task::TaskSet;
use futures::{FutureExt, TryFutureExt};
use oci::{Digest, ManifestReference, RawManifest, Repository, SourceHost, Tag};
use tokio::time::{Instant, timeout};
use upstream::{BlobHead, Fetched, ManifestHead, Phase, ReferrersPage, TagsPage, UpstreamError};

use super::downloads::Downloader;
use super::health::{Extent, Query, SourceHealth};
use super::{HeadResult, ManifestResult, Sources, lock};
use crate::error::PullError;
use crate::request::Urgency;

/// How long the result of a tag check is served to later callers.
pub(crate) const TAG_CHECK_TTL: Duration = Duration::from_secs(1);
/// The urgency of a check's requests. With it, the registry client does not retry after a 429, and the check waits for
/// its next turn at the gate instead.
pub(crate) const CHECK_URGENCY: Urgency = Urgency::Fresher;
/// How long a "not found" is served to later callers. It is short, because the image may be pushed at any time.
const NOT_FOUND_TTL: Duration = Duration::from_secs(1);
/// How long it is remembered that a mirror has an image, so that a slow mirror can answer for the next pod.
const AT_MIRROR_TTL: Duration = Duration::from_secs(30);
/// How long it is remembered whether a registry is reachable, so that the layers of one pull cause one request.
const REACHABLE_TTL: Duration = Duration::from_secs(5);
/// A query without a response after this time counts as failed until the response arrives.
const SLOW_AFTER: Duration = Duration::from_millis(1700);

impl Sources {
    /// Checks what `tag` points to, with the timeout `wait_max`. Results are shared for a second.
    ///
    /// The request itself continues after the timeout, so a late response still marks the source as up.
    ///
    /// # Errors
    /// The source's error, or [`PullError::Timeout`].
    pub(crate) async fn head_tag(
        &self,
        repository: &Repository,
        tag: &Tag,
        urgency: Urgency,
        wait_max: Duration,
    ) -> Result<ManifestHead, PullError> {
        let request = self.send_head(repository, tag, urgency, false);
        Ok(within(wait_max, &repository.host, request).await?.content)
    }

    /// Returns how much longer [`Sources::head_tag`] answers with `digest` without a new request.
    pub(crate) fn fresh_for(&self, repository: &Repository, tag: &Tag, digest: &Digest) -> Option<Duration> {
        let has_digest = |result: &HeadResult| result.as_ref().is_ok_and(|head| head.content.digest == *digest);
        self.tag_heads
            .time_to_live(&(repository.clone(), tag.clone(), false), has_digest)
    }

    /// Like [`Sources::head_tag`], but a mirror may answer if the source does not. Only for tags that are not cached: a
    /// mirror's copy may be older than the cache's.
    ///
    /// # Errors
    /// The source's error, or [`PullError::Timeout`].
    pub(crate) async fn head_new_tag(
        &self,
        repository: &Repository,
        tag: &Tag,
        urgency: Urgency,
        wait_max: Duration,
    ) -> Result<Fetched<ManifestHead>, PullError> {
        let request = self.send_head(repository, tag, urgency, true);
        within(wait_max, &repository.host, request).await
    }

    /// Whether a mirror has a manifest. Sends nothing to the source, and continues if the caller gives up.
    pub(crate) async fn is_at_mirror(&self, repository: &Repository, reference: &ManifestReference) -> bool {
        if !self.has_mirrors(repository, reference.digest()) {
            return false;
        }
        let (client, key) = (self.with_mirrors(&self.client), (repository.clone(), reference.clone()));
        let (repository, reference) = key.clone();
        let fetch = async move { client.is_at_mirror(&repository, &reference).await };
        self.mirror_heads
            .get(key, fetch, |is_found| mirror_ttl(*is_found))
            .await
            .unwrap_or(false)
    }

    /// Whether a pull would get a manifest from a mirror, although its source refuses it. Sends the same requests as a
    /// pull, and continues if the caller gives up.
    pub(crate) async fn is_replaced(&self, repository: &Repository, reference: &ManifestReference) -> bool {
        let client = self.with_mirrors(&self.client.without_granted());
        if !client.has_mirrors_after_refusal(repository, reference.digest()) {
            return false;
        }
        let key = (repository.clone(), reference.clone());
        let (repository, reference) = key.clone();
        let fetch = async move {
            let head = Box::pin(client.head_manifest(&repository, &reference)).await;
            head.is_ok_and(|head| head.is_from_mirror())
        };
        self.replacements
            .get(key, fetch, |is_found| mirror_ttl(*is_found))
            .await
            .unwrap_or(false)
    }

    /// Checks in the background whether `repository` has a manifest, without fetching it.
    ///
    /// # Errors
    /// The source's error, or [`PullError::Timeout`] after `wait_max`.
    pub(crate) async fn head_digest(
        &self,
        repository: &Repository,
        digest: &Digest,
        wait_max: Duration,
    ) -> Result<ManifestHead, PullError> {
        let (client, reference) = (
            self.client_for(CHECK_URGENCY),
            ManifestReference::Digest(digest.clone()),
        );
        let request = async { Some(client.head_manifest(repository, &reference).await) };
        within(wait_max, &repository.host, request).await
    }

    /// Whether the registry of `repository` answers a request that takes it no work. The caller limits the wait.
    pub(crate) async fn is_reachable(&self, repository: &Repository) -> bool {
        if self.client.is_offline(&repository.host) {
            return false;
        }
        let (client, own) = (self.client.clone(), repository.clone());
        let ping = async move { matches!(timeout(REACHABLE_TTL, client.check_api(&own)).await, Ok(Ok(()))) };
        let is_reachable = self.pings.get(repository.host.clone(), ping, |_| REACHABLE_TTL).await;
        is_reachable.unwrap_or(false)
    }

    /// Probes a source that is down with a check of `tag`, in the background. No client gets the result, which updates
    /// the source's health.
    pub(crate) fn probe(self: &Arc<Self>, repository: &Repository, tag: &Tag, tasks: &TaskSet) {
        let (sources, repository, tag) = (Arc::clone(self), repository.clone(), tag.clone());
        tasks.spawn("source probe", async move {
            sources
                .head_tag(&repository, &tag, Urgency::Background, sources.response_timeout())
                .await
                .ok();
        });
    }

    /// Tells the parent cache in the background that `tag` has a new image. The same image is announced at most once
    /// per `AT_MIRROR_TTL`, so announcements do not circle in a loop of parent caches.
    pub(crate) fn announce_tag(
        self: &Arc<Self>,
        (repository, tag): (&Repository, &Tag),
        digest: &Digest,
        tasks: &TaskSet,
    ) {
        if let Some(request) = self.with_mirrors(&self.client).announce_tag(repository, tag) {
            let (sources, key) = (Arc::clone(self), (repository.clone(), tag.clone(), digest.clone()));
            // A silent parent must not delay a shutdown.
            let request = tasks.stop_token().run_until_cancelled_owned(request).map(drop);
            tasks.spawn_request(async move {
                sources.announcements.get(key, request, |()| AT_MIRROR_TTL).await;
            });
        }
    }

    async fn send_head(
        &self,
        repository: &Repository,
        tag: &Tag,
        urgency: Urgency,
        with_mirrors: bool,
    ) -> Option<HeadResult> {
        let (client, health) = (self.client_for(urgency), Arc::clone(&self.health));
        let mirrored = with_mirrors.then(|| self.mirrored_client_for(urgency));
        let (last_answers, downloads) = (Arc::clone(&self.last_answers), Arc::clone(&self.downloads));
        let key = (repository.clone(), tag.clone(), with_mirrors);
        let (repository, tag) = (repository.clone(), tag.clone());
        let reference = ManifestReference::Tag(tag.clone());
        let fetch = async move {
            let request = async {
                match mirrored {
                    Some(client) => client.head_manifest(&repository, &reference).await,
                    None => client
                        .head_manifest(&repository, &reference)
                        .await
                        .map(Fetched::from_source),
                }
            };
            let result = observe(&health, &repository, &Query::Tag(tag.clone()), request).await;
            match &result {
                Ok(head) if head.is_from_mirror() => {}
                Ok(head) => last_answers.record_digest(&repository, &tag, &head.content.digest),
                Err(UpstreamError::NotFound { .. }) => last_answers.record_missing(&repository, &tag),
                Err(_) => {}
            }
            // A mirror, or a source that does not answer `HEAD`, has sent the manifest.
            if let Some(raw) = result.as_ref().ok().and_then(|head| head.content.manifest.as_ref()) {
                downloads.note(raw.digest(), Downloader::ThisNode);
            }
            result
        };
        let ttl = |result: &HeadResult| match result {
            Ok(_) => TAG_CHECK_TTL,
            Err(_) => error_ttl(result),
        };
        self.tag_heads.get(key, fetch, ttl).await
    }

    /// Fetches a manifest by digest, from the source or a mirror, and verifies it. All callers share one fetch.
    ///
    /// # Errors
    /// The source's error, or [`PullError::Timeout`] after [`Sources::response_timeout`].
    pub(crate) async fn fetch_manifest(
        &self,
        repository: &Repository,
        digest: &Digest,
        urgency: Urgency,
    ) -> Result<RawManifest, PullError> {
        let (client, health) = (self.mirrored_client_for(urgency), Arc::clone(&self.health));
        // The source's remaining quota is reserved for pulls, so only a parent cache may answer. The request is not
        // coalesced, because a pull that joined it would be subject to the same restriction.
        if !self.allows_manifest(repository, urgency) && !self.is_limiting(repository) {
            let raw = Box::pin(client.parent_manifest(repository, digest)).await;
            return raw.ok_or_else(|| PullError::reserved_for_pulls(&repository.host));
        }
        let key = (repository.clone(), digest.clone());
        let (repository, reference) = (repository.clone(), ManifestReference::Digest(digest.clone()));
        let host = repository.host.clone();
        let downloads = Arc::clone(&self.downloads);
        let digest = digest.clone();
        let fetch = async move {
            if let Some(raw) = client.parent_manifest(&repository, &digest).await {
                downloads.note(&digest, Downloader::ThisNode);
                return Ok(raw);
            }
            let result = client.get_manifest(&repository, &reference).await;
            update_health(&health, &repository, None, source_failure(&result));
            let result = result.map(|fetched| fetched.content);
            result.inspect(|raw| downloads.note(raw.digest(), Downloader::ThisNode))
        };
        let request = self.manifests.get(key, fetch, error_ttl);
        within(self.response_timeout(), &host, request).await
    }

    /// Fetches the manifest that a tag points to now, from a source that does not serve it by digest. Shared in the
    /// same way as [`Sources::head_tag`].
    ///
    /// # Errors
    /// The source's error, or [`PullError::Timeout`] after [`Sources::response_timeout`].
    pub(crate) async fn fetch_tag(
        &self,
        repository: &Repository,
        tag: &Tag,
        urgency: Urgency,
    ) -> Result<RawManifest, PullError> {
        let client = self.client_for(urgency);
        let key = (repository.clone(), tag.clone());
        let (source, reference) = (repository.clone(), ManifestReference::Tag(tag.clone()));
        let downloads = Arc::clone(&self.downloads);
        let fetch = async move {
            let result = client.get_manifest(&source, &reference).await;
            result.inspect(|raw| downloads.note(raw.digest(), Downloader::ThisNode))
        };
        let ttl = |result: &ManifestResult| match result {
            Ok(_) => TAG_CHECK_TTL,
            Err(_) => Duration::ZERO,
        };
        let request = self.tag_manifests.get(key, fetch, ttl);
        within(self.response_timeout(), &repository.host, request).await
    }

    /// Checks whether `repository` has a blob, at the source or a mirror, without fetching it.
    ///
    /// # Errors
    /// The source's error, or [`PullError::Timeout`] after `wait_max`.
    pub(crate) async fn head_blob(
        &self,
        repository: &Repository,
        digest: &Digest,
        wait_max: Duration,
    ) -> Result<BlobHead, PullError> {
        let (client, key) = (self.with_mirrors(&self.client), (repository.clone(), digest.clone()));
        let (repository, digest) = key.clone();
        let host = repository.host.clone();
        // Blobs are often served by another server, so the outcome says nothing about the registry's health.
        let fetch = async move { client.head_blob(&repository, &digest).await };
        within(wait_max, &host, self.blob_heads.get(key, fetch, error_ttl)).await
    }

    /// Checks in the background whether the source itself has a blob.
    ///
    /// # Errors
    /// The source's error.
    pub(crate) async fn check_blob(&self, repository: &Repository, digest: &Digest) -> Result<(), PullError> {
        self.client_for(CHECK_URGENCY).head_blob(repository, digest).await?;
        Ok(())
    }

    /// Fetches a manifest from the source itself, for a check. Leaves the reserve of the rate limit to pulls.
    ///
    /// # Errors
    /// The source's error, or [`PullError::RateLimited`].
    pub(crate) async fn check_manifest(
        &self,
        repository: &Repository,
        digest: &Digest,
    ) -> Result<RawManifest, PullError> {
        if !self.allows_manifest(repository, Urgency::Background) {
            return Err(PullError::reserved_for_pulls(&repository.host));
        }
        let reference = ManifestReference::Digest(digest.clone());
        Ok(self
            .client_for(CHECK_URGENCY)
            .get_manifest(repository, &reference)
            .await?)
    }

    /// Checks in the background whether a fill would get a blob: from the source, a mirror or a parent.
    ///
    /// # Errors
    /// The source's error.
    pub(crate) async fn find_blob(&self, repository: &Repository, digest: &Digest) -> Result<(), PullError> {
        self.mirrored_client_for(Urgency::Background)
            .head_blob(repository, digest)
            .await?;
        Ok(())
    }

    /// Returns one page of the tags of `repository` after `last`. All callers share one request, which continues after
    /// the timeout `wait_max`.
    ///
    /// A long list takes time at a healthy source too, so a slow response does not count as being down here.
    ///
    /// # Errors
    /// The source's error, or [`PullError::Timeout`] after `wait_max`.
    pub(crate) async fn list_tags(
        &self,
        repository: &Repository,
        limit: Option<usize>,
        last: Option<&Tag>,
        wait_max: Duration,
    ) -> Result<TagsPage, PullError> {
        let (client, health) = (self.client.clone(), Arc::clone(&self.health));
        let key = (repository.clone(), limit, last.cloned());
        let (repository, limit, last) = (repository.clone(), limit.map(|limit| limit as u64), last.cloned());
        let host = repository.host.clone();
        let fetch = async move {
            let result = client.list_tags(&repository, limit, last.as_ref()).await;
            update_health(&health, &repository, Some(&Query::TagList), result.as_ref().err());
            result
        };
        within(wait_max, &host, self.tag_pages.get(key, fetch, error_ttl)).await
    }

    /// Lists the referrers of `subject` that have the requested type, starting after `last`. `None` if the source does
    /// not list referrers.
    ///
    /// # Errors
    /// The source's error, or [`PullError::Timeout`].
    pub(crate) async fn referrers(
        &self,
        repository: &Repository,
        subject: &Digest,
        artifact_type: Option<&str>,
        last: Option<&Digest>,
    ) -> Result<Option<ReferrersPage>, PullError> {
        let request = async {
            let request = self.client.referrers(repository, subject, artifact_type, last);
            let (query, request) = (Query::Referrers(subject.clone()), request.map_ok(Fetched::from_source));
            let result = observe(&self.health, repository, &query, request).await;
            Some(result.map(|fetched| fetched.content))
        };
        within(self.response_timeout(), &repository.host, request).await
    }
}

/// Waits for a request, with the timeout `wait_max`. A request returns `None` if its task ended without a result.
async fn within<T>(
    wait_max: Duration,
    host: &SourceHost,
    request: impl Future<Output = Option<Result<T, UpstreamError>>>,
) -> Result<T, PullError> {
    match timeout(wait_max, request).await {
        Ok(Some(result)) => result.map_err(PullError::from),
        Ok(None) => Err(PullError::Internal(
            "a request to a source ended without a result".into(),
        )),
        Err(_) => Err(PullError::Timeout(format!(
            "{host} did not respond within {wait_max:?}"
        ))),
    }
}

/// Returns how long an error is served to later callers. Only "not found" is cached.
fn error_ttl<T>(result: &Result<T, UpstreamError>) -> Duration {
    match result {
        Err(UpstreamError::NotFound { .. }) => NOT_FOUND_TTL,
        _ => Duration::ZERO,
    }
}

/// Waits for the response to `query`, and records a slow response and the outcome.
async fn observe<T>(
    health: &Mutex<SourceHealth>,
    repository: &Repository,
    query: &Query,
    request: impl Future<Output = Result<Fetched<T>, UpstreamError>>,
) -> Result<Fetched<T>, UpstreamError> {
    let mut request = Box::pin(request);
    let result = match timeout(SLOW_AFTER, &mut request).await {
        Ok(result) => result,
        Err(_) => {
            lock(health).record_failure((repository, Some(query)), Extent::Request, None, Instant::now());
            request.await
        }
    };
    update_health(health, repository, Some(query), source_failure(&result));
    result
}

fn mirror_ttl(is_found: bool) -> Duration {
    if is_found { AT_MIRROR_TTL } else { NOT_FOUND_TTL }
}

/// Returns the source's failure, even if a mirror has answered in its place.
fn source_failure<T>(result: &Result<Fetched<T>, UpstreamError>) -> Option<&UpstreamError> {
    result
        .as_ref()
        .map_or_else(Some, |fetched| fetched.source_failure.as_ref())
}

fn update_health(
    health: &Mutex<SourceHealth>,
    repository: &Repository,
    query: Option<&Query>,
    error: Option<&UpstreamError>,
) {
    let mut health = lock(health);
    let (extent, pause) = match error {
        Some(UpstreamError::RateLimited { after, .. }) => (Extent::Registry, *after),
        Some(error) if error.is_connection_failure() => (Extent::Registry, None),
        Some(UpstreamError::Unavailable { after, .. }) => {
            health.record_reachable(&repository.host);
            (Extent::Request, *after)
        }
        Some(UpstreamError::Timeout { phase, .. }) if *phase == Phase::RateLimit => (Extent::Registry, None),
        Some(UpstreamError::Timeout { .. }) => (Extent::Request, None),
        _ => return health.record_response(repository, query),
    };
    health.record_failure((repository, query), extent, pause, Instant::now());
}
