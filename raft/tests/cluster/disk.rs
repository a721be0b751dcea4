//! Leadership and writes when disks are full or hang.

use std::assert_matches;
use std::time::Duration;

use proto::v1 as pb;
use proto::v1::raft_client::RaftClient;
use raft::{LogRoom, MetaHandle, WriteError};

use super::harness::{
    Disk, TestNode, assert_same_state, layout_version, leader, nodes, short_log, slow_elections, start_all,
    write_layout,
};

/// Makes a write of a kind that nodes often make.
async fn write(handle: &MetaHandle) -> Result<meta::Outcome, WriteError> {
    let level = meta::FeatureLevel::SUPPORTED;
    handle
        .write(meta::Command::SetFeatureLevel(meta::SetFeatureLevel { level }))
        .await
}

fn set_hanging(node: &TestNode, hangs: bool) {
    let (_, log, _) = node.disk.in_memory();
    log.hang(hangs);
}

async fn wait_for_another_leader(nodes: &[TestNode], first: usize) -> usize {
    let moved = async {
        loop {
            let now = leader(nodes).await;
            if now != first {
                return now;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), moved)
        .await
        .expect("another node becomes the leader")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_with_a_full_disk_transfers_leadership() {
    let mut nodes = nodes(3, Disk::memory);
    start_all(&mut nodes).await;
    let first = leader(&nodes).await;

    nodes[first].health.set_room(LogRoom::Scarce);

    wait_for_another_leader(&nodes, first).await;
    write_layout(nodes[first].handle()).await;
    assert_same_state(&nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_reaches_the_only_node_with_free_space() {
    let mut nodes = nodes(3, Disk::memory);
    start_all(&mut nodes).await;
    // Two others whose logs are as long must not transfer leadership only to each other.
    let id = |at: &usize| nodes[*at].handle().status().borrow().node;
    let roomy = (0..3).min_by_key(id).unwrap();
    if leader(&nodes).await == roomy {
        nodes[roomy].hand_over().await;
    }

    for at in (0..3).filter(|at| *at != roomy) {
        nodes[at].health.set_room(LogRoom::Scarce);
    }

    let reached = async {
        while leader(&nodes).await != roomy {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), reached)
        .await
        .expect("the node with free space becomes the leader");
    write(nodes[roomy].handle()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_are_refused_immediately_if_every_disk_is_full_and_reads_work() {
    let mut nodes = nodes(3, Disk::memory);
    start_all(&mut nodes).await;
    let version = write_layout(nodes[0].handle()).await;
    for node in &nodes {
        node.handle().linearizable().await.unwrap();
        node.health.set_room(LogRoom::Scarce);
    }

    for node in &nodes {
        // Sooner than the deadline of a write, which is far longer here.
        let refused = tokio::time::timeout(Duration::from_secs(20), write(node.handle()))
            .await
            .unwrap();
        assert_matches!(refused, Err(WriteError::NoRoom));
        assert_eq!(layout_version(node.handle()), version);
    }

    nodes.iter().for_each(|node| node.health.set_room(LogRoom::Enough));
    write(nodes[0].handle()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_with_an_exhausted_disk_accepts_no_entries_and_catches_up_later() {
    let mut nodes = nodes(3, Disk::memory);
    nodes.iter_mut().for_each(|node| node.config.timing = slow_elections());
    start_all(&mut nodes).await;
    let follower = (leader(&nodes).await + 1) % 3;
    assert_same_state(&nodes).await;
    nodes[follower].health.set_room(LogRoom::Exhausted);

    let version = write_layout(nodes[follower].handle()).await;

    nodes[follower]
        .wait_until("it knows that its log lacks a committed entry", |status| {
            status.last_log_index < status.cluster_committed && status.behind() > 0
        })
        .await;
    assert!(layout_version(nodes[follower].handle()) < version);
    nodes[follower].health.set_room(LogRoom::Enough);
    assert_same_state(&nodes).await;
    assert_eq!(layout_version(nodes[follower].handle()), version);
}

/// Offers the node a snapshot that has no vote and no files, and returns the reason for its refusal.
async fn offer_snapshot(node: &TestNode) -> String {
    let member = node.handle().member();
    let header = pb::SnapshotHeader {
        route: Some(pb::Route {
            cluster_id: member.cluster.to_string(),
            from: 9,
            to: member.node.get(),
        }),
        ..Default::default()
    };
    let part = Some(pb::snapshot_part::Part::Header(header));
    let address = &node.config.addresses.grpc;
    let mut client = RaftClient::connect(format!("http://{address}")).await.unwrap();
    let refused = client.snapshot(tokio_stream::once(pb::SnapshotPart { part })).await;
    refused.unwrap_err().message().to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_with_an_exhausted_disk_accepts_no_snapshot() {
    let mut nodes = nodes(3, Disk::memory);
    nodes.iter_mut().for_each(|node| node.config.retention = short_log());
    start_all(&mut nodes).await;
    let leader = leader(&nodes).await;
    let follower = (leader + 1) % 3;
    assert_same_state(&nodes).await;

    nodes[follower].health.set_room(LogRoom::Exhausted);
    // The follower may still apply earlier entries, and its status may not show them yet.
    let first_refused = write_layout(nodes[leader].handle()).await;

    // More entries than the leader keeps in its log.
    for _ in 0..100 {
        write_layout(nodes[leader].handle()).await;
    }

    let applies_more = nodes[follower].wait_until("it has applied more", |_| {
        layout_version(nodes[follower].handle()) >= first_refused
    });
    let waited = tokio::time::timeout(Duration::from_secs(3), applies_more).await;
    assert!(waited.is_err(), "a snapshot was installed");

    // The leader may put off its purge and offer no snapshot, so the test offers one.
    let reason = offer_snapshot(&nodes[follower]).await;
    assert!(reason.contains("the disk is full"), "{reason}");
    nodes[follower].health.set_room(LogRoom::Enough);
    let reason = offer_snapshot(&nodes[follower]).await;
    assert!(reason.contains("vote of a snapshot"), "{reason}");
    assert_same_state(&nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_with_a_hanging_log_is_replaced_and_recovers() {
    let mut nodes = nodes(3, Disk::memory);
    start_all(&mut nodes).await;
    let first = leader(&nodes).await;

    set_hanging(&nodes[first], true);
    // Any proposal keeps the log busy from then on.
    let stuck = write(nodes[first].handle());
    let (second, _) = tokio::join!(
        wait_for_another_leader(&nodes, first),
        tokio::time::timeout(Duration::from_secs(10), stuck)
    );
    let version = write_layout(nodes[second].handle()).await;
    set_hanging(&nodes[first], false);

    assert_same_state(&nodes).await;
    assert_eq!(layout_version(nodes[first].handle()), version);
    assert!(nodes.iter().all(|node| node.fatal.reasons().is_empty()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_leader_gets_each_write_only_once() {
    let mut nodes = nodes(1, Disk::memory);
    start_all(&mut nodes).await;
    let handle = nodes[leader(&nodes).await].handle();
    // The node records its start in the background, which must not count as a second write.
    let has_started = || {
        meta::view::node(&handle.local(), handle.member().node)
            .unwrap()
            .is_some_and(|node| node.boot_count > 0)
    };
    handle.applied().wait_for(|_| has_started()).await.unwrap();
    write(handle).await.unwrap();
    handle.linearizable().await.unwrap();
    let before = *handle.applied().borrow();

    set_hanging(&nodes[0], true);
    let (written, ()) = tokio::join!(write(handle), async {
        tokio::time::sleep(Duration::from_millis(2500)).await;
        set_hanging(&nodes[0], false);
    });
    written.unwrap();
    handle.linearizable().await.unwrap();
    assert_eq!(*handle.applied().borrow(), before + 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: 25 s"]
async fn a_leader_that_no_one_can_replace_survives_a_hanging_log() {
    for n in [1, 3] {
        let mut nodes = nodes(n, Disk::memory);
        start_all(&mut nodes).await;
        let first = leader(&nodes).await;
        let version = write_layout(nodes[first].handle()).await;
        for at in (0..nodes.len()).filter(|at| *at != first).skip(1) {
            nodes[at].kill().await;
        }

        set_hanging(&nodes[first], true);
        let longer_than_others_wait = Duration::from_secs(12);
        let stuck = tokio::time::timeout(longer_than_others_wait, write(nodes[first].handle()));
        assert!(stuck.await.is_err());

        assert!(nodes[first].fatal.reasons().is_empty(), "{n}");
        assert_eq!(layout_version(nodes[first].handle()), version);
        set_hanging(&nodes[first], false);
        write(nodes[first].handle()).await.unwrap();
    }
}

#[cfg(feature = "rocksdb")]
fn snapshots(node: &TestNode) -> Vec<std::path::PathBuf> {
    let Disk::Directory(directory) = &node.disk else {
        panic!("made in memory");
    };
    let entries = std::fs::read_dir(directory.path().join("snap")).unwrap();
    entries.map(|entry| entry.unwrap().path()).collect()
}

/// Writes until `node` begins a snapshot, and waits until that is its only one. No further snapshot is due then.
#[cfg(feature = "rocksdb")]
async fn renew_snapshot(node: &TestNode) {
    let applied = *node.handle().applied().borrow();
    let is_new = |path: &std::path::PathBuf| {
        // The name has the index at which the snapshot was requested. Its content may be newer.
        let (index, _) = path.file_name().unwrap().to_str().unwrap().split_once('-').unwrap();
        index.parse::<u64>().unwrap() > applied
    };
    let is_finished = |path: &std::path::PathBuf| is_new(path) && path.extension().is_none();
    let renewed = async {
        while !snapshots(node).iter().any(is_new) {
            write_layout(node.handle()).await;
        }
        while !matches!(snapshots(node).as_slice(), [only] if is_finished(only)) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), renewed).await.unwrap();
}

#[cfg(feature = "rocksdb")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_snapshot_is_corrupt_stops_and_replaces_it_at_its_next_start() {
    use std::fs;
    use std::os::unix::fs::FileExt;

    let mut nodes = nodes(3, Disk::directory);
    for node in &mut nodes {
        (node.config.retention, node.config.timing) = (short_log(), slow_elections());
    }
    start_all(&mut nodes).await;
    let first = leader(&nodes).await;
    let (behind, second) = ((first + 1) % 3, (first + 2) % 3);
    nodes[behind].kill().await;
    // The node that is behind must need a snapshot. A leader may put off its purge between two attempts to reach that
    // node, but a follower has purged its log by the time of its next snapshot. So a follower becomes the leader.
    for _ in 0..2 * short_log().kept_entries {
        write_layout(nodes[second].handle()).await;
    }
    renew_snapshot(&nodes[second]).await;
    renew_snapshot(&nodes[second]).await;
    nodes[first].hand_over().await;
    assert_eq!(leader(&nodes).await, second);
    let fatal = nodes[second].fatal.clone();
    let current = snapshots(&nodes[second])[0].join("CURRENT");
    let file = fs::File::options().write(true).open(current).unwrap();
    file.write_all_at(b"X", 0).unwrap();

    nodes[behind].start().await.unwrap();

    let stops = async {
        while fatal.reasons().is_empty() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), stops).await.unwrap();
    assert!(
        fatal.reasons()[0].contains("CURRENT is corrupt"),
        "{:?}",
        fatal.reasons()
    );
    nodes[second].kill().await;
    nodes[second].start().await.unwrap();
    assert_same_state(&nodes).await;
    let current = fs::read(snapshots(&nodes[second])[0].join("CURRENT")).unwrap();
    assert!(current.starts_with(b"MANIFEST"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_whose_state_is_ahead_of_its_log_starts_and_can_fill_another_node() {
    let mut nodes = nodes(3, Disk::memory);
    for node in &mut nodes {
        (node.config.retention, node.config.timing) = (short_log(), slow_elections());
    }
    start_all(&mut nodes).await;
    let first = leader(&nodes).await;
    let (ahead, behind) = ((first + 1) % 3, (first + 2) % 3);
    nodes[behind].kill().await;
    for _ in 0..25 {
        write_layout(nodes[first].handle()).await;
    }
    assert_same_state(&nodes).await;
    nodes[ahead].kill().await;
    let short = nodes[ahead].disk.in_memory().1.copy();
    nodes[ahead].start().await.unwrap();
    for _ in 0..3 {
        write_layout(nodes[first].handle()).await;
    }
    assert_same_state(&nodes).await;
    let version = layout_version(nodes[first].handle());

    // A power cut: the state has reached the disk, and the end of the log has not.
    nodes[first].kill().await;
    nodes[ahead].kill().await;
    let (identity, _, state) = nodes[ahead].disk.in_memory();
    nodes[ahead].disk = Disk::Memory {
        identity: identity.clone(),
        log: short,
        state: state.clone(),
    };
    let survivors = nodes.get_disjoint_mut([ahead, behind]).unwrap();
    futures::future::try_join_all(survivors.map(TestNode::start))
        .await
        .unwrap();

    assert_same_state(&nodes).await;
    assert_eq!(layout_version(nodes[behind].handle()), version);
}
