//! Errors of consensus, grouped by what the caller can do about them.

use std::io;

use meta::{ClusterId, DecodeError, FeatureLevel};

use crate::disk::data_dir::DataDirError;

/// Instructions for a node that could not rejoin automatically. Its blobs are still intact.
const JOINS_LATER: &str = "the node rejoins automatically once the other nodes have a quorum; a single node needs an \
                           empty data directory (docs/runbooks/lost-disk.md)";
/// Instructions for a disk that the node cannot discard automatically.
pub(crate) const EMPTY_THE_DISK: &str =
    "stop the node and empty its data directory, then it joins again (docs/runbooks/lost-disk.md)";

/// Why a write has no outcome.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    /// Too many writes wait on this node already. Nothing was proposed; retry later.
    #[error("too many writes are waiting")]
    Overloaded,
    /// The command is larger than a log entry may be. A retry cannot succeed.
    #[error("command of {bytes} bytes is over the limit of {max}")]
    TooLarge {
        /// Its encoded size.
        bytes: usize,
        /// The limit.
        max: usize,
    },
    /// No outcome in time: no leader was found, or it could not commit. The command may still take effect. A retry is
    /// safe, since every command may be proposed twice.
    #[error("write timed out: no leader or no quorum")]
    TimedOut,
    /// The leader's disk is full, so nothing new is recorded. Existing records are still served.
    #[error("the leader's disk is full, nothing new is recorded: free up space on its volume")]
    NoRoom,
    /// This node is shutting down, or has failed.
    #[error("consensus has stopped on this node")]
    Stopped,
    /// The outcome cannot be decoded: the cluster runs a newer version than this binary.
    #[error("decode the outcome")]
    Unreadable(#[source] DecodeError),
}

/// Why a linearizable read is not possible now.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// There is no leader with a quorum, or this node cannot reach it. Local reads still work.
    #[error("read timed out: no leader or no quorum")]
    TimedOut,
    /// This node is shutting down, or has failed.
    #[error("consensus has stopped on this node")]
    Stopped,
}

/// Why a node cannot start on its disk.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The directory is in use or cannot be created.
    #[error("open the data directory")]
    DataDir(#[source] DataDirError),
    /// The identity cannot be read or written.
    #[error("open the identity of this node")]
    Identity(#[source] io::Error),
    /// The log cannot be read or written.
    #[error("open the log")]
    Log(#[source] io::Error),
    /// The log is corrupt. It is never repaired by truncation.
    #[error("the log is corrupt, so this node cannot use its disk: {JOINS_LATER}")]
    CorruptLog(#[source] io::Error),
    /// An earlier process found that the disk lacks something that this node has acknowledged.
    #[error("this disk counts as lost ({reason}): {JOINS_LATER}")]
    LostDisk {
        /// The defect that it found.
        reason: String,
    },
    /// The state cannot be read or written.
    #[error("open the state")]
    State(#[source] io::Error),
    /// The state is corrupt. The last snapshot and the log contain all of it.
    #[error(
        "the state is corrupt: stop the node and remove the directory \"state\" in its data directory, then it is \
         rebuilt (docs/runbooks/corruption.md)"
    )]
    CorruptState(#[source] io::Error),
    /// The cluster uses features that this binary does not support.
    #[error(
        "this version is too old: the cluster's feature level is {level}, and it supports {}; start the version that ran \
         here before, or a newer one",
        FeatureLevel::SUPPORTED
    )]
    TooOld {
        /// Feature level of the cluster.
        level: FeatureLevel,
    },
}

impl OpenError {
    /// Whether the log or the state on this disk is unusable, so that the node can only join again as a new node.
    pub fn is_lost_disk(&self) -> bool {
        matches!(
            self,
            OpenError::CorruptLog(_) | OpenError::CorruptState(_) | OpenError::LostDisk { .. }
        )
    }

    /// Returns what is wrong with the disk, without instructions.
    #[cfg(feature = "rocksdb")]
    pub(crate) fn defect(&self) -> String {
        match self {
            OpenError::CorruptLog(source) => format!("the log is corrupt: {source}"),
            OpenError::CorruptState(source) => format!("the state is corrupt: {source}"),
            OpenError::LostDisk { reason } => reason.clone(),
            other => other.to_string(),
        }
    }

    pub(crate) fn log(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::InvalidData => OpenError::CorruptLog(error),
            _ => OpenError::Log(error),
        }
    }

    pub(crate) fn state(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::InvalidData => OpenError::CorruptState(error),
            _ => OpenError::State(error),
        }
    }
}

/// Why a node did not become a member of its cluster.
#[derive(Debug, thiserror::Error)]
pub enum FormationError {
    /// The settings contradict each other.
    #[error("invalid Raft settings: {reason}")]
    Config {
        /// The setting that is wrong.
        reason: String,
    },
    /// The data on this disk belongs to a different cluster from that of the peers.
    #[error(
        "the data of this node belongs to cluster {ours}, but {peer} is in cluster {theirs}: restore the node's own data"
    )]
    OtherCluster {
        /// Cluster of the data on this disk.
        ours: ClusterId,
        /// Cluster of the peer.
        theirs: ClusterId,
        /// Address of that peer.
        peer: String,
    },
    /// The peers are in two clusters, so there is none to join.
    #[error("peers are in different clusters: {one} and {other}")]
    SplitPeers {
        /// Cluster of some of the peers.
        one: ClusterId,
        /// Cluster of other peers.
        other: ClusterId,
    },
    /// This node tried to bootstrap the cluster, but the log did not record it as the bootstrapping node.
    #[error("the cluster was bootstrapped, but not by this node: {reason}")]
    NotBootstrapNode {
        /// Outcome of the command that failed.
        reason: String,
    },
    /// The disk failed.
    #[error("write the identity of this node")]
    Identity(#[source] io::Error),
    /// Consensus failed to start or has stopped.
    #[error("consensus has stopped: {reason}")]
    Stopped {
        /// Error that stopped it.
        reason: String,
    },
}
