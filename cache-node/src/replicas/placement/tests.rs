//! A model that tries all orders in which nodes apply layouts, copy a blob, ask for confirmations, delete, leave and
//! crash. And the rules by example.

use std::cell::RefCell;
use std::collections::HashMap;

use meta::ClusterSize;

use super::*;

const CLUSTER: ClusterId = ClusterId::new(7);
/// Most nodes in the model. Their ids begin with 1.
const NODES_MAX: usize = 4;

fn digest() -> Digest {
    Digest::sha256(b"blob")
}

/// The placement as seen by `node`, with these nodes in the slots from 0.
pub(crate) fn placement_of(node: u64, replicas_max: u8, version: u64, nodes: &[u64]) -> Placement {
    Placement {
        id: LayoutId {
            cluster: CLUSTER,
            version,
        },
        layout: LayoutRecord {
            version,
            slots: (0..).zip(nodes.iter().copied().map(NodeId::new)).collect(),
            ..LayoutRecord::default()
        },
        node: NodeId::new(node),
        replicas_max: NonZeroU8::new(replicas_max).unwrap(),
    }
}

/// A part of the rules that is left out, to show that the model notices.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Omission {
    Nothing,
    /// A node deletes its copy although it has applied another layout since it asked.
    LayoutOfDeletion,
    /// A node confirms any copy that it has, whatever layout it has applied.
    LayoutOfConfirmation,
    /// A node that leaves counts any copy of the others.
    Departure,
    /// A node that leaves counts copies that others may be about to delete, if they have applied the layout without it.
    Candidates,
    /// A node may apply a layout and confirm its copy between the decision to delete it and the deletion.
    Lock,
}

/// One node and its copy of the blob.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Node {
    /// Index of the layout that it has applied last.
    layout: u8,
    has_replica: bool,
    /// The layout under which it asked for confirmations, and a bit for each slot whose node has confirmed. A node that
    /// leaves asks for copies instead.
    confirmed: Option<(u8, u8)>,
    /// Whether it has decided to delete its copy. Only without the lock, this is a step of its own.
    is_deleting: bool,
    has_left: bool,
}

type World = [Node; NODES_MAX];

/// The decisions so far. There are few, and each takes some time.
type Decisions<Case> = RefCell<HashMap<Case, bool>>;

struct Model<'a> {
    /// The nodes in the slots of each layout.
    layouts: &'a [&'a [u64]],
    replicas_max: u8,
    omission: Omission,
    confirms: Decisions<(usize, u8, u8)>,
    may_delete: Decisions<(usize, u8, (u8, u8))>,
}

