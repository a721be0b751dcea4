//! Cache nodes that are told to stop because fewer are wanted, each in a process of its own.

pub(crate) mod cluster;

use std::collections::BTreeSet;
use std::time::Duration;

use crate::support::SOON;
use cluster::Cluster;
use testkit::{FakeRegistry, Image, eventually, image};

/// The leader removes a node from the members ten seconds after its last response, or after the leader's own start.
const REMOVED: Duration = Duration::from_secs(30);

/// The lowest rate. The first ten megabytes are copied at full speed.
const COPY_SLOWLY: &str = "storage.copy_bytes_per_second = 1000000\n";
const LAYERS: u64 = 24;
const LAYER_BYTES: usize = 2_000_000;

/// Returns a source with an image, and the settings of nodes that cache it twice and lose their disks when they stop.
async fn source_of(image: &Image) -> (FakeRegistry, String) {
    let source = FakeRegistry::start().await;
    source.push(image);
    let upstream = format!(r#"upstream.hosts."source.example" = {{ url = "{}" }}"#, source.url());
    (source, format!("keeps_disk = false\ncopies = 2\n{upstream}\n"))
}

fn image_of_many_layers() -> Image {
    let image = image("library/app").tag("1");
    (0..LAYERS)
        .fold(image, |image, seed| image.random_layer(LAYER_BYTES, seed))
        .build()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: 30 s"]
async fn nodes_without_volumes_that_are_wanted_again_while_they_leave_stop_in_turn() {
    let image = image_of_many_layers();
    let (source, settings) = source_of(&image).await;
    let mut cluster = Cluster::start_with(3, &format!("leave_seconds = 555\n{settings}")).await;
    cluster.cache(source, &image).await;
    // The node that stays needs several seconds to take over the others' copies.
    cluster.terminate(&[0]);
    cluster.wait_stopped(1).await;
    cluster.nodes[0].add_settings(COPY_SLOWLY);
    cluster.start_again(0);
    cluster.wait_until_vote(3).await;

    cluster.set_size(1).await;
    cluster.terminate(&[1, 2]);
    eventually(SOON, "the node that stays copies blobs", || async {
        let copies = cluster.nodes[0].status().await?.copies;
        (copies.missing > 0).then_some(())
    })
    .await;
    cluster.set_size(3).await;
    cluster.replace_as_they_stop([1, 2].into()).await;
    cluster.wait_until_vote(3).await;
    cluster.nodes[1].pull(&image).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_that_returns_from_a_scale_down_is_ready_only_with_the_blobs_cached_meanwhile() {
    let image = image("library/app").tag("1").random_layer(LAYER_BYTES, 1).build();
    let (mut source, settings) = source_of(&image).await;
    let mut cluster = Cluster::start_with(2, &format!("leave_seconds = 140\n{settings}")).await;
    cluster.set_size(1).await;
    cluster.terminate(&[1]);
    cluster.wait_stopped(1).await;
    cluster.nodes[0].pull(&image).await;
    source.stop().await;

    // The pod may start before the controller has recorded the new number.
    cluster.start_again(1);
    eventually(SOON, "the node has started", || cluster.nodes[1].status()).await;
    cluster.set_size(2).await;
    cluster.wait_until_vote(1).await;
    let stored = cluster.nodes[1].status().await.unwrap().blobs;
    assert!(stored.bytes >= LAYER_BYTES as u64, "ready with {stored:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: 20 s"]
async fn node_that_still_copies_blobs_gets_the_only_vote() {
    let image = image_of_many_layers();
    let (source, settings) = source_of(&image).await;
    // Too short a grace period to wait until the other node has its copies.
    let mut cluster = Cluster::start_with(2, &format!("leave_seconds = 15\n{settings}")).await;
    cluster.cache(source, &image).await;
    cluster.terminate(&[1]);
    cluster.wait_stopped(1).await;
    cluster.nodes[1].lose_disk();
    cluster.nodes[1].add_settings(COPY_SLOWLY);
    cluster.start_again(1);
    eventually(
        SOON,
        "the new disk has the replicated state, but not all copies",
        || async {
            let leader = cluster.nodes[0].status().await?;
            let status = cluster.nodes[1].status().await?;
            let follows = leader.learners.contains(&status.node_id?) && status.applied_index == leader.applied_index;
            (follows && status.copies.missing > 0).then_some(())
        },
    )
    .await;

    cluster.terminate(&[0]);
    cluster.wait_stopped(1).await;
    cluster.wait_until_only_voter(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_that_waits_for_its_turn_leaves_once_it_learns_that_it_is_removed() {
    let mut cluster = Cluster::start(3).await;
    cluster.terminate(&[1, 2]);
    // It took this for a restart. The other one stays, since its stop would cost the quorum.
    cluster.wait_stopped(1).await;
    cluster.set_size(1).await;
    cluster.wait_until_only_voter(0).await;
    cluster.wait_stopped(2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_leave_although_their_leader_dies_while_it_transfers_leadership() {
    let mut cluster = Cluster::start(3).await;
    // The first node founded the cluster and leads it. One of the others takes over.
    cluster.terminate(&[0]);
    cluster.wait_stopped(1).await;
    cluster.start_again(0);
    cluster.wait_until_vote(3).await;

    cluster.kill_at("leadership-transfer-begun");
    cluster.set_size(1).await;
    cluster.terminate(&[1, 2]);
    cluster.wait_until_only_voter(0).await;
    cluster.wait_stopped(2).await;
    assert_eq!(cluster.not_reached(), BTreeSet::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: 20 s"]
async fn node_that_has_left_is_removed_although_the_leader_dies_before() {
    let mut cluster = Cluster::start(2).await;
    cluster.kill_at("members-removal-decided");
    cluster.set_size(1).await;
    cluster.terminate(&[1]);
    cluster.wait_stopped(2).await;
    assert_eq!(cluster.not_reached(), BTreeSet::new());

    cluster.start_again(0);
    eventually(REMOVED, "the other node is no member any more", || async {
        let status = cluster.nodes[0].status().await?;
        (status.voters.len() == 1 && status.learners.is_empty()).then_some(())
    })
    .await;
}
