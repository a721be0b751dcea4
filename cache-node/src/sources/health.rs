//! Which requests to source registries fail, so that an outage costs one timeout and not one per pull.
//!
//! A registry may have many backends, so the failure of a request says nothing about other requests. A registry is down
//! for all requests only if it accepts no connection, or limits the rate. An outage lasts until a probe
//! succeeds. Only requests trigger probes, so an idle cache causes no traffic. Time is passed as an argument.

use std::collections::HashMap;
use std::time::Duration;

use daemon::backoff::Backoff;
use oci::{Digest, Repository, SourceHost, Tag};
use tokio::time::Instant;

/// The pauses between the probes of a source that has failed.
const PROBE_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));
/// Longest pause between probes that a source can request. One probe a minute is negligible load, and a source may
/// recover earlier than it announced, and its tags may have moved by then.
const REQUESTED_PAUSE_MAX: Duration = Duration::from_secs(60);
/// An outage is forgotten once its probe is overdue by this long. It may have ended long ago, and must not make the
/// next rollout get stale images.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(30);
/// A host whose last failure is this old is no longer in use.
const UNUSED_AFTER: Duration = Duration::from_secs(600);
/// Maximum number of outages. Further outages are not recorded, so their requests wait for the timeout again.
const OUTAGES_MAX: usize = 10_000;

/// A request whose response may change, and for which the cache may have an earlier response.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Query {
    Tag(Tag),
    TagList,
    Referrers(Digest),
}

/// The extent of a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Extent {
    /// Other requests to the registry may work.
    Request,
    /// All requests to the registry would fail alike.
    Registry,
}

/// The health of a source, and what a caller should do about it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Health {
    /// Not known to be down: send the request.
    Up,
    /// Down: do not wait for it.
    Down,
    /// Down, and a probe is due: the caller must send the probe, and waits for it briefly at most.
    ProbeDue,
}

/// The registries and queries that are down.
#[derive(Debug, Default)]
pub(crate) struct SourceHealth {
    down: HashMap<Subject, Outage>,
    /// Registries whose last request failed, and when.
    failed_at: HashMap<SourceHost, Instant>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Subject {
    Registry(SourceHost),
    Query(Repository, Query),
}

#[derive(Debug, Clone, Copy)]
struct Outage {
    /// Time of the last probe, or of the first failure.
    last_probe_at: Instant,
    next_probe_at: Instant,
    /// The current pause between probes. It doubles with each probe.
    pause: Duration,
}

impl SourceHealth {
    /// Returns whether to wait for the response to `query`. While a probe is due, one caller is told to send it.
    pub(crate) fn check(&mut self, repository: &Repository, query: &Query, now: Instant) -> Health {
        let Some(subject) = self.outage_of(repository, query) else {
            return Health::Up;
        };
        let is_current = |outage: &&mut Outage| now < outage.next_probe_at + FORGOTTEN_AFTER;
        let Some(outage) = self.down.get_mut(&subject).filter(is_current) else {
            self.down.remove(&subject);
            return self.check(repository, query, now);
        };
        if now < outage.next_probe_at {
            return Health::Down;
        }
        outage.pause = PROBE_BACKOFF.next(outage.pause);
        outage.next_probe_at = now + outage.pause;
        outage.last_probe_at = now;
        Health::ProbeDue
    }

    /// Records that a request failed or has no response yet, and the pause that the registry requested. `query` is `None`
    /// for a request by digest.
    ///
    /// During an outage, only a requested pause changes the time of the next probe. The pause is limited: steady
    /// requests must not postpone the probe forever.
    pub(crate) fn record_failure(
        &mut self,
        (repository, query): (&Repository, Option<&Query>),
        extent: Extent,
        requested_pause: Option<Duration>,
        now: Instant,
    ) {
        let has_space = self.reclaim_space(now);
        if has_space || self.failed_at.contains_key(&repository.host) {
            self.failed_at.insert(repository.host.clone(), now);
        }
        let subject = match (extent, query) {
            (Extent::Registry, _) => Subject::Registry(repository.host.clone()),
            (Extent::Request, Some(query)) => Subject::Query(repository.clone(), query.clone()),
            (Extent::Request, None) => return,
        };
        if !has_space && !self.down.contains_key(&subject) {
            return;
        }
        let outage = self.down.entry(subject).or_insert_with(|| Outage::new(now));
        if let Some(pause) = requested_pause {
            outage.postpone_probe(now + pause);
        }
    }