impl<'a> Model<'a> {
    fn new(layouts: &'a [&'a [u64]], replicas_max: u8, omission: Omission) -> Self {
        Self {
            layouts,
            replicas_max,
            omission,
            confirms: RefCell::default(),
            may_delete: RefCell::default(),
        }
    }

    fn placement(&self, node: usize, layout: u8) -> Placement {
        let nodes = self.layouts[usize::from(layout)];
        placement_of(node as u64 + 1, self.replicas_max, u64::from(layout) + 1, nodes)
    }

    /// Whether `node` confirms its copy under its `layout`, when it is asked about the layout `asked`.
    fn confirms(&self, node: usize, layout: u8, asked: u8) -> bool {
        let mut decisions = self.confirms.borrow_mut();
        *decisions.entry((node, layout, asked)).or_insert_with(|| {
            let asked = self.placement(node, asked).id();
            self.omission == Omission::LayoutOfConfirmation || self.placement(node, layout).confirms(&digest(), asked)
        })
    }

    fn may_delete(&self, node: usize, layout: u8, (asked, slots): (u8, u8)) -> bool {
        let mut decisions = self.may_delete.borrow_mut();
        *decisions.entry((node, layout, (asked, slots))).or_insert_with(|| {
            let layout = match self.omission {
                Omission::LayoutOfDeletion => asked,
                _ => layout,
            };
            let confirmation = Confirmation {
                layout: self.placement(node, asked).id(),
                replica_nodes: (0..8).filter(|slot| slots & (1 << slot) != 0).collect(),
            };
            self.placement(node, layout).may_delete(&digest(), &confirmation)
        })
    }

    /// Whether a node that has applied this layout leaves the cluster: it had a slot before, and has none now.
    fn is_leaving(&self, node: usize, layout: u8) -> bool {
        let has_ordinal = |nodes: &&[u64]| nodes.contains(&(node as u64 + 1));
        let (before, now) = self.layouts.split_at(layout.into());
        before.iter().any(has_ordinal) && !has_ordinal(&now[0])
    }

    /// Whether a node that leaves under the layout `asked` may count on the copy of the node at `index`.
    fn replaces(&self, world: &World, index: usize, asked: u8) -> bool {
        let (node, asked) = (&world[index], self.placement(index, asked).id());
        let is_candidate = node.confirmed.is_some() && self.omission != Omission::Candidates;
        let is_counted = !is_candidate && self.placement(index, node.layout).replaces(asked);
        is_counted || self.omission == Omission::Departure
    }

    /// Returns the slots whose nodes would confirm their copies to the node `asking` about the layout `asked`.
    fn confirming(&self, world: &World, asking: usize, asked: u8) -> impl Iterator<Item = usize> {
        let is_leaving = self.is_leaving(asking, asked);
        let nodes = self.layouts[usize::from(asked)].iter().enumerate();
        nodes.filter_map(move |(slot, id)| {
            let index = usize::try_from(*id).unwrap() - 1;
            let node = &world[index];
            let is_confirmed = if is_leaving {
                self.replaces(world, index, asked)
            } else {
                self.confirms(index, node.layout, asked)
            };
            (node.has_replica && is_confirmed).then_some(slot)
        })
    }

    /// Returns the states of one node after each step that it can take next.
    fn steps(&self, world: &World, index: usize) -> Vec<Node> {
        let node = world[index];
        if node.has_left {
            return Vec::new();
        }
        let stopped = Node {
            confirmed: None,
            is_deleting: false,
            ..node
        };
        let deleted = Node {
            has_replica: false,
            ..stopped
        };
        // After a crash, the state may be older than what the node had applied.
        let mut steps = vec![
            stopped,
            Node {
                layout: node.layout.saturating_sub(1),
                ..stopped
            },
        ];
        if usize::from(node.layout) + 1 < self.layouts.len() {
            let layout = node.layout + 1;
            steps.push(Node { layout, ..node });
        }
        if !node.has_replica {
            let has_replica = world.iter().any(|other| other.has_replica);
            steps.push(Node { has_replica, ..node });
            return steps;
        }
        let asked = Some((node.layout, 0));
        steps.push(Node {
            confirmed: asked,
            ..node
        });
        if let Some((asked, slots)) = node.confirmed {
            steps.extend(self.confirming(world, index, asked).map(|slot| Node {
                confirmed: Some((asked, slots | (1 << slot))),
                ..node
            }));
            if self.is_leaving(index, asked) && slots.count_ones() >= self.replicas_max.into() {
                steps.push(Node {
                    has_left: true,
                    ..deleted
                });
            }
            if self.may_delete(index, node.layout, (asked, slots)) {
                steps.push(match self.omission {
                    Omission::Lock => Node {
                        is_deleting: true,
                        ..node
                    },
                    _ => deleted,
                });
            }
        }
        if node.is_deleting {
            steps.push(deleted);
        }
        steps
    }

    /// Tries all steps in all orders, from a copy on each node. Returns those after which there are too few copies, the
    /// last one first.
    fn find_loss(&self) -> Option<Vec<World>> {
        let n_nodes = self.layouts.concat().into_iter().max().unwrap();
        let n_nodes = usize::try_from(n_nodes).unwrap();
        let mut start = World::default();
        start[..n_nodes].iter_mut().for_each(|node| node.has_replica = true);
        let mut reached_from = HashMap::from([(start, None)]);
        let mut waiting = vec![start];
        while let Some(world) = waiting.pop() {
            if world.iter().filter(|node| node.has_replica).count() < usize::from(self.replicas_max) {
                return Some(std::iter::successors(Some(world), |world| reached_from[world]).collect());
            }
            for index in 0..n_nodes {
                for node in self.steps(&world, index) {
                    let mut next = world;
                    next[index] = node;
                    reached_from.entry(next).or_insert_with(|| {
                        waiting.push(next);
                        Some(world)
                    });
                }
            }
        }
        assert!(
            reached_from.len() > 1000,
            "only {} worlds were tried",
            reached_from.len()
        );
        None
    }
}

