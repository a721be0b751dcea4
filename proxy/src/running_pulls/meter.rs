//! Counts the bytes of one pull, and adds up how long its requests wait for the registry, the cache and the node. Pure.

use std::time::Duration;

use proto::progress::{Limit, RunningPull};
use tokio::time::Instant;

const LIMITS: [Limit; 3] = [Limit::Registry, Limit::Cache, Limit::Node];
/// A shorter time without a request is only the gap between two layers.
const IDLE_AFTER: Duration = Duration::from_secs(1);

pub(super) struct Meter {
    began: Instant,
    n_bytes: u64,
    /// The number of open requests that wait for each of [`LIMITS`], and the time of their last change.
    n_waiting: [u32; 3],
    changed_at: Instant,
    /// The time and the bytes at the last reading.
    last_read: (Instant, u64),
    /// How long requests have waited for each of [`LIMITS`] since that reading.
    waited: [Duration; 3],
}

impl Meter {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            began: now,
            n_bytes: 0,
            n_waiting: [0; 3],
            changed_at: now,
            last_read: (now, 0),
            waited: [Duration::ZERO; 3],
        }
    }

    pub(super) fn add(&mut self, n_bytes: u64) {
        self.n_bytes += n_bytes;
    }

    /// Notes that one request has stopped waiting for `before`, and waits for `after`. `None` means that it is not open.
    pub(super) fn change(&mut self, before: Option<Limit>, after: Option<Limit>, now: Instant) {
        self.add_waits(now);
        self.changed_at = now;
        for (limit, n_waiting) in LIMITS.map(Some).into_iter().zip(&mut self.n_waiting) {
            *n_waiting = *n_waiting + u32::from(limit == after) - u32::from(limit == before);
        }
    }

    pub(super) fn has_requests(&self) -> bool {
        self.n_waiting != [0; 3]
    }

    pub(super) fn unused_for(&self, now: Instant) -> Duration {
        if self.has_requests() {
            Duration::ZERO
        } else {
            now - self.changed_at
        }
    }

    /// Returns the figures of the pull, with the rate and the limit since the last reading.
    pub(super) fn read(&mut self, now: Instant) -> RunningPull {
        self.add_waits(now);
        let (since, n_before) = std::mem::replace(&mut self.last_read, (now, self.n_bytes));
        let waits = std::mem::take(&mut self.waited).into_iter().zip(LIMITS);
        let mut pull = RunningPull::default();
        pull.limit = waits.max_by_key(|(waited, _)| *waited).unwrap_or_default().1;
        pull.bytes_per_second = (self.n_bytes - n_before).saturating_mul(1000) / milliseconds(now - since).max(1);
        (pull.bytes_done, pull.running_ms) = (self.n_bytes, milliseconds(now - self.began));
        pull.is_idle = self.unused_for(now) >= IDLE_AFTER;
        pull
    }

    /// A pull without a request waits for the node.
    fn add_waits(&mut self, now: Instant) {
        let elapsed = now - self.changed_at.max(self.last_read.0);
        let n_waiting = if self.has_requests() { self.n_waiting } else { [0, 0, 1] };
        for (waited, n_waiting) in self.waited.iter_mut().zip(n_waiting) {
            *waited += elapsed * n_waiting;
        }
    }
}

fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
