//! Delays a bootstrap until an empty node knows how many nodes there are and is sure that no cluster exists.

use std::time::Duration;

use tokio::time::Instant;

use crate::config::Config;

/// Consecutive rounds of probes that must find no member, since a member outside the configured peers may miss a probe.
const ROUNDS: u32 = 5;
/// Failed probes restart the long wait only if they last longer than this, because another node may just be restarting.
const GAP_MAX: Duration = Duration::from_secs(10);

/// How long a node has found nothing but empty nodes.
pub(super) struct BootstrapWait {
    n_rounds: u32,
    since: Option<Instant>,
    last_round: Instant,
}

impl BootstrapWait {
    pub(super) fn new() -> Self {
        BootstrapWait {
            n_rounds: 0,
            since: None,
            last_round: Instant::now(),
        }
    }

    /// Records a round of probes that found no member, but that some node did not answer.
    pub(super) fn miss(&mut self) {
        self.n_rounds = 0;
    }

    /// Counts another round of probes that found no member. Returns why the node does not bootstrap a cluster yet;
    /// `None` if it does. `n_nodes` is how many nodes there should be, if this node was told.
    pub(super) fn next(&mut self, config: &Config, n_nodes: Option<u32>) -> Option<String> {
        self.n_rounds += 1;
        if self.last_round.elapsed() > GAP_MAX {
            self.since = None;
        }
        self.last_round = Instant::now();
        let since = *self.since.get_or_insert(self.last_round);
        if !config.search.is_empty() && self.n_rounds < ROUNDS {
            return Some("looking for a cluster at further addresses".to_owned());
        }
        // Nodes may have been added since the configuration was written, and they may all be unreachable.
        if !config.search.is_empty() && n_nodes.is_none() {
            return Some(
                "waiting for a controller to report the number of cache nodes: check the controller pods".to_owned(),
            );
        }
        // A node that was removed recently may still have the data of the cluster.
        let has_removed = config.others_of(n_nodes).len() < config.other_peers().count();
        let wait = config.recover_after;
        (has_removed && since.elapsed() < wait)
            .then(|| format!("no cluster found, bootstrapping one after {wait:?} unless a removed node has one"))
    }
}

#[cfg(test)]
mod tests {
    use meta::Addresses;

    use super::*;
    use crate::config::Peer;

    const SECOND: Duration = Duration::from_secs(1);

    fn config(n_configured: u32, is_scalable: bool) -> Config {
        let peer = |ordinal| Peer {
            ordinal,
            address: format!("node-{ordinal}"),
        };
        let mut config = Config::new(0, (0..n_configured).map(peer).collect(), Addresses::default());
        config.search = (0..9).filter(|_| is_scalable).map(peer).collect();
        config
    }

    /// Returns how long node 0 waits, with a probe every second.
    async fn waits(n_configured: u32, n_nodes: Option<u32>, is_scalable: bool) -> Duration {
        let config = config(n_configured, is_scalable);
        let started = Instant::now();
        let mut wait = BootstrapWait::new();
        while wait.next(&config, n_nodes).is_some() {
            tokio::time::sleep(SECOND).await;
        }
        started.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn only_nodes_that_were_removed_delay_a_new_cluster() {
        assert_eq!(waits(3, None, false).await, Duration::ZERO);
        for (n_configured, n_nodes) in [(1, Some(1)), (1, Some(3)), (3, Some(3)), (3, Some(5))] {
            let waited = waits(n_configured, n_nodes, true).await;
            assert!(
                waited < Duration::from_secs(5),
                "{n_configured} {n_nodes:?}: {waited:?}"
            );
        }
        assert_eq!(waits(3, Some(1), true).await, Duration::from_secs(300));
    }

    #[tokio::test(start_paused = true)]
    async fn number_of_nodes_is_awaited_where_it_can_change_and_then_costs_no_time() {
        for n_configured in [1, 3] {
            let config = config(n_configured, true);
            let mut wait = BootstrapWait::new();
            for _ in 0..3600 {
                assert!(wait.next(&config, None).is_some());
                tokio::time::sleep(SECOND).await;
            }
            assert_eq!(wait.next(&config, Some(n_configured)), None);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_long_silence_restarts_the_wait() {
        let config = config(3, true);
        for (n_missed, n_expected) in [(5, 300), (60, 100 + 60 + 300)] {
            let started = Instant::now();
            let mut wait = BootstrapWait::new();
            for _ in 0..100 {
                assert!(wait.next(&config, Some(1)).is_some());
                tokio::time::sleep(SECOND).await;
            }
            for _ in 0..n_missed {
                wait.miss();
                tokio::time::sleep(SECOND).await;
            }
            while wait.next(&config, Some(1)).is_some() {
                tokio::time::sleep(SECOND).await;
            }
            assert_eq!(started.elapsed(), SECOND * n_expected, "{n_missed} missed");
        }
    }
}
