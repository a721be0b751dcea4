//! Measures the bytes of blobs that this node sends.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use metrics::{Counter, counter};
use tokio::time::Instant;

/// The rate is the average over this many samples: five seconds.
const SAMPLES_MAX: usize = 10;

pub(super) struct Meter {
    total_bytes: AtomicU64,
    to_clients: Counter,
    to_nodes: Counter,
    /// The latest totals, oldest first.
    samples: Mutex<VecDeque<(Instant, u64)>>,
}

impl Meter {
    pub(super) fn new() -> Self {
        Self {
            total_bytes: AtomicU64::new(0),
            to_clients: counter!("kube_image_keeper_node_sent_bytes_total", "to" => "client"),
            to_nodes: counter!("kube_image_keeper_node_sent_bytes_total", "to" => "node"),
            samples: Mutex::default(),
        }
    }

    pub(super) fn add(&self, n_bytes: u64, is_to_node: bool) {
        self.total_bytes.fetch_add(n_bytes, Ordering::Relaxed);
        let counter = if is_to_node { &self.to_nodes } else { &self.to_clients };
        counter.increment(n_bytes);
    }

    pub(super) fn total_bytes(&self) -> u64 {
        self.total_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn sample(&self) {
        let mut samples = self.samples();
        if samples.len() == SAMPLES_MAX {
            samples.pop_front();
        }
        samples.push_back((Instant::now(), self.total_bytes()));
    }

    pub(super) fn bytes_per_second(&self) -> u64 {
        let oldest = self.samples().front().copied();
        oldest.map_or(0, |(at, bytes)| {
            ((self.total_bytes() - bytes) as f64 / at.elapsed().as_secs_f64()) as u64
        })
    }

    fn samples(&self) -> MutexGuard<'_, VecDeque<(Instant, u64)>> {
        self.samples.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn rate_follows_the_latest_samples() {
        let meter = Meter::new();
        for n_bytes in [7000, 1000, 0] {
            for _ in 0..SAMPLES_MAX {
                meter.sample();
                meter.add(n_bytes, false);
                tokio::time::advance(Duration::from_millis(500)).await;
            }
            assert_eq!(meter.bytes_per_second(), 2 * n_bytes);
        }
        assert_eq!(meter.total_bytes(), 80_000);
    }
}
