//! A limit for the rate of several transfers together, as long as no client waits for them.

use std::num::NonZeroU64;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, sleep};

/// How often a throttled transfer checks whether a client now wants the blob.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The bandwidth that the transfers have used.
pub(crate) struct Bandwidth {
    /// The burst allowance: unused bandwidth accumulates for at most this long.
    saved_max: Duration,
    /// The time until which the bytes so far have used up the bandwidth; `None` before the first byte.
    used_until: Mutex<Option<Instant>>,
}

impl Bandwidth {
    pub(crate) fn new(saved_max: Duration) -> Self {
        let used_until = Mutex::default();
        Self { saved_max, used_until }
    }

    /// Waits until the rate allows `n_bytes` more, or a client waits for them. Bytes that a client waits for do not
    /// count against the rate, because they would delay the next transfers.
    pub(crate) async fn pass(&self, n_bytes: u64, bytes_per_second: NonZeroU64, client_waits: impl Fn() -> bool) {
        if client_waits() {
            return;
        }
        let duration = Duration::from_secs_f64(n_bytes as f64 / bytes_per_second.get() as f64);
        let reserved = Reserved {
            bandwidth: self,
            pass_at: self.reserve(duration, Instant::now()),
            duration,
        };
        loop {
            let left = reserved.pass_at.saturating_duration_since(Instant::now());
            if left.is_zero() || client_waits() {
                return;
            }
            sleep(left.min(CHECK_INTERVAL)).await;
        }
    }

    /// Returns when bytes may pass that use the bandwidth for `duration`.
    fn reserve(&self, duration: Duration, now: Instant) -> Instant {
        let mut used_until = self.used_until.lock().unwrap_or_else(PoisonError::into_inner);
        let earliest = now.checked_sub(self.saved_max).unwrap_or(now);
        let pass_at = used_until.map_or(earliest, |until| until.max(earliest)) + duration;
        *used_until = Some(pass_at);
        pass_at
    }
}

/// A reservation of bandwidth for the `duration` before `pass_at`. Dropping it earlier releases the unused part.
struct Reserved<'a> {
    bandwidth: &'a Bandwidth,
    pass_at: Instant,
    duration: Duration,
}

impl Drop for Reserved<'_> {
    fn drop(&mut self) {
        let left = self.pass_at.saturating_duration_since(Instant::now());
        let mut used_until = self.bandwidth.used_until.lock().unwrap_or_else(PoisonError::into_inner);
        *used_until = used_until.and_then(|until| until.checked_sub(left.min(self.duration)));
    }
}