/// Layouts in which the holders change as often as possible, and the number of copies.
const SCENARIOS: [(&[&[u64]], u8); 6] = [
    (&[&[1, 2, 3], &[2, 3, 1], &[3, 1, 2]], 1),
    (&[&[1, 2, 3], &[2, 3, 1], &[3, 1, 2]], 2),
    (&[&[1, 2], &[1, 2, 3], &[3, 2]], 1),
    (&[&[1, 2, 3, 4], &[4, 3, 2, 1]], 2),
    // Two nodes leave, one after the other or at once.
    (&[&[1, 2, 3], &[2, 3], &[3]], 1),
    (&[&[1, 2, 3, 4], &[4, 3]], 2),
];

#[test]
fn enough_replicas_remain_in_every_order_of_steps() {
    for (layouts, replicas_max) in SCENARIOS {
        let loss = Model::new(layouts, replicas_max, Omission::Nothing).find_loss();
        let n_steps = loss.map(|worlds| worlds.len());
        assert_eq!(n_steps, None, "{replicas_max} copies in {layouts:?}");
    }
}

#[test]
fn every_rule_is_needed() {
    for omission in [
        Omission::LayoutOfDeletion,
        Omission::LayoutOfConfirmation,
        Omission::Departure,
        Omission::Candidates,
        Omission::Lock,
    ] {
        let has_loss = |(layouts, replicas_max)| Model::new(layouts, replicas_max, omission).find_loss().is_some();
        assert!(SCENARIOS.into_iter().any(has_loss), "{omission:?}");
    }
}

#[test]
fn extra_copy_may_go_when_all_replica_nodes_have_confirmed_theirs() {
    let placement = |node| placement_of(node, 3, 1, &[1, 2, 3, 4, 5]);
    let extras: Vec<_> = (1..=5)
        .filter_map(|node| Some((node, placement(node).other_replica_nodes(&digest())?)))
        .collect();
    assert_eq!(extras.len(), 2, "three of five nodes hold the blob");
    let (extra, replica_nodes) = &extras[0];
    let layout = placement(*extra).id();
    for slot in replica_nodes {
        assert!(placement(u64::from(*slot) + 1).confirms(&digest(), layout));
    }
    assert!(!placement(*extra).confirms(&digest(), layout), "it may delete its copy");
    let may_delete = |replica_nodes| placement(*extra).may_delete(&digest(), &Confirmation { layout, replica_nodes });
    assert!(may_delete(replica_nodes.clone()));
    assert!(
        !may_delete(replica_nodes.iter().copied().skip(1).collect()),
        "one is missing"
    );
}

#[test]
fn no_copy_may_go_while_a_replica_node_is_to_leave() {
    let sized = |node, size| {
        let mut placement = placement_of(node, 3, 1, &[1, 2, 3, 4, 5]);
        placement.layout.size = Some(ClusterSize {
            nodes: size,
            created_at: 1,
            generation: 1,
        });
        placement
    };
    let extra = (1..=5).find(|node| sized(*node, 5).other_replica_nodes(&digest()).is_some());
    assert_eq!(sized(extra.unwrap(), 1).other_replica_nodes(&digest()), None);
    let confirming = (1..=5).filter(|node| sized(*node, 1).confirms(&digest(), sized(*node, 1).id()));
    assert_eq!(confirming.count(), 0);
}

#[test]
fn nodes_without_a_slot_and_too_few_nodes_keep_their_replicas() {
    assert_eq!(
        placement_of(9, 3, 1, &[1, 2, 3, 4]).other_replica_nodes(&digest()),
        None
    );
    assert_eq!(placement_of(1, 3, 0, &[]).other_replica_nodes(&digest()), None);
    for node in 1..=3 {
        assert_eq!(
            placement_of(node, 3, 1, &[1, 2, 3]).other_replica_nodes(&digest()),
            None
        );
    }
}
