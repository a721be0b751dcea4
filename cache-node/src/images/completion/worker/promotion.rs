//! Promotes tags: makes a tag serve its candidate, the newest image from its source. The candidate must be complete,
//! also for the platforms that the tag currently serves, and no cool-down or freeze may hold it back.

use std::sync::Arc;
use std::time::Duration;

use daemon::runtime::one_line;
use distribution::Source;
use meta::view::completeness;
use meta::{Command, Platform, PromoteTag, ReadError, view};
use oci::{Digest, MANIFEST_SIZE_BYTES_MAX, Repository, Tag};
use raft::MetaHandle;
use tokio::time::{Instant, timeout};

use super::{Completion, LOOK_AGAIN_AFTER, PROPOSE_AGAIN_AFTER, REQUESTS_AT_ONCE_MAX, RETRY_AFTER};
use crate::images::completion::plan::{lacking_children, served_platforms};
use crate::images::desired::platforms;
use crate::images::versions::entries_to_keep;
use crate::pull::blobs::Blobs;
use crate::request::RequestScope;
use crate::worker::Worker;

/// How long to wait until the tag's record names the candidate. After that, the worker assumes that another candidate
/// has replaced it.
const CANDIDATE_RECORDED_WITHIN: Duration = Duration::from_secs(60);
/// How long a promotion waits while the configuration blob of the served image, which names its platform, cannot be
/// read. After that, the tag is promoted without regard to that platform.
const CONFIG_READ_WITHIN: Duration = Duration::from_mins(10);
/// How long to wait for a client to request a platform of a new index, before the worker chooses the platforms itself.
/// A client that already has the image requests no platform.
const PLATFORM_REQUESTED_WITHIN: Duration = Duration::from_secs(15);

/// A tag that is to serve `candidate`.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct PendingTag {
    pub(super) repository: Repository,
    pub(super) tag: Tag,
    pub(super) candidate: Digest,
}

impl Completion {
    /// Lets the tag serve its candidate, if that is complete.
    pub(super) async fn promote(&mut self, key: &PendingTag) -> Result<(), ReadError> {
        let PendingTag {
            repository,
            tag,
            candidate,
        } = key;
        let now = Instant::now();
        let state = self.parts.metadata.local();
        let record = view::tag_by_name(&state, repository, tag)?.unwrap_or_default();
        let is_held_back = view::tag_settings(&state, repository, tag)?.holds_back(&record);
        let serving = record.serving.as_ref();
        if record.candidate.as_ref() != Some(candidate) {
            if serving == Some(candidate) || self.tags.age(key, now) >= Some(CANDIDATE_RECORDED_WITHIN) {
                self.tags.remove(key);
            } else {
                self.tags.wait(key, Vec::new(), now + Self::INTERVAL);
            }
            return Ok(());
        }
        let children = match view::manifest(&state, candidate)? {
            Some(record) if completeness::is_complete_in(&state, repository, candidate)? => {
                completeness::requested_children_in(&state, repository, &record)?
            }
            // The candidate is complete, but this repository may still lack proofs for it. A new proof does not change
            // the manifest's record and so would not wake this item. Check again soon.
            Some(record) if record.is_complete() => {
                self.tags.wait(key, vec![candidate.clone()], now + RETRY_AFTER);
                return Ok(());
            }
            Some(index)
                if !index.references.children.is_empty()
                    && completeness::requested_children_in(&state, repository, &index)?.is_empty() =>
            {
                return self.request_platforms(key, serving, is_held_back);
            }
            _ => {
                self.tags.wait(key, vec![candidate.clone()], now + LOOK_AGAIN_AFTER);
                return Ok(());
            }
        };
        if let Some(serving) = serving.filter(|_| !children.is_empty()) {
            let platforms = platforms_of(&self.parts.metadata, &self.parts.blobs, repository, serving).await?;
            if platforms.is_none() && self.tags.age(key, now) < Some(CONFIG_READ_WITHIN) {
                self.tags.wait(key, Vec::new(), Instant::now() + RETRY_AFTER);
                return Ok(());
            }
            let lacking = lacking_children(&state, repository, candidate, &platforms.unwrap_or_default())?;
            if !lacking.is_empty() {
                self.fetch_manifests(key, lacking);
                self.tags.wait(key, vec![candidate.clone()], now + RETRY_AFTER);
                return Ok(());
            }
        }
        if is_held_back {
            // The tag is added to the waitlist again when its record or its rules change.
            self.tags.remove(key);
            return Ok(());
        }
        let n_kept = entries_to_keep(&state, &record, candidate, self.parts.versions_kept)?;
        let promote = PromoteTag {
            repository: repository.clone(),
            tag: tag.clone(),
            candidate: candidate.clone(),
            children,
            versions_kept: view::last_collection(&state)?.map(|_| n_kept),
        };
        if self.propose(Command::PromoteTag(promote)).await {
            tracing::info!(%repository, %tag, "tag serves a new image");
            self.tags.remove(key);
        } else {
            self.tags.wait(key, Vec::new(), now + PROPOSE_AGAIN_AFTER);
        }
        Ok(())
    }

