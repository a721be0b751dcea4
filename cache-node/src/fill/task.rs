//! Runs one fill, from the first source to the committed blob.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use oci::Repository;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep, timeout};

use super::buffers::LARGE_MAX;
use super::download::{Download, Received};
use super::flight::{Flight, WindowSpace};
use super::plans::Plans;
use super::slots::Slot;
use super::source::{Source, SourceFailure};
use super::writer::{AppendOutcome, FillWriter};
use super::{FillKey, Filled, Shared};
use crate::blob_store::{BlobKey, BlobReader, BlobStat, VerifiedBlob, WriteError};
use crate::error::PullError;

/// Timeout for starting a new blob in the blob store. A hung disk must not block a pull.
const BEGIN_WRITE_DEADLINE: Duration = Duration::from_secs(2);

pub(super) struct FillTask {
    shared: Arc<Shared>,
    flight: Arc<Flight>,
    may_store: bool,
}

/// Ends the flight for its readers and removes it from the map, even if its task is dropped or panics.
struct FlightGuard {
    shared: Arc<Shared>,
    flight: Arc<Flight>,
    is_ended: bool,
}

/// The part of the memory budget that a fill has.
struct Share {
    slot: Slot,
    large_buffers: Option<OwnedSemaphorePermit>,
}

/// How a fill has gone so far, with all its sources.
#[derive(Default)]
struct Course {
    /// See [`SourceFailure::silent_for`].
    silent_for: Duration,
    has_used_ranges: bool,
}

/// The result of a successful fill.
enum Outcome {
    Committed(BlobStat),
    /// The blob was in the blob store already, or could not be stored.
    Streamed,
}

impl FillTask {
    pub(super) fn new(shared: Arc<Shared>, flight: Arc<Flight>, may_store: bool) -> Self {
        Self {
            shared,
            flight,
            may_store,
        }
    }

    /// Runs the fill to its end. `slot` is not occupied while a "not found" is remembered afterwards.
    pub(super) async fn run(self, slot: Slot) {
        let mut guard = FlightGuard {
            shared: Arc::clone(&self.shared),
            flight: Arc::clone(&self.flight),
            is_ended: false,
        };
        let mut share = Share {
            slot,
            large_buffers: None,
        };
        let mut plans = Plans::of(&self.flight);
        let stopped = stopped_without_readers(Arc::clone(&self.shared), Arc::clone(&self.flight));
        let result = tokio::select! {
            result = self.fill(&mut plans, &mut share) => result,
            () = stopped => Err(super::stopped()),
        };
        drop(share);
        match result {
            Ok(outcome) => {
                guard.end_flight(Ok(()));
                self.report(outcome, plans.repository()).await;
            }
            Err(error) => {
                tracing::debug!(digest = %self.flight.key.digest, error = &error as &dyn std::error::Error, "fill failed");
                let remember = (error == PullError::NotFound) && self.shared.can_remember_more();
                if !remember {
                    self.shared.forget(&self.flight);
                }
                self.flight.failed(error);
                if remember {
                    sleep(self.shared.limits.not_found_cached_for).await;
                }
                guard.end_flight(Ok(()));
            }
        }
    }

    async fn report(self, outcome: Outcome, repository: Option<Repository>) {
        let (Outcome::Committed(blob), Some(repository)) = (outcome, repository) else {
            if let Some(repository) = &self.flight.key.only_for {
                self.shared.sink.delivered(repository, &self.flight.key.digest);
            }
            return;
        };
        let filled = Filled {
            blob,
            source: self.flight.status().source,
            repository,
        };
        self.shared.sink.committed(filled).await;
    }

    /// Waits for a slot. Gives up once the fill has no reader, or after the `no_progress` timeout. A proxy turns to the
    /// source registry before that timeout expires.
    async fn wait_for_turn(&self, slot: &Slot) -> Result<(), PullError> {
        tokio::select! {
            biased;
            () = slot.turn() => Ok(()),
            _ = timeout(self.shared.limits.no_progress, self.flight.abandoned()) => Err(super::queued_too_long()),
        }
    }

    /// Gives the fill large buffers, if some are free. Half of them are only for fills with readers.
    fn try_enlarge_buffers(&self, share: &mut Share) {
        if share.large_buffers.is_none()
            && (self.shared.large_buffers.available_permits() > LARGE_MAX / 2 || self.flight.has_readers())
            && let Ok(permit) = Arc::clone(&self.shared.large_buffers).try_acquire_owned()
        {
            share.large_buffers = Some(permit);
            self.flight.enlarge_buffers();
        }
    }

