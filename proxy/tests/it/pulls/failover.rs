//! If a backend dies, the client still gets the right bytes.

use distribution::{CacheIndex, Hops, Source};
use testkit::{Fault, On, Pull, Stage, image};

use crate::pulls::client;
use crate::pulls::world::{BLOB_BYTES, HOST, Link, World};

#[tokio::test]
async fn client_does_not_notice_a_node_killed_during_a_blob() {
    for link in [Link::MutualTls, Link::Plain] {
        let mut world = World::start(3, link).await;
        for node in &world.nodes {
            node.set(|settings| settings.stalls_at = Some(BLOB_BYTES / 2));
        }
        let mut open = client::open(world.address, "GET", &world.blob_path(), &[]).await;
        open.read_at_least(BLOB_BYTES / 4).await;
        world.serving().kill();
        let reply = open.finish().await;
        world.assert_whole_blob(&reply);
        assert_eq!(world.n_requests("blob"), 2, "{link:?}");
        assert!(world.source.requests().is_empty(), "no request to the source registry");
    }
}

#[tokio::test]
async fn blob_continues_at_the_source_if_all_nodes_are_killed() {
    for source in [Source::Upstream, Source::Local] {
        let mut world = World::start(2, Link::MutualTls).await;
        for node in &world.nodes {
            node.set(|settings| (settings.stalls_at, settings.source) = (Some(BLOB_BYTES / 2), source));
        }
        let mut open = client::open(world.address, "GET", &world.blob_path(), &[]).await;
        open.read_at_least(BLOB_BYTES / 4).await;
        world.nodes.iter_mut().for_each(|node| node.kill());
        let reply = open.finish().await;
        world.assert_whole_blob(&reply);
        assert_eq!(world.source.count(&On::blobs()), 1, "{source:?}");
    }
}

#[tokio::test]
async fn pulls_go_to_the_source_if_all_nodes_are_down() {
    let mut world = World::start(3, Link::MutualTls).await;
    world.nodes.iter_mut().for_each(|node| node.kill());
    let reply = world.get(&world.blob_path()).await;
    world.assert_whole_blob(&reply);
    let reply = world.get("/v2/quay.example/a/b/manifests/v1").await;
    assert_eq!((reply.status, &reply.body[..]), (200, &world.manifest[..]));
    let head = client::request(world.address, "HEAD", "/v2/a/b/manifests/v1?ns=quay.example", &[]).await;
    assert_eq!(head.status, 200);
    for name in ["docker-content-digest", "content-length", "content-type"] {
        assert!(head.header(name).is_some(), "{name}");
    }
}

#[tokio::test]
async fn node_whose_source_fails_is_still_queried_first() {
    let world = World::start(1, Link::MutualTls).await;
    let path = "/v2/quay.example/a/b/manifests/v1";
    world.nodes[0].set(|settings| settings.source_fails = true);
    for _ in 0..5 {
        assert_eq!(world.get(path).await.status, 200, "from the source");
    }
    world.nodes[0].set(|settings| settings.source_fails = false);
    world.source.forget_requests();
    assert_eq!(world.get(path).await.status, 200);
    assert!(world.source.requests().is_empty(), "the node has it");
}

#[tokio::test]
async fn failing_source_is_queried_by_only_one_cache_node() {
    let world = World::start(3, Link::MutualTls).await;
    for node in &world.nodes {
        node.set(|settings| settings.source_fails = true);
    }
    assert_eq!(world.get("/v2/quay.example/a/b/manifests/v1").await.status, 200);
    assert_eq!(world.n_requests("manifest"), 1);
}

#[tokio::test]
async fn layer_of_unknown_length_arrives_complete() {
    let world = World::start(0, Link::Plain).await;
    let chunked = Fault::OmitHeaders(vec!["content-length"]);
    world.source.fault(On::blobs(), chunked);
    for path in [world.blob_path(), world.blob_path_with_ns()] {
        let reply = world.get(&path).await;
        assert_eq!(reply.header("content-length"), None);
        world.assert_whole_blob(&reply);
    }
}

#[tokio::test]
async fn corrupt_body_from_the_source_never_ends_cleanly() {
    let world = World::start(0, Link::Plain).await;
    for at in [0, BLOB_BYTES / 2, BLOB_BYTES - 1] {
        world.source.fault(On::blobs(), Fault::FlipByte { at: at as u64 });
        let reply = world.get(&world.blob_path()).await;
        assert!(
            !reply.whole && reply.body.len() < BLOB_BYTES,
            "flip at {at}: {} bytes",
            reply.body.len()
        );
    }
    world.source.lift_all();
    let reply = world.get(&world.blob_path()).await;
    world.assert_whole_blob(&reply);
}

