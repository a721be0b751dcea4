//! The documented timeouts and limits of the proxy, as a client notices them.

use std::time::Duration;

use daemon::shutdown::Cause;
use testkit::{Fault, On, Stage};
use tokio::time::Instant;

use crate::pulls::client;
use crate::pulls::world::{BLOB_BYTES, World};

/// On the fake clock, an answer comes when it is due, or slightly later if a timeout is checked at intervals.
fn assert_took(started: Instant, seconds: u64) {
    let took = started.elapsed();
    let due = Duration::from_secs(seconds);
    assert!(
        took >= due && took < due + Duration::from_secs(1),
        "{took:?}, not {due:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn header_timeout_ends_the_wait_for_an_answer() {
    for seconds in [7, 50] {
        let world = World::start_with(&format!("[upstream]\nheader_timeout_ms = {seconds}000")).await;
        world.source.fault(On::everything(), Fault::Hang(Stage::Headers));
        for path in [world.blob_path(), "/v2/quay.example/a/b/manifests/v1".to_owned()] {
            let started = Instant::now();
            assert_eq!(world.get(&path).await.status, 504);
            assert_took(started, seconds);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn no_progress_timeout_ends_a_body_that_stops() {
    for seconds in [7, 50] {
        let world = World::start_with(&format!("[upstream]\nno_progress_timeout_ms = {seconds}000")).await;
        let after_bytes = BLOB_BYTES as u64 / 2;
        world
            .source
            .fault(On::blobs(), Fault::Hang(Stage::Body { after_bytes }));
        let started = Instant::now();
        let reply = world.get(&world.blob_path()).await;
        assert!(!reply.whole && reply.body.len() <= BLOB_BYTES / 2);
        assert_took(started, seconds);
    }
}

#[tokio::test(start_paused = true)]
async fn next_host_after_limits_the_wait_of_a_client_with_a_next_host() {
    let world = World::start_with("[limits]\nnext_host_after_ms = 9000").await;
    world.source.fault(On::everything(), Fault::Hang(Stage::Headers));
    let started = Instant::now();
    assert!(world.get(&world.blob_path_with_ns()).await.status >= 404);
    assert_took(started, 9);
}

#[tokio::test]
async fn connections_max_limits_concurrent_connections() {
    let world = World::start_with("[limits]\nconnections_max = 1").await;
    let held = world.source.fault(On::blobs(), Fault::Hang(Stage::FirstByte));
    let (address, path) = (world.address, world.blob_path());
    let first = tokio::spawn(async move { client::get(address, &path).await });
    while held.hits() == 0 {
        tokio::task::yield_now().await;
    }
    assert_eq!(world.get("/v2/").await.status, 503);
    held.lift();
    world.assert_whole_blob(&first.await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn drain_seconds_limits_answers_in_flight_at_shutdown() {
    let world = World::start_with("[limits]\ndrain_seconds = 20").await;
    let after_bytes = BLOB_BYTES as u64 / 2;
    world
        .source
        .fault(On::blobs(), Fault::Hang(Stage::Body { after_bytes }));
    let mut open = client::open(world.address, "GET", &world.blob_path(), &[]).await;
    open.read_at_least(BLOB_BYTES / 4).await;
    let started = Instant::now();
    world.shutdown.begin(Cause::Requested("test"));
    let shutdown = world.shutdown.clone();
    tokio::spawn(async move { shutdown.run(Duration::from_secs(60)).await });
    assert!(!open.finish().await.whole);
    assert_took(started, 20);
}
