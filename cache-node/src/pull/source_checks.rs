//! Asks source registries whether they still provide images, and records which images are *only copies*: cached images
//! that their registry no longer has, or denies access to.
//!
//! A check here sends one `HEAD` request for the image and one for each of its cached platforms and blobs, and another
//! request to tell a refusal from an outage. It stores nothing and moves no tag, so it cannot change what pods get.

mod parts;

use std::sync::Arc;
use std::time::Duration;

use daemon::runtime::one_line;
use daemon::task::TaskSet;
use futures::future::try_join_all;
use futures::{StreamExt, TryFutureExt, TryStreamExt, stream};
use meta::view::completeness;
use meta::{
    Command, FeatureLevel, ManifestReferences, NoteOnlyCopy, OnlyCopyReason, Read, ReadError, TagCheck, TagChecked,
    view,
};
use oci::{Digest, ImageReference, ManifestReference, Repository};
use proto::reason::Reason;
use proto::report::{SourceCheck, Verdict};
use raft::MetaHandle;
use tokio::time::{Instant, timeout, timeout_at};
use upstream::Work;

use self::parts::{PARTS_MAX, Parts};
use crate::clock::now_ms;
use crate::error::PullError;
use crate::proposals::Proposals;
use crate::sources::{CHECK_URGENCY, Sources};

/// Maximum number of images in one call.
pub(crate) const IMAGES_MAX: usize = 32;
/// Timeout of one call. It is below the 30 s for which a `kuik` command waits for the response.
const CALL_TIMEOUT: Duration = Duration::from_secs(25);
/// How long the result of a check that has outlasted its call is kept for the command's next call.
const KEPT_FOR_NEXT_CALL: Duration = Duration::from_secs(3);
/// Number of concurrent checks, and of concurrent requests of one check. More would only wait for their turn.
pub(crate) const AT_ONCE: usize = 8;
/// Timeout of one request.
const TIMEOUT: Duration = Duration::from_secs(6);
/// Timeout of all requests for one image: enough for hundreds of layers at a registry with a low rate limit.
const CHECK_TIMEOUT: Duration = Duration::from_mins(30);
/// Pause between the checks that pulls start, for a tag that resolves although its registry has lost a part of it.
const RECHECK_AFTER: Duration = Duration::from_mins(1);

/// Checks images at their source registries. Cheap to clone.
#[derive(Clone)]
pub(crate) struct SourceChecks {
    pub metadata: MetaHandle,
    pub sources: Arc<Sources>,
    pub proposals: Proposals,
    /// Says who waits for these checks, which decides how fast they send their requests.
    pub work: Work,
}

impl SourceChecks {
    /// Returns the same checks for work that nobody waits for.
    pub(crate) fn as_routine(&self) -> Self {
        Self {
            work: Work::Routine,
            ..self.clone()
        }
    }

    /// Checks images for a user, and returns the results in the same order. A check that outlasts this call has no answer
    /// and [`Reason::StillChecking`]. It continues, and the next call for its image joins it.
    ///
    /// # Errors
    /// [`PullError::Internal`] if the state cannot be read.
    pub(crate) async fn check_for_user(&self, images: Vec<ImageReference>) -> Result<Vec<SourceCheck>, PullError> {
        let deadline = Instant::now() + CALL_TIMEOUT;
        let check = |image: ImageReference| async move {
            let (own, own_image) = (self.clone(), image.clone());
            let check = async move {
                let check = own.check_at_origin(own_image).await;
                (
                    check.map_err(|error| PullError::unreadable_state(&error)),
                    Instant::now() >= deadline,
                )
            };
            let kept_for = |(_, is_late): &(_, bool)| if *is_late { KEPT_FOR_NEXT_CALL } else { Duration::ZERO };
            match timeout_at(deadline, self.sources.checks.get(image.clone(), check, kept_for)).await {
                Ok(Some((check, _))) => check,
                Ok(None) => Err(PullError::Internal("a check ended without a result".into())),
                Err(_) => Ok(SourceCheck {
                    image: image.normalized().to_string(),
                    verdict: Verdict::NoAnswer,
                    cached: false,
                    detail: format!(
                        "{} has not answered for all layers yet {}",
                        image.repository.host,
                        Reason::StillChecking
                    ),
                }),
            }
        };
        try_join_all(images.into_iter().map(check)).await
    }

    /// Checks an image, but does not take a parent cache's word for it. A parent cache keeps serving an image while its
    /// own source is down. That is enough to allow an eviction here, but does not tell the user what the source has.
    async fn check_at_origin(&self, image: ImageReference) -> Result<SourceCheck, ReadError> {
        let mut check = self.check(image.clone()).await?;
        if let Some(tag) = &image.normalized().tag
            && matches!(check.verdict, Verdict::Available | Verdict::Moved)
            && self.sources.client().was_stale(&image.repository, Some(tag))
        {
            check.verdict = Verdict::NoAnswer;
            check.detail = "a cache has answered, but its own source has not confirmed the tag".to_owned();
        }
        Ok(check)
    }

