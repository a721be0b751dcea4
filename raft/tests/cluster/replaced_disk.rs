//! Nodes that return with an empty disk, or with one that they had before.

use meta::NodeId;

use super::harness::{Disk, TestNode, assert_same_state, leader, nodes, start_all, write_layout};

/// Restarts the node at index `at` on `disk`. Returns its id once it votes and is the only node at its address.
async fn replace_disk(nodes: &mut [TestNode], at: usize, disk: Disk) -> NodeId {
    nodes[at].kill().await;
    nodes[at].disk = disk;
    nodes[at].start().await.unwrap();
    let id = nodes[at].handle().member().node;
    let n_nodes = nodes.len();
    for node in nodes.iter() {
        let votes = node.wait_until("the node votes and no replaced one is left", |status| {
            status.voters.contains(&id) && status.voters.len() == n_nodes && status.members.len() == n_nodes
        });
        votes.await;
    }
    id
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_replaced_disk_gets_the_vote_of_the_lost_one() {
    let mut nodes = nodes(3, Disk::memory);
    start_all(&mut nodes).await;
    let cluster = nodes[0].handle().member().cluster;
    let mut last_id = NodeId::new(3);
    // Each ordinal twice, and the leader's disk as well.
    for round in 0..7 {
        let lost = match round {
            6 => leader(&nodes).await,
            _ => round % 3,
        };
        let id = replace_disk(&mut nodes, lost, Disk::memory()).await;
        assert!(id > last_id, "ids are never used again: {id} after {last_id}");
        last_id = id;
        write_layout(nodes[lost].handle()).await;
    }
    assert_same_state(&nodes).await;
    assert!(nodes.iter().all(|node| node.handle().member().cluster == cluster));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_old_disk_returns_is_a_member_again() {
    let mut nodes = nodes(3, Disk::memory);
    start_all(&mut nodes).await;
    let lost = (leader(&nodes).await + 1) % 3;
    let (old_id, old_disk) = (nodes[lost].handle().member().node, nodes[lost].disk.clone());
    replace_disk(&mut nodes, lost, Disk::memory()).await;
    write_layout(nodes[lost].handle()).await;

    assert_eq!(replace_disk(&mut nodes, lost, old_disk).await, old_id);

    assert_same_state(&nodes).await;
}
