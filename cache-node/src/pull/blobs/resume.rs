//! Resumes a broken body for a client of the shared port. Such a client has no proxy, and podman does not resume a body.
//!
//! A body breaks if a fill drops a slow reader, or if the only replica is corrupt. The rest then comes from another fill.
//! A whole blob with wrong bytes still never ends normally (ADR 4).

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use daemon::runtime::one_line;
use distribution::{BlobAnswer, BlobReader, BlobStream, Source};
use futures::{StreamExt, TryStreamExt, stream};
use oci::{ByteRange, Digest, Repository, Verifier};

use super::Blobs;
use crate::request::RequestScope;

/// Limit of the resumptions of one body.
const RESUMPTIONS_MAX: u32 = 4;

/// The request of a client, to be repeated.
pub(super) struct BlobRequest {
    pub(super) blobs: Arc<Blobs>,
    pub(super) repository: Repository,
    pub(super) digest: Digest,
    pub(super) scope: RequestScope,
}

struct ResumingReader {
    first: Box<dyn BlobReader>,
    request: BlobRequest,
    size_bytes: u64,
    is_stored: bool,
}

struct ResumingBody {
    bytes: BlobStream,
    request: BlobRequest,
    /// The bytes that are still to be sent.
    rest: Range<u64>,
    /// The bytes at the start of `bytes` that the client already has.
    repeated_bytes: u64,
    proof: Proof,
    n_resumptions: u32,
}

/// What shows that a resumed body is right.
enum Proof {
    /// Nothing: the client has requested a range, which has no digest.
    None,
    /// The first bytes are from a replica with checksums. The next fill verifies the blob if it is read from its start.
    NextFill,
    /// The first bytes are from a fill that has not verified them, so all bytes are hashed here.
    Hash(Box<Verifier>),
}

/// Returns a reader that resumes the body of `answer`. A body of unknown length cannot be resumed.
pub(super) fn resuming(answer: BlobAnswer, request: BlobRequest) -> BlobAnswer {
    let Some(size_bytes) = answer.size else { return answer };
    let reader = ResumingReader {
        first: answer.reader,
        request,
        size_bytes,
        is_stored: answer.notes.source == Some(Source::Local),
    };
    BlobAnswer {
        reader: Box::new(reader),
        ..answer
    }
}

impl BlobReader for ResumingReader {
    fn read(self: Box<Self>, range: Option<ByteRange>) -> BlobStream {
        let rest = range.map_or(0..self.size_bytes, |range| range.start()..range.end_exclusive());
        let proof = match self.request.digest.verifier() {
            _ if rest != (0..self.size_bytes) => Proof::None,
            Ok(verifier) if !self.is_stored => Proof::Hash(Box::new(verifier)),
            _ => Proof::NextFill,
        };
        let body = ResumingBody {
            bytes: self.first.read(range),
            request: self.request,
            rest,
            repeated_bytes: 0,
            proof,
            n_resumptions: 0,
        };
        stream::try_unfold(body, ResumingBody::next).boxed()
    }
}

impl ResumingBody {
    async fn next(mut self) -> io::Result<Option<(Bytes, Self)>> {
        loop {
            let mut bytes = match self.bytes.try_next().await {
                Ok(Some(bytes)) => bytes,
                Ok(None) => return Ok(None),
                Err(error) => {
                    self.resume(error).await?;
                    continue;
                }
            };
            let n_repeated = self.repeated_bytes.min(bytes.len() as u64);
            self.repeated_bytes -= n_repeated;
            let bytes = bytes.split_off(n_repeated as usize);
            if !bytes.is_empty() {
                self.rest.start += bytes.len() as u64;
                self.hash(&bytes)?;
                return Ok(Some((bytes, self)));
            }
        }
    }

    fn hash(&mut self, bytes: &Bytes) -> io::Result<()> {
        if let Proof::Hash(verifier) = &mut self.proof {
            verifier.update(bytes);
        }
        if self.rest.is_empty()
            && let Proof::Hash(verifier) = std::mem::replace(&mut self.proof, Proof::None)
        {
            verifier.finish().map_err(io::Error::other)?;
        }
        Ok(())
    }

    /// Requests the rest again. Returns `error` if that fails.
    async fn resume(&mut self, error: io::Error) -> io::Result<()> {
        let BlobRequest {
            blobs,
            repository,
            digest,
            scope,
        } = &self.request;
        self.n_resumptions += 1;
        if self.n_resumptions > RESUMPTIONS_MAX || self.rest.is_empty() {
            return Err(error);
        }
        tracing::debug!(%digest, offset = self.rest.start, error = one_line(&error), "body broke off, resuming it");
        // Drop the old reader first. Otherwise a fill to which it is still attached would wait for it.
        self.bytes = stream::empty().boxed();
        let Ok(answer) = Box::pin(blobs.find_answer(repository, digest, *scope)).await else {
            return Err(error);
        };
        let (range, repeated_bytes) = match self.proof {
            Proof::NextFill => (None, self.rest.start),
            Proof::None | Proof::Hash(_) => (ByteRange::new(self.rest.start, self.rest.end - 1), 0),
        };
        (self.bytes, self.repeated_bytes) = (answer.reader.read(range), repeated_bytes);
        Ok(())
    }
}
