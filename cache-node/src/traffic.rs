//! Counts the requests of clients by source registry, for `/traffic` and for Prometheus.
//!
//! [`requests`] decides what a request counts as, [`history`] keeps the counts over time, and [`saved`] keeps that
//! history across restarts. [`rate_limits`] reports what the source registries still allow.

mod history;
mod rate_limits;
pub(crate) mod requests;
mod saved;

use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use metrics::{Counter, counter};
use oci::SourceHost;
use proto::traffic::{Period, Traffic, TrafficReport};
use tokio::time::Instant;
use upstream::RegistryClient;

use self::history::{History, Place};
use self::rate_limits::RateLimitGauges;
use crate::clock::now_ms;
use crate::saved_file::SavedFile;
use crate::worker::Workers;

/// The traffic of this node.
pub(crate) struct TrafficMeter {
    counts: Mutex<Counts>,
    client: RegistryClient,
}

struct Counts {
    history: History,
    /// One entry for each place of the history.
    counters: Vec<Counters>,
}

/// The Prometheus counters of one registry.
struct Counters {
    hits: Counter,
    misses: Counter,
    stale: Counter,
    failed: Counter,
    served_bytes: Counter,
    saved_bytes: Counter,
    peer_bytes: Counter,
}

impl TrafficMeter {
    /// Reads the history from `data_dir`, and starts the workers that save it and export the rate limits of `client`.
    pub(crate) async fn start(data_dir: &Path, client: RegistryClient, workers: &Workers) -> Arc<Self> {
        let file = SavedFile::new(data_dir.join(saved::FILE));
        let mut counts = Counts {
            history: saved::read(&file, now_s()).await,
            counters: Vec::new(),
        };
        counts.register_counters();
        let counts = Mutex::new(counts);
        let meter = Arc::new(Self { counts, client });
        file.start_saving(&meter, workers);
        workers.start(RateLimitGauges::new(Arc::clone(&meter)));
        meter
    }

    /// Returns the traffic in `period`, and the current rate limits.
    pub(crate) fn report(&self, period: Period) -> TrafficReport {
        let steps = self.lock().history.steps(period, now_s());
        let rate_limits = rate_limits::strictest(self.client.budgets(), Instant::now());
        TrafficReport { steps, rate_limits }
    }

    /// Returns the place at which the requests for `host` are counted. A host gets a place of its own only if it
    /// `exists`, since clients may name any host.
    fn place(&self, host: &SourceHost, exists: impl FnOnce() -> bool) -> Place {
        let known = self.lock().history.place(host.as_str());
        if let Some(place) = known {
            return place;
        }
        if !exists() {
            return Place::OTHER;
        }
        let mut counts = self.lock();
        let place = counts.history.add_registry(host.as_str());
        counts.register_counters();
        place
    }

    fn add(&self, place: Place, traffic: Traffic) {
        let mut counts = self.lock();
        // The clock is read under the lock, so that the history gets the times in their order.
        counts.history.add(place, now_s(), traffic);
        counts.counters[place.index()].add(traffic);
    }

    fn lock(&self) -> MutexGuard<'_, Counts> {
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Counts {
    fn register_counters(&mut self) {
        let new = self.history.registries().skip(self.counters.len());
        self.counters.extend(new.map(Counters::new));
    }
}

impl Counters {
    fn new(registry: &str) -> Self {
        let host = || registry.to_owned();
        Self {
            hits: counter!("kube_image_keeper_node_traffic_hits_total", "registry" => host()),
            misses: counter!("kube_image_keeper_node_traffic_misses_total", "registry" => host()),
            stale: counter!("kube_image_keeper_node_traffic_stale_total", "registry" => host()),
            failed: counter!("kube_image_keeper_node_traffic_failed_total", "registry" => host()),
            served_bytes: counter!("kube_image_keeper_node_traffic_served_bytes_total", "registry" => host()),
            saved_bytes: counter!("kube_image_keeper_node_traffic_saved_bytes_total", "registry" => host()),
            peer_bytes: counter!("kube_image_keeper_node_traffic_peer_bytes_total", "registry" => host()),
        }
    }

    fn add(&self, traffic: Traffic) {
        self.hits.increment(traffic.hits);
        self.misses.increment(traffic.misses);
        self.stale.increment(traffic.stale);
        self.failed.increment(traffic.failed);
        self.served_bytes.increment(traffic.served_bytes);
        self.saved_bytes.increment(traffic.saved_bytes);
        self.peer_bytes.increment(traffic.peer_bytes);
    }
}

fn now_s() -> u64 {
    now_ms() / 1000
}
