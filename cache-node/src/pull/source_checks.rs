//! Asks source registries whether they still provide images, and records of which images the cache has the only copy.
//!
//! A check here sends one `HEAD` request for the image and one for each of its cached platforms and blobs, and another
//! request to tell a refusal from an outage. It stores nothing and moves no tag, so it cannot change what pods get.

mod parts;

use std::sync::Arc;
use std::time::Duration;

use daemon::runtime::one_line;
use daemon::task::TaskSet;
use futures::{StreamExt, TryFutureExt, TryStreamExt, stream};
use meta::view::completeness;
use meta::{
    Command, FeatureLevel, ManifestReferences, NoteOnlyCopy, OnlyCopyReason, Read, ReadError, TagCheck, TagChecked,
    view,
};
use oci::{Digest, ImageReference, ManifestReference, Repository};
use proto::report::{SourceCheck, Verdict};
use raft::MetaHandle;
use tokio::time::{Instant, timeout, timeout_at};

use self::parts::{PARTS_MAX, Parts};
use crate::clock::now_ms;
use crate::error::PullError;
use crate::proposals::Proposals;
use crate::request::Urgency;
use crate::sources::{CHECKS_AT_ONCE, Sources};

/// Maximum number of images in one call.
pub(crate) const IMAGES_MAX: usize = 32;
/// The checks of one call end within the half minute that a command waits.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(25);
/// Number of concurrent checks, and of concurrent requests of one check. More would only wait for their turn.
pub(crate) const AT_ONCE: usize = CHECKS_AT_ONCE;
/// Timeout of one request.
const TIMEOUT: Duration = Duration::from_secs(6);
/// Timeout of all requests for one image: enough for hundreds of layers at a distant registry.
pub(crate) const CHECK_TIMEOUT: Duration = Duration::from_mins(5);
/// Pause between the checks that pulls start, for a tag that resolves although its registry has lost a part of it.
const RECHECK_AFTER: Duration = Duration::from_mins(1);

/// Checks images at their source registries. Cheap to clone.
#[derive(Clone)]
pub(crate) struct SourceChecks {
    pub metadata: MetaHandle,
    pub sources: Arc<Sources>,
    pub proposals: Proposals,
}

impl SourceChecks {
    /// Checks images, and returns the results in the same order. A check that takes beyond `time_max` has no answer.
    ///
    /// # Errors
    /// [`ReadError`] if the state cannot be read.
    pub(crate) async fn check_all(
        &self,
        images: Vec<ImageReference>,
        time_max: Duration,
    ) -> Result<Vec<SourceCheck>, ReadError> {
        let deadline = Instant::now() + time_max;
        let check = |image: ImageReference| async move {
            let mut check = self.check_until(image.clone(), deadline).await?;
            // A parent cache has the image, and keeps it while its own source is silent. That is enough for an eviction
            // here, but does not tell the user what the source has.
            if let Some(tag) = &image.normalized().tag
                && matches!(check.verdict, Verdict::Available | Verdict::Moved)
                && self.sources.client().was_stale(&image.repository, Some(tag))
            {
                check.verdict = Verdict::NoAnswer;
                check.detail = "a cache has answered, but its own source has not confirmed the tag".to_owned();
            }
            Ok(check)
        };
        stream::iter(images).map(check).buffered(AT_ONCE).try_collect().await
    }

    /// Checks an image with its cached platforms and blobs. For a frozen tag, that is the digest at which the tag is frozen. A tag
    /// with a cool-down also needs the digest that it serves.
    ///
    /// # Errors
    /// [`ReadError`] if the state cannot be read.
    pub(crate) async fn check(&self, image: ImageReference) -> Result<SourceCheck, ReadError> {
        self.check_until(image, Instant::now() + CHECK_TIMEOUT).await
    }

    /// Asks whether a pull would get these blobs now: from the source registry, a mirror or a parent.
    ///
    /// # Errors
    /// The source's error for the first blob that nobody has.
    pub(crate) async fn find_anywhere(&self, repository: &Repository, blobs: &[Digest]) -> Result<(), PullError> {
        let find = |blob| self.request(repository, self.sources.find_blob(repository, blob));
        let all = stream::iter(blobs).map(Ok).try_for_each_concurrent(AT_ONCE, find);
        timeout(CHECK_TIMEOUT, all)
            .await
            .unwrap_or_else(|_| Err(too_slow(repository)))
    }

