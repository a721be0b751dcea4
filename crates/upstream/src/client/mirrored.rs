//! Requests that go to the mirrors of a source registry if the source fails, hangs or limits the rate (ADR 37).
//!
//! Guarantees:
//! - The source is requested as it would be without mirrors, and its request continues while they are tried. Only a
//!   background request skips a source that has asked for a pause.
//! - Every error is the source's. [`refusals`] says when mirrors are asked after its "not found" or its denial.
//! - Content from a mirror comes with the source's failure, so that no caller takes it for an answer of the source.
//!
//! A [`parent`] cache is also asked before the source. [`RegistryClient`] itself never uses a mirror.

mod blob;
mod mirrors;
mod parent;
mod refusals;
mod wrong_blobs;

use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{Either, select};
use oci::{Digest, Endpoint, ManifestReference, RawManifest, Repository};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::retry::Verdict;
use super::{BlobHead, ManifestHead, RegistryClient, target};
use crate::config::{ParentAccess, Timeouts};
use crate::error::{Phase, Target, UpstreamError};
use mirrors::Mirrors;
pub use parent::ParentReport;
pub(super) use parent::ParentState;
pub(super) use wrong_blobs::WrongBlobs;

/// How long a registry may be silent before the next one is tried too. A healthy registry responds sooner, and a
/// container runtime with a next host waits for three seconds.
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// How long a source that has not failed before may be silent about a tag. A mirror may have another image under the
/// tag, so it must not overtake a source that is only slow, or that has lost a DNS query.
const TAG_SILENCE_MAX: Duration = Duration::from_secs(10);

/// Decides what may be requested from mirrors, and counts the requests.
pub trait MirrorPolicy: fmt::Debug + Send + Sync {
    /// Returns true if mirrors may learn the name of `repository`, and may deliver `digest` for it; `None` stands for a
    /// tag. Called before each request to a source that has mirrors, so it must not wait.
    fn allows(&self, repository: &Repository, digest: Option<&Digest>) -> bool;

    /// Returns true if `repository` is known to be public, so that its refusal may be an outage. It must not wait.
    fn is_public(&self, _repository: &Repository) -> bool {
        false
    }

    /// Like [`MirrorPolicy::allows`], for a parent cache. `None` if it must not be asked.
    fn parent_access(&self, _repository: &Repository, _digest: Option<&Digest>) -> Option<ParentAccess> {
        None
    }

    /// Called when a request to a mirror has ended.
    fn count(&self, outcome: MirrorOutcome);
}

/// How a request to a mirror ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MirrorOutcome {
    /// The mirror has the content.
    Found,
    /// The mirror does not have it.
    Missing,
    /// The mirror failed, denied access or sent wrong bytes.
    Failed,
}

impl MirrorOutcome {
    /// Every outcome.
    pub const ALL: [Self; 3] = [Self::Found, Self::Missing, Self::Failed];

    /// Returns its label value in metrics.
    pub fn label(self) -> &'static str {
        match self {
            Self::Found => "found",
            Self::Missing => "missing",
            Self::Failed => "failed",
        }
    }
}

/// Content from a source registry or from one of its mirrors.
#[derive(Clone, Debug)]
pub struct Fetched<T> {
    pub content: T,
    /// The failure of the source that caused a mirror to be used; `None` if the content is from the source.
    pub source_failure: Option<UpstreamError>,
}

impl<T> Fetched<T> {
    /// Wraps an answer of the source itself.
    pub fn from_source(content: T) -> Self {
        let source_failure = None;
        Self {
            content,
            source_failure,
        }
    }

    /// Returns true if the source did not answer, and a mirror did.
    pub fn is_from_mirror(&self) -> bool {
        self.source_failure.is_some()
    }
}

/// A client for source registries and their mirrors. Cheap to clone.
#[derive(Clone, Debug)]
pub struct MirroredClient {
    source: RegistryClient,
    policy: Arc<dyn MirrorPolicy>,
    reach: Reach,
}

/// The registries that get requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reach {
    All,
    Source,
    /// All, except those that have asked for a pause.
    NotLimitedSource,
}

impl RegistryClient {
    /// Returns a client that also uses mirrors, as far as `policy` allows.
    pub fn with_mirrors(&self, policy: Arc<dyn MirrorPolicy>) -> MirroredClient {
        MirroredClient {
            source: self.clone(),
            policy,
            reach: Reach::All,
        }
    }
}

