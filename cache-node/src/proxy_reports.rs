//! The last report of each proxy to this cache node: the recalls that it enforces, and its running pulls. A proxy takes turns
//! between two cache nodes, so a reader asks all cache nodes.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use meta::{BlobRecord, BlobState, Read, view};
use oci::ImageReference;
use proto::progress::{Limit, PULLS_MAX, ProxyState, ProxyStates};
use proto::recall::{SYNC_INTERVAL, Version};
use tokio::time::Instant;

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
    pub(crate) fn record(&self, node: &str, recalls: Option<Version>, mut state: ProxyState, metadata: &impl Read) {
        state.running.truncate(PULLS_MAX);
        state
            .running
            .retain(|pull| pull.image.parse::<ImageReference>().is_ok());
        for pull in &mut state.running {
            node.clone_into(&mut pull.node);
            let downloads = std::mem::take(&mut pull.downloads);
            // A response says only at its start that the blob comes from the registry.
            let is_cached = |blob| {
                matches!(
                    view::blob(metadata, blob),
                    Ok(Some(BlobRecord {
                        state: BlobState::Present { .. },
                        ..
                    }))
                )
            };
            if pull.limit == Limit::Registry && !downloads.is_empty() && downloads.iter().all(is_cached) {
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

    /// Returns the current states of the proxies for which `is_wanted` is true.
    pub(crate) fn states(&self, is_wanted: impl Fn(&str, &ProxyState) -> bool) -> ProxyStates {
        let mut states = ProxyStates::new();
        for (node, report) in self.lock().iter() {
            let age = report.at.elapsed();
            if age < CURRENT_FOR && is_wanted(node, &report.state) {
                let mut state = report.state.clone();
                for pull in &mut state.running {
                    pull.age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
                }
                states.insert(node.clone(), state);
            }
        }
        states
    }

    pub(crate) fn forget_silent(&self) {
        self.lock().retain(|_, report| report.at.elapsed() < KNOWN_FOR);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Report>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
