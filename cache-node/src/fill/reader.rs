//! A reader attached to a fill.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use daemon::runtime::one_line;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use oci::Repository;
use tokio::sync::Notify;

use super::flight::{Flight, NextBytes};
use crate::blob_store::ByteStream;
use crate::error::PullError;
use crate::fill::stopped;

/// Limit of one read from a range that has arrived early. A slow client keeps two in memory.
const SPARSE_READ_BYTES: u64 = 128 << 10;

/// Bytes of a fill in order. If the fill ends early, the last item is an error.
pub(crate) type FillStream = BoxStream<'static, Result<Bytes, PullError>>;

/// A reader of a blob that is being fetched. Dropping it does not affect the fill.
///
/// Guarantee: [`FillReader::read`] returns no byte of the blob's last 64 KiB before the digest of the complete blob is
/// verified.
pub(crate) struct FillReader {
    registration: Registration,
    repository: Option<Repository>,
    is_client: bool,
}

/// Registers a reader with its flight until dropped.
struct Registration {
    flight: Arc<Flight>,
    id: u64,
}

impl FillReader {
    pub(super) fn new(flight: Arc<Flight>, id: u64, repository: Option<Repository>) -> Self {
        let registration = Registration { flight, id };
        Self {
            registration,
            repository,
            is_client: false,
        }
    }

    /// Notes that a client waits for this reader, which lifts the limits for background downloads.
    pub(crate) fn mark_as_client(&mut self) {
        self.is_client = true;
        self.registration.flight.mark_as_client(self.registration.id);
    }

    /// Waits until a first byte can be read, or the blob turns out to be empty. Returns the length of the blob, if
    /// known. Cancel safe.
    ///
    /// # Errors
    /// The error of the fill, if it fails before that.
    pub(crate) async fn first_byte(&mut self) -> Result<Option<u64>, PullError> {
        let flight = &self.registration.flight;
        flight.note_client();
        wait_for(flight, || flight.first_byte(self.repository.as_ref())).await
    }

    /// Streams the blob from `start` on, up to `end` (exclusive) or its last byte, as bytes arrive.
    pub(crate) fn read(self, start: u64, end: Option<u64>) -> FillStream {
        stream::try_unfold(self.cursor(start, end), Cursor::step).boxed()
    }

    /// Streams a range. If a client waits for it, the fill fetches the range ahead of the bytes that precede it. Such a
    /// range is not verified, because it has no digest of its own (ADR 4).
    pub(crate) fn read_range(self, range: Range<u64>) -> FillStream {
        if !self.is_client || range.start == 0 {
            return self.read(range.start, Some(range.end));
        }
        let (flight, id) = (Arc::clone(&self.registration.flight), self.registration.id);
        let cursor = Cursor {
            reads_sparse: true,
            ..self.cursor(range.start, Some(range.end))
        };
        flight.want_until(id, range.end);
        let step = move |cursor: Option<Cursor>| async move {
            match cursor {
                Some(cursor) => cursor.step_or_forward(range.end).await,
                None => Ok(None),
            }
        };
        stream::try_unfold(Some(cursor), step).try_flatten().boxed()
    }

    fn cursor(self, start: u64, end: Option<u64>) -> Cursor {
        let Registration { flight, id } = &self.registration;
        flight.set_position(*id, start);
        Cursor {
            wakeup: flight.wakeup(*id),
            reader: self,
            next: start,
            end: end.map(|end| end.max(start)),
            stored: None,
            reads_sparse: false,
        }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.flight.leave(self.id);
    }
}

async fn wait_for<T>(flight: &Flight, check: impl Fn() -> Option<Result<T, PullError>>) -> Result<T, PullError> {
    let mut changes = flight.changes();
    loop {
        if let Some(result) = check() {
            return result;
        }
        // Cannot fail: the sender is part of the borrowed flight.
        changes.changed().await.map_err(|_| stopped())?;
    }
}

struct Cursor {
    reader: FillReader,
    next: u64,
    end: Option<u64>,
    stored: Option<ByteStream>,
    reads_sparse: bool,
    wakeup: Arc<Notify>,
}

impl Cursor {
    /// Returns the fill's next bytes. If the fill cannot store ranges and a separate request is faster, it returns all bytes
    /// up to `end` from that request, and leaves the fill.
    async fn step_or_forward(self, end: u64) -> Result<Option<(FillStream, Option<Self>)>, PullError> {
        let (flight, next) = (Arc::clone(&self.reader.registration.flight), self.next);
        let forward = async {
            let (forwarder, total) = flight.forwarder_for(next).await?;
            Some(forwarder.open(next..end, total).await)
        };
        tokio::select! {
            biased;
            step = self.step() => Ok(step?.map(|(bytes, cursor)| (stream::iter([Ok(bytes)]).boxed(), Some(cursor)))),
            Some(forwarded) = forward => Ok(Some((forwarded, None))),
        }
    }

    async fn step(mut self) -> Result<Option<(Bytes, Self)>, PullError> {
        loop {
            if let Some(bytes) = self.next_stored().await? {
                return Ok(Some((bytes, self)));
            }
            match self.next_bytes()? {
                NextBytes::Bytes(bytes) => {
                    self.advance(&bytes);
                    return Ok(Some((bytes, self)));
                }
                NextBytes::Stored(stored, end) => self.stored = Some(stored.read(self.next..end)),
                NextBytes::End => return Ok(None),
                NextBytes::Wait => match self.next_sparse().await {
                    Some(bytes) => return Ok(Some((bytes, self))),
                    None => self.wakeup.notified().await,
                },
            }
        }
    }

    async fn next_stored(&mut self) -> Result<Option<Bytes>, PullError> {
        let Some(stream) = &mut self.stored else {
            return Ok(None);
        };
        let bytes = stream.try_next().await.map_err(|error| {
            PullError::unavailable(format!("read the blob while it is being stored: {}", one_line(&error)))
        })?;
        match &bytes {
            Some(bytes) => self.advance(&bytes.clone()),
            None => self.stored = None,
        }
        Ok(bytes)
    }

    async fn next_sparse(&mut self) -> Option<Bytes> {
        if !self.reads_sparse {
            return None;
        }
        let end = self.end?.min((self.next + 1).next_multiple_of(SPARSE_READ_BYTES));
        let bytes = self.reader.registration.flight.sparse()?.read(self.next..end).await?;
        self.advance(&bytes);
        Some(bytes)
    }

    fn next_bytes(&self) -> Result<NextBytes, PullError> {
        let FillReader {
            registration,
            repository,
            ..
        } = &self.reader;
        registration
            .flight
            .next_bytes(registration.id, repository.as_ref(), self.next, self.end)
    }

    fn advance(&mut self, bytes: &Bytes) {
        self.next += bytes.len() as u64;
        let registration = &self.reader.registration;
        registration.flight.set_position(registration.id, self.next);
    }
}
