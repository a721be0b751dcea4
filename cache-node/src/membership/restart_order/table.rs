//! Decides whether a cache node that was told to stop may do so now, or must wait until other nodes have returned.
//! Pure.
//!
//! The table remembers the nodes that were allowed to stop, until they have returned. A new leader starts with an empty
//! table: it sees which nodes are down, and the waiting nodes ask again.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::peers::Ordinal;

/// How long a stopped node may take to return. Kubernetes recreates a deleted pod immediately, unless the cache is
/// paused or uninstalled.
pub(super) const RETURN_MAX: Duration = Duration::from_secs(30);
/// How long a node that was allowed to stop may still respond while it finishes its responses, with a margin. If it is
/// still ready after that, it no longer counts as stopping.
const STOP_MAX: Duration = Duration::from_secs(60);
/// Nodes count as told to stop together if they were told at most this far apart. Kubernetes deletes all pods within
/// seconds.
const TOGETHER: Duration = Duration::from_secs(5);
/// How much later than this table the pings may notice that a node is down.
const PING_DELAY_MAX: Duration = Duration::from_secs(5);
/// How long the leader waits to hear from other stopping nodes before it stops itself.
pub(super) const LISTEN_FOR: Duration = Duration::from_secs(1);
/// A node that has not asked for this long is no longer waiting. A waiting node asks every second.
const ASKED_RECENTLY: Duration = Duration::from_secs(3);

/// Identifies one start of a node. Each process has a different value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Boot {
    pub(crate) node_id: u64,
    pub(crate) count: u64,
}

/// A node that was told to stop, and asks whether it may.
#[derive(Clone, Debug)]
pub(crate) struct Question {
    pub(crate) ordinal: Ordinal,
    pub(crate) boot: Boot,
    /// Whether its disk is still there when it returns.
    pub(crate) keeps_disk: bool,
    /// How long ago it was told to stop.
    pub(crate) waited: Duration,
}

/// The answer to a [`Question`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    Go,
    /// These nodes must return or stop first.
    Wait(Vec<Ordinal>),
}

/// The cluster as the leader sees it.
#[derive(Clone, Debug)]
pub(super) struct Cluster {
    /// All members that are not being decommissioned, including the asking node.
    pub(super) nodes: Vec<Node>,
    pub(super) leader: Ordinal,
    /// Number of replicas of each blob.
    pub(super) copies: usize,
}

#[derive(Clone, Debug)]
pub(super) struct Node {
    pub(super) ordinal: Ordinal,
    /// Whether it has a vote, or replaces a node that has one.
    pub(super) votes: bool,
    /// The newest id that was given to this node.
    pub(super) newest_id: u64,
    pub(super) contact: Contact,
}

/// The result of the last attempt to contact a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Contact {
    Responds {
        boot: Boot,
        /// Whether the node has its vote and its replicas, and is not stopping.
        is_ready: bool,
    },
    /// The node responds, but its version does not support ordered restarts.
    EarlierVersion,
    Silent {
        down_for: Duration,
    },
}

/// The nodes that were allowed to stop, and the nodes that are waiting.
#[derive(Debug, Default)]
pub(super) struct Permits {
    gone: BTreeMap<Ordinal, Gone>,
    /// When each waiting node last asked.
    waiting: BTreeMap<Ordinal, Instant>,
    /// The latest time at which a node that has since returned was allowed to stop.
    returned: Option<Instant>,
}

#[derive(Clone, Copy, Debug)]
struct Gone {
    /// The node's last known boot.
    boot: Boot,
    has_returned: bool,
    told_at: Instant,
    seen_at: Instant,
}

/// Whether other nodes can rely on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Up,
    /// The node is stopping or restarting, or still lacks its vote or replicas.
    Restarting,
    Down,
}

impl Permits {
    /// Answers a node. If the node may stop, it counts as restarting from now on.
    pub(super) fn answer(&mut self, question: &Question, cluster: &Cluster, now: Instant) -> Answer {
        let member = |ordinal| cluster.nodes.iter().find(|node| node.ordinal == ordinal);
        let is_current = |node: &Node, gone: &Gone| !gone.has_responded_since(node.contact, now);
        self.gone
            .retain(|ordinal, gone| member(*ordinal).is_some_and(|node| is_current(node, gone)));
        let may_repeat = |gone: &Gone| gone.boot == question.boot && !gone.has_returned;
        if member(question.ordinal).is_none() || self.gone.get(&question.ordinal).is_some_and(may_repeat) {
            return Answer::Go;
        }
        self.note_return(question.ordinal, question.boot, now);
        let others = cluster.nodes.iter().filter(|node| node.ordinal != question.ordinal);
        let others: Vec<_> = others.map(|node| (node, self.update(node, now))).collect();
        self.waiting.retain(|_, asked_at| now - *asked_at < ASKED_RECENTLY);
        self.waiting.insert(question.ordinal, now);
        if let Some(nodes) = self.waits_for(question, cluster, &others, now) {
            return Answer::Wait(nodes);
        }
        self.waiting.remove(&question.ordinal);
        let gone = Gone {
            boot: question.boot,
            has_returned: false,
            told_at: now,
            seen_at: now,
        };
        self.gone.insert(question.ordinal, gone);
        Answer::Go
    }

