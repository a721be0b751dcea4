//! The hits, misses and saved bytes that cache nodes report, summed over the cluster.

use futures::future::join_all;
use proto::traffic::{OTHER_REGISTRIES, RateLimit, Traffic, TrafficReport};
use testkit::{FakeRegistry, Fault, Image, On, Pull, eventually, free_port, image};

use crate::leaving::cluster::Cluster;
use crate::support::{Node, SOON};

const LAYER_BYTES: u64 = 500_000;

fn app(seed: u64) -> Image {
    let image = image("team/app").tag(&seed.to_string());
    image.random_layer(LAYER_BYTES as usize, seed).index().build()
}

fn sum(report: &TrafficReport, registry: &str) -> Traffic {
    let mut sum = Traffic::default();
    let steps = report.steps.iter().filter(|step| step.registry == registry);
    steps.for_each(|step| sum += step.traffic);
    sum
}

/// Returns the traffic of all nodes, once they have counted `n_requests`.
async fn total(cluster: &Cluster, n_requests: u64) -> Traffic {
    eventually(SOON, "the requests are counted", || async {
        let mut total = Traffic::default();
        for node in &cluster.nodes {
            let answer = node.get("/traffic?period=1h").await?;
            let report = serde_json::from_str(answer.split_once("\r\n\r\n")?.1).ok()?;
            total += sum(&report, "source.example");
        }
        (total.hits + total.misses >= n_requests).then_some(total)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: 5 s"]
async fn each_download_is_one_miss_whichever_nodes_are_asked() {
    let (source, first, second) = (FakeRegistry::start().await, app(1), app(2));
    source.push(&first);
    source.push(&second);
    let settings = format!(r#"upstream.hosts."source.example" = {{ url = "{}" }}"#, source.url());
    let mut cluster = Cluster::start_with(3, &settings).await;
    let manifests = first.manifests().values().map(|manifest| manifest.bytes());
    let image_bytes: u64 = manifests
        .chain(first.blobs().values())
        .map(|bytes| bytes.len() as u64)
        .sum();
    // A pull begins with `HEAD` for the tag.
    let n_requests = 1 + (first.manifests().len() + first.blobs().len()) as u64;

    cluster.nodes[0].pull(&first).await;
    let first_pull = total(&cluster, n_requests).await;
    // The `GET` for the manifest may be counted before the `HEAD`, which then is a hit.
    let hits = first_pull.hits.min(1);
    let mut expected = Traffic {
        hits,
        misses: n_requests - hits,
        served_bytes: image_bytes,
        ..Traffic::default()
    };
    assert_eq!(first_pull, expected, "a first pull saves nothing");

    eventually(SOON, "the image is replicated", || async {
        for node in &cluster.nodes {
            let copies = node.status().await?.copies;
            (copies.expected == first.blobs().len() as u64 && copies.missing == 0).then_some(())?;
        }
        Some(())
    })
    .await;
    for node in &cluster.nodes {
        node.pull(&first).await;
    }
    expected.hits += 3 * n_requests;
    expected.served_bytes += 3 * image_bytes;
    expected.saved_bytes += 3 * image_bytes;
    assert_eq!(total(&cluster, 4 * n_requests).await, expected, "later pulls save all");

    let (cold, _) = second.largest_blob();
    let pulls = (0..10).map(|client| Pull::new(cluster.nodes[client % 3].url(), "source.example/team/app", "2"));
    let pulls: Vec<Pull> = pulls.collect();
    let blobs = join_all(pulls.iter().map(|pull| pull.blob(cold))).await;
    assert!(blobs.iter().all(Result::is_ok));
    expected += Traffic {
        hits: 9,
        misses: 1,
        served_bytes: 10 * LAYER_BYTES,
        saved_bytes: 9 * LAYER_BYTES,
        ..Traffic::default()
    };
    assert_eq!(total(&cluster, 4 * n_requests + 10).await, expected, "ten at once");

    cluster.terminate(&[1]);
    cluster.wait_stopped(1).await;
    cluster.start_again(1);
    assert_eq!(total(&cluster, 0).await, expected, "the history survives a restart");
}

#[tokio::test(flavor = "multi_thread")]
async fn ranges_failures_and_rate_limits_are_reported_and_unknown_hosts_are_not() {
    let (source, image) = (FakeRegistry::start().await, app(1));
    source.push(&image);
    let limit = [("ratelimit-limit", "100;w=600"), ("ratelimit-remaining", "70;w=600")];
    let limit = limit.map(|(name, value)| (name, value.to_owned())).to_vec();
    source.fault(On::manifests(), Fault::SetHeaders(limit));
    let gone = format!(r#"upstream.hosts."gone.test".url = "http://127.0.0.1:{}""#, free_port());
    let node = Node::start(&source, &gone).await;
    node.cache(&image).await;
    let report = async || serde_json::from_value::<TrafficReport>(node.report("/traffic").await).unwrap();
    let mut expected = sum(&report().await, "source.example");

    let layer = format!("/v2/source.example/team/app/blobs/{}", image.largest_blob().0);
    node.get_with(&layer, &[("range", "bytes=10-109")]).await;
    node.ask(&format!("HEAD {layer}")).await;
    node.get_with(&layer, &[("x-kuik-urgency", "resumed")]).await;
    node.ask("GET /v2/source.example/team/app/manifests/missing").await;
    node.ask("GET /v2/gone.test/app/manifests/1").await;
    node.ask(&format!("GET /v2/gone.test/app/manifests/{}", image.root()))
        .await;

    let report = report().await;
    expected += Traffic {
        hits: 2,
        served_bytes: 100,
        saved_bytes: 100,
        ..Traffic::default()
    };
    assert_eq!(sum(&report, "source.example"), expected);
    let other = sum(&report, OTHER_REGISTRIES);
    assert!(other.failed >= 1 && other.failed + other.hits == 2, "{other:?}");
    let limit = RateLimit {
        registry: "source.example".into(),
        limit: Some(100),
        remaining: Some(70),
        blocked_for_ms: None,
    };
    assert_eq!(report.rate_limits, [limit]);
    let metrics = node.admin("/metrics").await;
    let saved = r#"kube_image_keeper_node_traffic_saved_bytes_total{registry="source.example"} 100"#;
    assert!(metrics.contains(saved) && !metrics.contains("gone.test"), "{metrics}");
    assert!(
        node.admin("/traffic?period=2h")
            .await
            .contains("must be 5m, 1h, 24h or 7d")
    );
}