impl MirroredClient {
    /// Returns the client for a request that only the source may answer.
    pub fn without_mirrors(self) -> Self {
        Self {
            reach: Reach::Source,
            ..self
        }
    }

    /// Returns the client for background requests, which leave out a source or a mirror that has asked for a pause.
    pub fn in_background(self) -> Self {
        Self {
            reach: Reach::NotLimitedSource,
            ..self
        }
    }

    /// Returns true if a mirror may be asked for `digest`, or for a tag of `repository`.
    pub fn has_mirrors(&self, repository: &Repository, digest: Option<&Digest>) -> bool {
        !Mirrors::of(self, repository, digest).is_empty()
    }

    /// Asks all mirrors at once whether they have a public manifest. Sends nothing to the source.
    pub async fn is_at_mirror(&self, repository: &Repository, reference: &ManifestReference) -> bool {
        if !self.policy.allows(repository, reference.digest()) {
            return false;
        }
        let mut mirrors = Mirrors::of(self, repository, reference.digest());
        if reference.tag().is_some() {
            mirrors.keep_only_of_registry();
        }
        let head = |client: RegistryClient, at| async move { client.head_manifest(&at, reference).await };
        mirrors.any(head).await
    }

    /// Like [`RegistryClient::head_manifest`]. A mirror's answer includes the manifest.
    ///
    /// # Errors
    /// The source's [`UpstreamError`].
    pub async fn head_manifest(
        &self,
        repository: &Repository,
        reference: &ManifestReference,
    ) -> Result<Fetched<ManifestHead>, UpstreamError> {
        let mut mirrors = Mirrors::of(self, repository, reference.digest());
        let head = |client: RegistryClient| async move { client.head_manifest(repository, reference).await };
        let get = |client: RegistryClient, at| async move {
            let manifest = client.get_manifest(&at, reference).await?;
            Ok(ManifestHead::of(manifest, None))
        };
        let endpoint = manifest_endpoint(repository, reference);
        self.request(repository, endpoint, head, &mut mirrors, get).await
    }

    /// Like [`RegistryClient::get_manifest`].
    ///
    /// # Errors
    /// The source's [`UpstreamError`].
    pub async fn get_manifest(
        &self,
        repository: &Repository,
        reference: &ManifestReference,
    ) -> Result<Fetched<RawManifest>, UpstreamError> {
        let mut mirrors = Mirrors::of(self, repository, reference.digest());
        let get = |client: RegistryClient, at| async move { client.get_manifest(&at, reference).await };
        let at_source = |client| get(client, repository.clone());
        let endpoint = manifest_endpoint(repository, reference);
        self.request(repository, endpoint, at_source, &mut mirrors, get).await
    }

    /// Like [`RegistryClient::head_blob`].
    ///
    /// # Errors
    /// The source's [`UpstreamError`].
    pub async fn head_blob(&self, repository: &Repository, digest: &Digest) -> Result<BlobHead, UpstreamError> {
        let mut mirrors = Mirrors::of(self, repository, Some(digest));
        let head = |client: RegistryClient, at| async move { client.head_blob(&at, digest).await };
        let at_source = |client| head(client, repository.clone());
        let endpoint = blob_endpoint(repository, digest);
        let fetched = self
            .request(repository, endpoint, at_source, &mut mirrors, head)
            .await?;
        Ok(fetched.content)
    }

    /// Returns [`SILENCE_MAX`], or less if the configured timeout is short.
    fn silence_max(&self) -> Duration {
        SILENCE_MAX.min(self.source.timeouts.headers / 2)
    }

