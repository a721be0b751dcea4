//! Tracks requests that registries have not answered yet. With long timeouts they may take minutes, and status reports
//! show them meanwhile.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use oci::{Repository, SourceHost};
use tokio::time::Instant;

use crate::error::explanation::Diagnosis;

/// Time after which a waiting request is reported.
const SLOW_AFTER: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct Waits {
    /// The running requests, by their start.
    running: Mutex<RunningRequests>,
}

#[derive(Debug, Default)]
struct RunningRequests {
    next: u64,
    waits: BTreeMap<u64, Wait>,
}

#[derive(Debug)]
struct Wait {
    host: SourceHost,
    since: Instant,
    /// The last failure, if the request is being retried.
    failure: Option<Diagnosis>,
}

/// A request in progress. Dropping it ends the wait.
#[derive(Debug)]
pub(crate) struct RunningRequest<'waits> {
    waits: &'waits Waits,
    number: u64,
}

impl Waits {
    pub(super) fn begin(&self, repository: &Repository) -> RunningRequest<'_> {
        let mut running = self.lock();
        let number = running.next;
        running.next += 1;
        let wait = Wait {
            host: repository.host.clone(),
            since: Instant::now(),
            failure: None,
        };
        running.waits.insert(number, wait);
        RunningRequest { waits: self, number }
    }

    /// Returns the registries that respond slowly, each with a description of the longest wait.
    pub(super) fn slow(&self, now: Instant) -> BTreeMap<SourceHost, Diagnosis> {
        let mut slow = BTreeMap::new();
        for wait in self.lock().waits.values() {
            let waited = now.saturating_duration_since(wait.since);
            if waited >= SLOW_AFTER {
                slow.entry(wait.host.clone()).or_insert_with(|| wait.describe(waited));
            }
        }
        slow
    }

    fn lock(&self) -> MutexGuard<'_, RunningRequests> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Wait {
    fn describe(&self, waited: Duration) -> Diagnosis {
        let seconds = waited.as_secs();
        match &self.failure {
            None => Diagnosis::plain(format!("{} has not responded for {seconds} s", self.host)),
            Some(failure) => Diagnosis {
                text: format!("{}; retrying for {seconds} s", failure.text),
                kind: failure.kind,
            },
        }
    }
}

impl RunningRequest<'_> {
    /// Records the failure after which the request is retried.
    pub(crate) fn failed(&self, failure: Diagnosis) {
        if let Some(wait) = self.waits.lock().waits.get_mut(&self.number) {
            wait.failure = Some(failure);
        }
    }
}

impl Drop for RunningRequest<'_> {
    fn drop(&mut self) {
        self.waits.lock().waits.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_longest_wait_of_each_registry_is_reported_until_it_ends() {
        let waits = Waits::default();
        let reports = || {
            waits
                .slow(Instant::now())
                .into_values()
                .map(|slow| slow.text)
                .collect::<Vec<_>>()
        };
        let app = "reg.test/app".parse().unwrap();
        let first = waits.begin(&app);
        tokio::time::advance(SLOW_AFTER).await;
        let second = waits.begin(&app);
        assert_eq!(reports(), ["reg.test has not responded for 10 s"]);
        tokio::time::advance(SLOW_AFTER).await;
        first.failed(Diagnosis::plain("reg.test cannot be reached"));
        assert_eq!(reports(), ["reg.test cannot be reached; retrying for 20 s"]);
        drop(first);
        assert_eq!(reports(), ["reg.test has not responded for 10 s"]);
        drop(second);
        assert!(reports().is_empty() && waits.lock().waits.is_empty());
    }
}