    /// Fetches platforms of a candidate index of which no client has requested any platform. It chooses the platforms
    /// of the image that the tag is `serving`, or else the platforms of the cluster. If the index `is_held_back`, no
    /// client has received it, so there is no point in waiting for a client's request first.
    fn request_platforms(
        &mut self,
        key: &PendingTag,
        serving: Option<&Digest>,
        is_held_back: bool,
    ) -> Result<(), ReadError> {
        let (state, now) = (self.parts.metadata.local(), Instant::now());
        let mut pause = PLATFORM_REQUESTED_WITHIN.saturating_sub(self.tags.age(key, now).unwrap_or_default());
        if is_held_back || pause.is_zero() {
            let served = serving.map(|serving| served_platforms(&state, &key.repository, serving));
            let wanted = match served.transpose()? {
                Some(served) if !served.is_empty() => served,
                _ => platforms::wanted(&state)?,
            };
            let lacking = lacking_children(&state, &key.repository, &key.candidate, &wanted)?;
            pause = if lacking.is_empty() {
                LOOK_AGAIN_AFTER
            } else {
                RETRY_AFTER
            };
            self.fetch_manifests(key, lacking);
        }
        self.tags.wait(key, vec![key.candidate.clone()], now + pause);
        Ok(())
    }

    /// Starts to fetch manifests for a tag. Their images are completed as if a client had requested them.
    fn fetch_manifests(&mut self, key: &PendingTag, digests: Vec<Digest>) {
        let Some(retries) = self.tags.get_mut(key) else { return };
        let due = digests
            .into_iter()
            .filter(|digest| retries.try_now(digest, Instant::now()));
        for digest in due.take(REQUESTS_AT_ONCE_MAX) {
            let (manifests, repository) = (Arc::clone(&self.parts.manifests), key.repository.clone());
            self.parts.tasks.spawn_request(async move {
                match manifests
                    .by_digest(&repository, &digest, RequestScope::background())
                    .await
                {
                    // The node that fetched the manifest may have failed to record it.
                    Ok(found) if found.source != Source::Upstream => manifests.store(&repository, &found.raw, None),
                    Ok(_) => {}
                    Err(error) => {
                        let error = one_line(&error);
                        tracing::debug!(%repository, %digest, error, "manifest of a platform not fetched, retrying");
                    }
                }
            });
        }
    }
}

/// Returns the platforms for which an image can be served. An image without an index names its platform in its
/// configuration. Returns `None` while that configuration is stored but cannot be read.
pub(crate) async fn platforms_of(
    metadata: &MetaHandle,
    blobs: &Blobs,
    repository: &Repository,
    image: &Digest,
) -> Result<Option<Vec<Platform>>, ReadError> {
    let state = metadata.local();
    let plain = view::manifest(&state, image)?.filter(|record| record.references.children.is_empty());
    let Some(config) = plain.and_then(|record| record.references.blobs.into_iter().next()) else {
        return served_platforms(&state, repository, image).map(Some);
    };
    let read = blobs.read_small_anywhere(repository, &config.digest, None);
    let Some(bytes) = timeout(RETRY_AFTER, read).await.ok().flatten() else {
        let is_stored = view::blob(&state, &config.digest)?.is_some_and(|blob| blob.present().is_some());
        return Ok((!is_stored || config.size > MANIFEST_SIZE_BYTES_MAX as u64).then(Vec::new));
    };
    let platform = serde_json::from_slice::<oci::Platform>(&bytes).ok();
    Ok(Some(platform.iter().map(Platform::from).collect()))
}
