//! How often and how long requests are retried. `client::retry` applies the policy to a failure.

use std::time::Duration;

/// The number and timing of retries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RetryPolicy {
    /// Maximum number of attempts, including the first.
    pub attempts_max: u32,
    /// Maximum length of the first pause; each further one may be twice as long.
    pub pause_base: Duration,
    /// Maximum length of any pause.
    pub pause_max: Duration,
    /// Maximum time between the first attempt and the start of the last.
    pub total_max: Duration,
    /// Maximum `Retry-After` to wait for. If the registry asks for a longer wait, the request fails immediately.
    pub retry_after_max: Duration,
    /// Maximum total time to wait while the registry answers 429 (Too Many Requests), with any number of attempts.
    pub rate_limit_max: Duration,
    /// If true, the wait for a rate limit with a known end may exceed `rate_limit_max`, up to the timeout for an
    /// unresponsive registry.
    pub awaits_end: bool,
}

impl RetryPolicy {
    /// Only one attempt, for callers that have another source.
    pub const NEVER: Self = Self {
        attempts_max: 1,
        pause_base: Duration::ZERO,
        pause_max: Duration::ZERO,
        total_max: Duration::ZERO,
        retry_after_max: Duration::ZERO,
        rate_limit_max: Duration::ZERO,
        awaits_end: false,
    };

    /// Returns the policy for callers that have an alternative during a rate limit: they get a 429 immediately.
    pub fn without_rate_limits(&self) -> Self {
        Self {
            rate_limit_max: Duration::ZERO,
            ..self.without_long_waits()
        }
    }

    /// Returns the policy for background requests, for which no client waits.
    pub fn without_long_waits(&self) -> Self {
        Self {
            awaits_end: false,
            ..self.clone()
        }
    }
}

impl Default for RetryPolicy {
    /// Returns a policy of three attempts within five seconds: enough for a dropped connection or one bad backend, and
    /// short compared to a pull. It waits for a rate limit without a known end as long as container runtimes do.
    fn default() -> Self {
        Self {
            attempts_max: 3,
            pause_base: Duration::from_millis(100),
            pause_max: Duration::from_secs(1),
            total_max: Duration::from_secs(5),
            retry_after_max: Duration::from_secs(2),
            rate_limit_max: Duration::from_secs(30),
            awaits_end: true,
        }
    }
}
