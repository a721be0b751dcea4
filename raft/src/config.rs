//! Settings of one node, and the defaults of Raft's timing and log retention.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;
use std::time::Duration;

use meta::{Addresses, FeatureLevel};
use openraft::SnapshotPolicy;

/// Interval between the heartbeats of a leader.
const HEARTBEAT: Duration = Duration::from_millis(200);
/// Shortest election timeout. A follower waits for [`ELECTION_MAX`] and then for this, unless the leader has
/// crashed. Also the timeout of a vote: if a busy node needs longer to respond, there is no leader.
const ELECTION_MIN: Duration = Duration::from_millis(400);
/// Longest election timeout, and how long a follower trusts a leader after its last message.
const ELECTION_MAX: Duration = Duration::from_millis(700);
/// A leader without a quorum sends nothing for this long, so that the other nodes can elect a new one: at least twice
/// [`ELECTION_MAX`], and nodes of version 0.1.0 need up to 1.6 s.
const QUORUM_LOSS_PROBE: Duration = Duration::from_millis(1700);
/// Entries between snapshots, and kept behind one: enough for a node that was down for ten minutes to catch up without a
/// snapshot.
const SNAPSHOT_ENTRIES: NonZeroU32 = NonZeroU32::new(50_000).expect("not zero");
/// Entries purged at a time.
const PURGE_BATCH_ENTRIES: u64 = 1000;
/// Timeout of a complete snapshot transfer. The network module detects a stalled one much earlier.
const SNAPSHOT_TRANSFER: Duration = Duration::from_secs(600);
/// Length of openraft's queue of calls. Our own queue is shorter and sheds load before this one is full.
const API_QUEUE_LEN: u64 = 8192;
/// Maximum number of writes in flight per node. If this many are waiting, the disk is behind, and a longer queue would
/// not help.
const WRITES_MAX: usize = 4096;
/// Timeout of a write, from finding a leader to the commit; longer than an election.
const WRITE_DEADLINE: Duration = Duration::from_secs(5);
/// Timeout of a linearizable read.
const READ_DEADLINE: Duration = Duration::from_secs(3);
/// Long enough for volumes that were not mounted to return.
const RECOVER_AFTER: Duration = Duration::from_secs(300);
/// An empty node looks for a cluster at the addresses of this many nodes, unless it was told that there are more. Each
/// round of probes costs a DNS query for every address.
pub const NODES_SEARCHED: u32 = 9;
/// Maximum number of voters. More voters would slow down every commit without surviving any further likely failure.
const VOTERS_MAX: usize = 5;
/// Number of voters if one zone would otherwise have the majority.
pub(crate) const VOTERS_OF_UNEVEN_ZONES: usize = 3;

/// One of the nodes that are to form the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    /// Its ordinal, from 0. Only the node with ordinal 0 may bootstrap a cluster.
    pub ordinal: u32,
    /// Stable name of its gRPC endpoint, `host:port`.
    pub address: String,
}

/// Heartbeat and election timing of Raft.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Timing {
    /// Interval between the heartbeats of a leader.
    pub heartbeat: Duration,
    /// Shortest election timeout.
    pub election_min: Duration,
    /// Longest election timeout.
    pub election_max: Duration,
    /// How long a leader without a quorum sends nothing before it tries again.
    pub quorum_loss_probe: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        Timing {
            heartbeat: HEARTBEAT,
            election_min: ELECTION_MIN,
            election_max: ELECTION_MAX,
            quorum_loss_probe: QUORUM_LOSS_PROBE,
        }
    }
}

impl Timing {
    /// How long a leader, or a quorum, counts as reachable after its last message.
    pub(crate) fn contact_max(&self) -> Duration {
        self.election_max * 2
    }
}

/// How much of the log is kept.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Retention {
    /// Entries between snapshots.
    pub snapshot_entries: u64,
    /// Entries kept behind a snapshot.
    pub kept_entries: u64,
    /// A new learner that is further behind has not caught up yet.
    pub lag_entries_max: u64,
    /// Entries purged at a time.
    pub purge_batch_entries: u64,
}

impl Retention {
    /// Returns the retention with this many entries between snapshots.
    pub fn of(snapshot_entries: NonZeroU32) -> Self {
        let entries = u64::from(snapshot_entries.get());
        Retention {
            snapshot_entries: entries,
            kept_entries: entries,
            // More than the entries between snapshots, or a snapshot would not help.
            lag_entries_max: entries + entries.div_ceil(5),
            purge_batch_entries: PURGE_BATCH_ENTRIES.min(entries),
        }
    }
}

impl Default for Retention {
    fn default() -> Self {
        Self::of(SNAPSHOT_ENTRIES)
    }
}

/// Limits for callers of the handle.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Limits {
    /// Writes in flight on this node; more are refused immediately.
    pub writes_max: usize,
    /// Timeout of a write.
    pub write_deadline: Duration,
    /// Timeout of a linearizable read.
    pub read_deadline: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            writes_max: WRITES_MAX,
            write_deadline: WRITE_DEADLINE,
            read_deadline: READ_DEADLINE,
        }
    }
}

