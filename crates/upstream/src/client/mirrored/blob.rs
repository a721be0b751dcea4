//! Fetches a blob from its source or from a mirror, and changes between them if its bytes stop.
//!
//! A mirror's small blob is verified before its first byte is passed on, so wrong bytes only cost the next request. A
//! large blob is streamed, and the caller verifies it as it does the source's. Each mirror delivers at most one part of
//! a body.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::{Either, select};
use futures::stream::{self, StreamExt, TryStreamExt};
use oci::{Digest, Repository};
use tokio::time::{Instant, timeout};

use super::mirrors::{Mirrors, STALL_TIMEOUT};
use super::{Fetched, MirrorOutcome, MirroredClient, blob_endpoint, silence};
use crate::client::{BlobPart, BlobStream, RegistryClient, target};
use crate::error::{Phase, Target, UpstreamError};
use crate::transport::body::BodyStream;

/// Maximum length of a blob that is verified in memory. It covers configurations, small layers and error pages.
const VERIFIED_BYTES_MAX: u64 = 4 << 20;
/// The limit that applies instead to a parent cache, which sends hundreds of blobs at once. It still covers error
/// pages.
const PARENT_VERIFIED_BYTES_MAX: u64 = 128 << 10;

impl MirroredClient {
    /// Like [`RegistryClient::get_blob`]. A caller that finds the bytes wrong must call
    /// [`MirroredClient::note_wrong_bytes`].
    ///
    /// # Errors
    /// The source's [`UpstreamError`], also in the stream.
    pub async fn get_blob(
        &self,
        repository: &Repository,
        digest: &Digest,
        part: impl Into<BlobPart>,
    ) -> Result<BlobStream, UpstreamError> {
        let (rest, mirrors) = (part.into(), Mirrors::of(self, repository, Some(digest)));
        if mirrors.is_empty() {
            return Box::pin(self.source.get_blob(repository, digest, rest)).await;
        }
        let from_parent = Box::pin(self.parent_blob(repository, digest, rest)).await;
        let mut download = Download {
            is_from_parent: from_parent.is_some(),
            client: self.clone(),
            repository: repository.clone(),
            digest: digest.clone(),
            rest,
            total_bytes: None,
            mirrors,
        };
        let response = match from_parent {
            Some(content) => Fetched {
                content,
                source_failure: None,
            },
            None => Box::pin(download.open()).await?,
        };
        let (total_bytes, offset) = (response.content.total_bytes, response.content.offset);
        download.total_bytes = total_bytes;
        let connection = response.content.stream.connection();
        let next = |(mut download, mut response): (Download, _)| async move {
            let bytes = download.next(&mut response).await.transpose()?;
            Ok(bytes.map(|bytes| (bytes, (download, response))))
        };
        Ok(BlobStream {
            total_bytes,
            offset,
            stream: BodyStream::new(stream::try_unfold((download, response), next)).on(connection),
        })
    }

    /// Reports that a blob did not match its digest or length. A mirror that has sent it is not asked for it for a
    /// while. Returns true if mirrors were involved, so that another attempt may succeed.
    pub fn note_wrong_bytes(&self, digest: &Digest) -> bool {
        let wrong_blobs = &self.source.shared.wrong_blobs;
        if let Some(repository) = wrong_blobs.blame(digest) {
            let (target, detail) = (blob_target(&repository, digest), "it sent a blob with wrong bytes");
            self.source.note(&repository, &UpstreamError::protocol(&target, detail));
            self.policy.count(MirrorOutcome::Failed);
        }
        wrong_blobs.has_delivery(digest)
    }
}

/// The requests for one body.
struct Download {
    client: MirroredClient,
    repository: Repository,
    digest: Digest,
    /// The bytes that have not arrived yet.
    rest: BlobPart,
    /// The blob's length according to the first response.
    total_bytes: Option<u64>,
    mirrors: Mirrors,
    /// Whether the current response is from a parent cache that was asked before the source.
    is_from_parent: bool,
}

impl Download {
    /// Requests the rest from the source, or else from a mirror.
    async fn open(&mut self) -> Result<Fetched<BlobStream>, UpstreamError> {
        let (repository, digest, rest) = (&self.repository, &self.digest, self.rest);
        let at_source =
            |client: RegistryClient| async move { begun(client.get_blob(repository, digest, rest).await?).await };
        let total_bytes = self.total_bytes;
        let at_mirror = |client, at| open_at_mirror(client, at, digest, rest, total_bytes);
        let (client, endpoint) = (&self.client, blob_endpoint(repository, digest));
        client
            .request(repository, endpoint, at_source, &mut self.mirrors, at_mirror)
            .await
    }