    /// Sends a request to the source, and to `mirrors` as soon as the source has failed or is silent.
    async fn request<T, S, M>(
        &self,
        repository: &Repository,
        endpoint: Endpoint,
        at_source: impl Fn(RegistryClient) -> S,
        mirrors: &mut Mirrors,
        at_mirror: impl Fn(RegistryClient, Repository) -> M,
    ) -> Result<Fetched<T>, UpstreamError>
    where
        S: Future<Output = Result<T, UpstreamError>>,
        M: Future<Output = Result<T, UpstreamError>>,
    {
        // Boxed, since a request's future is large and callers store this one within their own.
        let at_source = |client| Box::pin(at_source(client));
        if mirrors.is_empty() {
            return at_source(self.source.clone()).await.map(Fetched::from_source);
        }
        let (target, started) = (target(repository, &endpoint), Instant::now());
        let is_tag = matches!(&endpoint, Endpoint::Manifest { reference, .. } if reference.tag().is_some());
        let delay = if is_tag && self.source.last_failure(repository).is_none() {
            TAG_SILENCE_MAX.min(self.source.timeouts.headers / 2)
        } else {
            self.silence_max()
        };
        // A mirror of a prefix, to which a repository has moved, may have a much older image under the tag. So it is
        // asked only if the source refuses the tag, not if the source merely fails.
        if is_tag {
            mirrors.keep_only_of_registry();
        }
        let (failed, mut failure) = watch::channel(None);
        let from_source = self.ask_source(repository, &target, at_source, &failed);
        let from_mirror = async {
            // The delay ends early if the source fails.
            timeout(delay, failure.changed()).await.ok();
            let content = Box::pin(mirrors.first(&target, &at_mirror)).await?;
            let failure = failure.borrow().clone();
            let failure = failure.unwrap_or_else(|| silence(&target, Phase::Headers, started));
            self.source.note(repository, &failure);
            let source_failure = Some(failure);
            Some(Fetched {
                content,
                source_failure,
            })
        };
        let raced = match select(pin!(from_source), pin!(from_mirror)).await {
            Either::Left((Err(error), from_mirror)) if !is_answer(&error) => {
                failed.send_replace(Some(error.clone()));
                from_mirror.await.ok_or(error)
            }
            Either::Left((answer, _)) => answer.map(Fetched::from_source),
            Either::Right((Some(fetched), _)) => Ok(fetched),
            Either::Right((None, from_source)) => from_source.await.map(Fetched::from_source),
        };
        let refusal = match raced {
            Err(error) if is_answer(&error) => error,
            other => return other,
        };
        if is_tag {
            *mirrors = Mirrors::of(self, repository, None);
        }
        let Some(failure) = Box::pin(self.choose_after_refusal(repository, &refusal, mirrors)).await else {
            return Err(refusal);
        };
        let content = Box::pin(mirrors.first(&target, &at_mirror)).await.ok_or(refusal)?;
        self.source.note(repository, &failure);
        Ok(Fetched {
            content,
            source_failure: Some(failure),
        })
    }

    /// Sends a request to the source. Reports a rate limit to `failed` before it waits for the limit to end.
    async fn ask_source<T, S>(
        &self,
        repository: &Repository,
        target: &Target,
        request: impl Fn(RegistryClient) -> S,
        failed: &watch::Sender<Option<UpstreamError>>,
    ) -> Result<T, UpstreamError>
    where
        S: Future<Output = Result<T, UpstreamError>>,
    {
        let (timeouts, started) = (self.source.timeouts(), Instant::now());
        if self.reach == Reach::NotLimitedSource
            && let Some(until) = self.source.budget(repository).blocked_until(started)
        {
            let (target, after) = (target.clone(), Some(until - started));
            return Err(UpstreamError::RateLimited { target, after });
        }
        let hasty = self.source.with_timeouts(Timeouts {
            retry: timeouts.retry.without_rate_limits(),
            ..timeouts.clone()
        });
        let limit = match request(hasty).await {
            Err(limit @ UpstreamError::RateLimited { .. }) => limit,
            other => return other,
        };
        let Verdict::After(pause) = timeouts.verdict(&limit, 1, started.elapsed(), fastrand::f64()) else {
            return Err(limit);
        };
        failed.send_replace(Some(limit));
        sleep(pause).await;
        request(self.source.clone()).await
    }
}

/// Returns true if the error is the source's answer to the request.
fn is_answer(error: &UpstreamError) -> bool {
    matches!(error, UpstreamError::NotFound { .. } | UpstreamError::Denied { .. })
}

/// Returns the failure of a registry that has sent nothing `since`, and was overtaken by a mirror.
fn silence(target: &Target, phase: Phase, since: Instant) -> UpstreamError {
    UpstreamError::Timeout {
        target: target.clone(),
        phase,
        // The time is cut to whole seconds, because every distinct text of a failure is logged.
        waited: Duration::from_secs(since.elapsed().as_secs().max(1)),
    }
}

fn manifest_endpoint(repository: &Repository, reference: &ManifestReference) -> Endpoint {
    let (name, reference) = (repository.name.clone(), reference.clone());
    Endpoint::Manifest { name, reference }
}

fn blob_endpoint(repository: &Repository, digest: &Digest) -> Endpoint {
    let (name, digest) = (repository.name.clone(), digest.clone());
    Endpoint::Blob { name, digest }
}