    /// Notes that a node has returned, if it was allowed to stop before.
    fn note_return(&mut self, ordinal: Ordinal, boot: Boot, now: Instant) {
        if let Some(gone) = self.gone.get_mut(&ordinal) {
            gone.boot = boot;
            gone.has_returned = true;
            gone.seen_at = now;
            self.returned = self.returned.max(Some(gone.told_at));
        }
    }

    /// Returns the nodes that must return or stop before the asking node stops; `None` if it may stop now.
    fn waits_for(
        &self,
        question: &Question,
        cluster: &Cluster,
        others: &[(&Node, State)],
        now: Instant,
    ) -> Option<Vec<Ordinal>> {
        if others.is_empty() {
            return None;
        }
        let mut nodes = Vec::new();
        if !self.nobody_returns(question, now) && costs_too_much(question, cluster, others) {
            let restarting = others.iter().filter(|(_, state)| *state == State::Restarting);
            nodes.extend(restarting.map(|(node, _)| node.ordinal));
        }
        let leads = question.ordinal == cluster.leader;
        if leads {
            nodes.extend(self.waiting.keys().filter(|waiting| **waiting != question.ordinal));
        }
        let listens = leads && question.waited < LISTEN_FOR;
        nodes.sort_unstable();
        nodes.dedup();
        (listens || !nodes.is_empty()).then_some(nodes)
    }

    /// Returns the state of a node. If the node was allowed to stop, also updates its entry.
    fn update(&mut self, node: &Node, now: Instant) -> State {
        let Some(gone) = self.gone.get_mut(&node.ordinal) else {
            return match node.contact {
                Contact::Silent { down_for } if down_for < RETURN_MAX => State::Restarting,
                Contact::Silent { .. } => State::Down,
                Contact::Responds { is_ready: false, .. } => State::Restarting,
                Contact::Responds { .. } | Contact::EarlierVersion => State::Up,
            };
        };
        let is_ready = match node.contact {
            Contact::Responds { boot, is_ready } if boot == gone.boot && !gone.has_returned => {
                gone.seen_at = now;
                is_ready && now - gone.told_at >= STOP_MAX
            }
            Contact::Responds { boot, is_ready } => {
                self.note_return(node.ordinal, boot, now);
                is_ready
            }
            Contact::EarlierVersion => true,
            // The node has joined again, and its new address is not known here yet.
            Contact::Silent { .. } if node.newest_id > gone.boot.node_id => {
                let boot = Boot {
                    node_id: node.newest_id,
                    count: 0,
                };
                self.note_return(node.ordinal, boot, now);
                false
            }
            Contact::Silent { .. } if now - gone.seen_at < RETURN_MAX => false,
            Contact::Silent { .. } => return State::Down,
        };
        if is_ready {
            self.gone.remove(&node.ordinal);
            return State::Up;
        }
        State::Restarting
    }

    /// Whether the cache appears to be paused or uninstalled. That is judged by the nodes that were allowed to stop
    /// when the asking node was told to stop, or later: one of these nodes is overdue, and none has returned.
    fn nobody_returns(&self, question: &Question, now: Instant) -> bool {
        let is_together = |told_at: Instant| now - told_at <= question.waited + TOGETHER;
        let is_overdue = |gone: &Gone| !gone.has_returned && now - gone.seen_at >= RETURN_MAX;
        let mut gone = self.gone.values();
        !self.returned.is_some_and(is_together) && gone.any(|gone| is_together(gone.told_at) && is_overdue(gone))
    }
}

impl Gone {
    /// Whether the node responded to pings after this table last saw it. The table observes nodes only while a node
    /// asks. If so, this entry does not explain why the node is down now.
    fn has_responded_since(&self, contact: Contact, now: Instant) -> bool {
        matches!(contact, Contact::Silent { down_for } if down_for + PING_DELAY_MAX < now - self.seen_at)
    }
}

/// Whether stopping now would cost the quorum, the last replicas or the last serving node, and waiting for the
/// restarting nodes would avoid that.
fn costs_too_much(question: &Question, cluster: &Cluster, others: &[(&Node, State)]) -> bool {
    let count = |state| others.iter().filter(|(_, other)| *other == state).count();
    let n_votes = |state| {
        let voters = others.iter().filter(|(node, other)| node.votes && *other == state);
        voters.count()
    };
    let majority = cluster.nodes.iter().filter(|node| node.votes).count() / 2 + 1;
    let (up, restarting) = (n_votes(State::Up), n_votes(State::Restarting));
    let asked_by = cluster.nodes.iter().find(|node| node.ordinal == question.ordinal);
    let own = usize::from(asked_by.is_some_and(|node| node.votes));
    if count(State::Restarting) == 0 || up + restarting + own < majority {
        return false;
    }
    let costs_quorum = own == 1 && up < majority && up + restarting >= majority;
    let n_away = count(State::Restarting) + count(State::Down);
    let costs_replicas = !question.keeps_disk && cluster.copies > 1 && n_away + 1 >= cluster.copies;
    costs_quorum || costs_replicas || count(State::Up) == 0
}