    async fn check_until(&self, image: ImageReference, deadline: Instant) -> Result<SourceCheck, ReadError> {
        let (state, image) = (self.metadata.local(), image.normalized());
        let served = view::served_digest(&state, &image)?;
        let reference = match &served {
            Some(digest) if view::is_frozen(&state, &image)? => ManifestReference::Digest(digest.clone()),
            _ => image.manifest(),
        };
        let parts = Parts::of(&state, &image, served.as_ref())?;
        let answer = timeout_at(deadline, self.ask(&image.repository, &reference, &parts)).await;
        let answer = answer.unwrap_or_else(|_| Err(too_slow(&image.repository)));
        if let Some(note) = self.news(&image, answer.as_ref().err()) {
            self.proposals.propose(Command::NoteOnlyCopy(note));
        }
        let (verdict, detail) = match answer {
            Ok(digest) if reference.tag().is_some() && served.as_ref().is_some_and(|served| *served != digest) => {
                (Verdict::Moved, digest.to_string())
            }
            Ok(digest) => {
                if reference.tag().is_some() {
                    self.confirm(&state, &image, digest)?;
                }
                (Verdict::Available, String::new())
            }
            Err(PullError::NotFound) => (Verdict::Gone, String::new()),
            Err(PullError::Denied(why)) => (Verdict::Refused, why),
            Err(error) => (Verdict::NoAnswer, one_line(&error)),
        };
        let cached = served.map(|digest| completeness::is_complete_in(&state, &image.repository, &digest));
        Ok(SourceCheck {
            image: image.to_string(),
            verdict,
            cached: cached.transpose()?.unwrap_or(false),
            detail,
        })
    }

    /// Returns the digest that the registry has under `reference`, if it also has the parts that pulls need.
    async fn ask(
        &self,
        repository: &Repository,
        reference: &ManifestReference,
        parts: &Parts,
    ) -> Result<Digest, PullError> {
        if !self.sources.allows_head(repository, Urgency::Background) {
            let why = format!("{} limits the rate of requests", repository.host);
            return Err(PullError::RateLimited { why, after: None });
        }
        let answer = self.head_all(repository, reference, parts).await;
        if let Err(PullError::NotFound | PullError::Denied(_)) = &answer {
            let check = self.sources.client().check_api(repository);
            self.request(repository, check.err_into()).await?;
        }
        answer
    }

    async fn head_all(
        &self,
        repository: &Repository,
        reference: &ManifestReference,
        parts: &Parts,
    ) -> Result<Digest, PullError> {
        let sources = &self.sources;
        let head_blob = |blob| self.request(repository, sources.check_blob(repository, blob));
        let head_digest = |digest| self.request(repository, sources.head_digest(repository, digest, TIMEOUT));
        let digest = match reference {
            ManifestReference::Digest(blob) if parts.is_blob => return head_blob(blob).await.map(|()| blob.clone()),
            ManifestReference::Digest(digest) => head_digest(digest).await?.digest,
            ManifestReference::Tag(tag) => {
                let head = sources.head_tag(repository, tag, Urgency::Background, TIMEOUT);
                self.request(repository, head).await?.digest
            }
        };
        let moved_from = parts
            .served
            .as_ref()
            .filter(|served| reference.tag().is_some() && **served != digest);
        let cached = async {
            let manifests = stream::iter(moved_from.into_iter().chain(&parts.platforms)).map(Ok);
            manifests
                .try_for_each_concurrent(AT_ONCE, |part| head_digest(part).map_ok(drop))
                .await?;
            stream::iter(&parts.blobs)
                .map(Ok)
                .try_for_each_concurrent(AT_ONCE, head_blob)
                .await
        };
        match cached.await {
            // Many registries delete the build that a tag has left. That is no loss if pulls get the new one.
            Err(PullError::NotFound | PullError::Denied(_)) if moved_from.is_some() && !parts.has_cool_down => {
                self.check_new_image(repository, &digest, parts).await?;
            }
            result => result?,
        }
        Ok(digest)
    }

