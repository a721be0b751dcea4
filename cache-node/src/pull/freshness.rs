//! Decides how to answer a request for a tag, from its policy, the age of its last check and the health of its source.
//!
//! By default every pull checks the tag at its source, so that a pull through the cache gets the same image as a direct
//! pull.

use std::time::Duration;

pub(crate) use proto::freshness::{Freshness, FreshnessPolicies};

use crate::sources::health::Health;

/// Timeout for a check if an earlier answer is cached, so that the cached answer is served within 2 s in total.
const CACHED_TIMEOUT: Duration = Duration::from_millis(1800);
/// Timeout for the one request that probes a source known to be down. It allows one round trip if the source is back.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// How current a cached tag is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CacheAge {
    /// Time since the source last confirmed it.
    pub checked_ago: Duration,
    /// Whether a client has already received a newer image, which is not completely cached yet.
    pub is_outdated: bool,
}

/// How to answer a request for a tag.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TagDecision {
    /// Serve the cached image without a check.
    ServeCached,
    /// Check the tag at its source, and serve the cached image if there is no response in time.
    CheckThenServe,
    /// The source is down: serve the cached image with a warning that it may be stale.
    ServeStale,
    /// Nothing is cached: return the source's response or error, as for a direct pull.
    Ask,
}

/// Returns how to answer a request for a tag. `cached` is `None` if the tag is not cached.
pub(crate) fn decide(policy: Freshness, cached: Option<CacheAge>, source_is_down: bool) -> TagDecision {
    let Some(cached) = cached else { return TagDecision::Ask };
    let is_check_due = match policy {
        // `Sources` shares the result of a check for a second, so a burst of pulls causes one check.
        Freshness::Always => true,
        Freshness::After(age) => cached.is_outdated || cached.checked_ago >= age,
        Freshness::Never => false,
    };
    match (is_check_due, source_is_down) {
        (false, _) => TagDecision::ServeCached,
        (true, true) => TagDecision::ServeStale,
        (true, false) => TagDecision::CheckThenServe,
    }
}

/// Returns the timeout for a source whose last answer is cached; `None` if no request is sent.
///
/// The request that probes a source waits briefly, so that no pull gets a stale answer once the source works again.
pub(crate) fn wait_max(health: Health) -> Option<Duration> {
    match health {
        Health::Up => Some(CACHED_TIMEOUT),
        Health::ProbeDue => Some(PROBE_TIMEOUT),
        Health::Down => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_decision_depends_on_policy_age_and_source_health() {
        let old = Some(CacheAge {
            checked_ago: Duration::from_secs(100),
            is_outdated: false,
        });
        let new = Some(CacheAge {
            checked_ago: Duration::ZERO,
            is_outdated: false,
        });
        let outdated = Some(CacheAge {
            checked_ago: Duration::ZERO,
            is_outdated: true,
        });
        let table = [
            (Freshness::Always, None, false, TagDecision::Ask),
            (Freshness::Never, None, true, TagDecision::Ask),
            (Freshness::Always, old, false, TagDecision::CheckThenServe),
            (Freshness::Always, old, true, TagDecision::ServeStale),
            (Freshness::Always, new, false, TagDecision::CheckThenServe),
            (
                Freshness::After(Duration::from_secs(60)),
                outdated,
                false,
                TagDecision::CheckThenServe,
            ),
            (Freshness::Never, outdated, false, TagDecision::ServeCached),
            (
                Freshness::After(Duration::from_secs(60)),
                old,
                false,
                TagDecision::CheckThenServe,
            ),
            (
                Freshness::After(Duration::from_secs(600)),
                old,
                true,
                TagDecision::ServeCached,
            ),
            (Freshness::Never, old, true, TagDecision::ServeCached),
        ];
        for (policy, cached, is_down, expected) in table {
            assert_eq!(
                decide(policy, cached, is_down),
                expected,
                "{policy:?} {cached:?} {is_down}"
            );
        }
    }
}
