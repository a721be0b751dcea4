//! Pulls and fills when the source has a rate limit.

use std::time::Duration;

use crate::support::private::{Cluster, watch_until};
use crate::support::{Node, SOON};
use http::Method;
use meta::placement;
use node_client::NodeCall;
use oci::{ManifestReference, Repository};
use proto::access::Role;
use proto::node_http::Hops;
use proto::v1 as pb;
use proto::v1::ImagePhase;
use testkit::{FakeRegistry, Fault, Image, Limits, On, eventually, image};

fn hello() -> Image {
    image("team/hello").tag("1").random_layer(300_000, 1).build()
}

/// Returns the headers of Docker Hub when only one request is left.
pub(crate) fn one_request_left() -> Fault {
    let headers = [("ratelimit-limit", "100;w=21600"), ("ratelimit-remaining", "1;w=21600")];
    Fault::SetHeaders(headers.map(|(name, value)| (name, value.to_owned())).to_vec())
}

#[tokio::test(flavor = "multi_thread")]
async fn pull_waits_for_a_rate_limit_only_if_nothing_is_cached() {
    let (source, image) = (FakeRegistry::start().await, hello());
    source.push(&image);
    let node = Node::start(&source, "").await;
    source.fault(On::manifests().times(2), Fault::Status(429));
    source.fault(On::blobs().times(1), Fault::Status(429));
    node.cache(&image).await;

    // The node reuses the source's answer for a second.
    tokio::time::sleep(Duration::from_millis(1100)).await;
    let limited = source.fault(On::everything(), Fault::Status(429));
    node.pull(&image, image.tag()).run().await.unwrap();
    assert_eq!(limited.hits(), 1, "the cached image is served after the first 429");
}

#[tokio::test(flavor = "multi_thread")]
async fn image_completes_with_one_request_left_in_the_rate_limit() {
    let (source, image) = (FakeRegistry::start().await, hello());
    source.push(&image);
    source.fault(On::manifests(), one_request_left());
    let node = Node::start(&source, "").await;
    node.pull(&image, image.tag()).manifest().await.unwrap();
    node.completes(&image).await;
}

/// Builds an image whose name is owned by the first of `nodes`, and whose digest is owned by the second.
fn image_owned_by(repository: &str, name: impl Fn(&Image) -> String, nodes: [u32; 2]) -> Image {
    let owner = |key: &str| placement::rank([0, 1], key.as_bytes())[0];
    let images = (0..).map(|seed| {
        image(repository)
            .tag(&seed.to_string())
            .random_layer(1000, seed)
            .build()
    });
    let mut matches = images.filter(|image| [owner(&name(image)), owner(image.root().as_str())] == nodes);
    matches.next().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn last_requests_are_reserved_for_pulls_on_all_nodes() {
    let source = FakeRegistry::start().await;
    let pulled = image_owned_by(
        "team/pulled",
        |image| format!("source.example/team/pulled:{}", image.tag()),
        [1, 1],
    );
    let by_digest = |image: &Image| format!("source.example/team/desired@{}", image.root());
    let desired = image_owned_by("team/desired", by_digest, [0, 1]);
    source.push(&pulled);
    source.push(&desired);
    source.fault(On::manifests(), one_request_left());
    let cluster = Cluster::of(2, &source).await;
    let proxy = cluster.proxy("worker-1");
    let pull = async |node, image: &Image, reference| {
        let repository = Repository::new("source.example".parse().unwrap(), image.repository().clone());
        let call = NodeCall {
            hop: Hops::Proxy,
            cache_index: None,
        };
        let url = cluster.url(node);
        proxy.manifest(&url, Method::GET, &repository, &reference, &call).await
    };
    // Now node 1 knows the remaining number of requests, and node 0 does not.
    pull(1, &pulled, ManifestReference::Tag(pulled.tag().clone()))
        .await
        .unwrap();

    let mut controller = cluster.control(0, Role::Controller).await;
    let request = pb::ChangeDesiredRequest {
        put: vec![pb::DesiredImage {
            reference: by_digest(&desired),
            retain: true,
        }],
        replace: true,
        last: true,
        platforms: vec!["linux/amd64".into()],
        ..pb::ChangeDesiredRequest::default()
    };
    controller.change_desired(request).await.unwrap();
    let is_refused = |state: &pb::ImageState| {
        let is_filled = matches!(state.phase(), ImagePhase::Complete | ImagePhase::Ready);
        assert!(!is_filled, "the fill used one of the last requests");
        state.phase() == ImagePhase::Failed && state.error.contains("reserved for pulls")
    };
    watch_until(&mut controller, Vec::new(), is_refused).await;
    let requests = On::manifests().repository("team/desired").method(Method::GET);
    assert_eq!(source.count(&requests), 0);

    pull(0, &desired, ManifestReference::Digest(desired.root().clone()))
        .await
        .unwrap();
    assert_eq!(source.count(&requests), 1, "a client's pull may use it");
}

#[tokio::test(flavor = "multi_thread")]
async fn regular_check_renews_the_last_pull_unless_the_source_counts_pulls() {
    let (source, image) = (FakeRegistry::start().await, hello());
    source.push(&image);
    let node = Node::start(&source, "freshness.check_interval = '1s'").await;
    node.cache(&image).await;
    let count = |method| source.count(&On::manifests().method(method));
    // The pulls of the next half minute are not recorded, and must still count for more than two intervals.
    eventually(SOON, "four downloads of the manifest", || async {
        node.ask("HEAD /v2/source.example/team/hello/manifests/1").await;
        (count(Method::GET) > 4).then_some(())
    })
    .await;

    source.set_limits(quota(100));
    let n_checks = source.count(&On::blobs());
    eventually(SOON, "three more checks", || async {
        node.ask("HEAD /v2/source.example/team/hello/manifests/1").await;
        (source.count(&On::blobs()) >= n_checks + 6).then_some(())
    })
    .await;
    assert!(source.n_pulls() <= 1, "only a check that was under way may download it");
}

fn quota(n_pulls: usize) -> Limits {
    Limits {
        pulls: Some(n_pulls),
        ..Limits::default()
    }
}

fn numbered(number: u64) -> Image {
    image(&format!("team/app{number}"))
        .tag("1")
        .random_layer(1000, number)
        .build()
}

#[tokio::test(flavor = "multi_thread")]
async fn head_requests_leave_the_reserve_to_pulls_which_are_then_cached() {
    let source = FakeRegistry::start().await;
    let images: Vec<Image> = (0..8).map(numbered).collect();
    images.iter().for_each(|image| source.push(image));
    source.set_limits(quota(6));
    let node = Node::start(&source, "").await;
    let head = async |image: &Image| {
        let answer = node
            .ask(&format!("HEAD /v2/source.example/{}/manifests/1", image.repository()))
            .await;
        assert!(
            answer.starts_with("HTTP/1.1 200 ") && answer.contains(image.root().as_str()),
            "{answer}"
        );
    };
    for image in &images {
        head(image).await;
    }
    assert_eq!(source.n_pulls(), 3);
    let warnings = node.report("/status").await["warnings"].to_string();
    assert!(
        warnings.contains("source.example allows only a few more pulls"),
        "{warnings}"
    );

    // As containerd pulls: the tag appears only in the `HEAD` request.
    let last = &images[7];
    head(last).await;
    node.pull(last, last.root()).run().await.unwrap();
    node.completes(last).await;
    assert_eq!(source.n_pulls(), 4);
}
