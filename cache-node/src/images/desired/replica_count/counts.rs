//! The replicas of each blob, and when they are counted again. Pure: the time is an argument.
//!
//! While enough nodes have a blob and none of them reports that it may have lost replicas ([`Nodes`]), the blob is
//! counted only about twice a day. Each node then opens the blob's file, and so notices if the file has disappeared.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use oci::Digest;
use tokio::time::Instant;

use super::DesiredBlob;
use super::nodes::{NodeChange, NodeState, Nodes};
use super::tally::{Loss, NodeAnswer, tally};
use crate::peers::Ordinal;

/// How often the nodes are asked whether they may have lost replicas. A blob is also counted this often if one of its
/// replica nodes cannot tell, because it runs an earlier version or its disk does not respond.
pub(super) const COUNT_EVERY: Duration = Duration::from_secs(15);
/// How soon a blob without enough replicas is counted again. This pause grows to an eighth of the time since its
/// replicas last changed. So a new replica is noticed soon, and blobs that stay under-replicated on full disks cost
/// little.
pub(super) const COUNT_MISSING_EVERY: Duration = Duration::from_secs(1);
const COUNT_MISSING_EVERY_MAX: Duration = Duration::from_secs(60);
const PAUSES_PER_WAIT: u32 = 8;
/// Minimum time until a blob with enough replicas is counted again. The nodes then open its files, and so notice if a
/// file has disappeared. With a million blobs and three nodes, each node opens about seventy files per second.
const RECOUNT_AFTER: Duration = Duration::from_secs(8 * 3600);
/// Each blob also waits for a different fraction of this time, so that blobs which were counted together are not
/// counted together again.
const RECOUNT_SPREAD: Duration = Duration::from_secs(8 * 3600);

/// The answers of all nodes to one query.
pub(super) struct Answers {
    /// The nodes, in the order of their answers.
    pub(super) nodes: Vec<Ordinal>,
    pub(super) answers: Vec<NodeAnswer>,
    /// All nodes that may have blobs, read after the answers arrived. `None` if unknown.
    pub(super) cluster: Option<BTreeSet<Ordinal>>,
}

/// The replicas of all blobs of the desired images.
#[derive(Debug, Default)]
pub(super) struct Counts {
    blobs: HashMap<Digest, CountedBlob>,
    /// When each blob is counted next, unless the state of a node changes first.
    schedule: BTreeSet<(Instant, Digest)>,
    nodes: Nodes,
    copies_wanted: usize,
}

#[derive(Debug)]
struct CountedBlob {
    blob: DesiredBlob,
    /// Number of images that need it.
    n_images: usize,
    next_at: Instant,
    /// The replica nodes: the nodes that had the blob when they last responded.
    replica_nodes: Vec<Ordinal>,
    /// The number of replica nodes that respond.
    copies: usize,
    /// When the blob's replicas, or the nodes that could have a replica, last changed.
    changed_at: Instant,
    /// The result of the last count, which the next count has to confirm.
    loss: Loss,
    /// The result that the last two counts agree on.
    confirmed_loss: Loss,
}

/// The result of a count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Counted {
    pub(super) copies: usize,
    /// The loss that this count and the previous one agree on.
    pub(super) loss: Loss,
    /// Whether the result of [`Counts::copies`] or [`Counts::is_lost`] has changed.
    pub(super) has_changed: bool,
}

impl Answers {
    /// Whether one of the first `n_blobs` blobs is missing on all nodes that were asked.
    pub(super) fn lack_a_blob(&self, n_blobs: usize) -> bool {
        (0..n_blobs).any(|index| tally(&self.answers, index) == Loss::Certain)
    }

    /// Whether the blob at position `index` of the query is lost.
    fn loss(&self, index: usize) -> Loss {
        let is_asked = |node| self.nodes.contains(node);
        match tally(&self.answers, index) {
            // The loss is not certain unless every node of the cluster was asked.
            Loss::Certain if !self.cluster.as_ref().is_some_and(|nodes| nodes.iter().all(is_asked)) => Loss::No,
            loss => loss,
        }
    }
}

