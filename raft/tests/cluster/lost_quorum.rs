//! Clusters that lose most of their disks at once, and continue with the state of a survivor.

use std::assert_matches;
use std::time::Duration;

use meta::view;
use proto::v1::raft_client::RaftClient;
use proto::v1::recover_response::Verdict;
use proto::v1::{LostDisks, RecoverRequest};
use raft::{Identity, IdentityStore};

use super::harness::{
    Disk, TIMEOUT, TestNode, assert_same_state, layout_version, leader, nodes, start_all, write_layout,
};

fn cluster_on_disks(n: u32) -> Vec<TestNode> {
    let mut nodes = nodes(n, Disk::directory);
    nodes
        .iter_mut()
        .for_each(|node| node.config.recover_after = Duration::from_secs(1));
    nodes
}

/// Waits until a node ends its process, and returns why.
pub(super) async fn ends(node: &TestNode) -> String {
    let ended = tokio::time::timeout(TIMEOUT, async {
        while node.fatal.reasons().is_empty() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    });
    ended.await.expect("the node ends its process");
    node.fatal.reasons().remove(0)
}

pub(super) async fn restart(node: &mut TestNode) {
    node.kill().await;
    node.fatal = Default::default();
    node.start().await.unwrap();
}

/// Kills the nodes at these indexes and gives them empty disks.
async fn lose_disks(nodes: &mut [TestNode], lost: &[usize]) {
    for at in lost {
        nodes[*at].kill().await;
        nodes[*at].disk = Disk::directory();
    }
}

