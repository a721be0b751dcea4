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
    /// The sample with which the last trial failed, until the next trial begins.
    trial_failed: Option<Sample>,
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

impl Sample {
    fn rate_since(self, earlier: Self) -> f64 {
        self.arrived_bytes.saturating_sub(earlier.arrived_bytes) as f64 / (self.at - earlier.at).as_secs_f64()
    }
}

impl Parallelism {
    pub(super) fn new(measures_from: Instant) -> Self {
        Self {
            n_connections: 1,
            rate_before: None,
            n_failed_trials: 0,
            trial_failed: None,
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
        let rate = sample.rate_since(first);
        // If one connection keeps the hash or the disk busy, more connections would only add work.
        let is_busy = self.n_connections == 1 && sample.waited - first.waited < time / 3;
        if self.rate_before.take().is_some_and(|before| rate < GAIN_MIN * before) {
            self.n_connections /= 2;
            self.n_failed_trials += 1;
            self.trial_failed = Some(sample);
            self.measures_from = sample.at + RETRY_BACKOFF.pause(self.n_failed_trials);
        } else if may_grow && !is_busy && self.n_connections < CONNECTIONS_MAX {
            self.n_connections *= 2;
            // The last measurement may have met a dip, whose end would look like a gain. On a full link, further
            // connections only waste bytes.
            let average = self.trial_failed.take().map(|failed| sample.rate_since(failed));
            self.rate_before = Some(rate.max(average.unwrap_or(0.0)));
            self.measures_from = sample.at + latency;
        }
        self.n_connections
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the most connections that a download has in 20 seconds. `arriving` maps a second and the number of
    /// connections to the bytes that arrive in that second.
    fn most_connections(arriving: impl Fn(u64, usize) -> u64) -> usize {
        let began = Instant::now();
        let mut parallelism = Parallelism::new(began);
        let (mut arrived_bytes, mut n_most) = (0, 1);
        for second in 0..20 {
            let waited = Duration::from_secs(second);
            let sample = Sample {
                at: began + waited,
                arrived_bytes,
                waited,
            };
            let n_connections = parallelism.update(sample, Duration::ZERO, 1, true);
            n_most = n_most.max(n_connections);
            arrived_bytes += arriving(second, n_connections);
        }
        n_most
    }

    #[test]
    fn end_of_a_short_dip_of_a_full_link_is_no_gain() {
        // The first trial has no earlier rate to compare with.
        for dip in 2..20 {
            let arriving = |second, _| if second == dip { 60 } else { 100 };
            assert_eq!(most_connections(arriving), 2, "dip in second {dip}");
        }
    }

    #[test]
    fn connections_grow_once_other_downloads_have_left_the_link() {
        let arriving = |second, n_connections| if second < 5 { 50 } else { 100 * n_connections as u64 };
        assert_eq!(most_connections(arriving), CONNECTIONS_MAX);
    }
}
