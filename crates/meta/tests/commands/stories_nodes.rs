//! Creation of the cluster, registration and boots of nodes, and the layout.

use std::assert_matches;

use meta::{
    Addresses, BootNode, ClusterSize, Command, FeatureLevel, JoinNonce, LogPosition, NodeId, Outcome, RegisterNode,
    Rejected, RemoveNodes, SetSize, SetZones, view,
};

use crate::replica::{Replica, commit, generation, init, layout, register};
use crate::universe::{blob, repository};

fn boot(boot_count: u64, index: u64) -> Command {
    Command::BootNode(BootNode {
        node: NodeId::new(1),
        boot_count,
        last_log: Some(LogPosition { term: 1, index }),
        feature_level: FeatureLevel::FIRST,
        addresses: None,
    })
}

#[test]
fn every_command_is_rejected_before_the_cluster_is_created() {
    let mut replica = Replica::default();
    assert_eq!(replica.refuse(register(1)), Rejected::NotInitialized);
    assert_eq!(replica.state.records().count(), 0);
}

#[test]
fn the_cluster_is_created_only_once() {
    let mut replica = Replica::default();
    assert_eq!(replica.propose(init(1)), Outcome::Initialized);
    assert_eq!(replica.propose(init(1)), Outcome::Initialized);
    assert_matches!(replica.refuse(init(2)), Rejected::AlreadyInitialized { epoch: 1, .. });
}

#[test]
fn a_nonce_gets_one_id_and_the_latest_address() {
    let mut replica = Replica::formed();
    let id = NodeId::new(3);
    assert_eq!(replica.propose(register(9)), Outcome::NodeRegistered { id });
    let moved = Command::RegisterNode(RegisterNode {
        nonce: JoinNonce::new(9),
        addresses: Addresses::default(),
        zone: String::new(),
        feature_level: FeatureLevel::FIRST,
    });
    assert_eq!(replica.propose(moved), Outcome::NodeRegistered { id });
    let node = view::node(&replica.state, id).unwrap().unwrap();
    assert_eq!(node.addresses, Addresses::default());
    assert_eq!(
        replica.propose(register(10)),
        Outcome::NodeRegistered { id: NodeId::new(4) }
    );
}

#[test]
fn a_node_with_an_older_copy_of_its_disk_is_refused() {
    let mut replica = Replica::formed();
    replica.accept(boot(2, 10));
    replica.accept(boot(2, 10));
    replica.accept(boot(3, 12));
    for older in [boot(2, 12), boot(4, 11), boot(3, 13)] {
        let recorded = Rejected::NodeWentBackwards {
            node: NodeId::new(1),
            boot_count: 3,
            last_log: Some(LogPosition { term: 1, index: 12 }),
        };
        assert_eq!(replica.refuse(older), recorded);
    }
}

#[test]
fn an_overlong_address_is_refused() {
    let mut replica = Replica::formed();
    let command = Command::RegisterNode(RegisterNode {
        nonce: JoinNonce::new(9),
        addresses: Addresses {
            grpc: "x".repeat(600),
            ..Addresses::default()
        },
        zone: String::new(),
        feature_level: FeatureLevel::FIRST,
    });
    assert_matches!(replica.refuse(command), Rejected::FieldTooLong { .. });
}

#[test]
fn a_layout_replaces_only_the_version_its_proposer_read() {
    let mut replica = Replica::formed();
    assert_eq!(replica.propose(layout(0, &[1, 2])), Outcome::LayoutSet { version: 1 });
    assert_eq!(replica.refuse(layout(0, &[2])), Rejected::LayoutChanged { version: 1 });
    assert_eq!(replica.refuse(layout(1, &[1, 1])), Rejected::LayoutInvalid);
    assert_eq!(
        replica.refuse(layout(1, &[1, 5])),
        Rejected::UnknownNode { node: NodeId::new(5) }
    );
    assert_eq!(
        view::layout(&replica.state).unwrap().nodes(),
        [1, 2].map(NodeId::new).into()
    );
}

