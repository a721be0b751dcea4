//! Chooses the hedge delay: how long to wait for a cache node before the source registry is queried directly. The delay
//! depends on which of the two answered first in earlier races.
//!
//! If a registry answers this node but not the cache nodes, the proxy waits long only once, not once per layer.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use oci::SourceHost;
use tokio::time::Instant;

/// The default hedge delay. It is below the 30 s after which containerd 2.3 gives up, so that the source registry has
/// time to answer. It is above the 15 s after which a cache node repeats an unanswered request: if the repeated request
/// succeeds, the content should not be fetched twice.
pub(crate) const HEDGE_DELAY: Duration = Duration::from_secs(20);
/// The hedge delay if the source won the last race: long enough for a cache node to serve cached content.
pub(crate) const HEDGE_DELAY_SHORT: Duration = Duration::from_secs(1);
/// How long the result of a race is remembered.
const REMEMBERED_FOR: Duration = Duration::from_secs(5 * 60);
/// Maximum number of remembered results; a node pulls from a dozen registries.
const REMEMBERED_MAX: usize = 256;

/// The kind of requested content. A registry often serves its blobs from a CDN, which may time out while the registry
/// itself answers. If the registry itself times out, its blobs count as timing out too.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Content {
    Blob,
    /// A manifest or a list.
    Document,
}

/// A source registry, and the requested kind of content.
pub(crate) type Target<'a> = (&'a SourceHost, Content);

/// Who got an answer first when both a cache node and this proxy waited for a source registry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Winner {
    Node,
    Source,
}

/// When each source registry last answered this proxy before it answered the cache nodes.
#[derive(Debug, Default)]
pub(crate) struct HedgeDelays(Mutex<Races>);

type Races = HashMap<(SourceHost, Content), Instant>;

impl HedgeDelays {
    /// Returns how long to wait for a healthy node before the source registry is queried as well, if the client has
    /// already `waited` for other nodes.
    pub(crate) fn hedge_delay(&self, target: Target<'_>, waited: Duration, now: Instant) -> Duration {
        if self.is_direct(target, now) {
            return HEDGE_DELAY_SHORT;
        }
        HEDGE_DELAY.saturating_sub(waited).max(HEDGE_DELAY_SHORT)
    }

    /// Returns whether the source registry recently answered this node but not the cache nodes.
    pub(crate) fn is_direct(&self, (host, content): Target<'_>, now: Instant) -> bool {
        let last = self.lock();
        let has_won = |content| last.get(&(host.clone(), content)).is_some_and(|at| is_recent(*at, now));
        !last.is_empty() && (has_won(content) || has_won(Content::Document))
    }

    /// Records which of the two got an answer first.
    pub(crate) fn record_race(&self, (host, content): Target<'_>, winner: Winner, now: Instant) {
        let was_direct = self.is_direct((host, content), now);
        let (key, mut last) = ((host.clone(), content), self.lock());
        if winner == Winner::Node {
            // The cache nodes reach the registry again.
            return last.retain(|(known, _), _| !was_direct || known != host);
        }
        if !was_direct {
            tracing::warn!(
                upstream = %host,
                hint = "look for a firewall or network policy between them, or for overloaded cache nodes",
                "source registry responds to this proxy but not to the cache nodes"
            );
        }
        if last.len() >= REMEMBERED_MAX {
            last.retain(|_, at| is_recent(*at, now));
        }
        if last.len() < REMEMBERED_MAX || last.contains_key(&key) {
            last.insert(key, now);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Races> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn is_recent(at: Instant, now: Instant) -> bool {
    now.duration_since(at) < REMEMBERED_FOR
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: Duration = Duration::from_secs(1);

    fn host(name: &str) -> SourceHost {
        name.parse().unwrap()
    }

    #[test]
    fn last_winner_decides_the_hedge_delay_for_some_minutes() {
        let (hedge_delays, host, now) = (HedgeDelays::default(), host("quay.io"), Instant::now());
        let blobs = (&host, Content::Blob);
        let mut at = now;
        for (winner, expected) in [
            (Winner::Source, HEDGE_DELAY_SHORT),
            (Winner::Node, HEDGE_DELAY),
            (Winner::Node, HEDGE_DELAY),
            (Winner::Source, HEDGE_DELAY_SHORT),
        ] {
            at += S;
            hedge_delays.record_race(blobs, winner, at);
            assert_eq!(
                hedge_delays.hedge_delay(blobs, Duration::ZERO, at),
                expected,
                "{winner:?}"
            );
        }
        assert_eq!(
            hedge_delays.hedge_delay(blobs, Duration::ZERO, at + REMEMBERED_FOR),
            HEDGE_DELAY
        );
    }

    #[test]
    fn timeout_of_a_cdn_does_not_count_for_its_registry_but_vice_versa() {
        let (hedge_delays, host, now) = (HedgeDelays::default(), host("quay.io"), Instant::now());
        let (blobs, documents) = ((&host, Content::Blob), (&host, Content::Document));
        hedge_delays.record_race(blobs, Winner::Source, now);
        assert!(hedge_delays.is_direct(blobs, now) && !hedge_delays.is_direct(documents, now));
        hedge_delays.record_race(blobs, Winner::Node, now);
        hedge_delays.record_race(documents, Winner::Source, now);
        assert!(hedge_delays.is_direct(blobs, now) && hedge_delays.is_direct(documents, now));
        hedge_delays.record_race(blobs, Winner::Node, now);
        assert!(!hedge_delays.is_direct(blobs, now) && !hedge_delays.is_direct(documents, now));
    }

    #[test]
    fn memory_is_bounded_and_old_results_make_room() {
        let (hedge_delays, now) = (HedgeDelays::default(), Instant::now());
        let know = |n: usize, at| {
            hedge_delays.record_race((&host(&format!("r{n}.example")), Content::Blob), Winner::Source, at)
        };
        (0..2 * REMEMBERED_MAX).for_each(|n| know(n, now));
        assert_eq!(hedge_delays.lock().len(), REMEMBERED_MAX);
        know(0, now + REMEMBERED_FOR);
        know(2 * REMEMBERED_MAX, now + REMEMBERED_FOR);
        assert_eq!(hedge_delays.lock().len(), 2);
    }
}
