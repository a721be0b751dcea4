//! The metrics of a cache node, on `/metrics` of its admin port.
//!
//! Label values come from enums. A digest, tag or repository is never a label value.

use std::sync::Arc;
use std::time::Duration;

use distribution::{Notes, RegistryError, Source, Warning};
use meta::RemovalReason;
use metrics::{Counter, Gauge, counter, gauge};
use proto::report::NodeStatus;

use crate::api::reports::{Problem, Reports};
use crate::object_store_client::ErrorKind;
use crate::worker::{Next, Worker, WorkerError, Workers};

/// Counts responses to registry clients, by kind and by where the content came from.
pub(crate) struct Answers {
    manifests: BySource,
    blobs: BySource,
    stale: Counter,
    refused: Counter,
    failed: Counter,
}

struct BySource {
    local: Counter,
    peer: Counter,
    upstream: Counter,
}

impl BySource {
    fn new(counter: impl Fn(&'static str) -> Counter) -> Self {
        let of = |source: Source| counter(source.as_str());
        Self {
            local: of(Source::Local),
            peer: of(Source::Peer),
            upstream: of(Source::Upstream),
        }
    }

    fn count(&self, source: Option<Source>) {
        match source {
            Some(Source::Local) => self.local.increment(1),
            Some(Source::Peer) => self.peer.increment(1),
            Some(Source::Upstream) => self.upstream.increment(1),
            None => {}
        }
    }
}

impl Answers {
    /// Creates the counters. The metrics recorder must be installed by now.
    pub(crate) fn new() -> Self {
        Self {
            manifests: BySource::new(
                |from| counter!("kube_image_keeper_node_manifest_answers_total", "source" => from),
            ),
            blobs: BySource::new(|from| counter!("kube_image_keeper_node_blob_answers_total", "source" => from)),
            stale: counter!("kube_image_keeper_node_stale_answers_total"),
            refused: counter!("kube_image_keeper_node_refused_requests_total"),
            failed: counter!("kube_image_keeper_node_failed_requests_total"),
        }
    }

    /// Counts the response to a request for a manifest.
    pub(crate) fn manifest(&self, answer: Result<&Notes, &RegistryError>) {
        self.count(&self.manifests, answer);
    }

    /// Counts the response to a request for a blob.
    pub(crate) fn blob(&self, answer: Result<&Notes, &RegistryError>) {
        self.count(&self.blobs, answer);
    }

