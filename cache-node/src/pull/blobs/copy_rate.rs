//! Limits the bandwidth for copying blobs from other cache nodes, so that copying does not slow down pulls.
//!
//! All transfers share one rate. Unused bandwidth accumulates for a few seconds, and a node starts with that full burst
//! allowance, so a small cache is copied at full speed.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use oci::Digest;

use crate::error::PullError;
use crate::fill::{Bandwidth, Fills};

/// The burst allowance: unused bandwidth accumulates for at most this long.
const SAVED_MAX: Duration = Duration::from_secs(10);

/// The bandwidth that all transfers share.
pub(crate) struct CopyRate {
    pub(super) bytes_per_second: NonZeroU64,
    bandwidth: Bandwidth,
}

impl CopyRate {
    pub(crate) fn new(bytes_per_second: NonZeroU64) -> Self {
        Self {
            bytes_per_second,
            bandwidth: Bandwidth::new(SAVED_MAX),
        }
    }

    async fn pass(&self, n_bytes: usize, client_waits: impl Fn() -> bool) {
        self.bandwidth
            .pass(n_bytes as u64, self.bytes_per_second, client_waits)
            .await;
    }
}

/// Limits the rate of one transfer, as long as no client reads the blob while it arrives.
#[derive(Clone)]
pub(super) struct LimitedCopy {
    pub(super) rate: Arc<CopyRate>,
    pub(super) fills: Fills,
    pub(super) digest: Digest,
}

impl LimitedCopy {
    pub(super) fn limit(
        self,
        stream: BoxStream<'static, Result<Bytes, PullError>>,
    ) -> BoxStream<'static, Result<Bytes, PullError>> {
        let copy = Arc::new(self);
        let limited = stream.then(move |item| {
            let copy = Arc::clone(&copy);
            async move {
                let n_bytes = item.as_ref().map_or(0, Bytes::len);
                copy.rate.pass(n_bytes, || copy.has_reader()).await;
                item
            }
        });
        limited.boxed()
    }

    fn has_reader(&self) -> bool {
        let fill = self.fills.status_of(&self.digest);
        fill.is_some_and(|fill| fill.n_readers > 0)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    const RATE: NonZeroU64 = NonZeroU64::new(1_000_000).unwrap();

    /// Returns how long `n_bytes` take in small pieces.
    async fn time_for(rate: &CopyRate, n_bytes: usize) -> Duration {
        let started = Instant::now();
        for _ in 0..n_bytes / 100_000 {
            rate.pass(100_000, || false).await;
        }
        started.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn replicas_keep_to_the_rate_together() {
        let rate = CopyRate::new(RATE);
        let (first, second) = tokio::join!(time_for(&rate, 35_000_000), time_for(&rate, 35_000_000));
        let seconds = first.max(second).as_secs();
        assert!((59..=61).contains(&seconds), "{seconds} s, after ten at full speed");
    }

    #[tokio::test(start_paused = true)]
    async fn small_cache_is_copied_at_full_speed_after_a_start_or_a_pause() {
        let rate = CopyRate::new(RATE);
        assert_eq!(time_for(&rate, 10_000_000).await, Duration::ZERO);
        tokio::time::advance(Duration::from_secs(3600)).await;
        assert_eq!(time_for(&rate, 10_000_000).await, Duration::ZERO);
        let after = time_for(&rate, 10_000_000).await.as_secs();
        assert!((9..=10).contains(&after), "{after} s: an hour saves up ten seconds");
    }

    #[tokio::test(start_paused = true)]
    async fn blob_that_a_client_waits_for_is_not_slowed_down() {
        let (rate, started) = (CopyRate::new(RATE), Instant::now());
        rate.pass(100_000_000, || started.elapsed() >= Duration::from_secs(2))
            .await;
        assert_eq!(started.elapsed().as_secs(), 2);
        rate.pass(1_000_000_000, || true).await;
        let next = time_for(&rate, 1_000_000).await;
        assert!(next <= Duration::from_secs(1), "{next:?}: other copies go on as before");
    }
}
