//! Sends the bytes of one blob to a client, from any backend and from peers.
//!
//! Guarantees:
//! - If a backend dies during the body, another one replaces it, and the client gets the same bytes without a gap.
//! - A complete body ends cleanly only if it has the right length and is verified. Otherwise it is cut short.
//! - A backend that failed is queried again only after more bytes have arrived. So a body ends once no backend makes
//!   progress, and it is reopened at most [`RESUMES_MAX`] times.
//! - Frames of backends are not copied.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use distribution::Source;
use futures::StreamExt;
use futures::future::ready;
use oci::ByteRange;
use tokio::time::{Instant, timeout_at};

use super::Pull;
use super::progress::{EndOutcome, FrameOutcome, JoinOutcome, Progress};
use super::proof::Provenance;
use super::search::Search;
use crate::backend_client::network::NODES_TO_SOURCE;
use crate::backend_client::{Backend, BackendClient, BlobRequest, Frames, OpenBlob};
use crate::failure::Failure;
use crate::metrics::BodyEnd;
use crate::refusal::Refusal;
use crate::swarm::Member;

/// Maximum number of backend changes within one body. If the cache nodes restart one by one during a 20 GB layer, it
/// needs a handful.
pub(crate) const RESUMES_MAX: u32 = 32;

/// The body of a blob that was found.
pub(crate) struct Body<S: BackendClient> {
    pull: Arc<Pull<S>>,
    request: BlobRequest,
    search: Search,
    backend: Backend,
    /// Held while the body comes directly from its source registry, so that `MissedManifests` can count such bodies.
    _direct: Option<Arc<()>>,
    /// `None` if the opened part is not the one that the client selected, and after the frames have ended: no stream is
    /// polled after its end.
    frames: Option<Frames>,
    /// Offset at which the frames end, if the request asked for a range with an end.
    frames_end: Option<u64>,
    /// The membership in the blob's swarm. While the body comes from a parent, which is another proxy, `frames` is
    /// `None`.
    member: Option<Member>,
    provenance: Provenance,
    progress: Progress,
    /// Whether bytes came since this backend was opened.
    moved: bool,
    /// Time spent waiting since the last bytes came.
    silent_for: Duration,
    resumes: u32,
    /// Number of sent bytes that the metrics do not contain yet.
    n_bytes_sent: u64,
    end: BodyEnd,
}

impl<S: BackendClient> Body<S> {
    pub(super) fn new(
        pull: Arc<Pull<S>>,
        request: BlobRequest,
        mut search: Search,
        (backend, opened): (Backend, OpenBlob),
        member: Option<Member>,
    ) -> Self {
        if opened.is_referral() {
            // The cache has the blob. The client must not be sent to its next host because a peer is slow.
            search.drop_limit();
        }
        let provenance = Provenance {
            trusted: pull.backends.trusts(backend),
            source: opened.source,
        };
        Self {
            progress: Progress::new(request.digest.clone(), opened.size, opened.start),
            _direct: (backend == Backend::Upstream).then(|| pull.missed_manifests.direct_body()),
            pull,
            request,
            search,
            backend,
            frames: Some(opened.frames),
            frames_end: opened.end,
            member,
            provenance,
            moved: false,
            silent_for: Duration::ZERO,
            resumes: 0,
            n_bytes_sent: 0,
            end: BodyEnd::Dropped,
        }
    }

    /// Selects what the client gets: a part within the announced length, or everything. Must be called once, before
    /// [`Body::next`].
    pub(crate) fn select(&mut self, range: Option<ByteRange>) {
        let wanted_end = range.map_or(u64::MAX, |range| range.end_exclusive());
        let can_continue = self.progress.select(range, self.provenance);
        if !can_continue || self.frames_end.is_some_and(|end| end < wanted_end) {
            self.frames = None;
        }
    }

    /// Whether the blob was coming from its source registry when the backend responded.
    pub(crate) fn is_download(&self) -> bool {
        self.provenance.source == Source::Upstream
    }