/// Starts the nodes at these indexes. They become members once a survivor recovers the cluster.
async fn start_with_survivor(nodes: &mut [TestNode], survivor: usize) {
    let (before, rest) = nodes.split_at_mut(survivor);
    let (survivor, after) = rest.split_first_mut().unwrap();
    let others = before.iter_mut().chain(after).filter(|node| node.running.is_none());
    let starts = futures::future::join_all(others.map(TestNode::start));
    let continues = async {
        let reason = ends(survivor).await;
        assert!(reason.contains("recover the cluster"), "{reason}");
        restart(survivor).await;
    };
    let (started, ()) = tokio::join!(starts, continues);
    started.into_iter().for_each(|result| result.unwrap());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_survivor_of_three_continues_with_its_state() {
    let mut nodes = cluster_on_disks(3);
    start_all(&mut nodes).await;
    let version = write_layout(nodes[1].handle()).await;
    nodes[1].handle().linearizable().await.unwrap();
    let first = view::cluster(&nodes[1].handle().local()).unwrap().unwrap();

    lose_disks(&mut nodes, &[0, 2]).await;
    start_with_survivor(&mut nodes, 1).await;

    for node in &nodes {
        node.wait_until("three voters", |status| {
            status.voters.len() == 3 && status.members.len() == 3
        })
        .await;
    }
    assert_same_state(&nodes).await;
    assert_eq!(layout_version(nodes[2].handle()), version);
    let next = view::cluster(&nodes[0].handle().local()).unwrap().unwrap();
    assert!(
        next.epoch > first.epoch && next.cluster_id != first.cluster_id,
        "{next:?}"
    );
    assert_eq!(next.storage_id, first.storage_id);
    assert_eq!(nodes[0].handle().member().cluster, next.cluster_id);
    write_layout(nodes[0].handle()).await;
}

/// The leader never gives up its role without a quorum, and the follower still hears from it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: 15 s"]
async fn the_leader_and_a_follower_of_five_continue() {
    let mut nodes = cluster_on_disks(5);
    start_all(&mut nodes).await;
    let survivor = leader(&nodes).await;
    let version = write_layout(nodes[survivor].handle()).await;
    assert_same_state(&nodes).await;
    let follower = (survivor + 1) % 5;
    let lost: Vec<usize> = (0..5).filter(|at| ![survivor, follower].contains(at)).collect();
    lose_disks(&mut nodes, &lost).await;
    start_with_survivor(&mut nodes, survivor).await;
    // It finds the next epoch, and joins it with a new identity.
    assert!(ends(&nodes[follower]).await.contains("was recovered as"));
    restart(&mut nodes[follower]).await;

    for node in &nodes {
        node.wait_until("five voters", |status| {
            status.voters.len() == 5 && status.members.len() == 5
        })
        .await;
    }
    assert_same_state(&nodes).await;
    assert_eq!(layout_version(nodes[lost[0]].handle()), version);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_epoch_begins_if_the_lost_disks_return_before_the_survivor_restarts() {
    let mut nodes = cluster_on_disks(3);
    start_all(&mut nodes).await;
    let cluster = nodes[0].handle().member().cluster;
    assert_same_state(&nodes).await;
    let disks: Vec<Disk> = nodes.iter().map(|node| node.disk.clone()).collect();
    lose_disks(&mut nodes, &[1, 2]).await;
    let (survivor, others) = nodes.split_first_mut().unwrap();
    {
        let starts = futures::future::join_all(others.iter_mut().map(TestNode::start));
        tokio::select! {
            _ = starts => panic!("nothing can be joined without a quorum"),
            reason = ends(survivor) => assert!(reason.contains("recover the cluster"), "{reason}"),
        }
    }
    survivor.kill().await;
    for (at, disk) in disks.into_iter().enumerate().skip(1) {
        nodes[at].disk = disk;
    }
    let (survivor, others) = nodes.split_first_mut().unwrap();
    futures::future::join_all(others.iter_mut().map(TestNode::start)).await;
    write_layout(others[0].handle()).await;

    restart(survivor).await;

    assert_eq!(survivor.handle().member().cluster, cluster);
    assert_same_state(&nodes).await;
}

/// Sends a person's request to recover the cluster to a node.
async fn recover(node: &TestNode, lost: &[&str]) -> Verdict {
    let address = format!("http://{}", node.config.addresses.grpc);
    let request = RecoverRequest {
        apply: !lost.is_empty(),
        lost: lost.iter().map(|name| (*name).to_owned()).collect(),
    };
    let response = RaftClient::connect(address).await.unwrap().recover(request).await;
    response.unwrap().into_inner().verdict.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_that_has_just_lost_its_followers_does_not_call_a_recovery_needless() {
    let mut nodes = cluster_on_disks(3);
    start_all(&mut nodes).await;
    write_layout(nodes[0].handle()).await;
    assert_same_state(&nodes).await;
    nodes.sort_by_cached_key(|node| !node.handle().status().borrow().is_leader());
    for follower in &mut nodes[1..] {
        follower.kill().await;
    }
    let verdict = recover(&nodes[0], &[]).await;
    assert!(!matches!(verdict, Verdict::NotNeeded(_)), "{verdict:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_without_a_dead_machine_continues_when_a_person_says_so() {
    let mut nodes = cluster_on_disks(3);
    start_all(&mut nodes).await;
    let version = write_layout(nodes[0].handle()).await;
    assert_same_state(&nodes).await;
    assert_matches!(recover(&nodes[0], &[]).await, Verdict::NotNeeded(_));
    assert_matches!(recover(&nodes[0], &["1", "2"]).await, Verdict::NotNeeded(_));
    nodes[2].kill().await;
    lose_disks(&mut nodes, &[1]).await;

    let (survivor, others) = nodes.split_first_mut().unwrap();
    let recovers = async {
        let mut reason = survivor.handle().no_quorum_reason();
        let is_silent = |reason: &String| reason.contains("does not respond");
        let waited = tokio::time::timeout(TIMEOUT, reason.wait_for(is_silent)).await;
        waited
            .expect("the node says why it does not recover the cluster")
            .unwrap();
        let nodes = vec!["1".to_owned(), "2".to_owned()];
        let found = LostDisks { nodes };
        for declared in [&[] as &[&str], &["1"], &["0", "1", "2"]] {
            assert_eq!(recover(survivor, declared).await, Verdict::Possible(found.clone()));
        }
        assert!(survivor.fatal.reasons().is_empty(), "node 2 may return");
        assert_eq!(recover(survivor, &["2", "1"]).await, Verdict::Begun(found));
        assert!(ends(survivor).await.contains("recover the cluster"));
        restart(survivor).await;
    };
    let (joined, ()) = tokio::join!(others[0].start(), recovers);
    joined.unwrap();

    // The person was wrong.
    nodes[2].start().await.unwrap_err();
    assert!(ends(&nodes[2]).await.contains("was recovered as"));
    restart(&mut nodes[2]).await;
    for node in &nodes {
        node.wait_until("three voters", |status| {
            status.voters.len() == 3 && status.members.len() == 3
        })
        .await;
    }
    assert_same_state(&nodes).await;
    assert_eq!(layout_version(nodes[2].handle()), version);
}

/// The last epoch has a quorum again, and the next one has lost its own.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: 20 s"]
async fn the_survivor_returns_to_the_last_epoch_if_all_lost_disks_return() {
    let mut nodes = cluster_on_disks(3);
    start_all(&mut nodes).await;
    let cluster = nodes[0].handle().member().cluster;
    assert_same_state(&nodes).await;
    let disks: Vec<Disk> = nodes.iter().map(|node| node.disk.clone()).collect();
    lose_disks(&mut nodes, &[1, 2]).await;
    start_with_survivor(&mut nodes, 0).await;
    for node in &nodes {
        node.wait_until("three voters", |status| status.voters.len() == 3).await;
    }
    for (node, disk) in nodes.iter_mut().zip(disks) {
        node.kill().await;
        node.fatal = Default::default();
        node.disk = disk;
    }

    let started = futures::future::join_all(nodes.iter_mut().map(TestNode::start)).await;
    started.into_iter().for_each(|result| result.unwrap());
    assert!(ends(&nodes[0]).await.contains("was recovered as"));
    restart(&mut nodes[0]).await;

    for node in &nodes {
        node.wait_until("three voters", |status| {
            status.voters.len() == 3 && status.members.len() == 3
        })
        .await;
        assert_eq!(node.handle().member().cluster, cluster);
    }
    assert_same_state(&nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: 35 s"]
async fn nodes_with_disks_of_the_last_epoch_join_the_next_one() {
    let mut nodes = cluster_on_disks(3);
    start_all(&mut nodes).await;
    nodes[0].handle().linearizable().await.unwrap();
    nodes[2].kill().await;
    let returning = nodes[2].disk.clone();
    lose_disks(&mut nodes, &[1, 2]).await;
    start_with_survivor(&mut nodes, 0).await;
    let cluster = nodes[0].handle().member().cluster;

    // The volume of node 2 was only away.
    nodes[2].kill().await;
    let Disk::Directory(directory) = &returning else {
        unreachable!("made on disk");
    };
    let before = raft::DataDir::open(directory.path()).unwrap().load().unwrap();
    assert_matches!(before, Some(Identity { member: Some(member), .. }) if member.cluster != cluster);
    nodes[2].disk = returning.clone();
    nodes[2].start().await.unwrap_err();
    assert!(ends(&nodes[2]).await.contains("was recovered as"));

    // The next epoch is away, and this disk is intact: its node serves what it has.
    nodes[0].kill().await;
    nodes[1].kill().await;
    restart(&mut nodes[2]).await;
    assert_ne!(nodes[2].handle().member().cluster, cluster);
    nodes[0].start().await.unwrap();
    nodes[1].start().await.unwrap();
    assert!(ends(&nodes[2]).await.contains("was recovered as"));
    restart(&mut nodes[2]).await;

    assert_eq!(nodes[2].handle().member().cluster, cluster);
    let id = nodes[2].handle().member().node;
    nodes[2]
        .wait_until("it votes", |status| {
            status.voters.contains(&id) && status.voters.len() == 3
        })
        .await;
    assert_same_state(&nodes).await;
}
