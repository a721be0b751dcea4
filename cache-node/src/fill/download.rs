//! The download from one source. If it hangs and another client arrives, the rest is requested again, and the response
//! that delivers first is kept ([`SharedWait`]).

use bytes::Bytes;
use futures::FutureExt;
use futures::future::Fuse;
use tokio::time::Instant;
use upstream::SharedWait;

use super::FillLimits;
use super::buffers::Buffers;
use super::flight::Flight;
use super::response::SourceResponse;
use super::source::Source;
use crate::error::PullError;

/// The bytes that one source sends to a fill.
pub(super) struct Download<'a> {
    source: &'a dyn Source,
    flight: &'a Flight,
    limits: &'a FillLimits,
    /// `None` until the source has responded.
    response: Option<SourceResponse<'a>>,
    /// When the wait for the next bytes began; `None` between waits.
    wait: Option<SharedWait>,
}

/// The next part of a response.
pub(super) enum Received {
    /// The headers, with the length of the complete blob if the source reports it.
    Headers(Option<u64>),
    /// The next bytes; empty at the end. If this response replaced a hanging response, also the length that it reports.
    Batch(Vec<Bytes>, Option<u64>),
}

impl<'a> Download<'a> {
    pub(super) fn new(source: &'a dyn Source, flight: &'a Flight, limits: &'a FillLimits) -> Self {
        Self {
            source,
            flight,
            limits,
            response: None,
            wait: None,
        }
    }

    /// Waits for the headers, or for the bytes after those that the fill has received.
    ///
    /// # Errors
    /// The failure of the request in use. The failure of a hedged request is ignored.
    pub(super) async fn next(&mut self) -> Result<Received, PullError> {
        let (source, flight, limits) = (self.source, self.flight, self.limits);
        let wait = self.wait.get_or_insert_with(|| SharedWait::since(Instant::now()));
        let response = &mut self.response;
        let first = async {
            match response {
                Some(response) => {
                    Ok::<_, PullError>(Received::Batch(response.next_batch(flight.buffers()).await?, None))
                }
                None => {
                    let opened = SourceResponse::open(source, flight.received_bytes(), limits).await?;
                    Ok(Received::Headers(response.insert(opened).total))
                }
            }
        };
        let received = tokio::select! {
            biased;
            received = first => received?,
            (response, batch) = repeat(source, flight, limits, wait) => {
                tracing::debug!(digest = %flight.key.digest, source = %source.name(), "hanging download replaced");
                Received::Batch(batch, self.response.insert(response).total)
            }
        };
        if matches!(received, Received::Batch(..)) {
            self.wait = None;
        }
        Ok(received)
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
    let batch = response.next_batch(Buffers::SMALL).await.ok()?;
    (!batch.is_empty()).then_some((response, batch))
}