    /// Whether that download is the proxy's own.
    pub(crate) fn is_direct(&self) -> bool {
        self.backend == Backend::Upstream
    }

    /// Returns the next bytes; `None` after the last. After an error the body is over.
    ///
    /// # Errors
    /// The refusal to answer with, if no byte was sent yet. Otherwise the caller must close the connection.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, Refusal> {
        match self.end {
            BodyEnd::Whole => return Ok(None),
            BodyEnd::Cut => return Err(Refusal::Unavailable),
            BodyEnd::Dropped => {}
        }
        let next = self.advance().await;
        match &next {
            Ok(Some(_)) => {}
            Ok(None) => self.end = BodyEnd::Whole,
            Err(_) => self.end = BodyEnd::Cut,
        }
        if next.is_ok() && self.progress.is_complete() {
            self.end = BodyEnd::Whole;
            if let Some(member) = self.member.take() {
                member.finish();
            }
        }
        next
    }

    async fn advance(&mut self) -> Result<Option<Bytes>, Refusal> {
        loop {
            if let Some(chunk) = self.chunk_from_peers().await {
                match self.take(chunk) {
                    FrameOutcome::Send(bytes) => {
                        self.pull.metrics.sent_from_peers(bytes.len() as u64);
                        return Ok(Some(bytes));
                    }
                    FrameOutcome::Hold => continue,
                    // Each chunk matched the hash that the cache node sent for it, but the blob does not match its
                    // digest. So the cache node itself has downloaded wrong bytes.
                    FrameOutcome::Corrupt => return Err(Refusal::Unavailable),
                }
            }
            if self.frames.is_none() {
                self.open().await?;
            }
            let waiting_since = Instant::now();
            let frame = self.frame().await?;
            self.silent_for += waiting_since.elapsed();
            if self.is_download() {
                self.pull.download_turns.wait().await;
            }
            let failure = match frame {
                Ok(Some(frame)) if frame.is_empty() => continue,
                Ok(Some(frame)) => match self.take(frame) {
                    FrameOutcome::Send(bytes) => return Ok(Some(self.counted(bytes))),
                    FrameOutcome::Hold => continue,
                    FrameOutcome::Corrupt => Failure::Invalid,
                },
                Ok(None) => match self.progress.ended() {
                    EndOutcome::Complete(last) => return Ok(last.map(|last| self.counted(last))),
                    EndOutcome::TooShort => Failure::Unreachable,
                    EndOutcome::Corrupt => Failure::Invalid,
                },
                Err(failure) => failure,
            };
            self.resume(failure).await?;
        }
    }

    /// Returns the next verified bytes from a peer; `None` if they are to come from a backend.
    async fn chunk_from_peers(&mut self) -> Option<Bytes> {
        let member = self.member.as_mut()?;
        member.begin_waiting();
        if !member.reads_from_peers() {
            return None;
        }
        self.frames = None;
        let chunk = member.next_chunk(self.progress.received()).await;
        if chunk.is_none() {
            self.request.is_resumed = true;
            self.search.reset(&self.pull.breakers);
        }
        chunk
    }

    fn counted(&mut self, bytes: Bytes) -> Bytes {
        self.n_bytes_sent += bytes.len() as u64;
        bytes
    }

    /// Returns the next frame of the backend, or times out if the client has a next host and no bytes yet.
    async fn frame(&mut self) -> Result<Result<Option<Bytes>, Failure>, Refusal> {
        let Some(frames) = &mut self.frames else {
            return Ok(Ok(None));
        };
        let frame = match self.search.deadline() {
            Some(deadline) => timeout_at(deadline, frames.next())
                .await
                .map_err(|_| Refusal::TimedOut)?,
            None => frames.next().await,
        };
        if !matches!(frame, Some(Ok(_))) {
            self.frames = None;
        }
        Ok(frame.transpose())
    }

    fn take(&mut self, frame: Bytes) -> FrameOutcome {
        self.moved = true;
        self.silent_for = Duration::ZERO;
        self.search.drop_limit();
        let outcome = self.progress.take(frame);
        if let Some(member) = &self.member {
            member.end_waiting(self.progress.received());
        }
        outcome
    }

    async fn resume(&mut self, failure: Failure) -> Result<(), Refusal> {
        let timeouts = &self.pull.source_timeouts;
        let failure = match failure {
            Failure::Unreachable | Failure::Unavailable if timeouts.is_used_up_by(self.silent_for) => {
                Failure::SourceTimedOut
            }
            failure => failure,
        };
        if self.progress.has_sent() {
            let limit = timeouts.rest_behind(NODES_TO_SOURCE, self.silent_for);
            self.search.limit_rest(limit);
        }
        tracing::debug!(supplier = ?self.backend, ?failure, received = self.progress.received(), "body interrupted, resuming");
        let breakers = &self.pull.breakers;
        breakers.failed(self.backend, self.search.host(), failure, Instant::now());
        if failure == Failure::Invalid && self.backend == Backend::Upstream {
            self.pull.backends.note_wrong_bytes(&self.request.digest);
        }
        self.resumes += 1;
        self.request.is_resumed = true;
        let has_sent_corrupt = failure == Failure::Invalid && self.progress.has_sent();
        if self.resumes > RESUMES_MAX || has_sent_corrupt {
            tracing::warn!(digest = %self.request.digest, supplier = ?self.backend, ?failure, "body truncated");
            return Err(Refusal::Unavailable);
        }
        let moved = std::mem::take(&mut self.moved);
        if moved {
            self.search.reset(breakers);
        }
        match failure {
            Failure::Unreachable | Failure::Unavailable if moved => self.search.broke_off(self.backend),
            _ => self.search.failed(self.backend, self.as_existing(failure)),
        }
        if failure == Failure::Invalid {
            self.progress.forget();
        }
        self.open().await
    }

    async fn open(&mut self) -> Result<(), Refusal> {
        let pull = Arc::clone(&self.pull);
        // Assume that the next backend has a stored replica. If it has none, the blob is opened again from its start.
        let mut expected = Source::Local;
        loop {
            let (request, progress) = (&self.request, &self.progress);
            let provenance = |backend, source| Provenance {
                trusted: pull.backends.trusts(backend),
                source,
            };
            let open_at = |backend| match progress.part_from(provenance(backend, expected)) {
                Some(part) => pull.open(backend, request, part),
                None => Box::pin(ready(Err(Failure::Forbidden))),
            };
            let (backend, opened) = pull.find(&mut self.search, &open_at).await?;
            let provenance = provenance(backend, opened.source);
            match self.progress.join(&opened, provenance) {
                JoinOutcome::Fits => {
                    self.continue_with(backend, provenance, opened.frames);
                    return Ok(());
                }
                JoinOutcome::FromStartOnly if expected == Source::Local => expected = Source::Upstream,
                JoinOutcome::FromStartOnly | JoinOutcome::Mismatch => {
                    pull.breakers
                        .failed(backend, self.search.host(), Failure::Invalid, Instant::now());
                    self.search.failed(backend, Failure::Invalid);
                }
            }
        }
    }

    fn continue_with(&mut self, backend: Backend, provenance: Provenance, frames: Frames) {
        self.pull.metrics.resumed(backend);
        self.flush_count();
        self.backend = backend;
        self._direct = (backend == Backend::Upstream).then(|| self.pull.missed_manifests.direct_body());
        self.provenance = provenance;
        self.frames = Some(frames);
    }

    /// Turns "not found" into a cache miss once bytes were sent: the blob exists, whatever a backend says afterwards.
    fn as_existing(&self, failure: Failure) -> Failure {
        if failure == Failure::NotFound && self.progress.has_sent() {
            Failure::CacheMiss
        } else {
            failure
        }
    }

    fn flush_count(&mut self) {
        self.pull
            .metrics
            .sent(self.backend, std::mem::take(&mut self.n_bytes_sent));
    }
}

impl<S: BackendClient> Drop for Body<S> {
    fn drop(&mut self) {
        self.flush_count();
        self.pull.metrics.ended(self.end);
    }
}