/// Settings of one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// This node's ordinal.
    pub ordinal: u32,
    /// Every node that is to form the cluster, this one included.
    pub peers: Vec<Peer>,
    /// The nodes that may exist, if the number of nodes can change without a new configuration; otherwise empty. An
    /// empty node also looks for a cluster at the first [`NODES_SEARCHED`] of these nodes, or at more if it was told
    /// that there are more. It bootstraps a cluster only after it has been told the number of nodes.
    pub search: Vec<Peer>,
    /// Where this node is reached. `grpc` is the stable name its peers know it by.
    pub addresses: Addresses,
    /// Failure domain; empty if not known.
    pub zone: String,
    /// The feature level this node reports: the highest this binary supports, or a lower level to stand in for an older
    /// version.
    pub feature_level: FeatureLevel,
    /// Whether this node may bootstrap a cluster, if it has ordinal 0 and every peer is empty.
    pub allow_genesis: bool,
    /// How long to wait for lost disks to return. After this time, this node automatically recovers a cluster that has
    /// lost its quorum, or bootstraps a cluster although `peers` lists nodes that have been removed.
    pub recover_after: Duration,
    /// Heartbeat and election timing of Raft.
    pub timing: Timing,
    /// How much of the log is kept.
    pub retention: Retention,
    /// Limits for callers of the handle.
    pub limits: Limits,
}

impl Config {
    /// Returns the default settings for node `ordinal` of `peers`, which is reached at `addresses`.
    pub fn new(ordinal: u32, peers: Vec<Peer>, addresses: Addresses) -> Self {
        Config {
            ordinal,
            peers,
            search: Vec::new(),
            addresses,
            zone: String::new(),
            feature_level: FeatureLevel::SUPPORTED,
            allow_genesis: false,
            recover_after: RECOVER_AFTER,
            timing: Timing::default(),
            retention: Retention::default(),
            limits: Limits::default(),
        }
    }

    /// Returns the number of voters of the formed cluster: the largest odd number of peers, but at most five.
    pub fn voters_expected(&self) -> usize {
        voters_for(self.peers.len())
    }

    pub(crate) fn other_peers(&self) -> impl Iterator<Item = &Peer> {
        self.peers.iter().filter(|peer| peer.ordinal != self.ordinal)
    }

    /// Returns the other nodes with known addresses, given that there are now `n_nodes` nodes. With `None`, returns the
    /// other configured peers.
    pub(crate) fn others_of(&self, n_nodes: Option<u32>) -> Vec<&Peer> {
        let Some(n_nodes) = n_nodes else {
            return self.other_peers().collect();
        };
        let known = self.search.iter().chain(&self.peers);
        let known: BTreeMap<u32, &Peer> = known.map(|peer| (peer.ordinal, peer)).collect();
        let others = known.into_values().filter(|peer| peer.ordinal != self.ordinal);
        others.filter(|peer| peer.ordinal < n_nodes).collect()
    }

    /// Returns the gRPC addresses at which there may be other members. `n_nodes` is how many nodes there should be, if this
    /// node was told.
    pub(crate) fn searched_addresses(&self, n_nodes: Option<u32>) -> BTreeSet<String> {
        let n_searched = n_nodes.unwrap_or_default().max(NODES_SEARCHED);
        let searched = self.search.iter().filter(|peer| peer.ordinal < n_searched);
        let all = self.other_peers().chain(searched).map(|peer| &peer.address);
        all.filter(|address| **address != self.addresses.grpc)
            .cloned()
            .collect()
    }

    pub(crate) fn to_openraft(&self) -> Result<openraft::Config, openraft::ConfigError> {
        let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        openraft::Config {
            cluster_name: "kuik".to_owned(),
            heartbeat_interval: millis(self.timing.heartbeat),
            election_timeout_min: millis(self.timing.election_min),
            election_timeout_max: millis(self.timing.election_max),
            quorum_loss_probe_interval: Some(millis(self.timing.quorum_loss_probe)),
            enable_pre_vote: Some(true),
            // Send an entry to the followers immediately. By default, openraft would first handle all waiting requests.
            broadcast_submitted_on_append: Some(true),
            install_snapshot_timeout: millis(SNAPSHOT_TRANSFER),
            snapshot_policy: SnapshotPolicy::LogsSinceLast(self.retention.snapshot_entries),
            max_in_snapshot_log_to_keep: self.retention.kept_entries,
            replication_lag_threshold: self.retention.lag_entries_max,
            purge_batch_size: self.retention.purge_batch_entries,
            api_channel_size: Some(API_QUEUE_LEN),
            // A follower whose log is shorter than before has lost acknowledged entries. That must never be ignored.
            allow_log_reversion: Some(false),
            // A restarted leader stands for election like every other node.
            enable_leader_restore: Some(false),
            ..openraft::Config::default()
        }
        .validate()
    }
}

/// Returns the number of voters among `n` nodes.
pub(crate) fn voters_for(n: usize) -> usize {
    let voters = n.clamp(1, VOTERS_MAX);
    voters - usize::from(voters.is_multiple_of(2))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(peers: u32) -> Config {
        let peer = |ordinal| Peer {
            ordinal,
            address: format!("node-{ordinal}:5001"),
        };
        Config::new(0, (0..peers).map(peer).collect(), Addresses::default())
    }

    #[test]
    fn voters_are_odd_and_at_most_five() {
        let voters: Vec<usize> = (1..=8).map(|peers| of(peers).voters_expected()).collect();
        assert_eq!(voters, [1, 1, 3, 3, 5, 5, 5, 5]);
    }

    #[test]
    fn empty_node_searches_all_nodes_that_it_was_told_of() {
        let mut config = of(99);
        config.search = config.peers.split_off(3);
        for (n_nodes, n_searched) in [(None, 9), (Some(3), 9), (Some(12), 12)] {
            let expected = (1..n_searched).map(|ordinal| format!("node-{ordinal}:5001"));
            assert_eq!(config.searched_addresses(n_nodes), expected.collect());
        }
    }

    #[test]
    fn defaults_are_valid() {
        of(3).to_openraft().unwrap();
    }
}
