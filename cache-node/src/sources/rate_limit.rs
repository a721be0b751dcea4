//! Divides the rate limit of a source: background requests leave a reserve for clients that wait.

use std::time::Duration;

use oci::{Digest, ManifestReference, Repository};
use tokio::time::{Instant, timeout};
use upstream::{Budget, MirroredClient, RegistryClient, Timeouts};

use super::Sources;
use crate::request::Urgency;

/// How long a background fetch waits for a source to report its rate limit. A source that reports none counts as
/// unlimited.
const LIMIT_CHECK_MAX: Duration = Duration::from_secs(10);

/// Share of a source's rate limit that is reserved for waiting clients: a tenth, but at least a few pulls' worth and at
/// most half of it.
const RESERVE_DIVISOR: u64 = 10;
const RESERVE_MIN: u64 = 20;

impl Sources {
    /// Whether the source of `repository` has just refused requests because of its rate limit.
    pub(crate) fn is_limiting(&self, repository: &Repository) -> bool {
        self.client.budget(repository).blocked_until(Instant::now()).is_some()
    }

    /// Whether the rate limit allows a request of this urgency to fetch a manifest. Docker Hub counts manifests that
    /// are fetched; `HEAD` requests and blobs cost nothing.
    pub(crate) fn allows_manifest(&self, repository: &Repository, urgency: Urgency) -> bool {
        urgency != Urgency::Background || allows_background(&self.client.budget(repository), Instant::now())
    }

    /// Whether a request of this urgency may fetch the manifest `digest`, from the source or from a mirror. Mirrors do
    /// not replace a healthy source whose reserve is reached.
    pub(crate) fn allows_fetch(&self, repository: &Repository, digest: &Digest, urgency: Urgency) -> bool {
        urgency != Urgency::Background || self.leaves_reserve(repository, Some(digest))
    }

    /// Whether the manifest `digest`, or that of a tag, can come from somewhere without the reserve.
    pub(crate) fn leaves_reserve(&self, repository: &Repository, digest: Option<&Digest>) -> bool {
        self.allows_manifest(repository, Urgency::Background)
            || (self.is_limiting(repository) && self.has_mirrors(repository, digest))
            || digest.is_some_and(|digest| self.with_mirrors(&self.client).prefers_parent(repository, digest))
    }

    /// Whether the rate limit allows a `HEAD` request of this urgency. It costs nothing, so a background request only
    /// has to wait while the source refuses all requests.
    pub(crate) fn allows_head(&self, repository: &Repository, urgency: Urgency) -> bool {
        urgency != Urgency::Background || !self.is_limiting(repository)
    }

    /// Queries how much of the source's rate limit is left, if this node does not know yet: after a restart, or if it
    /// fetches the manifest in place of another node.
    pub(crate) async fn learn_limit(&self, repository: &Repository, digest: &Digest) {
        if self.client.knows_budget(repository) {
            return;
        }
        let client = self.client_for(Urgency::Background);
        let reference = ManifestReference::Digest(digest.clone());
        // The client reads the limit from the response's headers.
        timeout(LIMIT_CHECK_MAX, client.head_manifest(repository, &reference))
            .await
            .ok();
    }

    /// Returns a client that waits for rate limits to end, unless a cached answer can be served immediately. A caller
    /// that joins a request in flight waits as long as that request does.
    pub(super) fn client_for(&self, urgency: Urgency) -> RegistryClient {
        let timeouts = self.client.timeouts();
        let retry = match urgency {
            Urgency::Needed | Urgency::Resumed => return self.client.clone(),
            Urgency::Background => timeouts.retry.without_long_waits(),
            Urgency::Fresher | Urgency::CachedOnly | Urgency::Probe => timeouts.retry.without_rate_limits(),
        };
        self.client.with_timeouts(Timeouts {
            retry,
            ..timeouts.clone()
        })
    }

    /// Returns [`Sources::client_for`] with mirrors.
    pub(super) fn mirrored_client_for(&self, urgency: Urgency) -> MirroredClient {
        let client = self.with_mirrors(&self.client_for(urgency));
        match urgency {
            Urgency::Background => client.in_background(),
            _ => client,
        }
    }
}

/// Whether more of the rate limit is left than the reserve for waiting clients.
fn allows_background(budget: &Budget, now: Instant) -> bool {
    let reserve = budget.limit().map_or(RESERVE_MIN, |limit| {
        (limit / RESERVE_DIVISOR).max(RESERVE_MIN).min(limit / 2)
    });
    budget.blocked_until(now).is_none() && budget.remaining(now).is_none_or(|remaining| remaining > reserve)
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use http::{HeaderMap, StatusCode};

    use super::*;

    #[test]
    fn background_requests_leave_a_reserve_of_the_rate_limit() {
        let now = Instant::now();
        for (status, name, value, expected) in [
            (200, "date", "unlimited", true),
            (200, "ratelimit-remaining", "21;w=3600", true),
            (200, "ratelimit-remaining", "20;w=3600", false),
            (429, "retry-after", "60", false),
        ] {
            let mut budget = Budget::default();
            let headers = HeaderMap::from_iter([(name.parse().unwrap(), value.parse().unwrap())]);
            budget.observe(StatusCode::from_u16(status).unwrap(), &headers, now, SystemTime::now());
            assert_eq!(allows_background(&budget, now), expected, "{status} {name} {value}");
            assert!(
                allows_background(&budget, now + Duration::from_secs(3601)),
                "the limit has been reset"
            );
        }
    }

    #[test]
    fn the_reserve_is_at_most_half_of_the_rate_limit() {
        let now = Instant::now();
        for (remaining, expected) in [(6, true), (5, false)] {
            let counts = [("ratelimit-limit", 10), ("ratelimit-remaining", remaining)];
            let headers = counts.map(|(name, value)| (name.parse().unwrap(), value.into()));
            let mut budget = Budget::default();
            budget.observe(StatusCode::OK, &HeaderMap::from_iter(headers), now, SystemTime::now());
            assert_eq!(allows_background(&budget, now), expected, "{remaining} of 10");
        }
    }
}
