//! Finds the number of connections for a download: it doubles as long as that raises the rate.
//!
//! Pure: the caller passes the time.

use std::time::Duration;

use daemon::backoff::Backoff;
use tokio::time::Instant;

/// Limit of one download's connections, without the ranges that clients wait for.
pub(super) const CONNECTIONS_MAX: usize = 16;
/// A doubled number of connections is kept only if the rate grows by this factor.
const GAIN_MIN: f64 = 1.3;
/// A rate is measured for at least this long, and for at least three times the latency, which TCP needs to gain speed.
const MEASURED_TIME_MIN: Duration = Duration::from_millis(100);
/// The pauses before more connections are tried again. The link may have been busy with other downloads.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(4), Duration::from_secs(60));

pub(super) struct Parallelism {
    n_connections: usize,
    /// The rate with half as many connections, while the current number is on trial.
    rate_before: Option<f64>,
    n_failed_trials: u32,
    /// The next measurement begins with the first sample from this time on.
    measures_from: Instant,
    first_sample: Option<Sample>,
}

/// The totals of a download at one time.
#[derive(Clone, Copy)]
pub(super) struct Sample {
    pub(super) at: Instant,
    pub(super) arrived_bytes: u64,
    /// How long the fill has waited for the source.
    pub(super) waited: Duration,
}

impl Parallelism {
    pub(super) fn new(measures_from: Instant) -> Self {
        Self {
            n_connections: 1,
            rate_before: None,
            n_failed_trials: 0,
            measures_from,
            first_sample: None,
        }
    }

    /// Whether it is still unknown if a second connection gains anything.
    pub(super) fn is_first_trial(&self) -> bool {
        self.n_connections == 2 && self.rate_before.is_some()
    }

    /// Returns to one connection, and forgets what was measured.
    pub(super) fn restart(&mut self) {
        *self = Self::new(self.measures_from);
    }

    /// Returns to one connection for a while.
    pub(super) fn back_off(&mut self, now: Instant) {
        *self = Self::new(now + RETRY_BACKOFF.max);
    }

    /// Returns the number of connections that the download should have now. A rate is measured over at least `bytes_min`.
    pub(super) fn update(&mut self, sample: Sample, latency: Duration, bytes_min: u64, may_grow: bool) -> usize {
        if sample.at < self.measures_from {
            return self.n_connections;
        }
        let first = *self.first_sample.get_or_insert(sample);
        let time = sample.at - first.at;
        let n_bytes = sample.arrived_bytes.saturating_sub(first.arrived_bytes);
        if time < MEASURED_TIME_MIN.max(3 * latency) || n_bytes < bytes_min {
            return self.n_connections;
        }
        self.first_sample = None;
        let rate = n_bytes as f64 / time.as_secs_f64();
        // If one connection keeps the hash or the disk busy, more connections would only add work.
        let is_busy = self.n_connections == 1 && sample.waited - first.waited < time / 3;
        if self.rate_before.take().is_some_and(|before| rate < GAIN_MIN * before) {
            self.n_connections /= 2;
            self.n_failed_trials += 1;
            self.measures_from = sample.at + RETRY_BACKOFF.pause(self.n_failed_trials);
        } else if may_grow && !is_busy && self.n_connections < CONNECTIONS_MAX {
            self.n_connections *= 2;
            self.rate_before = Some(rate);
            self.measures_from = sample.at + latency;
        }
        self.n_connections
    }
}
