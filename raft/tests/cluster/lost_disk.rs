//! Nodes whose disk does not contain what they acknowledged, or another state than the others have.

use std::assert_matches;

use meta::{Family, Mutation};
use proto::v1 as pb;
use proto::v1::append_response::Result as Appended;
use proto::v1::raft_client::RaftClient;
use raft::log_io::{LogIo, LogOp};
use raft::{IdentityStore, MemoryIdentity, MemoryLog, MemoryStore, Role, StateStore};

use super::harness::{Disk, assert_same_state, leader, nodes, slow_elections, start_all, write_layout};

/// Copies the disk of a running node, as a snapshot of its volume would.
fn copy_of(disk: &Disk) -> Disk {
    let (old_identity, old_log, _) = disk.in_memory();
    let (identity, log) = (MemoryIdentity::default(), MemoryLog::new());
    identity.store(&old_identity.load().unwrap().unwrap()).unwrap();
    let hard = old_log.recover().unwrap();
    let entries = old_log.read(0..u64::MAX, usize::MAX).unwrap();
    let entries = entries.into_iter().map(|(index, value)| LogOp::Put { index, value });
    let hard = [hard.vote.map(LogOp::Vote), hard.committed.map(LogOp::Committed)];
    log.write(&entries.chain(hard.into_iter().flatten()).collect::<Vec<_>>())
        .unwrap();
    log.sync().unwrap();
    // The state is rebuilt from the log, of which nothing was purged.
    let state = MemoryStore::new();
    Disk::Memory { identity, log, state }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_ends_if_its_disk_was_restored_to_a_copy_made_since_its_last_start() {
    let mut nodes = nodes(3, Disk::memory);
    // Another leader would not know what was acknowledged.
    nodes.iter_mut().for_each(|node| node.config.timing = slow_elections());
    start_all(&mut nodes).await;
    let leader = leader(&nodes).await;
    let restored = (leader + 1) % 3;
    write_layout(nodes[leader].handle()).await;
    assert_same_state(&nodes).await;
    let copy = copy_of(&nodes[restored].disk);
    write_layout(nodes[leader].handle()).await;
    // The status may still be the one from before the write.
    let (last_index, _) = nodes[leader].handle().state_hash();
    let id = nodes[restored].handle().member().node;
    nodes[leader]
        .wait_until("the other has acknowledged it", |status| {
            status.matched.get(&id).is_some_and(|matched| *matched >= last_index)
        })
        .await;

    nodes[restored].kill().await;
    nodes[restored].disk = copy;
    nodes[restored].start().await.unwrap();

    let ended = nodes[restored].wait_until("it ends", |status| status.role == Role::Stopped);
    ended.await;
    let reasons = nodes[restored].fatal.reasons();
    assert!(reasons[0].contains("this disk counts as lost"), "{reasons:?}");
    write_layout(nodes[leader].handle()).await;
}

/// A heartbeat ends a node that lacks the entry. If the leader learned of it earlier, from its own append, it would
/// panic.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_reports_no_missing_entry_before_its_first_heartbeat() {
    let mut nodes = nodes(3, Disk::memory);
    start_all(&mut nodes).await;
    for node in &mut nodes {
        node.kill().await;
    }
    // Alone it wins no election, however long the leader played by this test sends nothing.
    nodes[0].start().await.unwrap();
    let member = nodes[0].handle().member();
    let address = &nodes[0].config.addresses.grpc;
    let mut client = RaftClient::connect(format!("http://{address}")).await.unwrap();
    let append = |entries: Vec<pb::Entry>| pb::AppendRequest {
        route: Some(pb::Route {
            cluster_id: member.cluster.to_string(),
            from: 9,
            to: member.node.get(),
        }),
        vote: Some(pb::Vote {
            term: 1_000,
            node_id: 9,
            committed: true,
        }),
        previous: (!entries.is_empty()).then_some(pb::LogId {
            term: 1_000,
            index: 500,
        }),
        entries,
        leader_commit: None,
    };
    let entry = pb::Entry {
        log_id: Some(pb::LogId {
            term: 1_000,
            index: 501,
        }),
        payload: Some(pb::entry::Payload::Blank(pb::Blank {})),
    };

    client.append(append(vec![entry.clone()])).await.unwrap_err();
    let heartbeat = client.append(append(Vec::new())).await.unwrap().into_inner();
    assert_matches!(heartbeat.result, Some(Appended::Success(_)), "{heartbeat:?}");
    let conflict = client.append(append(vec![entry])).await.unwrap().into_inner();
    assert_matches!(conflict.result, Some(Appended::Conflict(_)), "{conflict:?}");
}

