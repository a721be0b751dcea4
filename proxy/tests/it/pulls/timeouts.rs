//! Timeouts between clients, proxy, cache nodes and source.

use std::assert_matches;
use std::time::Duration;

use testkit::{Fault, On, Stage};
use tokio::net::TcpListener;
use tokio::time::Instant;

use crate::pulls::client;
use crate::pulls::world::{Link, World};

/// Far below the 30 s of a client without a next host, however busy the machine is.
const MISS_MAX: Duration = Duration::from_secs(15);

/// Registries that first fetch or scan a layer take this long to answer.
const THINKS: Duration = Duration::from_secs(45);

/// Listens and never answers, like a cache node that hangs.
async fn silent_listener() -> TcpListener {
    TcpListener::bind("127.0.0.1:0").await.unwrap()
}

#[tokio::test]
async fn hanging_node_costs_one_timeout() {
    tokio::join!(
        hangs_beside_a_healthy_node(Link::Plain),
        hangs_beside_a_healthy_node(Link::MutualTls)
    );
}

async fn hangs_beside_a_healthy_node(link: Link) {
    let (first, second) = (silent_listener().await, silent_listener().await);
    let hanging = [first.local_addr().unwrap(), second.local_addr().unwrap()];
    let world = World::start_beside(1, link, &hanging[..1]).await;
    // The source fails, so only the healthy node can answer.
    let _down = world.source.fault(On::everything(), Fault::Status(503));
    let started = Instant::now();
    for _ in 0..4 {
        // Each digest has another order of nodes, so sooner or later the hanging one comes first.
        let reply = world.get("/v2/quay.example/a/b/manifests/v1").await;
        assert_eq!(reply.status, 200);
        // One byte, because whole blobs take seconds on a busy machine.
        let reply = client::request(world.address, "GET", &world.blob_path(), &[("range", "bytes=0-0")]).await;
        assert_eq!(reply.status, 206);
    }
    assert!(started.elapsed() < Duration::from_secs(5), "{:?}", started.elapsed());
    world.assert_whole_blob(&world.get(&world.blob_path()).await);
    drop(second);
}

#[tokio::test]
async fn source_answers_soon_if_all_nodes_hang() {
    let silent = [
        silent_listener().await,
        silent_listener().await,
        silent_listener().await,
    ];
    let addresses = silent.each_ref().map(|listener| listener.local_addr().unwrap());
    let world = World::start_beside(0, Link::Plain, &addresses).await;
    let started = Instant::now();
    let reply = world.get(&world.blob_path()).await;
    world.assert_whole_blob(&reply);
    assert!(
        started.elapsed() < Duration::from_secs(4),
        "each node costs 1.5 s: {:?}",
        started.elapsed()
    );
    let started = Instant::now();
    let reply = world.get(&world.blob_path()).await;
    world.assert_whole_blob(&reply);
    assert!(
        started.elapsed() < Duration::from_secs(2),
        "known by now: {:?}",
        started.elapsed()
    );
}

#[tokio::test]
async fn slow_healthy_node_is_waited_for() {
    let world = World::start(3, Link::MutualTls).await;
    world
        .nodes
        .iter()
        .for_each(|node| node.set(|settings| settings.slow_by = Duration::from_millis(2500)));
    let reply = world.get(&world.blob_path()).await;
    world.assert_whole_blob(&reply);
    assert_eq!(world.n_requests("blob"), 1, "no other node is queried");
    assert!(world.source.requests().is_empty());
}

#[tokio::test(start_paused = true)]
async fn slow_source_is_waited_for() {
    let world = World::start(0, Link::Plain).await;
    for stage in [Stage::Headers, Stage::FirstByte] {
        world.source.fault(On::blobs(), Fault::Pause(stage, THINKS));
        let started = Instant::now();
        let reply = world.get(&world.blob_path()).await;
        world.assert_whole_blob(&reply);
        assert!(started.elapsed() >= THINKS);
    }
    world
        .source
        .fault(On::manifests(), Fault::Pause(Stage::Headers, THINKS));
    assert_eq!(world.get("/v2/quay.example/a/b/manifests/v1").await.status, 200);
}

#[tokio::test(start_paused = true)]
async fn node_with_a_slow_source_is_waited_for() {
    let world = World::start(3, Link::Plain).await;
    world
        .nodes
        .iter()
        .for_each(|node| node.set(|settings| settings.slow_by = THINKS));
    let reply = world.get(&world.blob_path()).await;
    world.assert_whole_blob(&reply);
    assert_eq!(world.n_requests("blob"), 1, "no other node is queried");
}

/// As behind a firewall that allows the Kubernetes nodes but not the pods.
#[tokio::test(start_paused = true)]
async fn source_that_answers_only_this_node_costs_one_long_wait() {
    let world = World::start(3, Link::Plain).await;
    for node in &world.nodes {
        node.set(|settings| settings.source_hangs = true);
    }
    let manifest = "/v2/quay.example/a/b/manifests/v1".to_owned();
    let started = Instant::now();
    for path in [manifest, world.blob_path(), world.blob_path(), world.blob_path()] {
        assert_eq!(world.get(&path).await.status, 200);
        assert!(started.elapsed() < Duration::from_secs(60), "{:?}", started.elapsed());
    }
    let reply = world.get(&world.blob_path()).await;
    world.assert_whole_blob(&reply);
}

#[tokio::test]
async fn client_with_a_next_host_gets_an_error_in_three_seconds() {
    let world = World::start(0, Link::Plain).await;
    world.source.fault(On::everything(), Fault::Hang(Stage::Headers));
    let started = Instant::now();
    let reply = world.get(&world.blob_path_with_ns()).await;
    assert_matches!(reply.status, 404 | 503 | 504, "{}", reply.status);
    let took = started.elapsed();
    assert!(took >= Duration::from_millis(2900) && took < MISS_MAX, "{took:?}");
    let started = Instant::now();
    assert!(world.get(&world.blob_path_with_ns()).await.status >= 404);
    assert!(started.elapsed() < MISS_MAX);
}
