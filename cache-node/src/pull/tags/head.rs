//! Answers a `HEAD` request for an uncached tag without fetching the manifest, if the source's rate limit leaves no
//! room for that fetch.
//!
//! Docker Hub counts no `HEAD` request, and update checkers send many. If the client goes on to pull the image, its
//! request for the manifest has priority, and the tag is recorded then.

use std::sync::Arc;
use std::time::Duration;

use meta::Lookup;
use oci::{Repository, Tag};
use tokio::time::timeout;
use upstream::ManifestHead;

use super::Tags;
use super::check::TagRequest;
use crate::error::PullError;
use crate::request::RequestScope;

/// How long a source with mirrors may take to answer, before the usual path asks the mirrors.
const ANSWERED_WITHIN: Duration = Duration::from_secs(2);
/// How long a client may take from its `HEAD` request to the arrival of the manifest.
const PULLED_WITHIN: Duration = Duration::from_mins(2);

impl Tags {
    /// Returns the source's answer to `HEAD`. Returns `None` if the request is to be answered like any other.
    ///
    /// # Errors
    /// [`PullError`] if this node's state is unfit for answers.
    pub(crate) async fn head_only(
        self: &Arc<Self>,
        repository: &Repository,
        tag: &Tag,
        request: RequestScope,
    ) -> Result<Option<ManifestHead>, PullError> {
        let sources = &self.parts.sources;
        if !request.begins_first_pull()
            || Lookup::subject_of(tag).is_some()
            || sources.has_room_for_manifest(repository)
        {
            return Ok(None);
        }
        self.check_own_state()?;
        let (settings, cached) = self.cached_since(repository, tag, request.cache_index).await?;
        if cached.is_some() || settings.frozen_at.is_some() {
            return Ok(None);
        }
        let wait_max = if sources.has_mirrors(repository, None) {
            ANSWERED_WITHIN
        } else {
            sources.response_timeout()
        };
        let answer = sources.head_tag(repository, tag, request.with_fallback().urgency(), wait_max);
        let Some(head) = answer
            .await
            .ok()
            .filter(|head| head.manifest.is_none() && head.size_bytes.is_some())
        else {
            return Ok(None);
        };
        let (tags, repository, tag, own_head) = (Arc::clone(self), repository.clone(), tag.clone(), head.clone());
        let stop = self.parts.tasks.stop_token();
        if let Ok(permit) = Arc::clone(&self.awaited_pulls).try_acquire_owned() {
            self.parts.tasks.spawn("tag of a pull", async move {
                let recording = timeout(PULLED_WITHIN, tags.record_once_pulled(&repository, &tag, &own_head));
                stop.run_until_cancelled(recording).await;
                drop(permit);
            });
        }
        Ok(Some(head))
    }

    /// Waits until the cache has the manifest, and records the tag unless another request has done so meanwhile.
    async fn record_once_pulled(&self, repository: &Repository, tag: &Tag, head: &ManifestHead) {
        let (request, mut applied) = (RequestScope::probe(), self.parts.metadata.applied());
        let found = loop {
            match self.parts.manifests.by_digest(repository, &head.digest, request).await {
                Ok(found) => break found,
                Err(_) if applied.changed().await.is_ok() => {}
                Err(_) => return,
            }
        };
        if let Ok((settings, None)) = self.cached_since(repository, tag, None).await {
            let tag_request = TagRequest {
                repository,
                tag,
                settings: &settings,
                policy: self.policy(repository, tag, &settings),
                request,
            };
            self.record(tag_request, None, (head, &found.raw), true);
        }
    }
}
