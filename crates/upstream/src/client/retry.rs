//! Decides which failed requests to retry, and when.
//!
//! The caller counts attempts, measures time and draws the random number. Only requests whose body has not started are
//! retried here; callers that have part of a body resume it with a range.

use std::time::Duration;

use daemon::backoff::Backoff;

use crate::config::{RetryPolicy, Timeouts};
use crate::error::UpstreamError;

/// The pauses after a 429 without a `Retry-After`: some registries allow one request a second.
const RATE_LIMIT_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(8));

/// The decision after a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Return the failure to the caller.
    GiveUp,
    /// Retry after this pause.
    After(Duration),
}

impl RetryPolicy {
    /// Decides whether to retry after attempt number `attempt` (from 1) failed, `elapsed` after the start of the first.
    ///
    /// `random` is evenly distributed from 0 to 1. The pause has "full jitter", so that many clients of a failed
    /// registry do not retry at the same time.
    pub fn verdict(&self, failure: &UpstreamError, attempt: u32, elapsed: Duration, random: f64) -> Verdict {
        if let UpstreamError::RateLimited { after, .. } = failure {
            // With a `Retry-After`, the pause does not grow with the attempts: waiting longer than the registry asks
            // for would be slower than a direct pull.
            let pause = match after {
                Some(after) => RATE_LIMIT_BACKOFF.jittered_pause(1, random).max(*after),
                None => RATE_LIMIT_BACKOFF.jittered_pause(attempt, random),
            };
            return retry_within(self.rate_limit_max, elapsed, pause);
        }
        if attempt >= self.attempts_max || !is_worth_retrying(failure) {
            return Verdict::GiveUp;
        }
        let pause = match retry_after(failure) {
            Some(after) if after > self.retry_after_max => return Verdict::GiveUp,
            Some(after) => after.max(self.pause(attempt, random)),
            None => self.pause(attempt, random),
        };
        retry_within(self.total_max, elapsed, pause)
    }

    fn pause(&self, attempt: u32, random: f64) -> Duration {
        let doubled = Backoff::new(self.pause_base, self.pause_max).pause(attempt);
        doubled.mul_f64(random.clamp(0.0, 1.0))
    }
}

fn retry_within(total_max: Duration, elapsed: Duration, pause: Duration) -> Verdict {
    if elapsed + pause <= total_max {
        Verdict::After(pause)
    } else {
        Verdict::GiveUp
    }
}

/// Returns true for failures that may be temporary. A timeout has already taken all the allowed time; a retry does not
/// help if an object is denied, blocked or missing.
fn is_worth_retrying(failure: &UpstreamError) -> bool {
    match failure {
        UpstreamError::Unavailable { .. } | UpstreamError::Corrupt { .. } => true,
        UpstreamError::RateLimited { .. }
        | UpstreamError::NotFound { .. }
        | UpstreamError::Denied { .. }
        | UpstreamError::Node { .. }
        | UpstreamError::Timeout { .. }
        | UpstreamError::Refused { .. }
        | UpstreamError::Protocol { .. } => false,
    }
}

fn retry_after(failure: &UpstreamError) -> Option<Duration> {
    match failure {
        UpstreamError::Unavailable { after, .. } => *after,
        _ => None,
    }
}

