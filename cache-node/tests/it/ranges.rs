//! Large layers in parallel ranges, and the limits for a source registry, over HTTP.

use std::time::Duration;

use proto::access::Role;
use proto::v1::ImagePhase;
use testkit::{FakeRegistry, Fault, Image, On, Route, eventually, image};
use tokio::time::Instant;

use crate::support::{Node, SOON, private};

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

fn has_range(metrics: &str, outcome: &str) -> bool {
    let series = format!("kube_image_keeper_node_range_requests_total{{outcome=\"{outcome}\"}} ");
    let count = metrics.lines().find_map(|line| line.strip_prefix(&series));
    count.is_some_and(|count| count != "0")
}

/// Caches an image whose source is slow until a range has had this outcome.
async fn cache_after_range(node: &Node, source: &FakeRegistry, image: &Image, outcome: &str) {
    source.limit_rate(Some(1_000_000));
    let is_counted = || async { has_range(&node.admin("/metrics").await, outcome).then_some(()) };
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

#[tokio::test(flavor = "multi_thread")]
async fn progress_counts_the_ranges_beyond_a_gap() {
    let (source, node) = start_with_signed_links().await;
    let image = push_large(&source);
    let digest = image.largest_blob().0;
    source.limit_rate(Some(1_000_000));
    let is_ahead = || async {
        let download = &node.report("/running-pulls").await["downloads"][digest.as_str()];
        let (ready, ahead) = (download["ready_bytes"].as_u64()?, download["ahead_bytes"].as_u64()?);
        (ahead > 0).then_some(ready + ahead)
    };
    let watch = async {
        let arrived = eventually(SOON, "bytes beyond a gap", is_ahead).await;
        assert!(arrived <= source.bytes_sent(digest));
        source.limit_rate(None);
    };
    tokio::join!(node.cache(&image), watch);
}

#[tokio::test(flavor = "multi_thread")]
async fn private_layer_comes_in_ranges_with_the_login_of_its_grant() {
    let source = private::private_source().await;
    let image = image("team/secret").tag("1").random_layer(24_000_000, 1).build();
    source.push(&image);
    source.limit_rate(Some(1_000_000));
    let cluster = private::Cluster::of(1, &source).await;
    let mut controller = cluster.control(0, Role::Controller).await;
    private::grant(&mut controller).await.unwrap();

    private::desire(&mut controller).await;

    eventually(SOON, "a range", || async {
        let metrics = crate::support::get(&cluster.nodes[0].admin, "/metrics").await;
        has_range(&metrics, "complete").then_some(())
    })
    .await;
    source.limit_rate(None);
    private::watch_until(&mut controller, Vec::new(), |image| image.phase() == ImagePhase::Ready).await;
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

#[tokio::test(flavor = "multi_thread")]
async fn throttled_source_leaves_most_background_fills_to_other_sources() {
    let source = FakeRegistry::start().await;
    let layers = (0..40).fold(image("team/many"), |image, seed| image.random_layer(200_000, seed));
    let image = layers.build();
    source.push(&image);
    let rule = format!(
        "upstream.hosts.\"limited.test\" = {{ url = {:?}, background_bytes_per_second = 100000 }}",
        source.url()
    );
    let node = Node::start(&source, &rule).await;
    let pull = testkit::Pull::new(&node.url, "limited.test/team/many", image.tag());
    pull.within(SOON).manifest().await.unwrap();

    let n_fills = async || node.report("/status").await["fills"].as_array().unwrap().len();
    eventually(SOON, "the first fills", || async {
        (n_fills().await > 8).then_some(())
    })
    .await;
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert!(n_fills().await <= 16);
}
