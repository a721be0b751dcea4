//! The last report of each proxy to this cache node: the recalls that it enforces, and its running pulls. A proxy takes turns
//! between two cache nodes, so a reader asks all cache nodes.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use oci::{Digest, ImageReference};
use proto::progress::{Limit, PULLS_MAX, Progress, ProxyState};
use proto::recall::{SYNC_INTERVAL, Version};
use tokio::time::Instant;

use crate::fill::{FillStatus, SourceName};

/// A proxy is forgotten once it has missed a few reports. It may have been replaced by an earlier version.
const KNOWN_FOR: Duration = SYNC_INTERVAL.saturating_mul(4);
/// A state is outdated after this time, by which the proxy has sent a newer one to some cache node.
const CURRENT_FOR: Duration = SYNC_INTERVAL.saturating_add(Duration::from_secs(2));
/// Maximum number of remembered proxies: twice as many as the largest cluster has nodes.
const PROXIES_MAX: usize = 10_000;

/// The reports by the names of the Kubernetes nodes. Without Kubernetes, the name is empty.
#[derive(Default)]
pub(crate) struct ProxyReports(Mutex<BTreeMap<String, Report>>);

struct Report {
    recalls: Option<Version>,
    state: ProxyState,
    at: Instant,
}

impl ProxyReports {
    pub(crate) fn record(
        &self,
        node: &str,
        recalls: Option<Version>,
        mut state: ProxyState,
        is_cached: impl Fn(&Digest) -> bool,
    ) {
        state.running.truncate(PULLS_MAX);
        state
            .running
            .retain(|pull| pull.image.parse::<ImageReference>().is_ok());
        for pull in &mut state.running {
            // A proxy blames the registry until it has a response, and for all of a response that began during a download.
            let blobs = &pull.open_blobs;
            if pull.limit == Limit::Registry && !blobs.is_empty() && blobs.keys().all(&is_cached) {
                pull.limit = Limit::Cache;
            }
        }
        let (mut reports, at) = (self.lock(), Instant::now());
        if reports.len() < PROXIES_MAX || reports.contains_key(node) {
            reports.insert(node.to_owned(), Report { recalls, state, at });
        }
    }

    /// Returns the version of the recalls that each proxy enforces.
    pub(crate) fn recalls(&self) -> BTreeMap<String, Option<Version>> {
        let reports = self.lock();
        let versions = reports
            .iter()
            .map(|(node, report)| (node.clone(), report.recalls.clone()));
        versions.collect()
    }

    /// Returns the current states of the proxies for which `is_wanted` is true, and the progress of this node's `fills`.
    pub(crate) fn progress(
        &self,
        fills: Vec<FillStatus>,
        mut is_wanted: impl FnMut(&str, &ProxyState) -> bool,
    ) -> Progress {
        let mut progress = Progress::default();
        for (node, report) in self.lock().iter() {
            let age = report.at.elapsed();
            if age < CURRENT_FOR && is_wanted(node, &report.state) {
                let mut state = report.state.clone();
                state.age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
                progress.proxies.insert(node.clone(), state);
            }
        }
        for fill in fills
            .into_iter()
            .filter(|fill| fill.source == Some(SourceName::Registry))
        {
            let rate = u128::from(fill.done_bytes + fill.ahead_bytes) * 1000 / fill.running_for.as_millis().max(1);
            let download = progress.downloads.entry(fill.digest).or_default();
            (download.ready_bytes, download.ahead_bytes) = (fill.done_bytes, fill.ahead_bytes);
            download.bytes_per_second = u64::try_from(rate).unwrap_or(u64::MAX);
        }
        progress
    }

    pub(crate) fn forget_silent(&self) {
        self.lock().retain(|_, report| report.at.elapsed() < KNOWN_FOR);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Report>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use proto::progress::RunningPull;

    use super::*;

    fn report(image: &str, blobs: &[&str]) -> ProxyState {
        let (mut state, mut pull) = (ProxyState::default(), RunningPull::default());
        (pull.image, pull.limit) = (image.to_owned(), Limit::Registry);
        pull.open_blobs = blobs.iter().map(|name| (Digest::sha256(name.as_bytes()), 0)).collect();
        state.running.push(pull);
        state
    }

    #[tokio::test(start_paused = true)]
    async fn cache_is_the_limit_only_if_it_has_all_open_blobs() {
        let reports = ProxyReports::default();
        let is_cached = |blob: &Digest| *blob == Digest::sha256(b"cached");
        reports.record("all", None, report("a.test/a:1", &["cached"]), is_cached);
        reports.record("direct", None, report("a.test/a:1", &[]), is_cached);
        reports.record("invalid", None, report("\u{1b}[2J", &[]), is_cached);
        reports.record("some", None, report("a.test/a:1", &["cached", "missing"]), is_cached);
        let states = || proto::progress::merge([reports.progress(Vec::new(), |_, _| true)]);
        let pulls = states().into_values().flat_map(|state| state.running);
        let limits = Vec::from_iter(pulls.map(|pull| format!("{} {}", pull.node, pull.limit.name())));
        assert_eq!(limits, ["all cache", "direct registry", "some registry"]);

        tokio::time::advance(CURRENT_FOR).await;
        assert!(states().is_empty() && reports.recalls().len() == 4);
    }
}