    /// Records that the registry has accepted a request, whatever it responded.
    pub(crate) fn record_reachable(&mut self, host: &SourceHost) {
        self.down.remove(&Subject::Registry(host.clone()));
    }

    /// Records that a request was answered.
    pub(crate) fn record_response(&mut self, repository: &Repository, query: Option<&Query>) {
        self.failed_at.remove(&repository.host);
        self.record_reachable(&repository.host);
        if let Some(query) = query {
            self.down.remove(&Subject::Query(repository.clone(), query.clone()));
        }
    }

    /// Whether `query` or its registry has failed, and has not responded since.
    pub(crate) fn is_down(&self, repository: &Repository, query: &Query) -> bool {
        self.outage_of(repository, query).is_some()
    }

    /// Hosts that failed at the last request, and how long ago that was. A host without recent requests is left out: it
    /// may work again.
    pub(crate) fn failures(&self, now: Instant) -> Vec<(SourceHost, Duration)> {
        let failures = self.failed_at.iter();
        let failures = failures.map(|(host, at)| (host.clone(), now.saturating_duration_since(*at)));
        failures.filter(|(_, ago)| *ago < UNUSED_AFTER).collect()
    }

    fn outage_of(&self, repository: &Repository, query: &Query) -> Option<Subject> {
        if self.down.is_empty() {
            return None;
        }
        // Check the query first: a query with an outage of its own must not use up the probes of its registry.
        let subjects = [
            Subject::Query(repository.clone(), query.clone()),
            Subject::Registry(repository.host.clone()),
        ];
        subjects.into_iter().find(|subject| self.down.contains_key(subject))
    }

    /// Removes unused entries if the limit is reached. Returns whether one more outage fits.
    fn reclaim_space(&mut self, now: Instant) -> bool {
        let is_full = |health: &Self| health.down.len().max(health.failed_at.len()) >= OUTAGES_MAX;
        if is_full(self) {
            self.down
                .retain(|_, outage| now < outage.next_probe_at + FORGOTTEN_AFTER);
            self.failed_at.retain(|_, at| now < *at + UNUSED_AFTER);
        }
        !is_full(self)
    }
}

impl Outage {
    fn new(now: Instant) -> Self {
        Self {
            last_probe_at: now,
            next_probe_at: now + PROBE_BACKOFF.first,
            pause: PROBE_BACKOFF.first,
        }
    }