impl Counts {
    /// Notes that one more image needs this blob.
    pub(super) fn add(&mut self, blob: DesiredBlob, now: Instant) {
        let digest = blob.digest.clone();
        let Some(known) = self.blobs.get_mut(&digest) else {
            let counted = CountedBlob::new(blob, now);
            self.schedule.insert((now, digest.clone()));
            self.blobs.insert(digest, counted);
            return;
        };
        known.n_images += 1;
        if known.blob.generation != blob.generation {
            // It was stored again, so an earlier count says nothing about its loss.
            (known.loss, known.confirmed_loss) = (Loss::No, Loss::No);
            known.set_next(now, &mut self.schedule);
        }
        known.blob = blob;
    }

    /// Notes that one image fewer needs this blob. Forgets the blob when no image needs it.
    pub(super) fn remove(&mut self, digest: &Digest) {
        let Some(known) = self.blobs.get_mut(digest) else {
            return;
        };
        known.n_images -= 1;
        if known.n_images == 0 {
            self.schedule.remove(&(known.next_at, digest.clone()));
            self.blobs.remove(digest);
        }
    }

    pub(super) fn blob(&self, digest: &Digest) -> Option<&DesiredBlob> {
        self.blobs.get(digest).map(|known| &known.blob)
    }

    /// Returns the number of replicas on nodes that respond; 0 before the first count.
    pub(super) fn copies(&self, digest: &Digest) -> usize {
        self.blobs.get(digest).map_or(0, |known| known.copies)
    }

    /// Whether no available node has the blob, even if the state has it as present.
    pub(super) fn is_lost(&self, digest: &Digest) -> bool {
        self.blobs.get(digest).is_some_and(CountedBlob::is_lost)
    }

    pub(super) fn nodes(&self) -> &Nodes {
        &self.nodes
    }

    pub(super) fn copies_wanted(&self) -> usize {
        self.copies_wanted
    }

    /// Sets the state of all nodes, and how many replicas each blob should have. Returns the blobs whose replica count
    /// has changed.
    pub(super) fn set_nodes(
        &mut self,
        states: &BTreeMap<Ordinal, NodeState>,
        copies_wanted: usize,
        now: Instant,
    ) -> Vec<Digest> {
        let changes = self.nodes.update(states);
        let is_other_number = std::mem::replace(&mut self.copies_wanted, copies_wanted) != copies_wanted;
        if changes.is_empty() && !is_other_number {
            return Vec::new();
        }
        let may_have_new_replicas = is_other_number || changes.values().any(|change| *change != NodeChange::Token);
        let mut changed = Vec::new();
        for (digest, known) in &mut self.blobs {
            let change_of = |holder: &Ordinal| changes.get(holder).copied();
            let may_be_gone = |holder| matches!(change_of(holder), Some(NodeChange::Token | NodeChange::Replaced));
            let mut is_due = known.replica_nodes.iter().any(may_be_gone);
            known
                .replica_nodes
                .retain(|holder| change_of(holder) != Some(NodeChange::Replaced));
            if known.update_replicas(&self.nodes, now) {
                changed.push(digest.clone());
            }
            if may_have_new_replicas && known.lacks_replicas(&self.nodes, copies_wanted) {
                known.changed_at = now;
                is_due = true;
            }
            if known.next_at <= now {
                // The blob is already due, and keeps its position in the queue.
                continue;
            }
            let next_at = if is_due {
                now
            } else {
                known.next_count(&self.nodes, copies_wanted, now)
            };
            // Never postpone a count, as nodes may change repeatedly.
            known.set_next(next_at.min(known.next_at), &mut self.schedule);
        }
        changed
    }

    /// Returns at most `limit` blobs to count now.
    pub(super) fn due(&self, limit: usize, now: Instant) -> Vec<Digest> {
        let due = self.schedule.iter().take_while(|(at, _)| *at <= now);
        due.take(limit).map(|(_, digest)| digest.clone()).collect()
    }