    async fn fill(&self, plans: &mut Plans, share: &mut Share) -> Result<Outcome, PullError> {
        self.wait_for_turn(&share.slot).await?;
        let (FillKey { digest, only_for }, deliveries) = (&self.flight.key, &self.shared.deliveries);
        let may_use_store = only_for
            .as_ref()
            .is_none_or(|repository| deliveries.contains(repository, digest));
        // Another fill may have stored the blob since the caller checked.
        if may_use_store && let Some(stored) = self.already_stored().await {
            self.flight.found_in_store(stored);
            return Ok(Outcome::Streamed);
        }
        let verified = self.fetch(plans, share).await?;
        if let Some(repository) = only_for {
            deliveries.insert(repository, digest);
        }
        self.flight.verified();
        let Some(verified) = verified else {
            return Ok(Outcome::Streamed);
        };
        // An exclusive fill runs even if the blob is stored, and may run concurrently with other fills of the blob.
        if self.already_stored().await.is_some() {
            return Ok(Outcome::Streamed);
        }
        let _turn = self.shared.commits.acquire().await;
        match verified.commit().await {
            Ok(blob) => {
                self.flight.committed();
                Ok(Outcome::Committed(blob))
            }
            Err(error) => {
                self.warn_not_stored(&error);
                Ok(Outcome::Streamed)
            }
        }
    }

    async fn already_stored(&self) -> Option<Arc<dyn BlobReader>> {
        let blob = self.shared.store.find(&self.flight.key.digest).await.ok()??;
        // The blob store quarantines a corrupt replica, and this fill fetches the blob again.
        let reader = self.shared.store.open(&blob.key).await.ok()?;
        Some(Arc::from(reader))
    }

    /// Tries source after source until all bytes have arrived and match the digest.
    async fn fetch(&self, plans: &mut Plans, share: &mut Share) -> Result<Option<Box<dyn VerifiedBlob>>, PullError> {
        let mut source = plans.next(None)?;
        let mut writer = self.start_writing().await?;
        let mut course = Course::default();
        loop {
            let name = source.name();
            self.flight.set_source(name);
            let error = match self.receive_from(&*source, &mut writer, &mut course, share).await? {
                Ok(()) => match writer.verify().inspect_err(|_| self.blame(&*source, &course)) {
                    Ok(verified) => return Ok(verified),
                    Err(error) if !self.flight.restart() => return Err(error),
                    Err(error) => {
                        writer = self.start_writing().await?;
                        error
                    }
                },
                Err(error) => error,
            };
            tracing::debug!(digest = %self.flight.key.digest, source = %name, %error, "fill source failed, trying the next one");
            source = plans.next(Some(&SourceFailure {
                received_bytes: self.flight.received_bytes(),
                silent_for: course.silent_for,
                error,
            }))?;
        }
    }

    /// Notes that the blob does not match its digest.
    fn blame(&self, source: &dyn Source, course: &Course) {
        source.note_wrong_bytes();
        if course.has_used_ranges
            && let Some(host) = source.host()
        {
            tracing::warn!(digest = %self.flight.key.digest, %host, "wrong bytes, parallel ranges suspended for this registry");
            self.shared.hosts.get(Some(host)).note_wrong_ranges();
        }
    }

    async fn start_writing(&self) -> Result<FillWriter, PullError> {
        let key = BlobKey {
            digest: self.flight.key.digest.clone(),
            generation: self.shared.generations.next(),
        };
        let verifier = key
            .digest
            .verifier()
            .map_err(|error| PullError::unavailable(error.to_string()))?;
        if self.may_store {
            let begun = timeout(
                BEGIN_WRITE_DEADLINE,
                self.shared.store.begin_write(&key, self.flight.total()),
            );
            match begun.await.unwrap_or(Err(WriteError::Busy)) {
                Ok(writer) => {
                    self.flight.set_stored(Some(&*writer));
                    return Ok(FillWriter::Storing(writer));
                }
                Err(error) => self.warn_not_stored(&error),
            }
        }
        self.flight.set_stored(None);
        Ok(FillWriter::Hashing(Box::new(verifier)))
    }

