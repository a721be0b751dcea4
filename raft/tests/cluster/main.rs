//! Several nodes in one process, over loopback gRPC: formation, writes, failures, restarts.

#![allow(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "tests own their tasks, and fail by panic"
)]

#[cfg(feature = "rocksdb")]
mod backup;
mod bootstrap;
mod disk;
mod harness;
mod lost_disk;
#[cfg(feature = "rocksdb")]
mod lost_quorum;
mod network;
mod partition;
mod replaced_disk;
mod timing;

use std::assert_matches;

use harness::{Disk, assert_same_state, layout_version, leader, nodes, short_log, start_all, write_layout};
use proto::v1 as pb;
use proto::v1::raft_client::RaftClient;
use raft::{FormationError, IdentityStore, Member, MetaHandle, WriteError};
use tonic::Code;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_through_a_follower_is_visible_on_every_node() {
    let mut nodes = nodes(3, Disk::memory);
    start_all(&mut nodes).await;
    let follower = (leader(&nodes).await + 1) % 3;

    let version = write_layout(nodes[follower].handle()).await;

    for node in &nodes {
        node.handle().linearizable().await.unwrap();
        assert_eq!(layout_version(node.handle()), version);
    }
    assert_same_state(&nodes).await;
    assert!(nodes.iter().all(|node| node.fatal.reasons().is_empty()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_go_on_when_the_leader_is_killed() {
    let mut nodes = nodes(3, Disk::memory);
    start_all(&mut nodes).await;
    let first = leader(&nodes).await;
    let before = write_layout(nodes[first].handle()).await;

    nodes[first].kill().await;

    let survivor = (first + 1) % 3;
    assert_eq!(write_layout(nodes[survivor].handle()).await, before + 1);
    nodes[first].start().await.unwrap();
    assert_same_state(&nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_is_transferred_on_request() {
    let mut nodes = nodes(3, Disk::memory);
    start_all(&mut nodes).await;
    let first = leader(&nodes).await;

    nodes[first].hand_over().await;

    let second = leader(&nodes).await;
    assert_ne!(first, second);
    write_layout(nodes[first].handle()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_quorum_local_reads_work_and_writes_time_out() {
    let mut nodes = nodes(3, Disk::memory);
    nodes[0].config.limits.write_deadline = std::time::Duration::from_secs(3);
    start_all(&mut nodes).await;
    let version = write_layout(nodes[1].handle()).await;
    nodes[0].handle().linearizable().await.unwrap();
    nodes[1].kill().await;
    nodes[2].kill().await;

    nodes[0].wait_until("quorum is lost", |status| !status.has_quorum).await;

    assert_eq!(layout_version(nodes[0].handle()), version);
    let command = meta::Command::SetFeatureLevel(meta::SetFeatureLevel {
        level: meta::FeatureLevel::SUPPORTED,
    });
    assert_matches!(nodes[0].handle().write(command).await, Err(WriteError::TimedOut));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_restarts_and_reads_without_any_other_node() {
    let mut nodes = nodes(3, Disk::memory);
    start_all(&mut nodes).await;
    let version = write_layout(nodes[1].handle()).await;
    nodes[1].handle().linearizable().await.unwrap();
    for node in &mut nodes {
        node.kill().await;
    }

    tokio::time::timeout(harness::TIMEOUT, nodes[1].start())
        .await
        .unwrap()
        .unwrap();

    assert_eq!(layout_version(nodes[1].handle()), version);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_far_behind_catches_up_from_a_snapshot() {
    far_behind(Disk::memory).await;
}

async fn far_behind(disk: impl Fn() -> Disk) {
    let mut nodes = nodes(3, disk);
    nodes.iter_mut().for_each(|node| node.config.retention = short_log());
    start_all(&mut nodes).await;
    let leader = leader(&nodes).await;
    let behind = (leader + 1) % 3;
    nodes[behind].kill().await;
    let mut version = 0;
    for _ in 0..100 {
        version = write_layout(nodes[leader].handle()).await;
    }

    nodes[behind].start().await.unwrap();

    nodes[behind].handle().linearizable().await.unwrap();
    assert_eq!(layout_version(nodes[behind].handle()), version);
    assert_same_state(&nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_node_forms_a_cluster_of_one() {
    let mut nodes = nodes(1, Disk::memory);
    start_all(&mut nodes).await;
    assert_eq!(write_layout(nodes[0].handle()).await, 1);
    nodes[0].kill().await;
    nodes[0].start().await.unwrap();
    assert_eq!(write_layout(nodes[0].handle()).await, 2);
    assert_eq!(nodes[0].handle().boot_count(), 2);
}

fn epoch(handle: &MetaHandle) -> u64 {
    meta::view::cluster(&handle.local()).unwrap().unwrap().epoch
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_bootstrapped_again_on_empty_disks_has_a_greater_epoch() {
    let mut nodes = nodes(1, Disk::memory);
    start_all(&mut nodes).await;
    let first = epoch(nodes[0].handle());
    nodes[0].kill().await;
    nodes[0].disk = Disk::memory();

    nodes[0].start().await.unwrap();

    assert!(epoch(nodes[0].handle()) > first);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bootstrap_node_that_crashed_continues_with_the_same_epoch() {
    let mut nodes = nodes(1, Disk::memory);
    start_all(&mut nodes).await;
    let first = epoch(nodes[0].handle());
    nodes[0].kill().await;
    let (identities, _, _) = nodes[0].disk.in_memory();
    let mut identity = identities.load().unwrap().unwrap();
    let member = identity.member.unwrap();
    let bootstrapping = Some(first);
    identity.member = Some(Member {
        bootstrapping,
        ..member
    });
    identities.store(&identity).unwrap();

    nodes[0].start().await.unwrap();

    assert_eq!(epoch(nodes[0].handle()), first);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn five_nodes_become_voters_and_survive_the_loss_of_two() {
    let mut nodes = nodes(5, Disk::memory);
    start_all(&mut nodes).await;
    for node in &nodes {
        node.wait_until("five voters", |status| status.voters.len() == 5).await;
    }
    let first = leader(&nodes).await;
    let before = write_layout(nodes[first].handle()).await;

    nodes[first].kill().await;
    nodes[(first + 1) % 5].kill().await;

    let survivor = (first + 2) % 5;
    assert_eq!(write_layout(nodes[survivor].handle()).await, before + 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_of_another_cluster_or_for_another_node_are_refused() {
    let mut nodes = nodes(1, Disk::memory);
    start_all(&mut nodes).await;
    let member = nodes[0].handle().member();
    let address = &nodes[0].config.addresses.grpc;
    let mut client = RaftClient::connect(format!("http://{address}")).await.unwrap();
    let vote = pb::Vote {
        term: 1_000,
        node_id: 9,
        committed: false,
    };
    for (cluster_id, to) in [("0".repeat(32), 1), (member.cluster.to_string(), 2)] {
        let route = Some(pb::Route {
            cluster_id,
            from: 9,
            to,
        });
        let request = pb::VoteRequest {
            route,
            vote: Some(vote),
            last_log_id: None,
            leadership_transfer: false,
        };
        let status = client.vote(request).await.unwrap_err();
        assert_eq!(status.code(), Code::FailedPrecondition, "{status}");
    }
    assert!(nodes[0].handle().status().borrow().term < 1_000);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_data_of_another_cluster_does_not_start() {
    let mut one = nodes(1, Disk::memory);
    start_all(&mut one).await;
    let mut other = nodes(1, Disk::memory);
    start_all(&mut other).await;
    other[0].kill().await;
    let foreign_peer = raft::Peer {
        ordinal: 1,
        address: one[0].config.addresses.grpc.clone(),
    };
    other[0].config.peers.push(foreign_peer);

    let result = other[0].start().await;

    assert_matches!(result, Err(FormationError::OtherCluster { .. }));
}

#[cfg(feature = "rocksdb")]
mod on_disk {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_restart_of_all_nodes_loses_nothing() {
        let mut nodes = nodes(3, Disk::directory);
        start_all(&mut nodes).await;
        let version = write_layout(nodes[0].handle()).await;
        let member = nodes[1].handle().member();
        for node in &mut nodes {
            node.kill().await;
        }

        start_all(&mut nodes).await;

        assert_eq!(nodes[1].handle().member(), member);
        for node in &nodes {
            node.handle().linearizable().await.unwrap();
            assert_eq!(layout_version(node.handle()), version);
        }
        assert_same_state(&nodes).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn the_state_of_a_stopped_node_passes_its_check() {
        let mut nodes = nodes(1, Disk::directory);
        start_all(&mut nodes).await;
        write_layout(nodes[0].handle()).await;
        let Disk::Directory(directory) = nodes[0].disk.clone() else {
            unreachable!("made on disk");
        };
        assert!(raft::fsck(directory.path()).is_err(), "the node runs");
        let (index, _) = nodes[0].handle().state_hash();
        nodes[0].kill().await;

        let report = raft::fsck(directory.path()).unwrap();

        assert!(report.findings.is_empty(), "{report:?}");
        assert!(report.index >= index);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_node_far_behind_catches_up_from_a_snapshot() {
        far_behind(Disk::directory).await;
    }

    /// Follows the documentation for a corrupt state.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_deleted_state_is_rebuilt_and_the_node_keeps_its_id() {
        let mut nodes = nodes(1, Disk::directory);
        nodes[0].config.retention = short_log();
        start_all(&mut nodes).await;
        for _ in 0..60 {
            write_layout(nodes[0].handle()).await;
        }
        let (node, version) = (nodes[0].handle().member().node, layout_version(nodes[0].handle()));
        nodes[0].kill().await;
        let Disk::Directory(directory) = nodes[0].disk.clone() else {
            unreachable!("made on disk");
        };
        std::fs::remove_dir_all(directory.path().join("state")).unwrap();

        nodes[0].start().await.unwrap();

        assert_eq!(nodes[0].handle().member().node, node);
        assert_eq!(layout_version(nodes[0].handle()), version);
    }
}
