//! Chooses the cache node for a new reader of a blob: the node with the fewest readers. Pure.
//!
//! A slow node keeps its readers for longer, so it gets fewer new ones. The candidates depend on the blob's popularity:
//!
//! | readers of the blob on this node | candidates besides this node |
//! |---|---|
//! | none | the nodes with a replica, if this node is busy |
//! | one | all replica nodes, even if they still have to copy the blob |
//! | more | all nodes with space, if they are so idle that a copy pays off |

use std::collections::{BTreeMap, BTreeSet, HashMap};

use oci::Digest;

use crate::peers::Ordinal;

/// A node with this many readers is busy. containerd alone reads three layers at once.
const BUSY_READERS: u32 = 4;
/// A further node gets a blob only if it has more than this many readers fewer than the nodes that have the blob. Its copy
/// costs as much as one reader, and takes space.
const EXTRA_REPLICA_COST: u32 = 2;

/// What a node says about itself.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Report {
    pub(super) n_readers: u32,
    pub(super) spare_bytes: u64,
}

/// The request of a client for a blob that this node can send.
#[derive(Clone, Debug)]
pub(super) struct Read {
    pub(super) digest: Digest,
    pub(super) size_bytes: u64,
    /// The other nodes that the client can use, in the order of the blob's ranking.
    pub(super) alternatives: Vec<Ordinal>,
    pub(super) replica_nodes: Vec<Ordinal>,
    /// Whether the replica nodes have the blob. If not, each further node copies it from this node.
    pub(super) is_replicated: bool,
}

/// The readers of all nodes, as far as this node knows them.
#[derive(Debug, Default)]
pub(super) struct Loads {
    /// The readers of this node: clients, and cache nodes on which a client waits.
    n_readers: u32,
    own: Estimate,
    /// The other nodes that gave a report at the last update.
    others: BTreeMap<Ordinal, Estimate>,
    /// The blobs that clients read from this node.
    blobs: HashMap<Digest, Audience>,
}

/// The readers of one node. A report lacks the readers that were still on their way, so the previous report counts too.
#[derive(Clone, Copy, Debug, Default)]
struct Estimate {
    /// The last two reports, each with the readers that were assigned since.
    n_readers: [u32; 2],
    spare_bytes: u64,
}

#[derive(Debug, Default)]
struct Audience {
    n_readers: u32,
    /// The nodes to which readers of the blob were redirected.
    nodes: BTreeSet<Ordinal>,
}

impl Loads {
    pub(super) fn n_readers(&self) -> u32 {
        self.n_readers
    }

    /// Takes the reports of the other nodes. A node without a report gets no readers.
    pub(super) fn update(&mut self, reports: impl IntoIterator<Item = (Ordinal, Report)>) {
        self.own.n_readers = [self.own.n_readers[1], self.n_readers];
        let estimate = |(node, report): (Ordinal, Report)| {
            let previous = self.others.get(&node).map_or(0, |known| known.n_readers[1]);
            let estimate = Estimate {
                n_readers: [previous, report.n_readers],
                spare_bytes: report.spare_bytes,
            };
            (node, estimate)
        };
        self.others = reports.into_iter().map(estimate).collect();
    }

    /// Returns the node to which a reader is redirected, or `None` if it stays. The caller must then [`Self::begin`] it.
    pub(super) fn assign(&mut self, read: &Read) -> Option<Ordinal> {
        let own_cost = self.own.most().max(self.n_readers);
        let costs = read
            .alternatives
            .iter()
            .filter_map(|node| Some((*node, self.cost(read, *node)?)));
        let best = costs.filter(|(_, cost)| *cost < own_cost).min_by_key(|(_, cost)| *cost);
        let Some((node, _)) = best else {
            self.own.add_reader();
            return None;
        };
        let estimate = self.others.entry(node).or_default();
        estimate.add_reader();
        let is_new = self
            .blobs
            .get_mut(&read.digest)
            .is_some_and(|blob| blob.nodes.insert(node));
        if is_new && !read.replica_nodes.contains(&node) {
            estimate.spare_bytes = estimate.spare_bytes.saturating_sub(read.size_bytes);
        }
        if is_new && !read.is_replicated {
            self.own.add_reader();
        }
        Some(node)
    }

    /// Counts a reader of this node. Only a client has a `blob`, because copies do not make a blob popular.
    pub(super) fn begin(&mut self, blob: Option<&Digest>) {
        self.n_readers += 1;
        if let Some(digest) = blob {
            self.blobs.entry(digest.clone()).or_default().n_readers += 1;
        }
    }

    /// Undoes [`Self::begin`].
    pub(super) fn end(&mut self, blob: Option<&Digest>) {
        self.n_readers -= 1;
        if let Some(digest) = blob
            && let Some(audience) = self.blobs.get_mut(digest)
        {
            audience.n_readers -= 1;
            if audience.n_readers == 0 {
                self.blobs.remove(digest);
            }
        }
    }

    /// Returns the cost of a reader on `node`, in readers; `None` if the node is no candidate.
    fn cost(&self, read: &Read, node: Ordinal) -> Option<u32> {
        let estimate = self.others.get(&node)?;
        let audience = self.blobs.get(&read.digest);
        let is_replica_node = read.replica_nodes.contains(&node);
        if is_replica_node && read.is_replicated {
            return (audience.is_some() || self.n_readers >= BUSY_READERS).then_some(estimate.most());
        }
        let audience = audience?;
        if is_replica_node || audience.nodes.contains(&node) {
            return Some(estimate.most());
        }
        let may_copy = audience.n_readers > 1 && estimate.spare_bytes >= read.size_bytes;
        may_copy.then_some(estimate.most().saturating_add(EXTRA_REPLICA_COST))
    }
}

impl Estimate {
    fn most(&self) -> u32 {
        self.n_readers[0].max(self.n_readers[1])
    }

    fn add_reader(&mut self) {
        self.n_readers = self.n_readers.map(|n_readers| n_readers.saturating_add(1));
    }
}

#[cfg(test)]
mod tests;
