//! Sends a request to one cache node after the other, optionally with hedged requests.

use std::collections::VecDeque;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::timeout;

/// The calls of one request, one per node. The caller takes results until one is good enough. Dropping it cancels the
/// running calls.
pub struct Failover<F> {
    waiting: VecDeque<F>,
    running: FuturesUnordered<F>,
    hedge_delay: Option<Duration>,
}

impl<F: Future> Failover<F> {
    /// Takes the calls in the order in which they start. With a `hedge_delay`, the next call also starts after that
    /// time without a result.
    pub fn new(calls: impl IntoIterator<Item = F>, hedge_delay: Option<Duration>) -> Self {
        Self {
            waiting: calls.into_iter().collect(),
            running: FuturesUnordered::new(),
            hedge_delay,
        }
    }

    /// Starts the next call, and returns the next result of any running call. Returns `None` after the last result.
    pub async fn next(&mut self) -> Option<F::Output> {
        loop {
            self.running.extend(self.waiting.pop_front());
            let Some(hedge_delay) = self.hedge_delay.filter(|_| !self.waiting.is_empty()) else {
                return self.running.next().await;
            };
            if let Ok(result) = timeout(hedge_delay, self.running.next()).await {
                return result;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;

    /// Runs calls that take these numbers of seconds. Returns the duration of each with the second at which it ended.
    async fn results(seconds: [u64; 3], hedge_delay: Option<Duration>) -> Vec<(u64, u64)> {
        let began = Instant::now();
        let call = async |seconds| {
            sleep(Duration::from_secs(seconds)).await;
            (seconds, began.elapsed().as_secs())
        };
        let mut calls = Failover::new(seconds.map(&call), hedge_delay);
        let mut results = Vec::new();
        while let Some(result) = calls.next().await {
            results.push(result);
        }
        results
    }

    #[tokio::test(start_paused = true)]
    async fn without_hedging_one_call_runs_at_a_time() {
        assert_eq!(results([60, 1, 2], None).await, [(60, 60), (1, 61), (2, 63)]);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_call_delays_the_next_one_only_by_the_hedge_delay() {
        let hedge_delay = Some(Duration::from_secs(5));
        assert_eq!(results([60, 1, 2], hedge_delay).await, [(1, 6), (2, 8), (60, 60)]);
    }
}
