//! Asks source registries whether they still provide images, and records of which images the cache has the only copy.
//!
//! A check here sends one `HEAD` request for the image and one for each of its cached platforms, and another request to
//! tell a refusal from an outage. It fetches nothing and moves no tag, so it cannot change what pods get.

use std::sync::Arc;
use std::time::Duration;

use daemon::runtime::one_line;
use daemon::task::TaskSet;
use futures::{StreamExt, TryStreamExt, stream};
use meta::view::completeness;
use meta::{Command, FeatureLevel, NoteOnlyCopy, OnlyCopyReason, Read, ReadError, TagCheck, TagChecked, view};
use oci::{Digest, ImageReference, ManifestReference, Repository};
use proto::report::{SourceCheck, Verdict};
use raft::MetaHandle;
use tokio::time::timeout;

use crate::clock::now_ms;
use crate::error::PullError;
use crate::proposals::Proposals;
use crate::request::Urgency;
use crate::sources::Sources;

/// Maximum number of images in one call, which then ends within the half minute that a command waits.
pub(crate) const IMAGES_MAX: usize = 32;
/// Number of concurrent requests. Registries count requests per second too.
pub(crate) const AT_ONCE: usize = 8;
/// Maximum number of platforms of one image that are checked.
const PLATFORMS_MAX: usize = 16;
/// Timeout of the check of one image.
const TIMEOUT: Duration = Duration::from_secs(6);

/// Checks images at their source registries. Cheap to clone.
#[derive(Clone)]
pub(crate) struct SourceChecks {
    pub metadata: MetaHandle,
    pub sources: Arc<Sources>,
    pub proposals: Proposals,
}

impl SourceChecks {
    /// Checks images, and returns the results in the same order.
    ///
    /// # Errors
    /// [`ReadError`] if the state cannot be read.
    pub(crate) async fn check_all(&self, images: Vec<ImageReference>) -> Result<Vec<SourceCheck>, ReadError> {
        let checks = stream::iter(images).map(|image| self.check(image));
        checks.buffered(AT_ONCE).try_collect().await
    }

    /// Checks an image with its cached platforms. For a frozen tag, that is the digest at which the tag is frozen. A tag
    /// with a cool-down also needs the digest that it serves.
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
        let answer = timeout(TIMEOUT, self.ask(&image.repository, &reference, &parts)).await;
        let silent = || PullError::Timeout(format!("{} did not answer in {TIMEOUT:?}", image.repository.host));
        let answer = answer.unwrap_or_else(|_| Err(silent()));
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
            self.sources.client().check_api(repository).await?;
        }
        answer
    }

    async fn head_all(
        &self,
        repository: &Repository,
        reference: &ManifestReference,
        parts: &Parts,
    ) -> Result<Digest, PullError> {
        let digest = match reference {
            ManifestReference::Digest(blob) if parts.is_blob => {
                self.sources.client().head_blob(repository, blob).await?;
                return Ok(blob.clone());
            }
            ManifestReference::Digest(digest) => self.sources.head_digest(repository, digest, TIMEOUT).await?.digest,
            ManifestReference::Tag(tag) => {
                self.sources
                    .head_tag(repository, tag, Urgency::Background, TIMEOUT)
                    .await?
                    .digest
            }
        };
        let moved_from = parts
            .served
            .as_ref()
            .filter(|served| reference.tag().is_some() && **served != digest);
        if moved_from.is_none() || parts.has_cool_down {
            for part in moved_from.into_iter().chain(&parts.platforms) {
                self.sources.head_digest(repository, part, TIMEOUT).await?;
            }
        }
        Ok(digest)
    }

    /// Records what the source registry has just answered to a pull, if that changes whether the cache has the only
    /// copy. That takes further requests, which run in `tasks` so that the pull does not wait for them.
    pub(crate) fn note_answer(&self, image: &ImageReference, error: Option<&PullError>, tasks: &TaskSet) {
        let Some(note) = self.news(image, error) else { return };
        let checks = self.clone();
        tasks.spawn_request(async move {
            if note.reason.is_none() {
                // The registry has the tag, but may still lack its platforms. The next pull checks again after an error.
                checks.check(note.image).await.ok();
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

/// What a registry must have, besides the name of an image.
#[derive(Default)]
struct Parts {
    served: Option<Digest>,
    /// The manifests below the served index that are cached.
    platforms: Vec<Digest>,
    has_cool_down: bool,
    /// Whether the image is a blob that no manifest names.
    is_blob: bool,
}

impl Parts {
    fn of(state: &impl Read, image: &ImageReference, served: Option<&Digest>) -> Result<Self, ReadError> {
        let Some(served) = served else {
            return Ok(Self::default());
        };
        let manifest = view::manifest(state, served)?;
        let requested = |record| completeness::requested_children_in(state, &image.repository, record);
        let mut platforms = manifest.as_ref().map(requested).transpose()?.unwrap_or_default();
        platforms.truncate(PLATFORMS_MAX);
        let settings = image
            .tag
            .as_ref()
            .map(|tag| view::tag_settings(state, &image.repository, tag));
        Ok(Self {
            served: Some(served.clone()),
            platforms,
            has_cool_down: settings
                .transpose()?
                .is_some_and(|tag| tag.cool_down_s.is_some_and(|seconds| seconds > 0)),
            is_blob: manifest.is_none() && view::is_lone_blob(state, served)?,
        })
    }
}

fn is_news(state: &impl Read, image: &ImageReference, reason: Option<OnlyCopyReason>) -> Result<bool, ReadError> {
    Ok(view::only_copy(state, image)?.map(|known| known.reason) != reason
        && view::is_image(state, image)?
        && view::feature_level(state)? >= FeatureLevel::TAG_RULES)
}
