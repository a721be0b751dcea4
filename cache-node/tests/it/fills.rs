//! Limits and timeouts of blob downloads, seen from a client and from the source.

use std::time::Duration;

use crate::support::private::Cluster;
use crate::support::{Node, SOON};
use futures::TryStreamExt;
use http::Method;
use meta::placement;
use node_client::NodeCall;
use oci::Repository;
use proto::node_http::{Hops, Source};
use testkit::{FakeRegistry, Fault, On, Stage, eventually, image};

/// Longer than the interval at which a node starts background fetches.
const ROUND: Duration = Duration::from_millis(1100);

#[tokio::test(flavor = "multi_thread")]
async fn half_of_in_flight_max_is_reserved_for_clients() {
    let source = FakeRegistry::start().await;
    let background = (0..8).fold(image("team/background"), |image, seed| {
        image.random_layer(100_000, seed)
    });
    let background = background.build();
    source.push(&background);
    let node = Node::start(&source, "fill.in_flight_max = 4").await;
    // Shorter than the smallest blob, the configuration.
    let after_bytes = 10;
    let stuck = On::blobs().repository("team/background");
    let stuck = source.fault(stuck, Fault::Hang(Stage::Body { after_bytes }));
    // The node fetches the blobs in the background, as no client requests them.
    node.pull(&background, background.tag()).manifest().await.unwrap();
    eventually(SOON, "half of the fills", async || (stuck.hits() == 2).then_some(())).await;
    for seed in 100..103 {
        tokio::time::sleep(ROUND).await;
        let requested = image("team/requested")
            .tag(&format!("t{seed}"))
            .random_layer(100_000, seed);
        let requested = requested.build();
        source.push(&requested);
        node.pull(&requested, requested.tag()).run().await.unwrap();
    }
    assert_eq!(stuck.hits(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_layer_is_awaited_until_the_fill_timeout() {
    let source = FakeRegistry::start().await;
    let image = image("team/app").random_layer(1_000_000, 1).build();
    source.push(&image);
    let (layer, _) = image.largest_blob();
    let after_bytes = 500_000;
    let pause = Fault::Pause(Stage::Body { after_bytes }, Duration::from_secs(3));
    source.fault(On::blob(layer).method(Method::GET), pause);
    let settings = "upstream.no_progress_timeout_ms = 1000\nfill.no_progress_seconds = 60";
    let node = Node::start(&source, settings).await;
    node.pull(&image, image.tag()).run().await.unwrap();
    assert_eq!(
        source.count(&On::blob(layer).method(Method::GET)),
        1,
        "the download was not restarted"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn blob_from_another_node_is_not_counted_as_fetched_from_the_source() {
    let source = FakeRegistry::start().await;
    let image = image("team/app").tag("1").random_layer(100_000, 1).build();
    source.push(&image);
    let cluster = Cluster::with_settings(2, &source, "copies = 1").await;
    let (digest, bytes) = image.largest_blob();
    let owner = placement::rank([0, 1], digest.as_str().as_bytes())[0] as usize;
    let repository = Repository::new("source.example".parse().unwrap(), image.repository().clone());
    let proxy = cluster.proxy("worker-1");
    let call = NodeCall {
        hop: Hops::Proxy,
        cache_index: None,
    };
    let get = async |node| {
        let url = cluster.url(node);
        let response = proxy.get_blob(&url, &repository, digest, 0, &call).await.unwrap();
        let chunks: Vec<bytes::Bytes> = response.blob.stream.try_collect().await.unwrap();
        assert!(chunks.concat() == *bytes);
        response.notes.source
    };
    assert_eq!(get(owner).await, Some(Source::Upstream));
    let other = 1 - owner;
    eventually(SOON, "the other node knows of the copy", async || {
        let head = proxy.head_blob(&cluster.url(other), &repository, digest, &call).await;
        (head.unwrap().1.source == Some(Source::Local)).then_some(())
    })
    .await;
    assert_eq!(get(other).await, Some(Source::Peer));
}