    /// Returns the next bytes of `response`, or of a response that replaces it.
    async fn next(&mut self, response: &mut Fetched<BlobStream>) -> Option<Result<Bytes, UpstreamError>> {
        let stalled_after = STALL_TIMEOUT.min(self.client.source.timeouts.no_progress / 2);
        loop {
            let (is_from_mirror, since) = (self.is_from_parent || response.is_from_mirror(), Instant::now());
            let stream = &mut response.content.stream;
            let item = match timeout(stalled_after, stream.next()).await {
                Ok(item) => item,
                Err(_) if is_from_mirror => stream.next().await,
                Err(_) => match select(stream.next(), Box::pin(self.replace_stalled(since))).await {
                    Either::Left((item, _)) => item,
                    Either::Right((None, item)) => item.await,
                    Either::Right((Some(replacement), _)) => {
                        *response = replacement;
                        continue;
                    }
                },
            };
            match item? {
                Ok(bytes) => {
                    self.rest.start += bytes.len() as u64;
                    return Some(Ok(bytes));
                }
                Err(_) if is_from_mirror => {
                    self.is_from_parent = false;
                    self.client.policy.count(MirrorOutcome::Failed);
                    match Box::pin(self.open()).await {
                        Ok(replacement) => *response = replacement,
                        Err(error) => return Some(Err(error)),
                    }
                }
                // The source's own error goes to the caller. The caller resumes the body, and the source may well send
                // the rest.
                Err(error) => return Some(Err(error)),
            }
        }
    }

    /// Requests the rest from the mirrors, because the source has sent nothing `since`.
    async fn replace_stalled(&mut self, since: Instant) -> Option<Fetched<BlobStream>> {
        let (digest, rest, total_bytes) = (&self.digest, self.rest, self.total_bytes);
        let target = blob_target(&self.repository, digest);
        let at_mirror = |client, at| open_at_mirror(client, at, digest, rest, total_bytes);
        let content = self.mirrors.first(&target, at_mirror).await?;
        let failure = silence(&target, Phase::Body, since);
        self.client.source.note(&self.repository, &failure);
        let source_failure = Some(failure);
        Some(Fetched {
            content,
            source_failure,
        })
    }
}

/// Requests a part of a blob, whose length is `total_bytes` if that is known.
async fn open_at_mirror(
    client: RegistryClient,
    repository: Repository,
    digest: &Digest,
    part: BlobPart,
    total_bytes: Option<u64>,
) -> Result<BlobStream, UpstreamError> {
    let target = blob_target(&repository, digest);
    let blob = begun(client.get_blob(&repository, digest, part).await?).await?;
    if total_bytes
        .zip(blob.total_bytes)
        .is_some_and(|(known, sent)| known != sent)
    {
        return Err(UpstreamError::protocol(&target, "it sent a blob of another length"));
    }
    checked(blob, client, (repository, digest), part).await
}

/// Verifies a mirror's small blob, and notes the delivery of a large one.
pub(super) async fn checked(
    mut blob: BlobStream,
    client: RegistryClient,
    (repository, digest): (Repository, &Digest),
    part: BlobPart,
) -> Result<BlobStream, UpstreamError> {
    let mut bytes_max = VERIFIED_BYTES_MAX;
    if client.is_for_parent() {
        blob.stream = client.watch_parent(blob.stream, digest);
        bytes_max = PARENT_VERIFIED_BYTES_MAX;
    }
    let (target, mut read) = (blob_target(&repository, digest), Vec::new());
    if part == BlobPart::from(0) && blob.total_bytes.is_none_or(|total| total <= bytes_max) {
        while read.len() as u64 <= bytes_max {
            let Some(bytes) = blob.stream.next().await else {
                verify(&read, digest, &target).inspect_err(|_| {
                    // `kuik explain` must not name the parent as the origin of this blob.
                    client.take_parent_delivery(digest);
                })?;
                return Ok(preceded(read.into(), blob));
            };
            read.extend_from_slice(&bytes?);
        }
    }
    client.shared.wrong_blobs.note_delivery(&repository, digest);
    let (digest, connection) = (digest.clone(), blob.stream.connection());
    let frames = blob.stream.inspect_err(move |error| {
        client.note(&repository, error);
        client.shared.wrong_blobs.note_break(&repository, &digest);
    });
    blob.stream = BodyStream::new(frames).on(connection);
    Ok(preceded(read.into(), blob))
}

fn verify(content: &[u8], digest: &Digest, target: &Target) -> Result<(), UpstreamError> {
    let mut verifier = digest
        .verifier()
        .map_err(|error| UpstreamError::protocol(target, error.to_string()))?;
    verifier.update(content);
    verifier.finish().map_err(|mismatch| UpstreamError::Corrupt {
        target: target.clone(),
        source: Arc::new(mismatch),
    })?;
    Ok(())
}

/// Waits for the first bytes: a registry may send headers and then nothing.
pub(super) async fn begun(mut blob: BlobStream) -> Result<BlobStream, UpstreamError> {
    let first = blob.stream.next().await.transpose()?;
    Ok(preceded(first.unwrap_or_default(), blob))
}

/// Puts the bytes that were read from a stream back in front of it.
fn preceded(read: Bytes, blob: BlobStream) -> BlobStream {
    let read = (!read.is_empty()).then_some(Ok(read));
    let connection = blob.stream.connection();
    BlobStream {
        stream: BodyStream::new(stream::iter(read).chain(blob.stream)).on(connection),
        ..blob
    }
}

fn blob_target(repository: &Repository, digest: &Digest) -> Target {
    target(repository, &blob_endpoint(repository, digest))
}