impl Timeouts {
    /// Returns [`RetryPolicy::verdict`], except that a rate limit with a known end is waited out for up to the timeout
    /// for an unresponsive registry. To a client without a fallback, both cases are the same.
    pub(crate) fn verdict(&self, failure: &UpstreamError, attempt: u32, elapsed: Duration, random: f64) -> Verdict {
        let has_end = matches!(failure, UpstreamError::RateLimited { after: Some(_), .. });
        let policy = if has_end && self.retry.awaits_end {
            &RetryPolicy {
                rate_limit_max: self.retry.rate_limit_max.max(self.headers),
                ..self.retry.clone()
            }
        } else {
            &self.retry
        };
        policy.verdict(failure, attempt, elapsed, random)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use proptest::prelude::*;

    use super::*;
    use crate::address::{ForbiddenAddress, ForbiddenKind};
    use crate::error::{FailureStatus, Phase, Shown, Target};

    const MS_100: Duration = Duration::from_millis(100);

    fn target() -> Target {
        Target::new("quay.io", "blob x")
    }

    fn unavailable(after: Option<Duration>) -> UpstreamError {
        UpstreamError::Unavailable {
            target: target(),
            after,
            source: Arc::new(FailureStatus(503)),
        }
    }

    fn limited(seconds: Option<u64>) -> UpstreamError {
        UpstreamError::RateLimited {
            target: target(),
            after: seconds.map(Duration::from_secs),
        }
    }

    #[test]
    fn only_temporary_failures_are_retried() {
        let forbidden = ForbiddenAddress {
            host: "h".into(),
            address: "::1".into(),
            kind: ForbiddenKind::Loopback,
        };
        let timeout = UpstreamError::Timeout {
            target: target(),
            phase: Phase::Headers,
            waited: MS_100,
        };
        let table = [
            (unavailable(None), Verdict::After(MS_100)),
            (
                unavailable(Some(Duration::from_secs(1))),
                Verdict::After(Duration::from_secs(1)),
            ),
            (unavailable(Some(Duration::from_secs(60))), Verdict::GiveUp),
            (limited(Some(60)), Verdict::GiveUp),
            (
                UpstreamError::Corrupt {
                    target: target(),
                    source: Arc::new(FailureStatus(0)),
                },
                Verdict::After(MS_100),
            ),
            (UpstreamError::NotFound { target: target() }, Verdict::GiveUp),
            (
                UpstreamError::Denied {
                    target: target(),
                    status: 403,
                    reason: None,
                    shown: Shown::Nothing,
                    relayed: None,
                },
                Verdict::GiveUp,
            ),
            (timeout, Verdict::GiveUp),
            (
                UpstreamError::Refused {
                    target: target(),
                    source: forbidden,
                },
                Verdict::GiveUp,
            ),
            (UpstreamError::protocol(&target(), "odd"), Verdict::GiveUp),
        ];
        for (failure, expected) in table {
            assert_eq!(
                RetryPolicy::default().verdict(&failure, 1, Duration::ZERO, 1.0),
                expected,
                "{failure}"
            );
        }
    }

    #[test]
    fn pauses_during_a_rate_limit_grow_for_half_a_minute() {
        let policy = RetryPolicy::default();
        let pauses = |after, random| {
            let (mut elapsed, mut pauses) = (Duration::ZERO, Vec::new());
            while let Verdict::After(pause) = policy.verdict(&limited(after), pauses.len() as u32 + 1, elapsed, random)
            {
                elapsed += pause;
                pauses.push(pause.as_millis());
            }
            pauses
        };
        assert_eq!(pauses(None, 0.0), [1000, 2000, 4000, 8000, 8000]);
        assert_eq!(pauses(None, 1.0), [500, 1000, 2000, 4000, 4000, 4000, 4000, 4000, 4000]);
        assert_eq!(pauses(Some(5), 0.0), [5000; 6]);
        assert_eq!(pauses(Some(0), 0.0), [1000; 30]);
        assert_eq!(pauses(Some(31), 0.0), []);
        let fallback = policy.without_rate_limits();
        assert_eq!(
            fallback.verdict(&limited(None), 1, Duration::ZERO, 1.0),
            Verdict::GiveUp
        );
        assert_eq!(
            fallback.verdict(&unavailable(None), 1, Duration::ZERO, 1.0),
            Verdict::After(MS_100)
        );
    }

    #[test]
    fn attempts_and_total_time_are_limited() {
        let policy = RetryPolicy::default();
        assert_eq!(
            policy.verdict(&unavailable(None), 3, Duration::ZERO, 0.5),
            Verdict::GiveUp
        );
        assert_eq!(
            policy.verdict(&unavailable(None), 1, Duration::from_secs(5), 1.0),
            Verdict::GiveUp
        );
        assert_eq!(
            RetryPolicy::NEVER.verdict(&unavailable(None), 1, Duration::ZERO, 0.0),
            Verdict::GiveUp
        );
    }

    proptest! {
        #[test]
        fn no_pause_exceeds_the_maximum(
            attempt in 1u32..200,
            attempts_max in 0u32..300,
            random in 0.0f64..=1.0,
        ) {
            let policy = RetryPolicy { attempts_max, ..RetryPolicy::default() };
            match policy.verdict(&unavailable(None), attempt, Duration::ZERO, random) {
                Verdict::After(pause) => {
                    prop_assert!(attempt < attempts_max);
                    prop_assert!(pause <= policy.pause_max);
                }
                Verdict::GiveUp => prop_assert!(attempt >= attempts_max),
            }
        }
    }

    #[test]
    fn a_rate_limit_with_a_known_end_is_awaited_up_to_the_header_timeout() {
        let limited = |seconds: Option<u64>| UpstreamError::RateLimited {
            target: Target::new("quay.io", "blob x"),
            after: seconds.map(Duration::from_secs),
        };
        let patient = Timeouts::default();
        let with = |retry| Timeouts {
            retry,
            ..patient.clone()
        };
        let background = with(patient.retry.without_long_waits());
        let hasty = with(patient.retry.without_rate_limits());
        // The policy, `Retry-After`, the time since the first attempt; then whether the client waits.
        let table = [
            (&patient, Some(31), 0, true),
            (&patient, Some(60), 120, true),
            (&patient, Some(240), 0, true),
            (&patient, Some(241), 0, false),
            (&patient, Some(60), 200, false),
            (&patient, None, 20, true),
            (&patient, None, 30, false),
            (&background, Some(20), 0, true),
            (&background, Some(31), 0, false),
            (&hasty, Some(1), 0, false),
        ];
        for (timeouts, after, elapsed, waits) in table {
            let verdict = timeouts.verdict(&limited(after), 1, Duration::from_secs(elapsed), 0.0);
            assert_eq!(verdict != Verdict::GiveUp, waits, "{after:?} {elapsed}");
        }
    }
}
