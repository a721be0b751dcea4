//! The kinds of faults.

use std::fmt;

use clap::ValueEnum;
use serde::Serialize;

/// A fault and the nodes that it affects; none if it affects the source registry or a peer.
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
    /// Loses all data that one node has not synced, and kills it.
    PowerCut,
    /// The same for all nodes at once.
    PowerCutAll,
    /// Leaves no free space on a node's disk.
    FullDisk,
    /// Makes all writes to a node's disk hang.
    HungDisk,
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
    /// Kills a proxy while other proxies read a layer from it.
    PeerDies,
    /// Pauses such a proxy.
    PeerHangs,
    /// Lets such a proxy send wrong bytes.
    PeerLies,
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
    /// A proxy in a rollout with peer exchange.
    Peer,
}

impl Kind {
    pub(crate) const ALL: [Self; 22] = [
        Self::Kill,
        Self::KillMajority,
        Self::KillAll,
        Self::Pause,
        Self::Isolate,
        Self::Separate,
        Self::OneWay,
        Self::PacketLoss,
        Self::PowerCut,
        Self::PowerCutAll,
        Self::FullDisk,
        Self::HungDisk,
        Self::WipedDisk,
        Self::WipedMajority,
        Self::ReplaceAll,
        Self::RollingRestart,
        Self::Resize,
        Self::SourceStopped,
        Self::SourceUnreachable,
        Self::PeerDies,
        Self::PeerHangs,
        Self::PeerLies,
    ];

    pub(crate) fn scope(self) -> Scope {
        match self {
            Self::Kill
            | Self::Pause
            | Self::Isolate
            | Self::Separate
            | Self::OneWay
            | Self::PacketLoss
            | Self::PowerCut
            | Self::FullDisk
            | Self::HungDisk
            | Self::WipedDisk => Scope::OneNode,
            Self::KillMajority | Self::WipedMajority => Scope::Majority,
            Self::KillAll | Self::PowerCutAll | Self::ReplaceAll | Self::RollingRestart => Scope::AllNodes,
            Self::Resize => Scope::Highest,
            Self::SourceStopped | Self::SourceUnreachable => Scope::Source,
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
            Self::PowerCut => "power cut",
            Self::PowerCutAll => "power cut of all nodes",
            Self::FullDisk => "full disk",
            Self::HungDisk => "hung disk",
            Self::WipedDisk => "wiped disk",
            Self::WipedMajority => "wiped disks of a majority",
            Self::ReplaceAll => "replacement of all nodes",
            Self::RollingRestart => "rolling restart",
            Self::Resize => "removal",
            Self::SourceStopped => "source stopped",
            Self::SourceUnreachable => "source unreachable",
            Self::PeerDies => "peer dies",
            Self::PeerHangs => "peer hangs",
            Self::PeerLies => "peer lies",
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
