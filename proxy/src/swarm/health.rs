//! Counts the failures of parents, and pauses peer exchange if no parent can be reached, as behind a firewall.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use metrics::{Counter, counter};
use tokio::time::Instant;

/// Peer exchange is paused after this many unreachable parents in a row. Each may have cost a connection timeout.
const UNREACHABLE_MAX: u32 = 3;
/// The length of that pause: longer than most rollouts.
const PAUSE: Duration = Duration::from_secs(600);

/// Why a parent did not send the next chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ParentFailure {
    Unreachable,
    /// The parent no longer offers the blob, or is already sending too many responses.
    Refused,
    BrokeOff,
    WrongBytes,
    /// No parent sent the chunk in time, or the cache node did not send its hash.
    TimedOut,
}

pub(super) struct Health {
    state: Mutex<State>,
    /// In the order of [`ParentFailure`].
    failures: [Counter; 5],
    pauses: Counter,
}

#[derive(Default)]
struct State {
    n_unreachable: u32,
    paused_until: Option<Instant>,
}

impl Health {
    pub(super) fn new() -> Self {
        let causes = ["unreachable", "refused", "broke_off", "wrong_bytes", "timed_out"];
        Self {
            state: Mutex::default(),
            failures: causes.map(|cause| counter!("kube_image_keeper_proxy_peer_failures_total", "cause" => cause)),
            pauses: counter!("kube_image_keeper_proxy_peer_pauses_total"),
        }
    }

    pub(super) fn is_paused(&self, now: Instant) -> bool {
        self.lock().paused_until.is_some_and(|until| now < until)
    }

    pub(super) fn answered(&self) {
        self.lock().n_unreachable = 0;
    }

    pub(super) fn failed(&self, failure: ParentFailure, now: Instant) {
        self.failures[failure as usize].increment(1);
        let mut state = self.lock();
        state.n_unreachable += u32::from(failure == ParentFailure::Unreachable);
        if state.n_unreachable >= UNREACHABLE_MAX {
            tracing::warn!(pause = ?PAUSE, "other proxies are unreachable, pausing peer exchange");
            self.pauses.increment(1);
            (state.n_unreachable, state.paused_until) = (0, Some(now + PAUSE));
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn three_unreachable_parents_in_a_row_pause_the_exchange_for_ten_minutes() {
        let (health, now) = (Health::new(), Instant::now());
        let fail = |n_times| (0..n_times).for_each(|_| health.failed(ParentFailure::Unreachable, now));
        fail(2);
        health.answered();
        fail(2);
        assert!(!health.is_paused(now));
        fail(1);
        assert!(health.is_paused(now) && !health.is_paused(now + PAUSE));
    }
}