#[test]
fn a_blob_of_an_unknown_node_or_a_later_epoch_is_refused() {
    let mut replica = Replica::formed();
    let unknown = Rejected::UnknownNode { node: NodeId::new(8) };
    assert_eq!(
        replica.refuse(commit(&repository(0), &blob(0), generation(8, 1, 0))),
        unknown
    );
    let later = meta::Gen {
        epoch: 2,
        ..generation(1, 1, 0)
    };
    assert_eq!(
        replica.refuse(commit(&repository(0), &blob(0), later)),
        Rejected::GenRefused
    );
}

/// Three registered nodes with a slot each, in a cluster of the newest level.
fn cluster_of_three() -> Replica {
    let mut replica = Replica::raised();
    let Command::RegisterNode(third) = register(3) else {
        unreachable!("a registration");
    };
    replica.accept(Command::RegisterNode(RegisterNode {
        feature_level: FeatureLevel::SUPPORTED,
        ..third
    }));
    replica.accept(layout(0, &[1, 2, 3]));
    replica
}

fn size(nodes: u32, created_at: u64, generation: u64) -> Command {
    let size = ClusterSize {
        nodes,
        created_at,
        generation,
    };
    Command::SetSize(SetSize { size })
}

fn remove(nodes: &[(u64, u32)]) -> Command {
    let nodes = nodes.iter().map(|(id, slot)| (NodeId::new(*id), *slot)).collect();
    Command::RemoveNodes(RemoveNodes { nodes })
}

#[test]
fn the_newest_size_counts_and_removes_nobody() {
    let mut replica = cluster_of_three();
    for (command, expected) in [
        (size(1, 5, 2), 1),
        (size(2, 5, 1), 1),
        (size(2, 5, 3), 2),
        (size(3, 4, 9), 2),
        (size(3, 6, 1), 3),
    ] {
        replica.accept(command);
        let layout = view::layout(&replica.state).unwrap();
        assert_eq!((layout.size.unwrap().nodes, layout.slots.len()), (expected, 3));
        assert_eq!(layout.is_surplus(2), expected < 3);
    }
    assert_eq!(replica.refuse(size(0, 7, 1)), Rejected::LayoutInvalid);
}

#[test]
fn removed_node_gives_up_its_slot_until_it_claims_one_again() {
    let mut replica = cluster_of_three();
    replica.accept(remove(&[(3, 2)]));
    let removed = view::layout(&replica.state).unwrap();
    assert_eq!(removed.nodes(), [1, 2].map(NodeId::new).into());
    assert_eq!(removed.left, [(NodeId::new(3), 2)].into());
    assert_eq!(
        replica.refuse(remove(&[(1, 0), (2, 1)])),
        Rejected::LayoutInvalid,
        "nobody is left"
    );
    replica.accept(layout(removed.version, &[1, 2, 3]));
    assert!(view::layout(&replica.state).unwrap().left.is_empty());
}

#[test]
fn zones_stay_until_they_are_changed_and_only_a_change_makes_a_new_layout() {
    let mut replica = cluster_of_three();
    let mut set = |zones: &[(u32, &str)]| {
        let zones = zones.iter().map(|(slot, zone)| (*slot, (*zone).to_owned())).collect();
        replica.accept(Command::SetZones(SetZones { zones }));
        let layout = view::layout(&replica.state).unwrap();
        (layout.version, layout.zones.into_values().collect::<String>())
    };
    let (version, zones) = set(&[(0, "a"), (1, "b")]);
    assert_eq!(zones, "ab");
    assert_eq!(set(&[(1, "b"), (2, "")]), (version, "ab".to_owned()));
    assert_eq!(set(&[(0, ""), (2, "c")]), (version + 1, "bc".to_owned()));
    let zones = [(1 << 20, "a".to_owned())].into();
    assert_eq!(
        replica.refuse(Command::SetZones(SetZones { zones })),
        Rejected::LayoutInvalid
    );
}