    /// Asks whether a pull would get these blobs now: from the source registry, a mirror or a parent.
    ///
    /// # Errors
    /// The source's error for the first blob that nobody has.
    pub(crate) async fn find_anywhere(&self, repository: &Repository, blobs: &[Digest]) -> Result<(), PullError> {
        let find = |blob| async move {
            let _pass = self
                .sources
                .gate_for(repository, Some(blob))
                .enter(self.work, None)
                .await;
            within_timeout(repository, self.sources.find_blob(repository, blob)).await
        };
        let all = stream::iter(blobs).map(Ok).try_for_each_concurrent(AT_ONCE, find);
        timeout(CHECK_TIMEOUT, all)
            .await
            .unwrap_or_else(|_| Err(too_slow(repository)))
    }

    /// Downloads the manifest that `image` serves, so that the registry records a pull. Harbor, for example, can delete
    /// images that nobody has pulled for some days, and does not count a `HEAD` request as a pull. A registry with a
    /// quota of pulls gets no request.
    ///
    /// # Errors
    /// [`ReadError`] if the state cannot be read.
    pub(crate) async fn renew_last_pull(&self, image: &ImageReference) -> Result<(), ReadError> {
        let repository = &image.repository;
        let has_quota = repository.host.is_docker_hub() || self.sources.client().budget(repository).limit().is_some();
        let served = view::served_digest(&self.metadata.local(), image)?;
        if let Some(digest) = served
            && !has_quota
            && let Err(error) = self
                .request(repository, || self.sources.check_manifest(repository, &digest))
                .await
        {
            tracing::debug!(%image, error = one_line(&error), "date of the last pull not renewed");
        }
        Ok(())
    }

    /// Checks that the registry has an image with its cached platforms and blobs. For a frozen tag, the image is the
    /// digest at which the tag is frozen. For a tag with a cool-down, the registry must also have the digest that the
    /// tag still serves.
    ///
    /// # Errors
    /// [`ReadError`] if the state cannot be read.
    pub(crate) async fn check(&self, image: ImageReference) -> Result<SourceCheck, ReadError> {
        let (state, image) = (self.metadata.local(), image.normalized());
        let served = view::served_digest(&state, &image)?;
        let reference = match &served {
            Some(digest) if view::is_frozen(&state, &image)? => ManifestReference::Digest(digest.clone()),
            _ => image.manifest(),
        };
        let parts = Parts::of(&state, &image, served.as_ref())?;
        let answer = timeout(CHECK_TIMEOUT, self.ask(&image.repository, &reference, &parts)).await;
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
        let answer = self.head_all(repository, reference, parts).await;
        if let Err(PullError::NotFound | PullError::Denied(_)) = &answer {
            let check = || self.sources.client().check_api(repository).err_into();
            self.request(repository, check).await?;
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
        let head_blob = |blob| self.request(repository, move || sources.check_blob(repository, blob));
        let head_digest = |digest| self.request(repository, move || sources.head_digest(repository, digest, TIMEOUT));
        let digest = match reference {
            ManifestReference::Digest(blob) if parts.is_blob => return head_blob(blob).await.map(|()| blob.clone()),
            ManifestReference::Digest(digest) => head_digest(digest).await?.digest,
            ManifestReference::Tag(tag) => {
                let head = || sources.head_tag(repository, tag, CHECK_URGENCY, TIMEOUT);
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
            // Many registries delete the old image once a tag has moved. That is no loss if pulls can get the new
            // image.
            Err(PullError::NotFound | PullError::Denied(_)) if moved_from.is_some() && !parts.has_cool_down => {
                self.check_new_image(repository, &digest, parts).await?;
            }
            result => result?,
        }
        Ok(digest)
    }

    /// Checks that pulls could get a tag's new image: it is not recalled, and the registry has all its layers, for the
    /// platforms that are cached.
    async fn check_new_image(&self, repository: &Repository, root: &Digest, parts: &Parts) -> Result<(), PullError> {
        let (mut next, mut n_parts) = (vec![root.clone()], 0);
        while let Some(digest) = next.pop().filter(|_| n_parts < PARTS_MAX) {
            let recall = view::recall(&self.metadata.local(), &digest);
            if recall.map_err(|error| PullError::unreadable_state(&error))?.is_some() {
                return Err(PullError::NotFound);
            }
            let raw = self
                .request(repository, || self.sources.check_manifest(repository, &digest))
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
            let head_blob = |blob| self.request(repository, move || self.sources.check_blob(repository, blob));
            stream::iter(&blobs)
                .map(Ok)
                .try_for_each_concurrent(AT_ONCE, head_blob)
                .await?;
        }
        Ok(())
    }

    /// Sends one request when its turn has come.
    async fn request<T, F>(&self, repository: &Repository, request: impl Fn() -> F) -> Result<T, PullError>
    where
        F: Future<Output = Result<T, PullError>>,
    {
        let request = || within_timeout(repository, request());
        self.sources.send_in_turn(repository, self.work, request).await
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

    /// Returns the change to the image's record as an only copy that follows from an answer of the source registry, if
    /// any. Most errors say nothing about the image.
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

async fn within_timeout<T>(
    repository: &Repository,
    request: impl Future<Output = Result<T, PullError>>,
) -> Result<T, PullError> {
    let silent = |_| PullError::Timeout(format!("{} did not answer in {TIMEOUT:?}", repository.host));
    timeout(TIMEOUT, Box::pin(request)).await.map_err(silent)?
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
        && (reason.is_none() || view::recall_of_image(state, image)?.is_none())
        && view::feature_level(state)? >= FeatureLevel::TAG_RULES)
}