    /// Postpones the next probe until the time that the source requested.
    fn postpone_probe(&mut self, until: Instant) {
        let latest = self.last_probe_at + REQUESTED_PAUSE_MAX;
        self.next_probe_at = self.next_probe_at.max(until.min(latest));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn app() -> Repository {
        "registry.example/app".parse().unwrap()
    }

    fn of_host(n: usize) -> Repository {
        format!("h{n}.example/app").parse().unwrap()
    }

    fn tag(name: &str) -> Query {
        Query::Tag(name.parse().unwrap())
    }

    fn fail(health: &mut SourceHealth, repository: &Repository, pause: Option<Duration>, now: Instant) {
        health.record_failure((repository, Some(&tag("1"))), Extent::Request, pause, now);
    }

    #[test]
    fn a_failed_request_concerns_no_other_one() {
        let (mut health, now) = (SourceHealth::default(), Instant::now());
        let other = "registry.example/other".parse().unwrap();
        fail(&mut health, &app(), None, now);
        assert_eq!(health.check(&other, &tag("1"), now), Health::Up);
        assert_eq!(health.check(&app(), &tag("2"), now), Health::Up);
        assert_eq!(health.check(&app(), &Query::TagList, now), Health::Up);
        health.record_response(&other, Some(&tag("1")));
        assert_eq!(health.check(&app(), &tag("1"), now), Health::Down);
    }

    #[test]
    fn an_unreachable_registry_is_down_for_all_requests_until_it_accepts_one() {
        let (mut health, now) = (SourceHealth::default(), Instant::now());
        health.record_failure((&app(), None), Extent::Registry, None, now);
        assert_eq!(health.check(&app(), &tag("2"), now), Health::Down);
        assert_eq!(health.check(&of_host(1), &tag("2"), now), Health::Up);
        health.record_reachable(&app().host);
        assert_eq!(health.check(&app(), &tag("2"), now), Health::Up);
    }

    #[test]
    fn a_source_is_down_from_a_failure_to_the_next_response() {
        let (mut health, now) = (SourceHealth::default(), Instant::now());
        assert_eq!(health.check(&app(), &tag("1"), now), Health::Up);
        fail(&mut health, &app(), None, now);
        assert_eq!(health.check(&app(), &tag("1"), now), Health::Down);
        health.record_response(&app(), Some(&tag("1")));
        assert_eq!(health.check(&app(), &tag("1"), now), Health::Up);
    }

    #[test]
    fn one_caller_at_a_time_sends_the_probe() {
        let (mut health, now) = (SourceHealth::default(), Instant::now());
        fail(&mut health, &app(), None, now);
        let due = now + PROBE_BACKOFF.first;
        assert_eq!(health.check(&app(), &tag("1"), due), Health::ProbeDue);
        assert_eq!(health.check(&app(), &tag("1"), due), Health::Down);
    }

    #[test]
    fn the_pause_between_probes_grows_up_to_a_limit() {
        let (mut health, mut now) = (SourceHealth::default(), Instant::now());
        fail(&mut health, &app(), None, now);
        for _ in 0..20 {
            now += PROBE_BACKOFF.max;
            assert_eq!(health.check(&app(), &tag("1"), now), Health::ProbeDue);
            fail(&mut health, &app(), None, now);
        }
        assert_eq!(
            health.check(&app(), &tag("1"), now + PROBE_BACKOFF.max),
            Health::ProbeDue
        );
    }

    #[test]
    fn further_failures_do_not_postpone_the_probe() {
        let (mut health, now) = (SourceHealth::default(), Instant::now());
        fail(&mut health, &app(), None, now);
        for _ in 0..100 {
            fail(&mut health, &app(), None, now + PROBE_BACKOFF.first / 2);
        }
        assert_eq!(
            health.check(&app(), &tag("1"), now + PROBE_BACKOFF.first),
            Health::ProbeDue
        );
    }

    #[test]
    fn the_pause_that_a_source_requests_is_respected_up_to_a_limit() {
        let (mut health, now) = (SourceHealth::default(), Instant::now());
        let pause = Duration::from_secs(45);
        fail(&mut health, &app(), Some(pause), now);
        assert_eq!(health.check(&app(), &tag("1"), now + PROBE_BACKOFF.max), Health::Down);
        assert_eq!(health.check(&app(), &tag("1"), now + pause), Health::ProbeDue);
        // Further requests fail, and the source requests the same pause each time.
        let last_probe_at = now + pause;
        for second in 0..REQUESTED_PAUSE_MAX.as_secs() {
            let now = last_probe_at + Duration::from_secs(second);
            fail(&mut health, &app(), Some(pause), now);
            assert_eq!(health.check(&app(), &tag("1"), now), Health::Down);
        }
        assert_eq!(
            health.check(&app(), &tag("1"), last_probe_at + REQUESTED_PAUSE_MAX),
            Health::ProbeDue
        );
    }

    #[test]
    fn failures_are_reported_only_for_sources_in_use() {
        let (mut health, now) = (SourceHealth::default(), Instant::now());
        let minute = Duration::from_secs(60);
        fail(&mut health, &app(), None, now);
        fail(&mut health, &app(), None, now + minute);
        assert_eq!(health.failures(now + 3 * minute), [(app().host, 2 * minute)]);
        assert!(health.failures(now + minute + UNUSED_AFTER).is_empty());
    }

    #[test]
    fn an_outage_is_forgotten_if_nobody_asks() {
        let (mut health, now) = (SourceHealth::default(), Instant::now());
        fail(&mut health, &app(), None, now);
        health.record_failure((&app(), None), Extent::Registry, None, now);
        let later = now + PROBE_BACKOFF.first + FORGOTTEN_AFTER;
        assert_eq!(health.check(&app(), &tag("1"), later), Health::Up);
    }

    #[test]
    fn unused_outages_make_space_for_new_ones() {
        let (mut health, now) = (SourceHealth::default(), Instant::now());
        for n in 0..OUTAGES_MAX {
            fail(&mut health, &of_host(n), None, now);
        }
        fail(&mut health, &app(), None, now + 2 * UNUSED_AFTER);
        assert!(health.is_down(&app(), &tag("1")));
    }

    #[test]
    fn the_number_of_outages_is_limited() {
        let (mut health, now) = (SourceHealth::default(), Instant::now());
        for n in 0..OUTAGES_MAX + 10 {
            fail(&mut health, &of_host(n), None, now);
        }
        assert_eq!(health.down.len(), OUTAGES_MAX);
    }
}
