//! A reader attached to a fill.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use daemon::runtime::one_line;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use oci::Repository;

use super::flight::{Flight, NextBytes};
use crate::blob_store::ByteStream;
use crate::error::PullError;
use crate::fill::stopped;

/// Bytes of a fill in order. If the fill ends early, the last item is an error.
pub(crate) type FillStream = BoxStream<'static, Result<Bytes, PullError>>;

/// A reader of a blob that is being fetched. Dropping it does not affect the fill.
///
/// Guarantee: no byte of the blob's last 64 KiB is returned before the digest of the complete blob is verified. A range
/// that ends before them is returned unverified: it has no digest of its own, and its client should not have to wait
/// for the rest of the blob.
pub(crate) struct FillReader {
    registration: Registration,
    repository: Option<Repository>,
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
        }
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

    /// Returns how long the fill needs to reach `offset`, at its rate so far.
    pub(crate) fn time_until(&self, offset: u64) -> Duration {
        self.registration.flight.time_until(offset)
    }

    /// Streams the blob from `start` on, up to `end` (exclusive) or its last byte, as bytes arrive.
    pub(crate) fn read(self, start: u64, end: Option<u64>) -> FillStream {
        self.registration.flight.set_position(self.registration.id, start);
        let cursor = Cursor {
            reader: self,
            next: start,
            end: end.map(|end| end.max(start)),
            stored: None,
        };
        stream::try_unfold(cursor, Cursor::step).boxed()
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
}

impl Cursor {
    async fn step(mut self) -> Result<Option<(Bytes, Self)>, PullError> {
        let mut changes = self.reader.registration.flight.changes();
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
                NextBytes::Wait => changes.changed().await.map_err(|_| stopped())?,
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

    fn next_bytes(&self) -> Result<NextBytes, PullError> {
        let FillReader {
            registration,
            repository,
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
