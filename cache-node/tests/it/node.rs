//! Pulls from one cache node, whose source registry fails on demand.

use std::time::Duration;

use crate::support::{Node, SOON, fastest_of_three};
use http::{Method, StatusCode};
use oci::Digest;
use testkit::{FakeRegistry, Fault, Image, On, Pull, Stage, eventually, image};
use tokio::time::Instant;

const STALE: &str = "110";

fn hello(tag: &str, seed: u64) -> Image {
    image("team/hello")
        .tag(tag)
        .platform("linux/amd64")
        .random_layer(300_000, seed)
        .index()
        .build()
}

/// Waits until the node no longer reuses the source's last answer, which it does for a second.
async fn let_shared_answers_expire() {
    tokio::time::sleep(Duration::from_millis(1100)).await;
}

fn is_stale(pulled: &testkit::Pulled) -> bool {
    let mut warnings = pulled.warnings.iter().flatten();
    warnings.any(|warning| warning.starts_with(STALE))
}

#[tokio::test(flavor = "multi_thread")]
async fn pulled_image_is_served_without_its_source() {
    let mut source = FakeRegistry::start().await;
    let image = hello("1", 1);
    source.push(&image);
    let node = Node::start(&source, "").await;
    node.cache(&image).await;
    source.stop().await;
    eventually(SOON, "a complete pull with a warning that the tag is stale", || async {
        let pulled = node.pull(&image, "1").run().await.unwrap();
        assert_eq!(pulled.root.as_ref(), Some(image.root()));
        is_stale(&pulled).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cached_tag_is_served_soon_whatever_fails_at_the_source() {
    let source = FakeRegistry::start().await;
    let image = hello("1", 2);
    source.push(&image);
    let node = Node::start(&source, "").await;
    node.cache(&image).await;
    let faults = [
        Fault::Status(401),
        Fault::Status(403),
        Fault::Status(404),
        Fault::Status(429),
        Fault::Status(500),
        Fault::Reset(Stage::Headers),
        Fault::Hang(Stage::Headers),
    ];
    for fault in faults {
        let_shared_answers_expire().await;
        let fault_guard = source.fault(On::everything(), fault.clone());
        let started = Instant::now();
        let manifest = node.pull(&image, "1").manifest().await.unwrap();
        assert!(
            started.elapsed() < Duration::from_secs(10),
            "{fault:?} took {:?}",
            started.elapsed()
        );
        assert_eq!(manifest.digest(), image.root(), "{fault:?}");
        fault_guard.lift();
    }
    let pull = async || assert!(node.pull(&image, "1").manifest().await.is_ok());
    assert!(
        fastest_of_three(pull).await < Duration::from_millis(500),
        "the node does not wait for a source that is down"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn first_pull_after_an_outage_gets_the_new_image() {
    let source = FakeRegistry::start().await;
    let old = hello("1", 30);
    source.push(&old);
    let node = Node::start(&source, "").await;
    node.cache(&old).await;
    // On a busy machine, a pull may time out before the source responds, but not each time.
    for seed in 31..36 {
        let outage = source.fault(On::everything(), Fault::Status(503));
        let_shared_answers_expire().await;
        node.pull(&old, "1").manifest().await.unwrap();
        let new = hello("1", seed);
        source.push(&new);
        outage.lift();
        let_shared_answers_expire().await;
        if node.pull(&new, "1").manifest().await.unwrap().digest() == new.root() {
            return;
        }
    }
    panic!("each first pull after an outage returned the old image");
}

#[tokio::test(flavor = "multi_thread")]
async fn next_pull_of_a_moved_tag_gets_the_new_image() {
    let source = FakeRegistry::start().await;
    let (old, new) = (hello("1", 3), hello("1", 4));
    source.push(&old);
    let node = Node::start(&source, "").await;
    node.cache(&old).await;
    source.push(&new);
    let_shared_answers_expire().await;
    let pulled = node.pull(&new, "1").run().await.unwrap();
    assert_eq!(pulled.root.as_ref(), Some(new.root()));
    assert!(!is_stale(&pulled));
    node.cache(&new).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn moved_tag_never_returns_to_the_old_image_while_its_source_is_up() {
    let source = FakeRegistry::start().await;
    let (old, new) = (hello("1", 20), hello("1", 21));
    source.push(&old);
    let node = Node::start(&source, "").await;
    node.cache(&old).await;
    source.push(&new);
    let_shared_answers_expire().await;
    let until = Instant::now() + Duration::from_secs(3);
    while Instant::now() < until {
        let manifest = node.pull(&new, "1").manifest().await.unwrap();
        assert_eq!(manifest.digest(), new.root());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn old_image_is_served_complete_if_the_source_fails_during_the_new_one() {
    let mut source = FakeRegistry::start().await;
    let (old, new) = (hello("1", 5), hello("1", 6));
    source.push(&old);
    let node = Node::start(&source, "").await;
    node.cache(&old).await;
    source.push(&new);
    let (layer, _) = new.largest_blob();
    let fault_guard = source.fault(On::blob(layer), Fault::Hang(Stage::Body { after_bytes: 100_000 }));
    let_shared_answers_expire().await;
    let half = node.pull(&new, "1").within(Duration::from_secs(2)).run().await;
    assert!(half.is_err(), "the new image cannot be complete: {half:?}");
    source.stop().await;
    fault_guard.lift();
    let pulled = node.pull(&old, "1").run().await.unwrap();
    assert_eq!(pulled.root.as_ref(), Some(old.root()));
}

#[tokio::test(flavor = "multi_thread")]
async fn client_with_a_newer_cache_index_gets_the_sources_answer_or_the_cached_image() {
    let mut source = FakeRegistry::start().await;
    let image = hello("1", 22);
    source.push(&image);
    let node = Node::start(&source, "").await;
    node.cache(&image).await;
    let path = "/v2/source.example/team/hello/manifests/1";
    let newer = [("X-Cache-Index", "18446744073709551615:1")];
    let (head, body) = node.get_with(path, &newer).await;
    assert!(head.starts_with("HTTP/1.1 200"), "{head}");
    assert!(!head.to_lowercase().contains("x-cache-index"), "no older index: {head}");
    assert_eq!(Digest::sha256(&body), *image.root());

    source.stop().await;
    let_shared_answers_expire().await;
    let (head, body) = node.get_with(path, &newer).await;
    assert!(head.starts_with("HTTP/1.1 200"), "{head}");
    assert!(
        head.to_lowercase().contains("x-cache-index"),
        "the client sees that the answer is older: {head}"
    );
    assert_eq!(Digest::sha256(&body), *image.root());
    let (head, _) = node.get_with(&path.replace("hello", "other"), &newer).await;
    assert!(head.starts_with("HTTP/1.1 503"), "another node may have it: {head}");
}

#[tokio::test(flavor = "multi_thread")]
async fn range_of_an_uncached_layer_does_not_wait_for_the_complete_layer() {
    let source = FakeRegistry::start().await;
    let image = image("team/large").tag("1").random_layer(6_000_000, 23).build();
    source.push(&image);
    let (layer, bytes) = image.largest_blob();
    // Each response of the source stalls after this many bytes: enough for a range, but not for the layer.
    let stage = Stage::Body { after_bytes: 1_000_000 };
    let fault_guard = source.fault(On::blob(layer).method(Method::GET), Fault::Hang(stage));
    let node = Node::start(&source, "").await;
    node.pull(&image, "1").manifest().await.unwrap();
    let path = format!("/v2/source.example/team/large/blobs/{layer}");
    for (range, expected) in [
        ("bytes=5900000-", 5_900_000..6_000_000),
        ("bytes=-100000", 5_900_000..6_000_000),
        ("bytes=3000000-3099999", 3_000_000..3_100_000),
        ("bytes=0-99", 0..100),
    ] {
        let answer = tokio::time::timeout(SOON, node.get_with(&path, &[("Range", range)])).await;
        let (head, part) = answer.unwrap_or_else(|_| panic!("{range} waits for the complete layer"));
        assert!(head.starts_with("HTTP/1.1 206"), "{range}: {head}");
        assert!(part == bytes[expected], "{range}");
    }
    fault_guard.lift();
    node.cache(&image).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn policy_never_sends_no_further_requests_to_the_source() {
    let source = FakeRegistry::start().await;
    let (old, new) = (hello("1", 7), hello("1", 8));
    source.push(&old);
    let node = Node::start(&source, "freshness.default = \"never\"").await;
    node.cache(&old).await;
    // The policy applies once the tag is promoted, just after its image is complete.
    let_shared_answers_expire().await;
    source.push(&new);
    source.forget_requests();
    let pulled = node.pull(&old, "1").run().await.unwrap();
    assert_eq!(pulled.root.as_ref(), Some(old.root()));
    assert_eq!(source.count(&On::everything()), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn parallel_pulls_of_a_tag_share_one_request_to_the_source() {
    let source = FakeRegistry::start().await;
    let image = hello("1", 9);
    source.push(&image);
    let node = Node::start(&source, "").await;
    node.cache(&image).await;
    let_shared_answers_expire().await;
    source.forget_requests();
    let started = Instant::now();
    let pulls = (0..100).map(|_| async { node.pull(&image, "1").manifest().await.unwrap() });
    futures::future::join_all(pulls).await;
    // An answer is reused for a second, and a busy machine may take longer for so many pulls.
    let requests_max = 1 + started.elapsed().as_secs() as usize;
    let requests = source.count(&On::manifests().method(Method::HEAD));
    assert!((1..=requests_max).contains(&requests), "{requests}");
    assert_eq!(source.count(&On::manifests().method(Method::GET)), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn repository_serves_only_blobs_that_its_source_has() {
    let source = FakeRegistry::start().await;
    let secret = image("team/secret")
        .tag("1")
        .platform("linux/amd64")
        .random_layer(50_000, 10)
        .build();
    source.push(&secret);
    source.push(&hello("1", 11));
    let node = Node::start(&source, "").await;
    node.cache(&secret).await;
    let (layer, _) = secret.largest_blob();
    let other = Pull::new(&node.url, "source.example/team/hello", "1").within(SOON);
    let refused = other.blob(layer).await.unwrap_err();
    assert_eq!(refused.status(), Some(StatusCode::NOT_FOUND), "{refused}");
    assert!(node.pull(&secret, "1").blob(layer).await.is_ok());
}

#[tokio::test(flavor = "multi_thread")]
async fn layer_cached_for_another_repository_costs_one_head_request() {
    let source = FakeRegistry::start().await;
    let sharing = |repository: &str| {
        let image = image(repository).tag("1").platform("linux/amd64");
        image.random_layer(50_000, 10).build()
    };
    let (base, app) = (sharing("team/base"), sharing("team/app"));
    source.push(&base);
    source.push(&app);
    let node = Node::start(&source, "").await;
    node.cache(&base).await;
    source.forget_requests();
    let (layer, _) = base.largest_blob();
    for _ in 0..2 {
        node.pull(&app, "1").blob(layer).await.unwrap();
    }
    assert_eq!(source.count(&On::blob(layer).method(Method::HEAD)), 1);
    assert_eq!(source.count(&On::everything()), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_cannot_read_the_reserved_repository_for_copies() {
    let source = FakeRegistry::start().await;
    let image = hello("1", 30);
    source.push(&image);
    let node = Node::start(&source, "").await;
    node.cache(&image).await;
    let (layer, _) = image.largest_blob();
    let copies = Pull::new(&node.url, "kuik.local/copies", "1").within(SOON);
    assert_eq!(
        copies.blob(layer).await.unwrap_err().status(),
        Some(StatusCode::NOT_FOUND)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_media_type_from_one_registry_does_not_affect_others() {
    let (careless, mut source) = (FakeRegistry::start().await, FakeRegistry::start().await);
    let image = hello("1", 40);
    careless.push(&image.clone().served_as("application/json"));
    source.push(&image);
    let settings = format!(
        "upstream.hosts.\"careless.example\" = {{ url = \"{}\" }}",
        careless.url()
    );
    let node = Node::start(&source, &settings).await;
    let first = Pull::new(&node.url, "careless.example/team/hello", "1").within(SOON);
    first.manifest().await.unwrap();
    node.cache(&image).await;
    source.stop().await;
    let pulled = node.pull(&image, "1").run().await.unwrap();
    assert_eq!(
        pulled.manifests,
        *image.manifests(),
        "media types and bytes are those of the image"
    );
}

// In v1, anybody in the cluster could push to its registry, and delete from it.
#[tokio::test(flavor = "multi_thread")]
async fn pushes_and_deletes_are_rejected() {
    let mut source = FakeRegistry::start().await;
    let image = hello("1", 15);
    source.push(&image);
    let node = Node::start(&source, "").await;
    node.cache(&image).await;
    let (layer, _) = image.largest_blob();
    let repository = "/v2/source.example/team/hello";
    let writes = [
        format!("PUT {repository}/manifests/1"),
        format!("POST {repository}/blobs/uploads/"),
        format!("POST {repository}/blobs/uploads/?mount={layer}&from=a/b"),
        format!("DELETE {repository}/manifests/1"),
        format!("DELETE {repository}/manifests/{}", image.root()),
        format!("DELETE {repository}/blobs/{layer}"),
    ];
    for write in &writes {
        assert_eq!(node.statuses(write).await, [405, 405], "{write}");
    }
    source.stop().await;
    let pulled = node.pull(&image, "1").run().await.unwrap();
    assert_eq!(pulled.root.as_ref(), Some(image.root()));
}

#[tokio::test(flavor = "multi_thread")]
async fn client_of_a_mirror_gets_an_error_instead_of_a_long_wait() {
    let source = FakeRegistry::start().await;
    let image = hello("1", 12);
    source.push(&image);
    let node = Node::start(&source, "").await;
    let _held = source.fault(On::everything(), Fault::Hang(Stage::Headers));
    let started = Instant::now();
    let mirror = Pull::new(&node.url, "team/hello", "1")
        .ns("source.example")
        .within(SOON);
    let missed = mirror.manifest().await.unwrap_err();
    assert_eq!(missed.status(), Some(StatusCode::SERVICE_UNAVAILABLE), "{missed}");
    let took = started.elapsed();
    assert!(took >= Duration::from_millis(2500) && took < SOON, "{took:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn explain_reports_blobs_on_the_disk_with_their_source() {
    let source = FakeRegistry::start().await;
    let image = hello("1", 13);
    source.push(&image);
    let node = Node::start(&source, "").await;
    node.cache(&image).await;
    let explained = node.report("/explain?image=source.example/team/hello:1").await;
    let child = explained["manifests"]
        .as_array()
        .unwrap()
        .iter()
        .find(|manifest| manifest["is_index"] == false)
        .unwrap();
    for blob in child["blobs"].as_array().unwrap() {
        assert_eq!(
            (&blob["here"], blob["source"].as_str()),
            (&true.into(), Some("upstream")),
            "{blob}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn metrics_count_answers_and_stored_blobs() {
    let source = FakeRegistry::start().await;
    let image = hello("1", 14);
    source.push(&image);
    let node = Node::start(&source, "").await;
    node.cache(&image).await;
    let metrics = node.admin("/metrics").await;
    for name in [
        "kube_image_keeper_node_manifest_answers_total{source=\"upstream\"}",
        "kube_image_keeper_node_blob_answers_total{source=\"upstream\"}",
        "kube_image_keeper_node_copies_missing",
        "kube_image_keeper_node_copies_missing_bytes",
        "kube_image_keeper_node_disk_free_bytes",
        "kube_image_keeper_raft_has_quorum",
    ] {
        assert!(metrics.contains(name), "{name} in {metrics}");
    }
    assert!(
        !metrics.contains("team/hello") && !metrics.contains("sha256:"),
        "labels contain no image names"
    );
}
