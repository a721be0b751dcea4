//! Shares a source's rate limits between clients and background work. Background requests wait at the source's
//! [`Gate`], and leave a reserve of its quota of pulls to waiting clients.

use std::time::Duration;

use oci::{Digest, ManifestReference, Repository, SourceHost};
use proto::reason::Reason;
use tokio::time::{Instant, sleep_until, timeout};
use upstream::{Budget, Gate, LearnedLimit, MirroredClient, Pass, RegistryClient, Timeouts, Work};

use super::Sources;
use crate::error::PullError;
use crate::request::Urgency;

/// How long a background fetch waits for a source to report its rate limit. A source that reports none counts as
/// unlimited.
const LIMIT_CHECK_MAX: Duration = Duration::from_secs(10);

/// Share of a source's rate limit that is reserved for waiting clients: a tenth, but at least a few pulls' worth and at
/// most half of it.
const RESERVE_DIVISOR: u64 = 10;
const RESERVE_MIN: u64 = 20;
/// A check gives up if a registry asks for a longer pause, or refuses the same request this often.
const CHECK_PAUSE_MAX: Duration = Duration::from_mins(2);
const CHECK_ATTEMPTS_MAX: u32 = 3;
/// The pause before another attempt, if the source has requested no pause or that pause is already over.
const CHECK_PAUSE_MIN: Duration = Duration::from_secs(1);

impl Sources {
    /// Returns the gate for a request of `digest`, or of a tag. The source's limits do not hold back a request that goes
    /// to a parent or a mirror.
    pub(crate) fn gate_for(&self, repository: &Repository, digest: Option<&Digest>) -> Gate {
        if self.bypasses_source(repository, digest) {
            return Gate::default();
        }
        self.client.gate(&repository.host)
    }

    /// Waits until a request of this urgency may go to the source. Only a background request needs a pass.
    pub(crate) async fn wait_for_turn(
        &self,
        repository: &Repository,
        digest: Option<&Digest>,
        urgency: Urgency,
    ) -> Option<Pass> {
        if urgency != Urgency::Background {
            return None;
        }
        Some(self.gate_for(repository, digest).enter(Work::Request, None).await)
    }

    /// Whether the source's limits allow a request for a manifest that no client needs yet.
    pub(crate) fn has_room_for_manifest(&self, repository: &Repository) -> bool {
        self.leaves_reserve(repository, None) && !self.gate_for(repository, None).has_rate_limit()
    }

    /// Whether the manifest `digest` may be fetched although most clients never need it. Such fetches stop once half of
    /// the source's quota is used.
    pub(crate) fn has_spare_pulls(&self, repository: &Repository, digest: &Digest) -> bool {
        let budget = self.client.budget(repository);
        let counts = budget.limit().zip(budget.remaining(Instant::now()));
        self.bypasses_source(repository, Some(digest))
            || (self.allows_manifest(repository, Urgency::Background)
                && counts.is_none_or(|(limit, remaining)| remaining > limit / 2))
    }

    /// Sends a request of a check when its turn has come, and again if the source refuses it because of a limit.
    ///
    /// # Errors
    /// The error of the last attempt, or [`PullError::RateLimited`] if the source has asked for a long pause.
    pub(crate) async fn send_in_turn<T, F>(
        &self,
        repository: &Repository,
        work: Work,
        request: impl Fn() -> F,
    ) -> Result<T, PullError>
    where
        F: Future<Output = Result<T, PullError>>,
    {
        let (gate, mut n_attempts) = (self.client.gate(&repository.host), 0);
        loop {
            let pass = gate.enter(work, None).await;
            let error = if self.is_limiting(repository) {
                let why = format!(
                    "{} limits the rate of requests {}",
                    repository.host,
                    Reason::RateLimited
                );
                PullError::RateLimited { why, after: None }
            } else {
                n_attempts += 1;
                let began_at = Instant::now();
                match request().await {
                    Err(PullError::Unavailable { .. })
                        if n_attempts < CHECK_ATTEMPTS_MAX && gate.has_learned_since(began_at) =>
                    {
                        continue;
                    }
                    Err(error @ PullError::RateLimited { .. }) => error,
                    result => return result,
                }
            };
            drop(pass);
            let now = Instant::now();
            // The pause may be over already, because a concurrent request has succeeded.
            let until = self
                .client
                .budget(repository)
                .blocked_until(now)
                .unwrap_or(now + CHECK_PAUSE_MIN);
            if n_attempts >= CHECK_ATTEMPTS_MAX || until > now + CHECK_PAUSE_MAX {
                return Err(error);
            }
            sleep_until(until).await;
        }
    }

    /// Whether work has recently had to wait for a limit of the source of `repository`.
    pub(crate) fn holds_work_back(&self, repository: &Repository) -> bool {
        let limits = self.client.holding_limits();
        limits.iter().any(|(host, _)| *host == repository.host)
    }

    /// Returns a warning for each registry whose limits hold work back.
    pub(crate) fn limit_warnings(&self) -> Vec<String> {
        let limits = self.client.holding_limits().into_iter();
        let mut warnings: Vec<String> = limits.map(|(host, limit)| limit_warning(&host, limit)).collect();
        for (host, budget) in self.client.budgets() {
            if !is_above_reserve(&budget, Instant::now()) {
                warnings.push(format!(
                    "{host} allows only a few more pulls, so the cache fetches only the images that clients wait for"
                ));
            }
        }
        warnings
    }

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

    /// Whether the manifest `digest`, or that of a tag, can be fetched without using the part of the quota that is
    /// reserved for waiting clients.
    pub(crate) fn leaves_reserve(&self, repository: &Repository, digest: Option<&Digest>) -> bool {
        self.allows_manifest(repository, Urgency::Background) || self.bypasses_source(repository, digest)
    }

    fn bypasses_source(&self, repository: &Repository, digest: Option<&Digest>) -> bool {
        (self.is_limiting(repository) && self.has_mirrors(repository, digest))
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

fn allows_background(budget: &Budget, now: Instant) -> bool {
    budget.blocked_until(now).is_none() && is_above_reserve(budget, now)
}

/// Whether more of the rate limit is left than the reserve for waiting clients.
fn is_above_reserve(budget: &Budget, now: Instant) -> bool {
    let reserve = budget.limit().map_or(RESERVE_MIN, |limit| {
        (limit / RESERVE_DIVISOR).max(RESERVE_MIN).min(limit / 2)
    });
    budget.remaining(now).is_none_or(|remaining| remaining > reserve)
}

fn limit_warning(host: &SourceHost, limit: LearnedLimit) -> String {
    let per_minute = |interval: Duration| format!("{:.0} requests a minute", 60.0 / interval.as_secs_f64());
    let connections = limit
        .connections
        .map(|n_connections| format!("{n_connections} connections"));
    let limits: Vec<String> = limit.interval.map(per_minute).into_iter().chain(connections).collect();
    format!(
        "{host} has refused requests, so a cache node limits its checks, warming and parallel ranges to {}; pulls are not held back",
        limits.join(" and ")
    )
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use http::{HeaderMap, StatusCode};

    use super::*;

    #[test]
    fn reference_page_shows_the_warning_of_a_learned_limit() {
        let mut limit = LearnedLimit::default();
        limit.interval = Some(Duration::from_secs(1));
        let warning = limit_warning(&"registry.corp".parse().unwrap(), limit);
        testkit::reference::assert_sample("docs/guides/freshness.md", &warning);
    }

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
