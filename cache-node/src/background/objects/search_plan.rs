//! Decides which shard of the store is searched for missing objects next. Pure.
//!
//! All shards are due when a node becomes responsible, or the store becomes the cluster's again: a restored state may name deleted
//! objects, the bucket may be another one, and the findings of an earlier leader are lost. After that, one is due per hour.

use tokio::time::Instant;

const N_SHARDS: u16 = 256;

pub(super) struct SearchPlan {
    next_shard: u8,
    n_due: u16,
    hour: u64,
    owned_since: Option<Instant>,
}

impl SearchPlan {
    pub(super) fn new(first_shard: u8) -> Self {
        Self {
            next_shard: first_shard,
            n_due: N_SHARDS,
            hour: 0,
            owned_since: None,
        }
    }

    /// Makes all shards due.
    pub(super) fn restart(&mut self) {
        self.n_due = N_SHARDS;
    }

    /// Returns the shard to search in this hour of uptime. It stays due until [`advance`](Self::advance).
    pub(super) fn due(&mut self, hour: u64, owned_since: Option<Instant>) -> Option<u8> {
        if std::mem::replace(&mut self.owned_since, owned_since) != owned_since {
            self.restart();
        }
        if std::mem::replace(&mut self.hour, hour) != hour {
            self.n_due = self.n_due.max(1);
        }
        (self.n_due > 0).then_some(self.next_shard)
    }

    /// Notes that the shard that was due has been searched.
    pub(super) fn advance(&mut self) {
        (self.n_due, self.next_shard) = (self.n_due.saturating_sub(1), self.next_shard.wrapping_add(1));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::time::Duration;

    use super::*;

    fn search(plan: &mut SearchPlan, hour: u64, owned_since: Instant) -> BTreeSet<u8> {
        std::iter::from_fn(|| plan.due(hour, Some(owned_since)).inspect(|_| plan.advance())).collect()
    }

    #[test]
    fn all_shards_are_searched_at_first_and_then_one_per_hour() {
        let (mut plan, since) = (SearchPlan::new(255), Instant::now());
        assert_eq!(search(&mut plan, 7, since).len(), 256);
        let later = [7, 8, 8, 9].map(|hour| Vec::from_iter(search(&mut plan, hour, since)));
        assert_eq!(later, [vec![], vec![255], vec![], vec![0]]);
    }

    #[test]
    fn all_shards_are_searched_again_after_a_gap_in_the_ownership() {
        let (mut plan, since) = (SearchPlan::new(3), Instant::now());
        search(&mut plan, 0, since);
        assert_eq!(search(&mut plan, 0, since + Duration::from_secs(90)).len(), 256);
    }
}
