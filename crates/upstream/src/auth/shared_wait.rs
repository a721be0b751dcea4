//! Decides when a caller sends a hedged request instead of joining a request that is in flight.
//!
//! A shared request may hang for all its callers, on a dead backend behind a load balancer or on a connection that a
//! NAT has dropped. A direct pull recovers by retrying, so a caller that arrives late sends a new request too. The
//! hedge delay grows, so a source that is slow for everybody gets few more requests.

use std::time::Duration;

use tokio::time::Instant;

/// The first hedge delay. A healthy source responds within this time, and the pulls of one rollout begin within it.
const FIRST_HEDGE_DELAY: Duration = Duration::from_secs(2);
/// The factor between hedge delays: further requests may follow after 8, 32 and 128 s. After 240 s the first request
/// times out.
const GROWTH: u32 = 4;

/// A wait for a source, which several callers share.
#[derive(Clone, Copy, Debug)]
pub struct SharedWait {
    since: Instant,
    hedge_delay: Duration,
}

impl SharedWait {
    /// Begins a wait.
    pub fn since(since: Instant) -> Self {
        let hedge_delay = FIRST_HEDGE_DELAY;
        Self { since, hedge_delay }
    }

    /// Returns true if a caller that arrives `now` should send a hedged request.
    pub fn take_repeat(&mut self, now: Instant) -> bool {
        let waited = now.saturating_duration_since(self.since);
        let is_due = waited >= self.hedge_delay;
        while self.hedge_delay <= waited {
            self.hedge_delay *= GROWTH;
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steady_callers_repeat_a_request_four_times_until_it_times_out() {
        let start = Instant::now();
        let mut wait = SharedWait::since(start);
        let repeats = (0..240).filter(|second| wait.take_repeat(start + Duration::from_secs(*second)));
        assert_eq!(repeats.collect::<Vec<_>>(), [2, 8, 32, 128]);
    }

    #[test]
    fn late_callers_that_arrive_together_repeat_it_once() {
        let start = Instant::now();
        let (mut wait, late) = (SharedWait::since(start), start + Duration::from_secs(40));
        assert!(wait.take_repeat(late) && !wait.take_repeat(late));
    }
}
