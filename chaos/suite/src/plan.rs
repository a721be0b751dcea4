//! The faults of a run and their order. They depend only on the seed and the options.
//!
//! A run consists of rounds. The cluster recovers from each round before the next one starts, so the rules here only
//! cover faults of the same round.

use std::time::Duration;

use fastrand::Rng;

use crate::fault::{Fault, Kind, Scope};

/// How long the faults of a round last. The longer ones exceed the timeouts of elections, liveness checks and hung
/// disks.
const LASTS_MS: std::ops::RangeInclusive<u64> = 1_500..=6_000;

/// One in this many rounds also has a fault of the source registry, if the nodes can still serve what they have.
const SOURCE_FAULT_EVERY: u32 = 3;

/// The options of a plan.
#[derive(Clone, Debug)]
pub(crate) struct PlanOptions {
    /// Number of cache nodes.
    pub(crate) n_nodes: usize,
    /// The kinds of faults to choose from.
    pub(crate) kinds: Vec<Kind>,
}

/// Faults that start and end together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Round {
    /// One fault, or two that affect different parts: the nodes, the source or a peer.
    pub(crate) faults: Vec<Fault>,
    pub(crate) lasts: Duration,
}

/// An endless sequence of rounds. Every kind of fault occurs once before any occurs again.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    random: Rng,
    options: PlanOptions,
    /// The kinds that have not occurred since the last shuffle.
    deck: Vec<Kind>,
}

impl Plan {
    pub(crate) fn new(seed: u64, options: PlanOptions) -> Self {
        Self {
            random: Rng::with_seed(seed),
            options,
            deck: Vec::new(),
        }
    }

    fn next_kind(&mut self) -> Kind {
        if self.deck.is_empty() {
            self.deck = self.options.kinds.clone();
            self.random.shuffle(&mut self.deck);
        }
        self.deck.pop().expect("the options have kinds of faults")
    }

    fn targets(&mut self, scope: Scope) -> Vec<usize> {
        let n_nodes = self.options.n_nodes;
        let n_affected = match scope {
            Scope::OneNode => 1,
            Scope::Majority => n_nodes / 2 + 1,
            Scope::AllNodes => n_nodes,
            Scope::Source | Scope::Store | Scope::Peer | Scope::Load => 0,
            Scope::Highest => return (self.random.usize(1..n_nodes)..n_nodes).collect(),
        };
        let mut nodes: Vec<usize> = (0..n_nodes).collect();
        self.random.shuffle(&mut nodes);
        nodes.truncate(n_affected);
        nodes.sort_unstable();
        nodes
    }

    /// Returns a fault of one node, half of the time. That node may be the one that tracks a rollout.
    fn node_fault(&mut self) -> Option<Fault> {
        let kind = self.random.choice([Kind::Kill, Kind::Pause, Kind::Isolate])?;
        let nodes = self.targets(Scope::OneNode);
        self.random.bool().then_some(Fault { kind, nodes })
    }

    fn source_fault(&mut self, beside: &Fault) -> Option<Fault> {
        let is_served =
            !matches!(beside.kind.scope(), Scope::Source | Scope::Store) && beside.nodes.len() < self.options.n_nodes;
        if !is_served || self.random.u32(..SOURCE_FAULT_EVERY) > 0 {
            return None;
        }
        let kind = *self.random.choice(&[Kind::SourceStopped, Kind::SourceUnreachable])?;
        Some(Fault {
            kind,
            nodes: Vec::new(),
        })
    }
}

impl Iterator for Plan {
    type Item = Round;

    fn next(&mut self) -> Option<Round> {
        let kind = self.next_kind();
        let nodes = self.targets(kind.scope());
        let first = Fault { kind, nodes };
        let faults = match kind.scope() {
            // A rollout or a storm takes place when its fault begins, so the other fault must have begun.
            Scope::Peer => self
                .source_fault(&first)
                .or_else(|| self.node_fault())
                .into_iter()
                .chain([first])
                .collect(),
            Scope::Load => self.node_fault().into_iter().chain([first]).collect(),
            _ => {
                let second = self.source_fault(&first);
                [first].into_iter().chain(second).collect()
            }
        };
        Some(Round {
            faults,
            lasts: Duration::from_millis(self.random.u64(LASTS_MS)),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn rounds(seed: u64, n_nodes: usize) -> Vec<Round> {
        let kinds = Kind::all();
        Plan::new(seed, PlanOptions { n_nodes, kinds }).take(100).collect()
    }

    #[test]
    fn equal_seeds_give_equal_plans() {
        assert_eq!(rounds(7, 3), rounds(7, 3));
        assert_ne!(rounds(7, 3), rounds(8, 3));
    }

    #[test]
    fn every_kind_occurs_before_any_occurs_again() {
        let first = rounds(1, 3).into_iter().take(Kind::all().len());
        let found: BTreeSet<Kind> = first.flat_map(|round| round.faults).map(|fault| fault.kind).collect();
        assert_eq!(found, Kind::all().into_iter().collect());
    }

    #[test]
    fn each_kind_affects_as_many_nodes_as_it_promises() {
        for n_nodes in [3, 5] {
            let rounds = (0..50).flat_map(|seed| rounds(seed, n_nodes));
            for fault in rounds.flat_map(|round| round.faults) {
                let nodes: BTreeSet<usize> = fault.nodes.iter().copied().collect();
                let is_majority = nodes.len() * 2 > n_nodes;
                assert!(nodes.iter().all(|node| *node < n_nodes) && nodes.len() == fault.nodes.len());
                if fault.kind.scope() == Scope::Highest {
                    assert!(fault.nodes == (n_nodes - nodes.len()..n_nodes).collect::<Vec<_>>() && fault.nodes[0] > 0);
                    continue;
                }
                assert_eq!(
                    is_majority,
                    matches!(fault.kind.scope(), Scope::Majority | Scope::AllNodes),
                    "{fault}"
                );
            }
        }
    }

    #[test]
    fn source_only_fails_while_some_node_is_healthy() {
        for round in (0..50).flat_map(|seed| rounds(seed, 3)) {
            let (source, nodes): (Vec<_>, Vec<_>) = round
                .faults
                .iter()
                .filter(|fault| !matches!(fault.kind.scope(), Scope::Peer | Scope::Load))
                .partition(|fault| fault.kind.scope() == Scope::Source);
            assert!(source.len() <= 1 && nodes.len() <= 1, "{round:?}");
            assert!(
                source.is_empty() || nodes.iter().all(|fault| fault.nodes.len() < 3),
                "{round:?}"
            );
        }
    }
}
