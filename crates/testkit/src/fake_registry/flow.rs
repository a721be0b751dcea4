//! Sends the body of a response: limits the rate, counts the bytes and applies faults.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use distribution::BlobStream;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream;
use tokio::time::{Instant, sleep, sleep_until};

/// The maximum size of a piece of a body. Small pieces keep rates smooth, and bytes are counted shortly before they are
/// sent.
const PIECE_BYTES: u64 = 64 * 1024;

/// The minimum number of pieces a second under a rate limit, so that a slow body does not look stalled.
const PIECES_PER_SECOND_MIN: u64 = 4;

/// The delay before a reset, so that hyper can send the bytes that it has buffered. The reset would discard them.
const BEFORE_RESET: Duration = Duration::from_millis(20);

/// The effect of a fault at one position of a body.
pub(super) enum Effect {
    None,
    Wait(BoxFuture<'static, ()>),
    End,
    Reset(Box<dyn FnOnce() + Send>),
    Flip,
}

/// A response body with the effect of a fault on it.
pub(super) struct Flow {
    pub(super) source: BlobStream,
    pub(super) effect: Effect,
    /// The offset at which the effect happens.
    pub(super) at: u64,
    pub(super) rates: Vec<RateLimit>,
    pub(super) sent: Arc<AtomicU64>,
    /// Counts as a download until the body is dropped.
    pub(super) _download: Arc<()>,
}

impl Flow {
    pub(super) fn into_stream(self) -> BlobStream {
        let state = (self, Bytes::new(), 0);
        stream::unfold(state, |(mut flow, mut pending, mut offset)| async move {
            let piece = flow.next(&mut pending, &mut offset).await?;
            Some((piece, (flow, pending, offset)))
        })
        .boxed()
    }

    async fn next(&mut self, pending: &mut Bytes, offset: &mut u64) -> Option<io::Result<Bytes>> {
        let mut flip = false;
        if *offset == self.at {
            match std::mem::replace(&mut self.effect, Effect::None) {
                Effect::None => (),
                Effect::Wait(end) => end.await,
                Effect::End => return None,
                Effect::Reset(reset) => {
                    sleep(BEFORE_RESET).await;
                    reset();
                    std::future::pending::<()>().await;
                }
                Effect::Flip => flip = true,
            }
        }
        while pending.is_empty() {
            match self.source.next().await? {
                Ok(bytes) => *pending = bytes,
                Err(err) => return Some(Err(err)),
            }
        }
        let mut piece = pending.split_to(self.piece_length(pending, *offset));
        if flip {
            piece = invert_first(&piece);
        }
        let n_bytes = piece.len() as u64;
        *offset += n_bytes;
        for rate in &self.rates {
            rate.take(n_bytes).await;
        }
        self.sent.fetch_add(n_bytes, Relaxed);
        Some(Ok(piece))
    }

    /// Returns the length of the next piece. It ends at the latest where the effect happens.
    fn piece_length(&self, pending: &Bytes, offset: u64) -> usize {
        let slowest = self.rates.iter().filter_map(RateLimit::bytes_per_second).min();
        let smooth = slowest.map_or(PIECE_BYTES, |rate| (rate / PIECES_PER_SECOND_MIN).clamp(1, PIECE_BYTES));
        let length_max = match self.at.checked_sub(offset) {
            Some(ahead @ 1..) => ahead.min(smooth),
            _ => smooth,
        };
        pending.len().min(usize::try_from(length_max).unwrap_or(usize::MAX))
    }
}

fn invert_first(piece: &Bytes) -> Bytes {
    let mut bytes = piece.to_vec();
    if let Some(first) = bytes.first_mut() {
        *first = !*first;
    }
    bytes.into()
}

/// A rate limit that all clones of it share.
#[derive(Debug, Clone, Default)]
pub(super) struct RateLimit(Arc<Mutex<Pace>>);

#[derive(Debug, Default)]
struct Pace {
    bytes_per_second: Option<u64>,
    /// The time at which the next bytes may be sent.
    free_at: Option<Instant>,
}

impl RateLimit {
    pub(super) fn new(bytes_per_second: u64) -> Self {
        let limit = Self::default();
        limit.set(Some(bytes_per_second));
        limit
    }

    pub(super) fn set(&self, bytes_per_second: Option<u64>) {
        *self.lock() = Pace {
            bytes_per_second: bytes_per_second.map(|rate| rate.max(1)),
            free_at: None,
        };
    }

    fn bytes_per_second(&self) -> Option<u64> {
        self.lock().bytes_per_second
    }

    async fn take(&self, n_bytes: u64) {
        let wait_until = {
            let mut pace = self.lock();
            let Some(rate) = pace.bytes_per_second else { return };
            let now = Instant::now();
            let start = pace.free_at.unwrap_or(now).max(now);
            let free_at = start + Duration::from_secs_f64(n_bytes as f64 / rate as f64);
            pace.free_at = Some(free_at);
            free_at
        };
        sleep_until(wait_until).await;
    }

    fn lock(&self) -> MutexGuard<'_, Pace> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
