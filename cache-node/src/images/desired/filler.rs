//! Caches desired images: resolves unknown tags, fetches missing manifests, and leaves the blobs to completion.
//!
//! Only missing content is requested from a source. A failed image is retried with exponential backoff.

mod attempts;
mod step;

use std::sync::Arc;
use std::time::Duration;

use daemon::runtime::one_line;
use daemon::task::TaskSet;
use distribution::Source;
use meta::{Command, DesiredRecord, NoteDesired};
use oci::{Digest, ImageReference, ManifestReference, RawManifest, Repository};
use proto::reason::Reason;
use proto::shortage::NO_SPACE;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

use self::attempts::{Attempts, FAILURES_BEFORE, ImageProgress};
use self::step::{Step, next_step};
use super::assess::{Assessment, ResolvedReference};
use crate::error::PullError;
use crate::peers::Ordinal;
use crate::proposals::Proposals;
use crate::pull::blobs::Blobs;
use crate::pull::completion_queue::CompletionQueue;
use crate::pull::manifests::Manifests;
use crate::pull::tags::Tags;
use crate::request::RequestScope;
use crate::sources::Sources;

/// Maximum number of images that one node works on concurrently. It is low because clients have priority.
const CONCURRENT_MAX: usize = 8;
/// Timeout of an attempt. It is shorter than a client's timeout, so that a hung registry cannot occupy one of the few
/// permits for long.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(90);
/// Timeout for checking whether a source has a blob or a tag.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest error message that is recorded.
const ERROR_CHARS_MAX: usize = 250;

/// Dependencies of the filler.
pub(crate) struct FillerParts {
    pub tags: Arc<Tags>,
    pub manifests: Arc<Manifests>,
    pub completion: CompletionQueue,
    pub blobs: Arc<Blobs>,
    pub sources: Arc<Sources>,
    pub proposals: Proposals,
    pub tasks: TaskSet,
}

/// Caches the desired images that this node owns. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Filler {
    inner: Arc<Inner>,
}

struct Inner {
    parts: FillerParts,
    permits: Arc<Semaphore>,
    attempts: Attempts,
}

impl Filler {
    pub(crate) fn new(parts: FillerParts) -> Self {
        let inner = Inner {
            parts,
            permits: Arc::new(Semaphore::new(CONCURRENT_MAX)),
            attempts: Attempts::default(),
        };
        Self { inner: Arc::new(inner) }
    }

    /// Starts the next step for an image that this node owns, unless a step is running or the image is backing off
    /// after a failure.
    ///
    /// `access` is a fingerprint of the read permissions. When it changes, a failed image is retried immediately.
    pub(super) fn update(
        &self,
        reference: &ImageReference,
        record: &DesiredRecord,
        resolved: &ResolvedReference,
        assessment: &Assessment,
        access: u64,
    ) {
        let step = next_step(resolved, assessment);
        if step == Step::Done {
            self.finish(reference, record);
            return;
        }
        let progress = ImageProgress {
            earlier_failures: record.error.as_ref().map_or(0, |_| FAILURES_BEFORE),
            missing_blobs: assessment.missing_blobs().count(),
            access,
        };
        self.start(
            reference,
            step,
            progress,
            (record.error.clone(), resolved.target.clone()),
        );
    }

    /// Asks the source registry to confirm a cached tag whose digest came from a mirror. Uses the same backoff as the
    /// other steps.
    pub(super) fn confirm(&self, reference: &ImageReference, access: u64) {
        let progress = ImageProgress {
            earlier_failures: 0,
            missing_blobs: 0,
            access,
        };
        self.start(reference, Step::ConfirmTag, progress, (None, None));
    }

    fn start(
        &self,
        reference: &ImageReference,
        step: Step,
        progress: ImageProgress,
        (recorded_error, target): (Option<String>, Option<Digest>),
    ) {
        if !self.inner.attempts.begin(reference, progress, Instant::now()) {
            return;
        }
        let Ok(permit) = Arc::clone(&self.inner.permits).try_acquire_owned() else {
            self.inner.attempts.end(reference, None);
            return;
        };
        let (inner, reference) = (Arc::clone(&self.inner), reference.clone());
        self.inner.parts.tasks.spawn_request(async move {
            let (_permit, began_at) = (permit, Instant::now());
            let result = timeout(ATTEMPT_TIMEOUT, inner.run(&reference, target.as_ref(), &step)).await;
            let result = result.unwrap_or_else(|_| {
                let host = &reference.repository.host;
                Err(PullError::Timeout(format!(
                    "{host} did not answer in {ATTEMPT_TIMEOUT:?}"
                )))
            });
            // A failure that is probably due to a limit of the registry is not recorded as an error of the image.
            let (sources, repository) = (&inner.parts.sources, &reference.repository);
            let is_over_limit = match result {
                Err(PullError::Unavailable { .. }) => sources.gate_for(repository, None).has_learned_since(began_at),
                Err(PullError::Timeout(_)) => sources.holds_work_back(repository),
                _ => false,
            };
            if step != Step::ConfirmTag && !is_over_limit {
                inner.record_error(&reference, recorded_error.as_deref(), result.as_ref().err());
            }
            inner.attempts.end(&reference, Some(result.is_ok()));
        });
    }

    /// Forgets an image that is no longer desired.
    pub(super) fn remove(&self, reference: &ImageReference) {
        self.inner.attempts.remove(reference);
    }