    /// Records the answers about the blob at position `index` of a query. `None` if no image needs the blob.
    pub(super) fn record(&mut self, digest: &Digest, index: usize, answers: &Answers, now: Instant) -> Option<Counted> {
        let known = self.blobs.get_mut(digest)?;
        let was_lost = known.is_lost();
        let loss = answers.loss(index);
        known.confirmed_loss = loss.min(known.loss);
        known.loss = loss;

        let by_node = || answers.nodes.iter().zip(&answers.answers);
        // A node that does not respond still has its replicas if it returns with the same token.
        let is_away = |node: &Ordinal| {
            let has_answered =
                |(other, answer): (&Ordinal, &NodeAnswer)| other == node && matches!(answer, NodeAnswer::Stored(_));
            !self.nodes.is_up(*node) && !by_node().any(has_answered)
        };
        let away = known.replica_nodes.iter().copied().filter(is_away);
        let has_blob = by_node().filter(|(_, answer)| answer.has_blob(index));
        known.replica_nodes = away.chain(has_blob.map(|(node, _)| *node)).collect();

        let has_other_replicas = known.update_replicas(&self.nodes, now);
        let next_at = known.next_count(&self.nodes, self.copies_wanted, now);
        known.set_next(next_at, &mut self.schedule);
        Some(Counted {
            copies: known.copies,
            loss: known.confirmed_loss,
            has_changed: has_other_replicas || was_lost != known.is_lost(),
        })
    }
}

impl CountedBlob {
    fn new(blob: DesiredBlob, now: Instant) -> Self {
        Self {
            blob,
            n_images: 1,
            next_at: now,
            replica_nodes: Vec::new(),
            copies: 0,
            changed_at: now,
            loss: Loss::No,
            confirmed_loss: Loss::No,
        }
    }

    fn is_lost(&self) -> bool {
        self.confirmed_loss > Loss::No
    }

    /// Counts the replica nodes that respond. Returns whether the number has changed.
    fn update_replicas(&mut self, nodes: &Nodes, now: Instant) -> bool {
        let copies = self.replica_nodes.iter().filter(|holder| nodes.is_up(**holder)).count();
        let has_changed = copies != self.copies;
        if has_changed {
            (self.copies, self.changed_at) = (copies, now);
        }
        has_changed
    }

    /// Whether the blob has no reachable replica, or has so few replicas that other nodes will create new ones. A
    /// replica on a node that may only be restarting still counts, because it is not replaced.
    fn lacks_replicas(&self, nodes: &Nodes, copies_wanted: usize) -> bool {
        let staying = self.replica_nodes.iter().filter(|holder| !nodes.is_down(**holder));
        self.copies == 0 || staying.count() < copies_wanted
    }

    /// Returns when to count the blob again, unless the state of a node changes first.
    fn next_count(&self, nodes: &Nodes, copies_wanted: usize, now: Instant) -> Instant {
        if (self.loss == Loss::Certain && !self.blob.has_object) || self.loss > self.confirmed_loss {
            return now + COUNT_MISSING_EVERY;
        }
        if self.lacks_replicas(nodes, copies_wanted) {
            let pause = now.duration_since(self.changed_at) / PAUSES_PER_WAIT;
            return now + pause.clamp(COUNT_MISSING_EVERY, COUNT_MISSING_EVERY_MAX);
        }
        let report_losses = self.replica_nodes.iter().all(|holder| nodes.reports_losses(*holder));
        now + if report_losses {
            recount_after(&self.blob.digest)
        } else {
            COUNT_EVERY
        }
    }

    fn set_next(&mut self, next_at: Instant, schedule: &mut BTreeSet<(Instant, Digest)>) {
        if next_at != self.next_at {
            schedule.remove(&(self.next_at, self.blob.digest.clone()));
            schedule.insert((next_at, self.blob.digest.clone()));
            self.next_at = next_at;
        }
    }
}

/// Returns the time until a blob with enough replicas is counted again, which depends on its digest.
fn recount_after(digest: &Digest) -> Duration {
    let mut hasher = DefaultHasher::new();
    digest.hash(&mut hasher);
    RECOUNT_AFTER + Duration::from_secs(hasher.finish() % RECOUNT_SPREAD.as_secs())
}

#[cfg(test)]
mod tests;
