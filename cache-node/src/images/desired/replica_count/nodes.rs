//! Tracks whether the cache nodes still have the replicas that they reported. Pure.

use std::collections::{BTreeMap, BTreeSet};

use crate::peers::Ordinal;

/// The response of a node to the query whether it may have lost replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NodeState {
    /// The node responds. Its token changes whenever it may have lost a replica, so an unchanged token means that it
    /// still has every replica that it has reported. Without a token, that is unknown.
    Up {
        token: Option<u64>,
    },
    NoResponse,
    /// The node has been unavailable for so long that the other nodes continue without it.
    Down,
}

/// The effect of a node's new state on the replicas that it reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NodeChange {
    /// The node has the same replicas, but started or stopped responding.
    Availability,
    /// The node may have lost some replicas.
    Token,
    /// The node may have different replicas than before: it restarted, or is no longer in the cluster.
    Replaced,
}

/// All cache nodes, this one included.
#[derive(Debug, Default)]
pub(super) struct Nodes {
    nodes: BTreeMap<Ordinal, Node>,
}

#[derive(Debug, Clone, Copy)]
struct Node {
    state: NodeState,
    last_token: Option<u64>,
}

impl Nodes {
    /// Replaces the states of all nodes. Returns the changes.
    pub(super) fn update(&mut self, states: &BTreeMap<Ordinal, NodeState>) -> BTreeMap<Ordinal, NodeChange> {
        let known: BTreeSet<Ordinal> = self.nodes.keys().chain(states.keys()).copied().collect();
        let change = |ordinal| Some((ordinal, self.change(ordinal, states.get(&ordinal).copied())?));
        let changes = known.into_iter().filter_map(change).collect();
        let node = |(ordinal, state): (&Ordinal, &NodeState)| {
            let new_token = match state {
                NodeState::Up { token } => *token,
                NodeState::NoResponse | NodeState::Down => None,
            };
            let last_token = new_token.or_else(|| self.nodes.get(ordinal)?.last_token);
            let state = *state;
            (*ordinal, Node { state, last_token })
        };
        self.nodes = states.iter().map(node).collect();
        changes
    }

    fn change(&self, ordinal: Ordinal, state: Option<NodeState>) -> Option<NodeChange> {
        let (before, state) = match (self.nodes.get(&ordinal), state) {
            (Some(before), Some(state)) => (before, state),
            (None, _) => return Some(NodeChange::Availability),
            (_, None) => return Some(NodeChange::Replaced),
        };
        if before.state == state {
            return None;
        }
        Some(match (before.state, state) {
            (NodeState::Up { .. }, NodeState::Up { .. }) => NodeChange::Token,
            (_, NodeState::Up { token }) if token.is_none() || token != before.last_token => NodeChange::Replaced,
            _ => NodeChange::Availability,
        })
    }

    /// Whether a node responds. A node that was not queried yet is assumed to respond.
    pub(super) fn is_up(&self, ordinal: Ordinal) -> bool {
        let node = self.nodes.get(&ordinal);
        node.is_none_or(|node| matches!(node.state, NodeState::Up { .. }))
    }

    /// Whether a node has responded to the last query.
    pub(super) fn has_responded(&self, ordinal: Ordinal) -> bool {
        self.nodes.contains_key(&ordinal) && self.is_up(ordinal)
    }

    /// Whether a node has been unavailable for so long that the other nodes continue without it.
    pub(super) fn is_down(&self, ordinal: Ordinal) -> bool {
        let node = self.nodes.get(&ordinal);
        node.is_some_and(|node| node.state == NodeState::Down)
    }

    /// Whether a loss of replicas on this node will show as a change of its state. That is not so for a node that
    /// responds without a token.
    pub(super) fn reports_losses(&self, ordinal: Ordinal) -> bool {
        let node = self.nodes.get(&ordinal);
        node.is_some_and(|node| node.state != NodeState::Up { token: None })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_stay_valid_while_the_token_of_their_node_is_the_same() {
        use NodeChange::{Availability, Replaced, Token};
        use NodeState::{Down, NoResponse};
        let up = |token| NodeState::Up { token: Some(token) };
        let without_token = NodeState::Up { token: None };
        let table = [
            (up(1), None),
            (up(2), Some(Token)),
            (NoResponse, Some(Availability)),
            (up(2), Some(Availability)),
            (NoResponse, Some(Availability)),
            (Down, Some(Availability)),
            (up(3), Some(Replaced)),
            (without_token, Some(Token)),
            (without_token, None),
            (NoResponse, Some(Availability)),
            (without_token, Some(Replaced)),
        ];
        let mut nodes = Nodes::default();
        assert_eq!(nodes.update(&[(0, up(1))].into()), [(0, Availability)].into());
        for (state, expected) in table {
            let changes = nodes.update(&[(0, state)].into());
            assert_eq!(changes.get(&0).copied(), expected, "{state:?}");
        }
        assert_eq!(nodes.update(&BTreeMap::new()), [(0, Replaced)].into());
    }
}
