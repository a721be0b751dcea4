//! Decides which shard of the object store is scanned next. Pure.
//!
//! All shards are due when a node becomes the leader of the cluster that holds the lease: a restored state may name
//! deleted objects, the bucket may have changed, and the findings of an earlier leader are lost. After that, one shard
//! is due per hour.

use std::collections::VecDeque;

use tokio::time::Instant;

pub(super) struct Plan {
    /// The shard for the next hour.
    next_shard: u8,
    due: VecDeque<u8>,
    hour: u64,
    owned_since: Option<Instant>,
}

impl Plan {
    pub(super) fn new(first_shard: u8) -> Self {
        Self {
            next_shard: first_shard,
            due: VecDeque::new(),
            hour: 0,
            owned_since: None,
        }
    }

    /// Makes all shards due. A running scan keeps its position, so that it reaches every shard even if this is called
    /// often.
    pub(super) fn search_all(&mut self) {
        let first = self.due().unwrap_or(self.next_shard);
        self.due = (0..=u8::MAX).map(|n| first.wrapping_add(n)).collect();
    }

    /// Notes the hour of uptime, and since when the cluster has held the lease. `owned_since` is `None` unless this
    /// node leads.
    pub(super) fn update(&mut self, hour: u64, owned_since: Option<Instant>) {
        if owned_since.is_some() && owned_since != self.owned_since {
            self.search_all();
        }
        if owned_since.is_some() && hour != self.hour {
            if !self.due.contains(&self.next_shard) {
                self.due.push_back(self.next_shard);
            }
            // Advance even if the shard was still due. Otherwise a shard that always fails would stop the hourly scan.
            self.next_shard = self.next_shard.wrapping_add(1);
        }
        (self.hour, self.owned_since) = (hour, owned_since);
    }

    /// Returns the shard to scan. It stays due until [`advance`](Self::advance).
    pub(super) fn due(&self) -> Option<u8> {
        self.due.front().copied()
    }

    /// Notes that the due shard has been scanned.
    pub(super) fn advance(&mut self) {
        self.due.pop_front();
    }

    /// Notes that the due shard could not be scanned, and moves it to the end of the queue.
    pub(super) fn postpone(&mut self) {
        let failed = self.due.pop_front();
        self.due.extend(failed);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::time::Duration;

    use super::*;

    fn search(plan: &mut Plan, hour: u64, owned_since: Option<Instant>) -> BTreeSet<u8> {
        plan.update(hour, owned_since);
        std::iter::from_fn(|| plan.due().inspect(|_| plan.advance())).collect()
    }

    #[test]
    fn leader_searches_all_shards_at_first_and_then_one_per_hour() {
        let (mut plan, since) = (Plan::new(255), Some(Instant::now()));
        assert_eq!(search(&mut plan, 7, since).len(), 256);
        let later = [7, 8, 8, 9].map(|hour| Vec::from_iter(search(&mut plan, hour, since)));
        assert_eq!(later, [vec![], vec![0], vec![], vec![1]]);
    }

    #[test]
    fn all_shards_are_searched_again_after_a_gap_in_leadership_or_ownership() {
        let (mut plan, first) = (Plan::new(3), Instant::now());
        let times = [Some(first), None, Some(first), Some(first + Duration::from_secs(90))];
        assert_eq!(times.map(|since| search(&mut plan, 0, since).len()), [256, 0, 256, 256]);
    }

    #[test]
    fn shard_that_fails_is_retried_after_the_others() {
        let mut plan = Plan::new(3);
        plan.search_all();
        plan.postpone();
        let order: Vec<u8> = std::iter::from_fn(|| plan.due().inspect(|_| plan.advance())).collect();
        assert_eq!((order.len(), order[0], order[255]), (256, 4, 3));
    }

    #[test]
    fn follower_searches_only_on_request() {
        let mut plan = Plan::new(3);
        assert!(search(&mut plan, 1, None).is_empty());
        plan.search_all();
        assert_eq!(search(&mut plan, 2, None).len(), 256);
    }
}
