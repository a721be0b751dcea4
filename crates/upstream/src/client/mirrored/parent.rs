//! Requests that go to a parent cache, which is another kuik, before the source registry (ADR 49).
//!
//! These requests name digests, so the parent cannot change an image. Its success says nothing about the source. If the
//! parent is silent or unreachable, it is treated as an ordinary mirror for [`PAUSE`], and the source is asked first.
//! If it is up but slow with one request, for example while it waits for its own source, only that request goes to the
//! source.

use std::collections::VecDeque;
use std::future::pending;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::TryStreamExt;
use oci::{Digest, ManifestReference, RawManifest, Repository, SourceHost, Tag};
use tokio::time::{Instant, sleep, timeout};

use super::blob::{begun, checked};
use super::mirrors::Mirrors;
use super::{MirrorOutcome, MirroredClient, silence};
use crate::client::{BlobPart, BlobStream, RegistryClient};
use crate::error::{Phase, Target, UpstreamError};
use crate::transport::body::BodyStream;

const PAUSE: Duration = Duration::from_secs(60);
/// Number of blobs whose origin is remembered: twice as many as a cache node fetches at once.
const BLOBS_MAX: usize = 512;

/// What a client has got from its parent cache.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ParentReport {
    pub host: SourceHost,
    pub blob_bytes: u64,
    /// Whether the source registries are asked first, because the parent has failed.
    pub is_paused: bool,
    /// The status with which it has refused the last request, if it has.
    pub refusal: Option<u16>,
}

#[derive(Debug, Default)]
pub(in crate::client) struct ParentState(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    paused_at: Option<Instant>,
    refusal: Option<u16>,
    blob_bytes: u64,
    /// The recent blobs that have not broken off, oldest first.
    blobs: VecDeque<Digest>,
}

impl MirroredClient {
    /// Whether the parent is asked for `digest` before the source.
    pub fn prefers_parent(&self, repository: &Repository, digest: &Digest) -> bool {
        self.preferred_parent(repository, digest).is_some()
    }

    /// Fetches a manifest from the parent; `None` if the caller has to ask the source.
    pub async fn parent_manifest(&self, repository: &Repository, digest: &Digest) -> Option<RawManifest> {
        let (client, at) = self.preferred_parent(repository, digest)?;
        let reference = ManifestReference::Digest(digest.clone());
        let result = self
            .ask_parent(
                repository,
                (&client, &at),
                Box::pin(client.get_manifest(&at, &reference)),
            )
            .await?;
        self.record_of_parent(&client, &at, result)
    }

    /// Fetches a part of a blob from the parent; `None` if the caller has to ask the source.
    pub async fn parent_blob(&self, repository: &Repository, digest: &Digest, part: BlobPart) -> Option<BlobStream> {
        let (client, at) = self.preferred_parent(repository, digest)?;
        let request = Box::pin(async { begun(client.get_blob(&at, digest, part).await?).await });
        let result = match self.ask_parent(repository, (&client, &at), request).await? {
            Ok(blob) => checked(blob, client.clone(), (at.clone(), digest), part).await,
            Err(failure) => Err(failure),
        };
        self.record_of_parent(&client, &at, result)
    }

    /// Returns a request that makes the parent resolve a tag, so that it can serve the tag in an outage.
    pub fn announce_tag(&self, repository: &Repository, tag: &Tag) -> Option<impl Future<Output = ()> + use<>> {
        let (client, at) = Mirrors::of(self, repository, None).into_parent()?;
        let reference = ManifestReference::Tag(tag.clone());
        Some(async move { drop(Box::pin(client.head_manifest(&at, &reference)).await) })
    }

    fn preferred_parent(&self, repository: &Repository, digest: &Digest) -> Option<(RegistryClient, Repository)> {
        if self.source.parent_state().is_paused() {
            return None;
        }
        Mirrors::of(self, repository, Some(digest)).into_parent()
    }