    fn finish(&self, reference: &ImageReference, record: &DesiredRecord) {
        self.inner.attempts.forget(reference);
        if record.completed_at_ms.is_none() || record.error.is_some() {
            self.inner.parts.proposals.propose(Command::NoteDesired(NoteDesired {
                reference: reference.clone(),
                complete: true,
                error: None,
            }));
        }
    }
}

impl Inner {
    /// Runs one step for an image.
    async fn run(&self, reference: &ImageReference, target: Option<&Digest>, step: &Step) -> Result<(), PullError> {
        let repository = &reference.repository;
        match step {
            Step::Done => Ok(()),
            Step::ResolveTag => match reference.manifest() {
                ManifestReference::Tag(tag) => {
                    let answer = self
                        .parts
                        .tags
                        .by_tag(repository, &tag, RequestScope::background())
                        .await?;
                    self.check_format(&answer.raw)
                }
                ManifestReference::Digest(_) => Ok(()),
            },
            Step::ConfirmTag => {
                let ManifestReference::Tag(tag) = reference.manifest() else {
                    return Ok(());
                };
                // Use a short timeout, so that a hanging source does not hold a permit that an uncached image needs.
                let checked = timeout(CHECK_TIMEOUT, self.parts.tags.refresh(repository, &tag, false)).await;
                checked.map_err(|elapsed| PullError::Timeout(elapsed.to_string()))?
            }
            Step::FetchManifests(digests) => {
                // Continue after an error, so that one missing manifest does not block the others.
                let mut result = Ok(());
                for digest in digests {
                    result = result.and(self.fetch_manifest(reference, digest).await);
                }
                result
            }
            Step::CompleteImage {
                manifests,
                missing_blob,
            } => {
                for digest in manifests {
                    self.parts.completion.complete(repository, digest);
                }
                if let (ManifestReference::Tag(tag), Some(target)) = (reference.manifest(), target) {
                    self.parts.completion.promote_when_complete(repository, &tag, target);
                }
                match missing_blob.as_ref().filter(|_| self.attempts.is_stuck(reference)) {
                    Some((blob, bytes)) => self.check_blob(repository, blob, *bytes).await,
                    None => Ok(()),
                }
            }
        }
    }

    async fn fetch_manifest(&self, reference: &ImageReference, digest: &Digest) -> Result<(), PullError> {
        let (repository, manifests) = (&reference.repository, &self.parts.manifests);
        let manifest = manifests
            .by_digest(repository, digest, RequestScope::background())
            .await;
        let manifest = if reference.digest.as_ref() == Some(digest) {
            manifest?
        } else {
            manifest.map_err(|error| missing_part_error(error, repository, digest))?
        };
        self.check_format(&manifest.raw)?;
        // The node that fetched the manifest may have had no quorum to record it, so propose the record again. Skip
        // that for a manifest that was found locally while there is no quorum: its proposal is already queued.
        if manifest.source != Source::Local || self.parts.proposals.has_quorum() {
            manifests.store(repository, &manifest.raw, None);
        }
        Ok(())
    }

    /// Returns an error if the owner of a missing blob has no space for it, or if the source does not have it.
    async fn check_blob(&self, repository: &Repository, blob: &Digest, bytes: u64) -> Result<(), PullError> {
        if let Some(node) = self.parts.blobs.owner_without_space(repository, blob, bytes).await {
            return Err(PullError::unavailable(no_space(bytes, node)));
        }
        let head = self.parts.sources.head_blob(repository, blob, CHECK_TIMEOUT).await;
        head.map(|_| ())
            .map_err(|error| missing_part_error(error, repository, blob))
    }

    /// Rejects manifests that cannot be recorded, as they would be fetched endlessly.
    fn check_format(&self, manifest: &RawManifest) -> Result<(), PullError> {
        let checked = self.parts.manifests.check_storable(manifest);
        checked.map_err(|why| PullError::unavailable(why.to_string()))
    }

    /// Records why an image cannot be cached, or clears the error, if that differs from `recorded`.
    fn record_error(&self, reference: &ImageReference, recorded: Option<&str>, error: Option<&PullError>) {
        let text = |error: &PullError| match error {
            PullError::NotFound => format!("{} has no such image: {error}", reference.repository.host),
            other => one_line(other),
        };
        let error = error.map(|error| text(error).chars().take(ERROR_CHARS_MAX).collect::<String>());
        if error.as_deref() == recorded {
            return;
        }
        self.parts.proposals.propose(Command::NoteDesired(NoteDesired {
            reference: reference.clone(),
            complete: false,
            error,
        }));
    }
}

/// Replaces a "not found" for a manifest or blob of an image: the source has the image, but not this part.
fn missing_part_error(error: PullError, repository: &Repository, part: &Digest) -> PullError {
    match error {
        PullError::NotFound => {
            let host = &repository.host;
            PullError::unavailable(format!("{host} no longer has {part}, a part of this image"))
        }
        other => other,
    }
}

/// Explains why a blob is not fetched.
fn no_space(bytes: u64, node: Ordinal) -> String {
    format!(
        "{NO_SPACE} of {bytes} bytes on node-{node} {}; if that lasts, see docs/runbooks/disk-full.md",
        Reason::NoSpace
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lack_of_space_is_reported_with_its_code_and_in_the_words_of_version_0_3_0() {
        assert!(no_space(9, 1).starts_with("no space for a layer of 9 bytes on node-1 [NoSpace];"));
    }
}
