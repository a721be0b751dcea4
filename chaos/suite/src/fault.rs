//! The kinds of faults.

use std::fmt;

use clap::ValueEnum;
use serde::Serialize;

/// A fault and the nodes that it affects; none if it affects the source registry, the object store or a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Fault {
    pub(crate) kind: Kind,
    pub(crate) nodes: Vec<usize>,
}

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// Kills one node.
    Kill,
    /// Kills so many nodes that the others have no quorum.
    KillMajority,
    /// Kills all nodes.
    KillAll,
    /// Pauses a node.
    Pause,
    /// Drops all packets of a node.
    Isolate,
    /// Drops all packets between one node and the other nodes. The proxy and the source registry still reach it.
    Separate,
    /// Drops all packets from the other nodes to one node, but not those in the other direction.
    OneWay,
    /// Drops a part of a node's packets at random.
    PacketLoss,
    /// Delays all connections to a node.
    Delay,
    /// Lets a node send only a few kilobytes per second.
    Drip,
    /// Loses all data that one node has not synced, and kills it.
    PowerCut,
    /// The same for all nodes at once.
    PowerCutAll,
    /// Leaves no free space on a node's disk.
    FullDisk,
    /// Makes all writes to a node's disk hang.
    HungDisk,
    /// Lets some of a node's reads and fsyncs fail.
    IoErrors,
    /// Lets each fsync of a node take more than a second.
    SlowFsync,
    /// Flips a bit in some of a node's blobs and their checksums.
    FlippedBlobs,
    /// Flips a bit in a file of a node's log or state, while the node restarts.
    FlippedDatabase,
    /// Flips a bit in the snapshots of the other nodes, and replaces a node's disk, so that it needs a snapshot.
    FlippedSnapshots,
    /// Replaces a node's disk by an empty one.
    WipedDisk,
    /// Replaces so many disks that the other nodes have no quorum. One of them continues the cluster after five minutes.
    WipedMajority,
    /// Tells all nodes to stop at the same time, and replaces the disk of each by an empty one when it has stopped, as when
    /// all pods without volumes are deleted. The source registry is stopped meanwhile.
    ReplaceAll,
    /// Restarts all nodes one after the other, and then the proxy, as an upgrade does.
    RollingRestart,
    /// Reduces the number of nodes, and adds the removed ones again.
    Resize,
    /// Closes all connections of the source registry, and refuses new ones.
    SourceStopped,
    /// Drops all packets to the source registry.
    SourceUnreachable,
    /// Lets the source registry send a wrong byte in each blob.
    SourceLies,
    /// Lets the object store send a wrong byte in each blob.
    StoreLies,
    /// Kills a proxy while other proxies read a layer from it.
    PeerDies,
    /// Pauses such a proxy.
    PeerHangs,
    /// Lets such a proxy send wrong bytes.
    PeerLies,
    /// Lets a node run for only a tenth of the time, as a low CPU limit does.
    Starved,
    /// Starts a hundred first pulls at once, from a slow source registry.
    Storm,
    /// Lets single ranges of a download stall, end early or have a wrong byte.
    BrokenRanges,
    /// Starts a storm of first pulls while the source registry limits the rate of requests.
    SourceLimits,
}

/// The part of the cluster that a kind of fault affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    OneNode,
    Majority,
    AllNodes,
    /// The nodes with the highest ordinals, but never all.
    Highest,
    Source,
    Store,
    /// A proxy in a rollout with peer exchange.
    Peer,
    /// All nodes get much work, and none of them fails.
    Load,
}

impl Kind {
    pub(crate) fn all() -> Vec<Self> {
        Self::value_variants().to_vec()
    }

    /// Whether the first release can take part in this fault.
    pub(crate) fn suits_first_release(self) -> bool {
        let needs_new_disk = matches!(
            self,
            Self::WipedDisk | Self::WipedMajority | Self::ReplaceAll | Self::FlippedDatabase | Self::FlippedSnapshots
        );
        !needs_new_disk && self != Self::Resize && !matches!(self.scope(), Scope::Peer | Scope::Store | Scope::Load)
    }

    pub(crate) fn scope(self) -> Scope {
        match self {
            Self::Kill
            | Self::Pause
            | Self::Starved
            | Self::Isolate
            | Self::Separate
            | Self::OneWay
            | Self::PacketLoss
            | Self::Delay
            | Self::Drip
            | Self::IoErrors
            | Self::SlowFsync
            | Self::FlippedBlobs
            | Self::FlippedDatabase
            | Self::FlippedSnapshots
            | Self::PowerCut
            | Self::FullDisk
            | Self::HungDisk
            | Self::WipedDisk => Scope::OneNode,
            Self::KillMajority | Self::WipedMajority => Scope::Majority,
            Self::KillAll | Self::PowerCutAll | Self::ReplaceAll | Self::RollingRestart => Scope::AllNodes,
            Self::Resize => Scope::Highest,
            Self::SourceStopped | Self::SourceUnreachable | Self::SourceLies => Scope::Source,
            Self::StoreLies => Scope::Store,
            Self::Storm | Self::BrokenRanges | Self::SourceLimits => Scope::Load,
            Self::PeerDies | Self::PeerHangs | Self::PeerLies => Scope::Peer,
        }
    }

    /// Whether operators do this themselves. The cluster must keep its quorum then.
    pub(crate) fn is_planned(self) -> bool {
        matches!(self, Self::ReplaceAll | Self::RollingRestart | Self::Resize)
    }

    /// Whether the source registry is away during this fault.
    pub(crate) fn stops_source(self) -> bool {
        self.scope() == Scope::Source || self == Self::ReplaceAll
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Kill => "kill",
            Self::KillMajority => "kill of a majority",
            Self::KillAll => "kill of all nodes",
            Self::Pause => "pause",
            Self::Isolate => "isolation",
            Self::Separate => "separation",
            Self::OneWay => "one-way partition",
            Self::PacketLoss => "packet loss",
            Self::Delay => "delay",
            Self::Drip => "slow drip",
            Self::PowerCut => "power cut",
            Self::PowerCutAll => "power cut of all nodes",
            Self::FullDisk => "full disk",
            Self::HungDisk => "hung disk",
            Self::IoErrors => "I/O errors",
            Self::SlowFsync => "slow fsync",
            Self::FlippedBlobs => "flipped bits in blobs",
            Self::FlippedDatabase => "flipped bit in a database",
            Self::FlippedSnapshots => "flipped bits in snapshots",
            Self::WipedDisk => "wiped disk",
            Self::WipedMajority => "wiped disks of a majority",
            Self::ReplaceAll => "replacement of all nodes",
            Self::RollingRestart => "rolling restart",
            Self::Resize => "removal",
            Self::SourceStopped => "source stopped",
            Self::SourceUnreachable => "source unreachable",
            Self::SourceLies => "source lies",
            Self::StoreLies => "object store lies",
            Self::PeerDies => "peer dies",
            Self::PeerHangs => "peer hangs",
            Self::PeerLies => "peer lies",
            Self::Starved => "starved of CPU",
            Self::Storm => "storm of first pulls",
            Self::BrokenRanges => "broken ranges",
            Self::SourceLimits => "source limits the rate",
        })
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.nodes.as_slice() {
            [] => self.kind.fmt(f),
            [node] => write!(f, "{}: node {node}", self.kind),
            nodes => {
                let nodes: Vec<String> = nodes.iter().map(ToString::to_string).collect();
                write!(f, "{}: nodes {}", self.kind, nodes.join(", "))
            }
        }
    }
}
