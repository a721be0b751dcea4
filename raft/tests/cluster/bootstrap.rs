//! Node 0 of a cluster whose number of nodes has changed since it was configured.

use std::time::Duration;

use tokio::net::TcpListener;

use super::harness::{Disk, TIMEOUT, TestNode, assert_same_state, nodes};

/// Longer than it takes to bootstrap a cluster.
const BOOTSTRAP_TIME: Duration = Duration::from_secs(6);

/// Returns three nodes, of which the first one is configured as the only one.
fn scaled_up() -> Vec<TestNode> {
    let mut nodes = nodes(3, Disk::memory);
    for node in &mut nodes {
        node.config.search = node.config.peers.clone();
    }
    nodes[0].config.peers.truncate(1);
    nodes
}

async fn start_three(nodes: &mut [TestNode]) {
    let started = futures::future::join_all(nodes.iter_mut().map(TestNode::start)).await;
    started.into_iter().for_each(|result| result.unwrap());
    for node in &*nodes {
        node.wait_until("three voters", |status| status.voters.len() == 3).await;
    }
}

/// Waits until the port of a node that did not finish its start can be opened again.
async fn wait_until_closed(address: &str) {
    let closed = async {
        while TcpListener::bind(address).await.is_err() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, closed).await.expect("the port is closed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_second_cluster_is_bootstrapped_while_the_other_nodes_are_unreachable() {
    let mut nodes = scaled_up();
    nodes[0].n_nodes = Some(1);
    nodes[0].start().await.unwrap();
    let cluster = nodes[0].handle().member().cluster;
    nodes[0].kill().await;
    start_three(&mut nodes).await;
    for node in &mut nodes {
        node.kill().await;
    }
    nodes[0].disk = Disk::memory();

    // First no controller runs, then it says that there are three nodes.
    for n_nodes in [None, Some(3)] {
        nodes[0].n_nodes = n_nodes;
        let started = tokio::time::timeout(BOOTSTRAP_TIME, nodes[0].start()).await;
        assert!(started.is_err(), "a second cluster was bootstrapped");
        wait_until_closed(&nodes[0].config.addresses.grpc).await;
    }
    start_three(&mut nodes).await;

    assert_eq!(nodes[0].handle().member().cluster, cluster);
    assert_same_state(&nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_node_that_is_left_bootstraps_a_cluster_on_an_empty_disk() {
    let mut nodes = scaled_up();
    nodes.truncate(1);
    nodes[0].config.peers = nodes[0].config.search.clone();
    nodes[0].config.recover_after = Duration::from_secs(1);
    nodes[0].n_nodes = Some(1);
    let started = tokio::time::timeout(BOOTSTRAP_TIME * 5, nodes[0].start()).await;
    started
        .expect("it does not wait for the nodes that were removed")
        .unwrap();
}

/// Starts empty nodes of which the first one may bootstrap a cluster, and checks that it does not.
async fn assert_bootstraps_nothing(nodes: &mut [TestNode]) {
    let started = futures::future::join_all(nodes.iter_mut().map(TestNode::start));
    let started = tokio::time::timeout(BOOTSTRAP_TIME, started).await;
    assert!(started.is_err(), "a cluster was bootstrapped");
    for node in nodes {
        wait_until_closed(&node.config.addresses.grpc).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_configured_nodes_bootstrap_a_cluster_only_if_there_are_no_others() {
    let mut nodes = nodes(5, Disk::memory);
    for node in &mut nodes {
        node.config.search = node.config.peers.clone();
        node.config.peers.truncate(3);
    }
    // The others, which `kubectl scale` has added, are unreachable. They may have the data of the cluster.
    let first = &mut nodes[..3];
    assert_bootstraps_nothing(first).await;
    first[0].n_nodes = Some(5);
    assert_bootstraps_nothing(first).await;
    // There are none.
    first[0].n_nodes = Some(3);
    start_three(first).await;
}
