//! Exponential backoff: how long a retry waits. Pure: the caller counts the attempts, sleeps, and draws any random number.

use std::time::Duration;

/// Pauses that double from the first to the maximum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    /// The pause before the first retry.
    pub first: Duration,
    /// The longest pause.
    pub max: Duration,
}

impl Backoff {
    /// Creates a backoff. If `max` is below `first`, every pause is `max`.
    pub const fn new(first: Duration, max: Duration) -> Self {
        Self { first, max }
    }

    /// Returns the pause after `n_failures` failures in a row, counted from 1.
    pub fn pause(self, n_failures: u32) -> Duration {
        let factor = 2_u32.saturating_pow(n_failures.saturating_sub(1));
        self.first.saturating_mul(factor).min(self.max)
    }

    /// Returns [`Self::pause`], shortened by up to half, so that clients which failed together do not retry together.
    /// `random` is evenly distributed from 0 to 1.
    pub fn jittered_pause(self, n_failures: u32, random: f64) -> Duration {
        self.pause(n_failures).mul_f64(1.0 - random.clamp(0.0, 1.0) / 2.0)
    }

    /// Returns the pause that follows `previous`. The first pause follows a pause of zero.
    pub fn next(self, previous: Duration) -> Duration {
        previous.saturating_mul(2).max(self.first).min(self.max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BACKOFF: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(9));

    #[test]
    fn pauses_double_up_to_the_maximum() {
        let counted = [1, 2, 3, 4, u32::MAX].map(|n_failures| BACKOFF.pause(n_failures).as_secs());
        let followed = [0, 2, 4, 8, u64::MAX].map(|seconds| BACKOFF.next(Duration::from_secs(seconds)).as_secs());
        assert_eq!([counted, followed], [[2, 4, 8, 9, 9]; 2]);
    }

    #[test]
    fn jitter_takes_up_to_half_of_a_pause() {
        let pauses = [0.0, 0.5, 1.0].map(|random| BACKOFF.jittered_pause(2, random).as_secs());
        assert_eq!(pauses, [4, 3, 2]);
    }
}
