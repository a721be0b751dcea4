//! The rate limits that registries report.
//!
//! [`Budget`] has no clock: the caller passes each response with its time. It only informs; whether to prefetch, extend
//! freshness or serve stale content is the caller's policy. A registry that reports no limit counts as unlimited.

use std::time::{Duration, SystemTime};

use http::{HeaderMap, StatusCode};
use tokio::time::Instant;

use crate::transport::retry_after::{RETRY_AFTER_MAX, retry_after};

/// How long a host stays blocked after a 429 without `Retry-After`.
pub(super) const BLOCK_DEFAULT: Duration = Duration::from_secs(10);
/// How long a count stays valid if the registry reports no window.
const WINDOW_DEFAULT: Duration = Duration::from_secs(60);

/// One account's rate limit as last reported.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Budget {
    limit: Option<u64>,
    count: Option<Count>,
    blocked_until: Option<Instant>,
    /// The registry has answered a manifest request or sent a 429, so it would have reported a limit if there was one.
    is_known: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Count {
    remaining: u64,
    valid_until: Instant,
}

impl Budget {
    /// Returns the requests allowed per window, if the registry reports them.
    pub fn limit(&self) -> Option<u64> {
        self.limit
    }

    /// Returns the requests left in the current window; `None` if unlimited, unknown or the window is over.
    pub fn remaining(&self, now: Instant) -> Option<u64> {
        self.count
            .as_ref()
            .filter(|count| now < count.valid_until)
            .map(|count| count.remaining)
    }

    /// Returns when the registry accepts requests again after a 429; `None` if that time has passed.
    pub fn blocked_until(&self, now: Instant) -> Option<Instant> {
        self.blocked_until.filter(|until| now < *until)
    }

    /// Returns true if the rate limit is known, or the account is known to have none. Challenges and blob responses do
    /// not report the limit.
    pub(crate) fn is_known(&self) -> bool {
        self.is_known
    }

    /// Returns the time until an exhausted rate limit resets; as far as is known, earlier requests fail. `None` if
    /// requests are left.
    pub(crate) fn spent_for(&self, now: Instant) -> Option<Duration> {
        let spent = self.count.as_ref().filter(|count| count.remaining == 0)?;
        let left = spent.valid_until.checked_duration_since(now)?;
        Some(left.min(RETRY_AFTER_MAX))
    }

    /// Records the response to a manifest request. A successful response without a remaining count means that there is
    /// no limit: the account is a paid one, or the image is sponsored.
    pub fn observe_manifest(&mut self, status: StatusCode, headers: &HeaderMap, now: Instant, wall_clock: SystemTime) {
        if status.is_success() {
            (self.limit, self.count) = (None, None);
            self.is_known = true;
        }
        self.observe(status, headers, now, wall_clock);
    }

    /// Records a response: `ratelimit-limit`, `ratelimit-remaining` (`100;w=21600`) and a 429's `Retry-After`.
    pub fn observe(&mut self, status: StatusCode, headers: &HeaderMap, now: Instant, wall_clock: SystemTime) {
        if let Some((limit, _)) = counted(headers, "ratelimit-limit") {
            self.limit = Some(limit);
        }
        if let Some((remaining, window)) = counted(headers, "ratelimit-remaining") {
            let valid_until = now + window.unwrap_or(WINDOW_DEFAULT).min(Duration::from_secs(86_400));
            self.count = Some(Count { remaining, valid_until });
        }
        if status == StatusCode::TOO_MANY_REQUESTS {
            self.block(retry_after(headers, wall_clock), now);
        } else if status.is_success() {
            self.blocked_until = None;
        }
    }

    /// Records a 429 from another server, for instance the token server.
    pub fn block(&mut self, after: Option<Duration>, now: Instant) {
        self.blocked_until = Some(now + after.unwrap_or(BLOCK_DEFAULT));
        self.is_known = true;
    }
}

