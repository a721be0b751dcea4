//! The download from one source. It consists of the *main response*, which has everything from an offset to the blob's
//! end, and the [`Ranges`] that run in parallel to it.
//!
//! If the main response hangs and another client arrives, the rest is requested again, and the response that delivers
//! first is kept ([`SharedWait`]).
//!
//! If ranges overtake the main response, it stays open but is not read, until a *standby* replaces it: the response to
//! a range request that asked for everything up to the blob's end. If the ranges end before that, the overtaken
//! response races a new request. So the blob can arrive even if the source accepts no further request.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use daemon::backoff::Backoff;
use futures::FutureExt;
use futures::future::Fuse;
use tokio::time::{Instant, sleep};
use upstream::{Gate, Pass, SharedWait, Work};

use super::buffers::Buffers;
use super::flight::Flight;
use super::hosts::Host;
use super::ranges::{Forwarder, NextFrom, Permits, Ranges};
use super::response::SourceResponse;
use super::source::Source;
use super::{FillLimits, Shared};
use crate::error::PullError;

/// The pauses between the attempts to replace an overtaken response.
const REPLACE_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(16));
/// If a standby sends nothing for this long, a new request races it. Unlike a standby, that request can go to a mirror.
const STANDBY_SILENCE_MAX: Duration = Duration::from_secs(5);

/// The bytes that one source sends to a fill.
pub(super) struct Download<'a> {
    rest: Rest<'a>,
    ranges: Ranges<'a>,
    host: Arc<Host>,
    _pass: Pass,
    /// The bytes of the last batch, until they are counted against the bandwidth.
    uncounted_bytes: u64,
}

/// The main request, for everything from an offset to the blob's end.
struct Rest<'a> {
    source: &'a dyn Source,
    flight: &'a Flight,
    limits: &'a FillLimits,
    /// `None` until the source has responded.
    response: Option<SourceResponse<'a>>,
    /// When the wait for the next bytes began; `None` between waits.
    wait: Option<SharedWait>,
}

/// The next part of a download.
pub(super) enum Received {
    /// The headers, with the length of the complete blob if the source reports it.
    Headers(Option<u64>),
    /// The next bytes; empty at the end. If they come from a response that has replaced the previous one, the second
    /// field is the blob's length as the new response reports it.
    Batch(Vec<Bytes>, Option<u64>),
    /// The next bytes, which a range has written to the blob's file.
    Written(Bytes),
}

impl<'a> Download<'a> {
    /// Waits until the source may get another connection.
    pub(super) async fn start(source: &'a dyn Source, flight: &'a Arc<Flight>, shared: &'a Shared) -> Self {
        let host = shared.hosts.get(source.host());
        if host.has_sent_wrong_ranges() {
            flight.give_up_sparse();
        }
        let gate = source.gate();
        let permits = Permits::new(source, shared.slots.clone(), gate.clone());
        flight.set_forwarder(Forwarder::new(source, permits.clone()));
        Self {
            _pass: enter(&gate, source, flight).await,
            rest: Rest {
                source,
                flight,
                limits: &shared.limits,
                response: None,
                wait: None,
            },
            ranges: Ranges::new(source, flight, &shared.limits, permits),
            host,
            uncounted_bytes: 0,
        }
    }

    /// Waits until the bandwidth limit of the source allows the last batch, or a client waits for the blob.
    pub(super) async fn wait_for_bandwidth(&mut self) {
        let Rest { source, flight, .. } = self.rest;
        let n_bytes = std::mem::take(&mut self.uncounted_bytes);
        if n_bytes > 0
            && let Some(rate) = source.download_limits().background_bytes_per_second
        {
            self.host.background.pass(n_bytes, rate, || flight.has_client()).await;
        }
    }

    /// Waits for the headers, or for the bytes after those that the fill has received.
    ///
    /// # Errors
    /// The failure of the request for the rest. The failures of ranges and hedged requests are ignored.
    pub(super) async fn next(&mut self) -> Result<Received, PullError> {
        let began_at = Instant::now();
        loop {
            let progress = self.rest.response.as_ref().map(|response| response.progress);
            let from = self.ranges.update(progress);
            if let Some(standby) = self.ranges.take_standby() {
                self.rest.response = Some(standby);
                continue;
            }
            // Throttled downloads share one rate. With large batches, each of many downloads would be silent for a long
            // time between two batches.
            let buffers = if self.ranges.is_throttled() {
                Buffers::SMALL
            } else {
                self.rest.flight.buffers()
            };
            let received = match from {
                NextFrom::Disk => read_written(self.rest.flight).await.map(Received::Written),
                NextFrom::Range => {
                    self.ranges.run_while(from, progress).await;
                    None
                }
                NextFrom::Response | NextFrom::NewResponse => tokio::select! {
                    biased;
                    received = self.rest.next(buffers, from == NextFrom::NewResponse) => received?,
                    () = self.ranges.run_while(from, progress) => None,
                },
            };
            let Some(received) = received else { continue };
            if let Received::Batch(batch, _) = &received {
                self.uncounted_bytes = batch.iter().map(|piece| piece.len() as u64).sum();
            }
            if !matches!(received, Received::Headers(_)) {
                self.rest.wait = None;
            }
            self.ranges.note_wait(began_at.elapsed());
            return Ok(received);
        }
    }
}