    /// Checks that the registry has all layers of a tag's new image, for the platforms that are cached.
    async fn check_new_image(&self, repository: &Repository, root: &Digest, parts: &Parts) -> Result<(), PullError> {
        let (mut next, mut n_parts) = (vec![root.clone()], 0);
        while let Some(digest) = next.pop().filter(|_| n_parts < PARTS_MAX) {
            let raw = self
                .request(repository, self.sources.check_manifest(repository, &digest))
                .await?;
            // Clients may understand a format that the cache does not.
            let references = raw
                .parse()
                .map(|manifest| ManifestReferences::of(&manifest))
                .unwrap_or_default();
            if digest == *root && parts.is_platform_dropped(&references.children) {
                return Err(PullError::NotFound);
            }
            n_parts += references.count() + 1;
            let children = references.children.into_iter().filter(|child| parts.is_needed(child));
            next.extend(children.map(|child| child.digest));
            let required = references.blobs.into_iter().filter(|blob| blob.required);
            let blobs: Vec<Digest> = required.map(|blob| blob.digest).collect();
            let head_blob = |blob| self.request(repository, self.sources.check_blob(repository, blob));
            stream::iter(&blobs)
                .map(Ok)
                .try_for_each_concurrent(AT_ONCE, head_blob)
                .await?;
        }
        Ok(())
    }

    /// Sends one request when its turn has come.
    async fn request<T>(
        &self,
        repository: &Repository,
        request: impl Future<Output = Result<T, PullError>>,
    ) -> Result<T, PullError> {
        let _permit = self.sources.check_permits.acquire().await;
        let silent = |_| PullError::Timeout(format!("{} did not answer in {TIMEOUT:?}", repository.host));
        timeout(TIMEOUT, Box::pin(request)).await.map_err(silent)?
    }

    /// Records what the source registry has just answered to a pull, if that changes whether the cache has the only
    /// copy. That takes further requests, which run in `tasks` so that the pull does not wait for them.
    pub(crate) fn note_answer(&self, image: &ImageReference, error: Option<&PullError>, tasks: &TaskSet) {
        let Some(note) = self.news(image, error) else { return };
        let checks = self.clone();
        tasks.spawn_request(async move {
            if note.reason.is_none() {
                // The registry has the tag, but may still lack its parts. The next pull checks again after an error.
                let (rechecks, key) = (&checks.sources.rechecks, note.image.clone());
                let own = checks.clone();
                let is_lost = |check: SourceCheck| matches!(check.verdict, Verdict::Gone | Verdict::Refused);
                let check = async move { own.check(note.image).await.is_ok_and(is_lost) };
                let pause = |is_lost: &bool| if *is_lost { RECHECK_AFTER } else { Duration::ZERO };
                rechecks.get(key, check, pause).await;
                return;
            }
            let check = checks.sources.client().check_api(&note.image.repository);
            if matches!(timeout(TIMEOUT, check).await, Ok(Ok(()))) {
                checks.proposals.propose(Command::NoteOnlyCopy(note));
            }
        });
    }

    /// Returns the change that an answer of the source registry calls for. Most errors say nothing about the image.
    fn news(&self, image: &ImageReference, error: Option<&PullError>) -> Option<NoteOnlyCopy> {
        let reason = match error {
            None => None,
            Some(PullError::NotFound) => Some(OnlyCopyReason::Gone),
            Some(PullError::Denied(_)) => Some(OnlyCopyReason::Refused),
            Some(_) => return None,
        };
        let is_news = is_news(&self.metadata.local(), image, reason).unwrap_or_else(|error| {
            tracing::error!(error = one_line(&error), "cannot read the replicated state");
            false
        });
        is_news.then(|| NoteOnlyCopy {
            image: image.clone(),
            reason,
        })
    }

    /// Records that the source registry has the served image, if the tag was stale or had a newer image.
    fn confirm(&self, state: &impl Read, image: &ImageReference, digest: Digest) -> Result<(), ReadError> {
        let Some(tag) = &image.tag else { return Ok(()) };
        if let Some(record) = view::tag_by_name(state, &image.repository, tag)?
            && (record.is_stale() || record.candidate.is_some())
        {
            self.proposals.propose(Command::TagChecked(TagChecked {
                repository: image.repository.clone(),
                tag: tag.clone(),
                at_ms: now_ms(),
                check: TagCheck::Confirmed {
                    digest,
                    upstream_etag: record.upstream_etag.clone().filter(|_| !record.is_from_mirror()),
                },
            }));
        }
        Ok(())
    }
}

fn too_slow(repository: &Repository) -> PullError {
    PullError::Timeout(format!(
        "{} is too slow to answer for all layers in time",
        repository.host
    ))
}

fn is_news(state: &impl Read, image: &ImageReference, reason: Option<OnlyCopyReason>) -> Result<bool, ReadError> {
    Ok(view::only_copy(state, image)?.map(|known| known.reason) != reason
        && view::is_image(state, image)?
        && view::feature_level(state)? >= FeatureLevel::TAG_RULES)
}
