//! Reads a blob from the parents that a cache node assigns, and verifies each chunk before it is passed on.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use node_client::SwarmClient;
use oci::Digest;
use proto::swarm::{CHUNK_BYTES, Event, PEER_TIMEOUT, Parent, STALL_TIMEOUT, Supplier};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use upstream::UpstreamError;

use super::download::{Download, FILL_TIMEOUT};
use super::health::{Health, ParentFailure};

/// One download's membership in a swarm. Dropping it leaves the swarm.
pub(crate) struct Member {
    digest: Digest,
    download: watch::Sender<Download>,
    client: SwarmClient,
    health: Arc<Health>,
    /// The response of the current parent.
    response: Option<Response>,
    end: Event,
}

struct Response {
    parent: Parent,
    frames: BoxStream<'static, Result<Bytes, ParentFailure>>,
    /// The offset of the chunk that is being received.
    start: u64,
    /// The bytes of the last frame that belong to that chunk or a later one.
    rest: Bytes,
}

impl Member {
    pub(super) fn new(
        digest: Digest,
        download: watch::Sender<Download>,
        client: SwarmClient,
        health: Arc<Health>,
    ) -> Self {
        Self {
            digest,
            download,
            client,
            health,
            response: None,
            end: Event::Left,
        }
    }

    /// Whether the next bytes are to come from [`Member::next_chunk`].
    pub(crate) fn reads_from_peers(&mut self) -> bool {
        let is_root = self.download.borrow().supplier() == Some(Supplier::CacheNode);
        self.response.take_if(|_| is_root);
        !is_root
    }

    /// Notes that the client wants more bytes.
    pub(crate) fn begin_waiting(&self) {
        self.note(|download| download.begin_waiting(Instant::now()));
    }

    /// Notes that the bytes up to `offset` go to the client.
    pub(crate) fn end_waiting(&self, offset: u64) {
        self.download.send_if_modified(|download| {
            download.end_waiting(offset, Instant::now());
            download.lacks_hashes()
        });
    }

    /// Notes that the client has the complete blob.
    pub(crate) fn finish(mut self) {
        self.end = Event::Finished;
    }

    /// Returns the verified bytes from `offset` to the end of their chunk; `None` if they are to come from a cache node.
    pub(crate) async fn next_chunk(&mut self, offset: u64) -> Option<Bytes> {
        let start = offset - offset % CHUNK_BYTES;
        let mut changes = self.download.subscribe();
        let patience = async {
            let is_filled = async { changes.wait_for(|download| !download.awaits_fill()).await.is_ok() };
            timeout(FILL_TIMEOUT, is_filled).await.ok();
            sleep(PEER_TIMEOUT).await;
        };
        let read = tokio::select! {
            chunk = self.chunk_at(start) => Some(chunk),
            () = patience => None,
        };
        let Some(chunk) = read else {
            self.response = None;
            self.health.failed(ParentFailure::TimedOut, Instant::now());
            self.download.send_modify(|download| download.leave_peers(false));
            return None;
        };
        let chunk = chunk?.slice((offset - start) as usize..);
        self.note(|download| download.count_from_peer(chunk.len()));
        Some(chunk)
    }

    async fn chunk_at(&mut self, start: u64) -> Option<Bytes> {
        let mut changes = self.download.subscribe();
        loop {
            let supplier = changes
                .wait_for(|download| download.supplier().is_some())
                .await
                .ok()?
                .supplier();
            let Some(Supplier::Peer(parent)) = supplier else {
                self.response = None;
                return None;
            };
            let response = self
                .response
                .take()
                .filter(|response| (response.parent, response.start) == (parent, start));
            let mut response = response.unwrap_or_else(|| self.request(parent, start));
            let read = tokio::select! {
                read = response.verified_chunk(&self.download) => read,
                _ = async { changes.wait_for(|download| download.supplier() != supplier).await.is_ok() } => continue,
            };
            match read {
                Ok(chunk) => {
                    self.health.answered();
                    self.response = Some(response);
                    return Some(chunk);
                }
                Err(failure) => self.give_up_on(parent, failure),
            }
        }
    }

    fn request(&self, parent: Parent, start: u64) -> Response {
        let (client, digest) = (self.client.clone(), self.digest.clone());
        let opened = async move {
            let frames = client.get_blob(parent, &digest, start).await.map_err(before_response)?;
            Ok::<_, ParentFailure>(frames.map_err(|_| ParentFailure::BrokeOff))
        };
        Response {
            parent,
            frames: stream::once(opened).try_flatten().boxed(),
            start,
            rest: Bytes::new(),
        }
    }

    fn give_up_on(&self, parent: Parent, failure: ParentFailure) {
        match failure {
            ParentFailure::WrongBytes => {
                tracing::warn!(peer = %parent.address, digest = %self.digest, "peer sent wrong bytes")
            }
            _ => tracing::debug!(peer = %parent.address, digest = %self.digest, ?failure, "peer failed"),
        }
        let now = Instant::now();
        self.health.failed(failure, now);
        self.download.send_modify(|download| {
            if self.health.is_paused(now) {
                download.leave_peers(true)
            } else {
                download.fail(parent)
            }
        });
    }

    fn note(&self, change: impl FnOnce(&mut Download)) {
        note(&self.download, change);
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.download.send_modify(|download| download.end(self.end));
    }
}

impl Response {
    async fn verified_chunk(&mut self, download: &watch::Sender<Download>) -> Result<Bytes, ParentFailure> {
        let (start, n_bytes) = (self.start, download.borrow().chunk_bytes(self.start));
        let (mut chunk, mut hasher) = (BytesMut::with_capacity(n_bytes), blake3::Hasher::new());
        while chunk.len() < n_bytes {
            if self.rest.is_empty() {
                self.rest = self.frame(download).await?;
            }
            let part = self.rest.split_to(self.rest.len().min(n_bytes - chunk.len()));
            hasher.update(&part);
            chunk.extend_from_slice(&part);
            note(download, |download| download.receive(start + chunk.len() as u64));
        }
        let mut changes = download.subscribe();
        let known = changes.wait_for(|download| download.hash(start).is_some()).await;
        if known.ok().and_then(|download| download.hash(start)) != Some(hasher.finalize()) {
            return Err(ParentFailure::WrongBytes);
        }
        self.start += n_bytes as u64;
        Ok(chunk.freeze())
    }

    async fn frame(&mut self, download: &watch::Sender<Download>) -> Result<Bytes, ParentFailure> {
        loop {
            match timeout(STALL_TIMEOUT, self.frames.next()).await {
                Ok(frame) => return frame.unwrap_or(Err(ParentFailure::BrokeOff)),
                Err(_elapsed) => download.send_modify(Download::note_stall),
            }
        }
    }
}

/// Changes the state without waking the reporter.
fn note(download: &watch::Sender<Download>, change: impl FnOnce(&mut Download)) {
    download.send_if_modified(|download| {
        change(download);
        false
    });
}

fn before_response(error: UpstreamError) -> ParentFailure {
    tracing::debug!(error = &error as &dyn std::error::Error, "request to a peer failed");
    match error {
        UpstreamError::Unavailable { .. } | UpstreamError::Timeout { .. } => ParentFailure::Unreachable,
        _ => ParentFailure::Refused,
    }
}