#[tokio::test]
async fn corrupt_body_over_a_link_without_tls_never_ends_cleanly() {
    let world = World::start(1, Link::Plain).await;
    world.nodes[0].set(|settings| settings.flips = Some(BLOB_BYTES - 1));
    let reply = world.get(&world.blob_path()).await;
    assert!(!reply.whole && reply.body.len() < BLOB_BYTES);
}

#[tokio::test]
async fn node_with_an_outdated_tag_is_not_used() {
    let world = World::start(2, Link::MutualTls).await;
    let path = "/v2/quay.example/a/b/manifests/v1";
    let index = |index| Some(CacheIndex { epoch: 1, index });
    world
        .nodes
        .iter()
        .for_each(|node| node.set(|settings| settings.cache_index = index(7)));
    assert_eq!(world.get(path).await.header("x-cache-index"), Some("1:7"));
    let first = world
        .nodes
        .iter()
        .position(|node| node.n_requests("manifest") == 1)
        .unwrap();
    world.nodes[first].set(|settings| settings.cache_index = index(6));
    assert_eq!(world.get(path).await.header("x-cache-index"), Some("1:7"));
    let requests = world.nodes[first].state.requests.lock().unwrap().clone();
    assert_eq!(requests.last().unwrap().cache_index, index(7), "the token is sent");
    assert_eq!(
        (requests.last().unwrap().ns.as_deref(), requests.last().unwrap().hop),
        (Some("quay.example"), Hops::Proxy)
    );
}

#[tokio::test]
async fn lost_content_of_a_node_does_not_cause_a_404() {
    let world = World::start(2, Link::MutualTls).await;
    world
        .nodes
        .iter()
        .for_each(|node| node.set(|settings| settings.empty = true));
    let reply = world.get(&world.blob_path()).await;
    world.assert_whole_blob(&reply);
    assert_eq!(world.get("/v2/quay.example/a/b/manifests/v2").await.status, 404);
}

#[tokio::test]
async fn range_continues_after_its_node_dies() {
    let mut world = World::start(2, Link::MutualTls).await;
    world
        .nodes
        .iter()
        .for_each(|node| node.set(|settings| settings.stalls_at = Some(BLOB_BYTES / 2)));
    let range = format!("bytes=0-{}", BLOB_BYTES - 2);
    let mut open = client::open(world.address, "GET", &world.blob_path(), &[("Range", &range)]).await;
    open.read_at_least(1000).await;
    world.serving().kill();
    let reply = open.finish().await;
    assert!(reply.whole && reply.status == 206);
    assert!(reply.body == world.blob[..BLOB_BYTES - 1]);
}

#[tokio::test]
async fn complete_images_are_pulled_if_all_nodes_are_down() {
    let mut world = World::start(3, Link::MutualTls).await;
    world.nodes.iter_mut().for_each(|node| node.kill());
    let wanted = image("team/app")
        .platform("linux/amd64")
        .random_layer(200_000, 1)
        .platform("linux/arm64/v8");
    let wanted = wanted.random_layer(100_000, 2).attested().build();
    world.source.push(&wanted);
    let proxy = format!("http://{}", world.address);
    let by_path = Pull::new(&proxy, &format!("{HOST}/team/app"), "latest");
    let by_ns = Pull::new(&proxy, "team/app", wanted.root()).ns(HOST);
    for pull in [by_path, by_ns] {
        let pulled = pull.run().await.unwrap();
        assert_eq!(pulled.root.as_ref(), Some(wanted.root()));
        assert_eq!(pulled.blobs.len(), wanted.blobs().len());
    }
}

#[tokio::test]
async fn rest_of_a_body_is_requested_if_the_source_breaks_off() {
    let world = World::start(0, Link::Plain).await;
    for fault in [
        Fault::Truncate { after_bytes: 1_000_000 },
        Fault::Reset(Stage::Body { after_bytes: 1_000_000 }),
    ] {
        let fault = world.source.fault(On::blobs().times(2), fault);
        let reply = world.get(&world.blob_path()).await;
        world.assert_whole_blob(&reply);
        assert_eq!(fault.hits(), 2);
        fault.lift();
    }
}

#[tokio::test]
async fn wrong_length_from_the_source_never_ends_cleanly() {
    for delta in [-1, 1, -1000] {
        let world = World::start(0, Link::Plain).await;
        world.source.fault(On::blobs(), Fault::LieLength { delta });
        let reply = world.get(&world.blob_path()).await;
        assert!(
            reply.status != 200 || !reply.whole,
            "{delta}: {} bytes",
            reply.body.len()
        );
    }
}
