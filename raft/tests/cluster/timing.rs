//! Replication to slow followers and to those of earlier versions, and elections after a crash.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use meta::{Command, SetLayout};
use raft::Timing;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::harness::{Disk, TIMEOUT, assert_same_state, leader, nodes, slow_elections, start_all, write_layout};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn steady_writes_are_committed_although_each_sync_takes_longer_than_a_heartbeat() {
    let mut nodes = nodes(3, Disk::memory);
    for node in &mut nodes {
        node.config.timing = slow_elections();
        node.sync_time = Some(node.config.timing.heartbeat * 2);
    }
    start_all(&mut nodes).await;
    let handle = nodes[leader(&nodes).await].handle();

    // There are always newer entries than those that a follower is syncing.
    let (mut writes, mut n_committed) = (JoinSet::new(), 0);
    while n_committed < 100 {
        let (handle, command) = (
            handle.clone(),
            SetLayout {
                expected_version: 0,
                slots: Default::default(),
            },
        );
        writes.spawn(async move { handle.write(Command::SetLayout(command)).await });
        sleep(Duration::from_millis(20)).await;
        while let Some(written) = writes.try_join_next() {
            written.unwrap().unwrap();
            n_committed += 1;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn followers_without_streams_get_single_appends() {
    let (mut nodes, n_refused) = (nodes(3, Disk::memory), Arc::new(AtomicUsize::new(0)));
    for node in &mut nodes {
        node.config.timing = slow_elections();
        node.refused_streams = Some(Arc::clone(&n_refused));
    }
    start_all(&mut nodes).await;
    let handle = nodes[leader(&nodes).await].handle();
    let before = n_refused.load(Ordering::Relaxed);

    for _ in 0..200 {
        write_layout(handle).await;
    }

    assert_same_state(&nodes).await;
    let after = n_refused.load(Ordering::Relaxed);
    assert!(after > 0, "no stream was tried");
    assert!(after - before < 20, "the leader keeps trying: {before}, {after}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn crashed_leader_is_replaced_without_an_election_timeout() {
    let lease = Duration::from_secs(10);
    let mut nodes = nodes(3, Disk::memory);
    for node in &mut nodes {
        node.config.timing = Timing {
            election_min: lease - Duration::from_millis(1),
            election_max: lease,
            quorum_loss_probe: TIMEOUT,
            ..Timing::default()
        };
    }
    start_all(&mut nodes).await;
    let first = leader(&nodes).await;
    write_layout(nodes[first].handle()).await;

    nodes[first].kill().await;

    let written = timeout(
        lease * 2 - Duration::from_secs(1),
        write_layout(nodes[(first + 1) % 3].handle()),
    );
    written.await.expect("a new leader before the usual election");
}