    /// Returns `None` if the parent is up, but too slow with this request.
    async fn ask_parent<T>(
        &self,
        repository: &Repository,
        (client, at): (&RegistryClient, &Repository),
        request: impl Future<Output = Result<T, UpstreamError>>,
    ) -> Option<Result<T, UpstreamError>> {
        // A private repository must be recorded as private before its first byte arrives, as in a request to the
        // source.
        if let Some(granted) = &self.source.granted {
            granted.prepare(repository).await;
        }
        let (started, mut is_up) = (Instant::now(), false);
        let wait = async {
            sleep(self.silence_max() / 2).await;
            is_up = Box::pin(client.check_api(at)).await.is_ok();
            pending().await
        };
        let answer = async {
            tokio::select! {
                result = request => result,
                never = wait => never,
            }
        };
        match timeout(self.silence_max(), answer).await {
            Ok(result) => Some(result),
            Err(_) if is_up => None,
            Err(_) => Some(Err(silence(
                &Target::new(at.host.as_str(), "an image"),
                Phase::Headers,
                started,
            ))),
        }
    }

    fn record_of_parent<T>(
        &self,
        client: &RegistryClient,
        at: &Repository,
        result: Result<T, UpstreamError>,
    ) -> Option<T> {
        client.parent_state().refusal = match &result {
            Err(UpstreamError::Denied { status, .. }) => Some(*status),
            _ => None,
        };
        self.policy.count(match &result {
            Ok(_) => MirrorOutcome::Found,
            Err(UpstreamError::NotFound { .. }) => MirrorOutcome::Missing,
            Err(failure) => {
                client.note(at, failure);
                client.parent_state().note_failure(failure);
                MirrorOutcome::Failed
            }
        });
        result.ok()
    }
}

impl RegistryClient {
    /// Returns what has come from the parent cache; `None` if there is none.
    pub fn parent_report(&self) -> Option<ParentReport> {
        let (config, state) = (self.shared.config(), self.parent_state());
        let mut mirrors = config.hosts.values().flat_map(|rule| &rule.mirrors);
        Some(ParentReport {
            host: mirrors.find(|mirror| mirror.parent.is_some())?.host.clone(),
            blob_bytes: state.blob_bytes,
            is_paused: state.is_paused(),
            refusal: state.refusal,
        })
    }

    /// Returns whether a blob that has just been fetched came from the parent cache, and forgets that.
    pub fn take_parent_delivery(&self, digest: &Digest) -> bool {
        self.parent_state().forget(digest)
    }

    pub(in crate::client) fn is_for_parent(&self) -> bool {
        self.mirror.as_ref().is_some_and(|mirror| mirror.parent.is_some())
    }

    /// Counts the bytes of a blob from the parent, and notes if they stop.
    pub(super) fn watch_parent(&self, bytes: BodyStream, digest: &Digest) -> BodyStream {
        self.parent_state().remember(digest);
        let (on_bytes, on_error, digest, connection) = (self.clone(), self.clone(), digest.clone(), bytes.connection());
        let bytes = bytes.inspect_ok(move |bytes| on_bytes.parent_state().blob_bytes += bytes.len() as u64);
        let bytes = bytes.inspect_err(move |failure| {
            let mut state = on_error.parent_state();
            state.forget(&digest);
            state.note_failure(failure);
        });
        BodyStream::new(bytes).on(connection)
    }

    fn parent_state(&self) -> MutexGuard<'_, State> {
        self.shared.parent.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn is_paused(&self) -> bool {
        self.paused_at.is_some_and(|at| at.elapsed() < PAUSE)
    }

    fn note_failure(&mut self, failure: &UpstreamError) {
        if failure.is_connection_failure() || matches!(failure, UpstreamError::Timeout { .. }) {
            self.paused_at = Some(Instant::now());
        }
    }

    fn remember(&mut self, digest: &Digest) {
        if !self.forget(digest) && self.blobs.len() == BLOBS_MAX {
            self.blobs.pop_front();
        }
        self.blobs.push_back(digest.clone());
    }

    fn forget(&mut self, digest: &Digest) -> bool {
        let position = self.blobs.iter().position(|known| known == digest);
        position.and_then(|position| self.blobs.remove(position)).is_some()
    }
}