    fn count(&self, kind: &BySource, answer: Result<&Notes, &RegistryError>) {
        match answer {
            Ok(notes) => {
                kind.count(notes.source);
                if notes.warning == Some(Warning::Stale) {
                    self.stale.increment(1);
                }
            }
            Err(error) if error.status().0.is_client_error() => self.refused.increment(1),
            Err(_) => self.failed.increment(1),
        }
    }
}

impl Default for Answers {
    fn default() -> Self {
        Self::new()
    }
}

struct Gauges {
    blobs: Gauge,
    blob_bytes: Gauge,
    replicas_expected: Gauge,
    replicas_missing: Gauge,
    replicas_missing_bytes: Gauge,
    extra_replicas_bytes: Gauge,
    fills: Gauge,
    fills_queued: Gauge,
    readers: Gauge,
    disk_free_bytes: Gauge,
    disk_total_bytes: Gauge,
    space_missing_bytes: Gauge,
    irreplaceable_bytes: Gauge,
    only_copies_at_risk: Gauge,
    images_lost: Gauge,
    failure_tolerance: Gauge,
    scrub_checked_percent: Gauge,
    scrub_overdue: Gauge,
    store_objects: Gauge,
    store_object_bytes: Gauge,
    store_uploads_waiting: Gauge,
    store_problems: [(&'static str, Gauge); ErrorKind::ALL.len()],
    degraded: Gauge,
    problems: [(Problem, Gauge); Problem::ALL.len()],
}

impl Gauges {
    fn new() -> Self {
        Self {
            blobs: gauge!("kube_image_keeper_node_blobs"),
            blob_bytes: gauge!("kube_image_keeper_node_blob_bytes"),
            replicas_expected: gauge!("kube_image_keeper_node_copies_expected"),
            replicas_missing: gauge!("kube_image_keeper_node_copies_missing"),
            replicas_missing_bytes: gauge!("kube_image_keeper_node_copies_missing_bytes"),
            extra_replicas_bytes: gauge!("kube_image_keeper_node_extra_copies_bytes"),
            fills: gauge!("kube_image_keeper_node_fills_in_flight"),
            fills_queued: gauge!("kube_image_keeper_node_fills_queued"),
            readers: gauge!("kube_image_keeper_node_blob_readers"),
            disk_free_bytes: gauge!("kube_image_keeper_node_disk_free_bytes"),
            disk_total_bytes: gauge!("kube_image_keeper_node_disk_total_bytes"),
            space_missing_bytes: gauge!("kube_image_keeper_node_room_missing_bytes"),
            irreplaceable_bytes: gauge!("kube_image_keeper_node_irreplaceable_bytes"),
            only_copies_at_risk: gauge!("kube_image_keeper_node_only_copies_at_risk"),
            images_lost: gauge!("kube_image_keeper_node_images_lost"),
            failure_tolerance: gauge!("kube_image_keeper_node_failure_tolerance"),
            scrub_checked_percent: gauge!("kube_image_keeper_node_scrub_checked_percent"),
            scrub_overdue: gauge!("kube_image_keeper_node_scrub_overdue"),
            store_objects: gauge!("kube_image_keeper_node_store_objects"),
            store_object_bytes: gauge!("kube_image_keeper_node_store_object_bytes"),
            store_uploads_waiting: gauge!("kube_image_keeper_node_store_uploads_waiting"),
            store_problems: ErrorKind::ALL
                .map(|(_, name)| (name, gauge!("kube_image_keeper_node_store_problem", "kind" => name))),
            degraded: gauge!("kube_image_keeper_node_degraded_reasons"),
            problems: Problem::ALL
                .map(|(kind, name)| (kind, gauge!("kube_image_keeper_node_problems", "kind" => name))),
        }
    }

    // A gauge is a float: it rounds numbers beyond 2^53, which no graph shows.
    fn set(&self, status: &NodeStatus, problems: &[Problem]) {
        self.blobs.set(status.blobs.count as f64);
        self.blob_bytes.set(status.blobs.bytes as f64);
        self.replicas_expected.set(status.copies.expected as f64);
        self.replicas_missing.set(status.copies.missing as f64);
        self.replicas_missing_bytes.set(status.copies.missing_bytes as f64);
        self.extra_replicas_bytes
            .set(status.extra_copies.unwrap_or_default().bytes as f64);
        self.fills.set(status.fills.len() as f64);
        let load = status.load.unwrap_or_default();
        self.fills_queued.set(load.queued_fills as f64);
        self.readers.set(load.readers);
        self.disk_free_bytes.set(status.disk.free_bytes as f64);
        self.disk_total_bytes.set(status.disk.total_bytes as f64);
        let shortage = status.shortage.as_ref();
        self.space_missing_bytes
            .set(shortage.map_or(0, |shortage| shortage.missing_bytes) as f64);
        let irreplaceable = status.irreplaceable.unwrap_or_default();
        self.irreplaceable_bytes.set(irreplaceable.bytes as f64);
        self.only_copies_at_risk.set(u8::from(irreplaceable.at_risk));
        self.failure_tolerance
            .set(f64::from(status.failure_tolerance.unwrap_or(0)));
        let scrub = status.scrub.unwrap_or_default();
        self.scrub_checked_percent.set(f64::from(scrub.percent));
        self.scrub_overdue.set(f64::from(u8::from(scrub.overdue)));
        let store = status.object_store.as_ref();
        let objects = store.map(|store| store.objects).unwrap_or_default();
        self.store_objects.set(objects.count as f64);
        self.store_object_bytes.set(objects.bytes as f64);
        self.store_uploads_waiting
            .set(store.map_or(0, |store| store.waiting) as f64);
        let problem = store.and_then(|store| store.problem.as_ref());
        for (kind, gauge) in &self.store_problems {
            gauge.set(u8::from(problem.is_some_and(|problem| problem.kind == *kind)));
        }
        self.degraded.set(status.degraded.len() as f64);
        for (kind, gauge) in &self.problems {
            gauge.set(problems.iter().filter(|problem| *problem == kind).count() as f64);
        }
    }
}

/// Logs why the node is degraded, whenever the number of reasons differs from `n_before`.
fn log_degraded(reasons: &[String], n_before: &mut usize) {
    if std::mem::replace(n_before, reasons.len()) == reasons.len() {
        return;
    }
    if reasons.is_empty() {
        tracing::info!("node no longer degraded");
    } else {
        tracing::warn!(reasons = reasons.join("; "), "node degraded");
    }
}

/// Starts the counters of rare events at 0. Otherwise Prometheus would miss their first increase.
fn register_rare_counters() {
    counter!("kube_image_keeper_node_store_read_bytes_total").increment(0);
    counter!("kube_image_keeper_node_store_uploaded_bytes_total").increment(0);
    counter!("kube_image_keeper_node_only_copies_evicted_total").increment(0);
    for reason in [RemovalReason::Expired, RemovalReason::Removed, RemovalReason::Evicted] {
        counter!("kube_image_keeper_node_images_removed_total", "reason" => reason.name()).increment(0);
    }
}

/// Starts the worker that updates the gauges.
pub(crate) fn start_gauges(reports: Arc<Reports>, workers: &Workers) {
    register_rare_counters();
    workers.start(GaugeUpdates {
        reports,
        gauges: Gauges::new(),
        n_reasons: 0,
    });
}

struct GaugeUpdates {
    reports: Arc<Reports>,
    gauges: Gauges,
    /// The number of reasons why the node was degraded at the last update.
    n_reasons: usize,
}

impl Worker for GaugeUpdates {
    const NAME: &'static str = "metrics";
    const INTERVAL: Duration = Duration::from_secs(5);
    const IS_CRITICAL: bool = false;

    async fn step(&mut self) -> Result<Next, WorkerError> {
        let (status, problems) = self.reports.examine().await;
        self.gauges.set(&status, &problems);
        self.gauges.images_lost.set(self.reports.n_lost_images() as f64);
        if let Some(parent) = &status.parent {
            counter!("kube_image_keeper_node_parent_bytes_total").absolute(parent.blob_bytes);
        }
        log_degraded(&status.degraded, &mut self.n_reasons);
        Ok(Next::Interval)
    }
}
