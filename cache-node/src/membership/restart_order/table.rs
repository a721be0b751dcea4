//! Decides whether a cache node that was told to stop may do so now, or waits until others have returned. Pure.
//!
//! The table remembers the nodes that were told to go, until they have returned. A new leader starts with an empty one:
//! it sees which nodes are down, and the others ask it again.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::peers::Ordinal;

/// How long a node is expected to return after it has stopped. Kubernetes creates a deleted pod again at once, unless the
/// cache is paused or uninstalled.
pub(super) const RETURN_MAX: Duration = Duration::from_secs(30);
/// A node that was told to go still responds for so long while it finishes its responses, with a margin. Then it has
/// changed its mind.
const STOP_MAX: Duration = Duration::from_secs(60);
/// Nodes are told to stop together if there is no more time between them. Kubernetes deletes all pods within seconds.
const TOGETHER: Duration = Duration::from_secs(5);
/// How much later than here the pings may notice that a node is down.
const PING_DELAY_MAX: Duration = Duration::from_secs(5);
/// How long the leader listens for others that stop, too, before it stops itself.
pub(super) const LISTEN_FOR: Duration = Duration::from_secs(1);
/// A node that has not asked for so long does not wait any more. It asks every second.
const ASKED_RECENTLY: Duration = Duration::from_secs(3);

/// One start of a node: another process has another one.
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
    /// All nodes that belong to it and do not leave it, the one that asks included.
    pub(super) nodes: Vec<Node>,
    pub(super) leader: Ordinal,
    /// Number of copies of each blob.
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

/// The last sign of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Contact {
    Responds {
        boot: Boot,
        /// Whether it has its vote and its copies, and does not stop.
        is_ready: bool,
    },
    /// It responds, but its version does not know these questions.
    EarlierVersion,
    Silent {
        down_for: Duration,
    },
}

/// The nodes that were told to go, and those that wait.
#[derive(Debug, Default)]
pub(super) struct Turns {
    gone: BTreeMap<Ordinal, Gone>,
    /// When each of those that wait asked last.
    waiting: BTreeMap<Ordinal, Instant>,
    /// When a node that has returned was told to go; the latest time.
    returned: Option<Instant>,
}

#[derive(Clone, Copy, Debug)]
struct Gone {
    /// Its last known start.
    boot: Boot,
    has_returned: bool,
    told_at: Instant,
    seen_at: Instant,
}

/// Whether others can rely on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Up,
    /// It stops, restarts, or still lacks its vote or copies.
    Restarting,
    Down,
}

impl Turns {
    /// Answers a node. If it may go, it counts as restarting from now on.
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

    /// Notes that a node has returned, if it was told to go before.
    fn note_return(&mut self, ordinal: Ordinal, boot: Boot, now: Instant) {
        if let Some(gone) = self.gone.get_mut(&ordinal) {
            gone.boot = boot;
            gone.has_returned = true;
            gone.seen_at = now;
            self.returned = self.returned.max(Some(gone.told_at));
        }
    }

    /// Returns the nodes that must return or stop before this one stops; `None` if it may stop now.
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

    /// Updates what is known of a node that was told to go, and returns the state of any node.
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
            // It has joined again, and its new address is not known here yet.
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

    /// Whether a node is overdue that was told to go at the same time as this one was told to stop, or later, and none of
    /// those has returned. Then the cache is paused or uninstalled.
    fn nobody_returns(&self, question: &Question, now: Instant) -> bool {
        let is_together = |told_at: Instant| now - told_at <= question.waited + TOGETHER;
        let is_overdue = |gone: &Gone| !gone.has_returned && now - gone.seen_at >= RETURN_MAX;
        let mut gone = self.gone.values();
        !self.returned.is_some_and(is_together) && gone.any(|gone| is_together(gone.told_at) && is_overdue(gone))
    }
}

impl Gone {
    /// Whether the node responded to pings after it was last seen here, where nodes are observed only while one asks. Then
    /// this entry does not explain why it is down now.
    fn has_responded_since(&self, contact: Contact, now: Instant) -> bool {
        matches!(contact, Contact::Silent { down_for } if down_for + PING_DELAY_MAX < now - self.seen_at)
    }
}

/// Whether the stop would cost the quorum, the last copies or the last node that serves, and would not once the nodes that
/// restart have returned.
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
    let costs_copies = !question.keeps_disk && cluster.copies > 1 && n_away + 1 >= cluster.copies;
    costs_quorum || costs_copies || count(State::Up) == 0
}