    /// Receives bytes from one source. After an inner error the next source can continue; an outer error ends the fill.
    async fn receive_from(
        &self,
        source: &dyn Source,
        writer: &mut FillWriter,
        course: &mut Course,
        share: &mut Share,
    ) -> Result<Result<(), PullError>, PullError> {
        let flight = &self.flight;
        let mut download = Download::start(source, flight, &self.shared).await;
        loop {
            // Count only the time spent on the source, not on slow readers.
            let requested_at = Instant::now();
            let next = download.next().await;
            course.silent_for += requested_at.elapsed();
            let is_written = matches!(next, Ok(Received::Written(_)));
            course.has_used_ranges |= is_written;
            let (batch, reported) = match next {
                Ok(Received::Written(bytes)) => (Some(vec![bytes]), None),
                Ok(Received::Headers(reported)) => (None, reported),
                Ok(Received::Batch(batch, reported)) => (Some(batch), reported),
                Err(error) => return Ok(Err(error)),
            };
            if let Err(error) = self.check_length(reported) {
                return Ok(Err(error));
            }
            let (received, total) = (flight.received_bytes(), flight.total());
            match batch {
                Some(batch) if batch.is_empty() => return Ok(self.ended_at(received, total, source)),
                Some(batch) => {
                    course.silent_for = Duration::ZERO;
                    if received == 0 {
                        share.slot.note_first_byte();
                    }
                    self.try_enlarge_buffers(share);
                    // Drop bytes beyond the announced length. The digest verifies the rest.
                    let batch = truncate(batch, total.map_or(u64::MAX, |total| total - received));
                    flight.receive(&batch);
                    self.write(writer, batch, is_written).await?;
                }
                None => {}
            }
            download.wait_for_bandwidth().await;
            if total == Some(flight.received_bytes()) {
                return Ok(Ok(()));
            }
        }
    }

    fn check_length(&self, reported: Option<u64>) -> Result<(), PullError> {
        let Some(reported) = reported else {
            return Ok(());
        };
        let expected = self.flight.total().unwrap_or(reported);
        let received = self.flight.received_bytes();
        if reported != expected || reported < received {
            let why = format!(
                "the source reports {reported} bytes, expected {}",
                expected.max(received)
            );
            return Err(PullError::Corrupt(why));
        }
        self.flight.set_total(reported);
        Ok(())
    }

    fn ended_at(&self, received: u64, total: Option<u64>, source: &dyn Source) -> Result<(), PullError> {
        match total {
            None => Ok(()),
            Some(total) => Err(PullError::Unavailable {
                why: format!("the response ended after {received} of {total} bytes"),
                after: source.retry_after(),
            }),
        }
    }

    async fn write(&self, writer: &mut FillWriter, batch: Vec<Bytes>, is_written: bool) -> Result<(), PullError> {
        match writer.append(batch, is_written).await {
            AppendOutcome::Stored => self.flight.trim(),
            AppendOutcome::Hashed => self.wait_for_window_space().await?,
            AppendOutcome::StoppedStoring(error) => {
                self.warn_not_stored(&error);
                self.flight.set_not_stored();
                self.wait_for_window_space().await?;
            }
            AppendOutcome::Ended => return Err(super::stopped()),
        }
        Ok(())
    }

    /// While the blob cannot be stored, waits a limited time for the slowest reader. Without readers the fill ends,
    /// unless it is an exclusive fill of a known length. Such a fill proves that the repository has the blob, and that
    /// proof may be all that an image lacks to be complete.
    async fn wait_for_window_space(&self) -> Result<(), PullError> {
        let may_prove = self.flight.key.only_for.is_some() && self.flight.total().is_some();
        let mut readers = self.flight.reader_changes();
        let limit = sleep(self.shared.limits.slow_reader_timeout);
        tokio::pin!(limit);
        loop {
            match self.flight.window_space() {
                WindowSpace::Free => return Ok(()),
                WindowSpace::NoReaders if may_prove => return Ok(()),
                WindowSpace::NoReaders => return Err(super::lagged()),
                WindowSpace::Full => {}
            }
            tokio::select! {
                _ = readers.changed() => {}
                () = &mut limit => {
                    self.flight.drop_slowest_readers();
                    limit.set(sleep(self.shared.limits.slow_reader_timeout));
                }
            }
        }
    }

    fn warn_not_stored(&self, error: &WriteError) {
        let error = error as &dyn std::error::Error;
        tracing::warn!(digest = %self.flight.key.digest, error, "blob streamed but not stored");
    }
}

impl FlightGuard {
    fn end_flight(&mut self, result: Result<(), PullError>) {
        self.is_ended = true;
        self.shared.forget(&self.flight);
        if let Err(error) = result {
            self.flight.failed(error);
        }
    }
}

impl Drop for FlightGuard {
    fn drop(&mut self) {
        if !self.is_ended {
            self.end_flight(Err(super::stopped()));
        }
    }
}

/// Waits until the process is stopping and the fill has no readers. Without readers, a stopping process drops the fill.
async fn stopped_without_readers(shared: Arc<Shared>, flight: Arc<Flight>) {
    shared.tasks.stop_token().cancelled().await;
    flight.abandoned().await;
}

fn truncate(batch: Vec<Bytes>, mut bytes_left: u64) -> Vec<Bytes> {
    let mut keep = |mut piece: Bytes| {
        piece.truncate(usize::try_from(bytes_left).unwrap_or(usize::MAX));
        bytes_left -= piece.len() as u64;
        (!piece.is_empty()).then_some(piece)
    };
    batch.into_iter().filter_map(&mut keep).collect()
}
