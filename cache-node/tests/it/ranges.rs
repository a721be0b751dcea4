//! Large layers in parallel ranges, and the limits for a source registry, over HTTP.

use std::time::Duration;

use testkit::{FakeRegistry, Fault, Image, On, Route, eventually, image};
use tokio::time::Instant;

use crate::support::{Node, SOON};

async fn start_with_signed_links() -> (FakeRegistry, Node) {
    let source = FakeRegistry::builder().redirect_blobs().start().await.unwrap();
    let rule = format!(
        "upstream.hosts.\"cdn.test\".url = \"http://{}\"",
        source.content_address().unwrap()
    );
    let node = Node::start(&source, &rule).await;
    (source, node)
}

fn push_large(source: &FakeRegistry) -> Image {
    let image = image("team/model").random_layer(24_000_000, 1).build();
    source.push(&image);
    image
}

/// Caches an image whose source is slow until a range has had this outcome.
async fn cache_after_range(node: &Node, source: &FakeRegistry, image: &Image, outcome: &str) {
    source.limit_rate(Some(1_000_000));
    let series = format!("kube_image_keeper_node_range_requests_total{{outcome=\"{outcome}\"}} ");
    let is_counted = || async {
        let metrics = node.admin("/metrics").await;
        (metrics.lines().find_map(|line| line.strip_prefix(&series))? != "0").then_some(())
    };
    let speed_up = async {
        eventually(SOON, "a range", is_counted).await;
        source.limit_rate(None);
    };
    tokio::join!(node.cache(image), speed_up);
}

#[tokio::test(flavor = "multi_thread")]
async fn large_layer_comes_in_ranges_through_signed_links() {
    let (source, node) = start_with_signed_links().await;
    let image = push_large(&source);
    cache_after_range(&node, &source, &image, "complete").await;
    let digest = image.largest_blob().0.clone();
    assert!(source.count(&On::route(Route::Content(digest)).ranges()) > 0);
}

async fn assert_one_connection_after(refusal: Fault) {
    let (source, node) = start_with_signed_links().await;
    let image = push_large(&source);
    let link = On::route(Route::Content(image.largest_blob().0.clone()));
    let refusal = source.fault(link.clone().ranges(), refusal);
    cache_after_range(&node, &source, &image, "refused").await;
    assert_eq!((refusal.hits(), source.count(&link)), (1, 2));
}

#[tokio::test(flavor = "multi_thread")]
async fn source_that_ignores_ranges_gets_one_connection() {
    assert_one_connection_after(Fault::IgnoreRange).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn source_that_answers_429_gets_one_connection() {
    assert_one_connection_after(Fault::Status(429)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn source_whose_links_expire_gets_one_connection() {
    assert_one_connection_after(Fault::Status(403)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn limits_of_a_source_slow_a_download_only_until_a_client_waits_for_it() {
    let source = FakeRegistry::start().await;
    let image = push_large(&source);
    let limits = "connections_max = 1, background_bytes_per_second = 100000";
    let rule = format!(
        "upstream.hosts.\"limited.test\" = {{ url = {:?}, {limits} }}",
        source.url()
    );
    let (node, began_at) = (Node::start(&source, &rule).await, Instant::now());
    let pull = || testkit::Pull::new(&node.url, "limited.test/team/model", image.tag()).within(SOON);

    pull().manifest().await.unwrap();
    tokio::time::sleep(Duration::from_secs(3)).await;

    let status = node.report("/status").await;
    let fills = status["fills"].as_array().unwrap().iter();
    let done_bytes: u64 = fills.map(|fill| fill["bytes_done"].as_u64().unwrap()).sum();
    assert!(
        (1..500_000 + 100_000 * began_at.elapsed().as_secs()).contains(&done_bytes),
        "{status}"
    );
    source.limit_rate(Some(8_000_000));
    pull().run().await.unwrap();
    assert_eq!(source.count(&On::blobs().ranges()), 0);
}
