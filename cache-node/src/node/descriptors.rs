//! Divides the file descriptors of the process among its parts, so that the databases always have some. A Raft log that
//! cannot open its next file fails, but a client whose connection is refused uses another node or the source.

use distribution::Limits;

use crate::blob_store::local::LocalOptions;
use crate::fill::FillLimits;

/// Descriptors for the two databases, gRPC, health, metrics and files that are always open.
const RESERVED: usize = 256;
/// With fewer descriptors, a rollout in a large cluster may reach a limit.
const RECOMMENDED_MIN: usize = 4096;

/// The limit of open files, divided among the node's parts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Descriptors {
    limit: usize,
    n_listeners: usize,
}

impl Descriptors {
    /// Divides `limit`. `n_listeners` ports serve registry clients.
    pub(super) fn new(limit: usize, n_listeners: usize) -> Self {
        Self { limit, n_listeners }
    }

    /// Limits the connections of one listener. All listeners together get a quarter of the free descriptors: each
    /// connection may need a second one, to the node that has the requested content.
    pub(super) fn bound_connections(self, limits: Limits) -> Limits {
        let share = self.free() / 4 / self.n_listeners.max(1);
        Limits {
            connections_max: limits.connections_max.min(share).max(1),
            ..limits
        }
    }

    /// Limits the number of open blobs, including the blobs of fills.
    pub(super) fn bound_open_blobs(self, options: LocalOptions) -> LocalOptions {
        LocalOptions {
            open_blobs_max: options.open_blobs_max.min(self.free() / 4).max(1),
            ..options
        }
    }

    /// Limits the number of fills. Each has a connection to its source.
    pub(super) fn bound_fills(self, limits: FillLimits) -> FillLimits {
        FillLimits {
            fills_max: limits.fills_max.min(self.free() / 8).max(1),
            ..limits
        }
    }

    /// Logs a warning if the limit is low.
    pub(super) fn warn_if_low(self) {
        if self.limit < RECOMMENDED_MIN {
            let connections_max = self.bound_connections(Limits::default()).connections_max;
            tracing::warn!(limit = self.limit, connections_max, "limit of open files is low");
        }
    }

    fn free(self) -> usize {
        self.limit.saturating_sub(RESERVED)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shares(limit: usize) -> [usize; 3] {
        let descriptors = Descriptors::new(limit, 2);
        [
            descriptors.bound_connections(Limits::default()).connections_max,
            descriptors.bound_open_blobs(LocalOptions::default()).open_blobs_max,
            descriptors.bound_fills(FillLimits::default()).fills_max,
        ]
    }

    #[test]
    fn all_parts_together_stay_below_the_limit() {
        for limit in [1024, 4096, 20_000] {
            let [connections, open_blobs, fills] = shares(limit);
            assert!(2 * 2 * connections + open_blobs + fills + RESERVED <= limit, "{limit}");
        }
        assert_eq!(shares(1024), [96, 192, 96]);
    }

    #[test]
    fn high_limit_leaves_the_defaults_unchanged() {
        let usual = [
            Limits::default().connections_max,
            LocalOptions::default().open_blobs_max,
            FillLimits::default().fills_max,
        ];
        assert_eq!(shares(524_288), usual);
        assert_eq!(shares(usize::MAX), usual);
    }

    #[test]
    fn node_still_serves_with_a_tiny_limit() {
        assert_eq!(shares(100), [1, 1, 1]);
    }
}