impl Rest<'_> {
    /// Returns the next part of the main response. Returns `None` instead of an error if an overtaken response or a
    /// standby has failed, because a source may close a connection that is not being read.
    async fn next(&mut self, buffers: Buffers, is_overtaken: bool) -> Result<Option<Received>, PullError> {
        let (source, flight, limits) = (self.source, self.flight, self.limits);
        // Sources that do not wait for a registry have short timeouts, which would expire while their response is not
        // read. So such a response is closed, and requested again.
        if is_overtaken && !source.may_wait_for_registry() {
            self.response = None;
            return Ok(None);
        }
        let offset = flight.received_bytes();
        let wait = self.wait.get_or_insert_with(|| SharedWait::since(Instant::now()));
        let is_replaceable = is_overtaken || self.response.as_ref().is_some_and(|response| response.is_standby);
        let replacement = async {
            if !is_overtaken {
                sleep(STANDBY_SILENCE_MAX).await;
            }
            replace(source, offset, limits).await
        };
        let response = &mut self.response;
        let first = async {
            let Some(current) = response else {
                let opened = SourceResponse::open(source, offset, limits).await?;
                return Ok(Some(Received::Headers(response.insert(opened).total)));
            };
            match current.batch_at(offset, buffers).await {
                Err(_) if is_replaceable => {
                    *response = None;
                    Ok(None)
                }
                batch => Ok(Some(Received::Batch(batch?, None))),
            }
        };
        let (response, batch) = tokio::select! {
            biased;
            received = first => return received,
            delivered = replacement, if is_replaceable => delivered,
            delivered = repeat(source, flight, limits, wait) => delivered,
        };
        tracing::debug!(digest = %flight.key.digest, source = %source.name(), is_overtaken, "download replaced");
        Ok(Some(Received::Batch(batch, self.response.insert(response).total)))
    }
}

/// Waits until the source's gate admits another download. A download that a client waits for is admitted immediately,
/// since a direct pull would open a connection too.
async fn enter(gate: &Gate, source: &dyn Source, flight: &Flight) -> Pass {
    let mut readers = flight.reader_changes();
    let for_client = async {
        while !flight.has_client() {
            readers.changed().await.ok();
        }
        gate.enter(Work::Pull, None).await
    };
    tokio::select! {
        biased;
        pass = for_client => pass,
        pass = gate.enter(Work::Download, source.download_limits().connections_max) => pass,
    }
}

/// Reads the fill's next bytes from the blob's file. If the disk fails, the source has to send them again.
async fn read_written(flight: &Flight) -> Option<Bytes> {
    let start = flight.received_bytes();
    let end = (start + 1).next_multiple_of(flight.buffers().batch as u64);
    let bytes = flight.sparse()?.read(start..end).await;
    if bytes.is_none() {
        tracing::warn!(digest = %flight.key.digest, "ranges not read back from the disk, downloading them again");
        flight.give_up_sparse();
    }
    bytes
}

/// Requests the bytes from `offset` on, until a response has some.
async fn replace<'a>(source: &'a dyn Source, offset: u64, limits: &FillLimits) -> (SourceResponse<'a>, Vec<Bytes>) {
    let mut pause = REPLACE_BACKOFF.first;
    loop {
        if let Some(delivered) = first_batch(source, offset, limits).await {
            return delivered;
        }
        sleep(pause).await;
        pause = REPLACE_BACKOFF.next(pause);
    }
}

/// Sends a hedged request when a client arrives late, until a response has bytes. A newer hedged request replaces the
/// older request.
async fn repeat<'a>(
    source: &'a dyn Source,
    flight: &Flight,
    limits: &FillLimits,
    wait: &mut SharedWait,
) -> (SourceResponse<'a>, Vec<Bytes>) {
    let mut arrivals = flight.client_arrivals();
    let mut request = Fuse::terminated();
    loop {
        tokio::select! {
            _ = arrivals.changed() => {
                if source.may_wait_for_registry() && wait.take_repeat(Instant::now()) {
                    request = Box::pin(first_batch(source, flight.received_bytes(), limits)).fuse();
                }
            }
            delivered = &mut request => {
                if let Some(delivered) = delivered {
                    return delivered;
                }
            }
        }
    }
}

async fn first_batch<'a>(
    source: &'a dyn Source,
    offset: u64,
    limits: &FillLimits,
) -> Option<(SourceResponse<'a>, Vec<Bytes>)> {
    let mut response = SourceResponse::open(source, offset, limits).await.ok()?;
    let batch = response.batch_at(offset, Buffers::SMALL).await.ok()?;
    (!batch.is_empty()).then_some((response, batch))
}