async fn lose_a_change(on_the_leader: bool) {
    let mut nodes = nodes(3, Disk::memory);
    start_all(&mut nodes).await;
    let leader = leader(&nodes).await;
    let differing = if on_the_leader { leader } else { (leader + 1) % 3 };
    write_layout(nodes[leader].handle()).await;
    assert_same_state(&nodes).await;

    let (_, _, state) = nodes[differing].disk.in_memory();
    let layout = Mutation {
        family: Family::Layout,
        key: Vec::new(),
        value: None,
    };
    state.commit(vec![layout], state.applied().unwrap().unwrap()).unwrap();
    write_layout(nodes[leader].handle()).await;

    nodes[differing]
        .wait_until("it reports that its state differs", |status| status.state_differs)
        .await;
    let others = nodes.iter().enumerate().filter(|(at, _)| *at != differing);
    for (_, other) in others {
        assert!(!other.handle().status().borrow().state_differs);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_node_whose_state_differs_reports_it_even_as_the_leader() {
    tokio::join!(lose_a_change(false), lose_a_change(true));
}

#[cfg(feature = "rocksdb")]
mod on_disk {
    use std::path::Path;

    use daemon::task::TaskSet;
    use raft::{DataDir, OpenError, open_or_rejoin};
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::harness::TestNode;

    fn directory(node: &TestNode) -> &Path {
        match &node.disk {
            Disk::Directory(directory) => directory.path(),
            Disk::Memory { .. } => unreachable!("made on disk"),
        }
    }

    /// Starts a node and returns why its disk cannot be opened.
    async fn open_error(node: &TestNode) -> OpenError {
        let dependencies = node.dependencies(&TaskSet::new(CancellationToken::new(), |ended| panic!("{ended}")));
        let data_dir = DataDir::open(directory(node)).unwrap();
        match open_or_rejoin(node.config.clone(), dependencies, data_dir).await {
            Ok(_) => panic!("the disk counts as lost"),
            Err(error) => error,
        }
    }

    fn corrupt_log(node: &TestNode) {
        let manifest = std::fs::read_dir(directory(node).join("log")).unwrap();
        let manifest = manifest.map(|entry| entry.unwrap().path());
        let manifest = manifest.filter(|path| path.to_string_lossy().contains("MANIFEST"));
        for path in manifest {
            std::fs::write(path, "not a manifest").unwrap();
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_node_with_a_corrupt_log_joins_again_and_votes_but_not_twice_a_day() {
        let mut nodes = nodes(3, Disk::directory);
        start_all(&mut nodes).await;
        let lost = (leader(&nodes).await + 1) % 3;
        let old = nodes[lost].handle().member().node;
        nodes[lost].kill().await;
        corrupt_log(&nodes[lost]);

        nodes[lost].start().await.unwrap();

        let new = nodes[lost].handle().member().node;
        assert_ne!(old, new);
        let votes = nodes[lost].wait_until("it votes", |status| {
            status.voters.contains(&new) && !status.members.contains_key(&old)
        });
        votes.await;
        write_layout(nodes[lost].handle()).await;
        assert_same_state(&nodes).await;

        nodes[lost].kill().await;
        corrupt_log(&nodes[lost]);
        let again = open_error(&nodes[lost]).await;
        assert_matches!(again, OpenError::CorruptLog(_));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_lost_disk_is_left_alone_while_the_others_have_no_quorum() {
        let mut nodes = nodes(3, Disk::directory);
        start_all(&mut nodes).await;
        for node in &mut nodes {
            node.kill().await;
        }
        nodes[0].start().await.unwrap();
        corrupt_log(&nodes[1]);
        let before = std::fs::read(directory(&nodes[1]).join("identity.json")).unwrap();

        let error = open_error(&nodes[1]).await;

        assert_matches!(error, OpenError::CorruptLog(_));
        let after = std::fs::read(directory(&nodes[1]).join("identity.json")).unwrap();
        assert_eq!(before, after);
    }
}