/// Parses `100;w=21600` or `100`.
fn counted(headers: &HeaderMap, name: &str) -> Option<(u64, Option<Duration>)> {
    let mut parts = headers.get(name)?.to_str().ok()?.split([';', ',']).map(str::trim);
    let count = parts.next()?.parse().ok()?;
    let window = parts
        .find_map(|part| part.strip_prefix("w="))
        .and_then(|seconds| seconds.parse().ok());
    Some((count, window.map(Duration::from_secs)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
        pairs
            .iter()
            .map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()))
            .collect()
    }

    fn observed(budget: &mut Budget, status: u16, pairs: &[(&'static str, &str)], now: Instant) {
        budget.observe(
            StatusCode::from_u16(status).unwrap(),
            &headers(pairs),
            now,
            SystemTime::UNIX_EPOCH,
        );
    }

    #[test]
    fn a_registry_without_rate_limit_headers_is_unlimited() {
        let (mut budget, now) = (Budget::default(), Instant::now());
        observed(&mut budget, 200, &[], now);
        assert_eq!(
            (budget.remaining(now), budget.limit(), budget.blocked_until(now)),
            (None, None, None)
        );
    }

    #[test]
    fn docker_hub_counts_are_valid_until_the_window_ends() {
        let (mut budget, now) = (Budget::default(), Instant::now());
        for remaining in ["1;w=21600", "0;w=21600"] {
            observed(
                &mut budget,
                200,
                &[("ratelimit-limit", "100;w=21600"), ("ratelimit-remaining", remaining)],
                now,
            );
        }
        assert_eq!((budget.remaining(now), budget.limit()), (Some(0), Some(100)));
        assert_eq!(budget.remaining(now + Duration::from_secs(21_600)), None);
    }

    #[test]
    fn an_exhausted_rate_limit_reports_its_reset() {
        let (mut budget, now) = (Budget::default(), Instant::now());
        assert_eq!(budget.spent_for(now), None);
        observed(&mut budget, 200, &[("ratelimit-remaining", "1;w=60")], now);
        assert_eq!(budget.spent_for(now), None);
        observed(&mut budget, 429, &[("ratelimit-remaining", "0;w=60")], now);
        assert_eq!(budget.spent_for(now), Some(Duration::from_secs(60)));
        assert_eq!(budget.spent_for(now + Duration::from_secs(61)), None);
    }

    #[test]
    fn a_manifest_without_rate_limit_headers_removes_the_limit() {
        let (mut budget, now) = (Budget::default(), Instant::now());
        let counted = headers(&[("ratelimit-limit", "100;w=21600"), ("ratelimit-remaining", "0;w=21600")]);
        let none = HeaderMap::new();
        let mut manifest = |status, headers| {
            budget.observe_manifest(status, headers, now, SystemTime::UNIX_EPOCH);
            (budget.limit(), budget.remaining(now))
        };
        assert_eq!(manifest(StatusCode::OK, &counted), (Some(100), Some(0)));
        assert_eq!(manifest(StatusCode::BAD_GATEWAY, &none), (Some(100), Some(0)));
        assert_eq!(manifest(StatusCode::OK, &none), (None, None));
    }

    #[test]
    fn a_429_blocks_for_retry_after_or_until_a_success() {
        let (mut budget, now) = (Budget::default(), Instant::now());
        observed(&mut budget, 429, &[("retry-after", "30")], now);
        assert_eq!(budget.blocked_until(now), Some(now + Duration::from_secs(30)));
        assert_eq!(budget.blocked_until(now + Duration::from_secs(30)), None);
        observed(&mut budget, 429, &[], now);
        assert_eq!(budget.blocked_until(now), Some(now + BLOCK_DEFAULT));
        observed(&mut budget, 200, &[], now);
        assert_eq!(budget.blocked_until(now), None);
    }

    #[test]
    fn the_rate_limit_is_unknown_after_only_a_challenge() {
        let mut budget = Budget::default();
        let is_known_after = |status| {
            budget.observe_manifest(status, &HeaderMap::new(), Instant::now(), SystemTime::UNIX_EPOCH);
            budget.is_known()
        };
        assert_eq!(
            [StatusCode::UNAUTHORIZED, StatusCode::OK].map(is_known_after),
            [false, true]
        );
    }
}
