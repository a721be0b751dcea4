//! The reports of a cache node about its source registries and settings.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::support::{Node, SOON};
use testkit::{FakeRegistry, Fault, Image, On, eventually, image};

/// The node reuses a source's answer for a second.
const ANSWER_EXPIRED: Duration = Duration::from_millis(1100);
const EXPLAIN: &str = "/explain?image=source.example/team/app:1";

fn app(layer: &'static str) -> Image {
    image("team/app").tag("1").layer(layer).build()
}

fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    since.as_millis().try_into().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn tag_is_checked_at_the_last_answer_of_its_source() {
    let source = FakeRegistry::start().await;
    let (old, new) = (app("old"), app("new"));
    source.push(&old);
    let node = Node::start(&source, "").await;
    node.cache(&old).await;
    tokio::time::sleep(ANSWER_EXPIRED).await;
    let pulled_at = now_ms();
    node.pull(&old, "1").manifest().await.unwrap();
    let explained = node.report(EXPLAIN).await;
    assert!(explained["checked_at_ms"].as_u64() >= Some(pulled_at), "{explained}");
    assert!(explained["source_digest"].is_null(), "{explained}");

    source.push(&new);
    source.fault(On::blobs(), Fault::Status(503));
    tokio::time::sleep(ANSWER_EXPIRED).await;
    node.pull(&new, "1").manifest().await.unwrap();
    let explained = eventually(SOON, "the new image is known", || async {
        let explained = node.report(EXPLAIN).await;
        (!explained["source_digest"].is_null()).then_some(explained)
    })
    .await;
    assert_eq!(explained["source_digest"], new.root().as_str());
    assert_eq!(explained["digest"], old.root().as_str(), "the complete image");
}

#[tokio::test(flavor = "multi_thread")]
async fn source_failure_is_reported_with_its_age() {
    let mut source = FakeRegistry::start().await;
    let node = Node::start(&source, "").await;
    source.stop().await;
    let started = now_ms();
    node.get_with("/v2/source.example/team/app/manifests/1", &[]).await;
    let status = node.report("/status").await;
    let ago = status["sources"][0]["failed_ms_ago"].as_u64();
    assert!(ago.is_some_and(|ago| ago <= now_ms() - started), "{status}");
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_files_are_reported_without_secrets() {
    let source = FakeRegistry::start().await;
    let directory = tempfile::tempdir().unwrap();
    let [credentials, ca] = ["config.json", "ca.pem"].map(|name| directory.path().join(name));
    let auths = r#"{"auths": {"quay.io/team": {"auth": "canary"}, "ghcr.io": {"username": "a", "password": "b"}}}"#;
    std::fs::write(&credentials, auths).unwrap();
    std::fs::write(&ca, "-----BEGIN CERTIFICATE-----\ncanary").unwrap();
    let settings =
        format!("upstream.credentials_file = {credentials:?}\nupstream.hosts.\"reg.test\" = {{ ca_files = [{ca:?}] }}");
    let node = Node::start(&source, &settings).await;
    let status = node.report("/status").await;
    let warnings = status["warnings"].as_array().unwrap();
    let texts: Vec<&str> = warnings.iter().filter_map(|warning| warning.as_str()).collect();
    for named in [["config.json", "quay.io/team"], ["ca.pem", "reg.test"]] {
        let is_reported = texts.iter().any(|text| named.iter().all(|name| text.contains(name)));
        assert!(is_reported, "{named:?}: {texts:?}");
    }
    assert!(!status.to_string().contains("canary"), "{status}");
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_have_every_tag_and_digest_once_with_its_replicas() {
    let source = FakeRegistry::start().await;
    let node = Node::start(&source, "").await;
    let mut expected = Vec::new();
    for (seed, repository) in (0..).zip(["team/b", "team/a", "team/c", "team/d"]) {
        let image = testkit::image(repository).tag("1").random_layer(100, seed).build();
        source.push(&image);
        let (reference, separator) = if seed < 2 {
            ("1", ':')
        } else {
            (image.root().as_str(), '@')
        };
        node.pull(&image, reference).manifest().await.unwrap();
        expected.push(format!("source.example/{repository}{separator}{reference}"));
    }
    expected.sort();
    eventually(SOON, "all images are listed", || async {
        let (mut names, mut path) = (Vec::new(), "/images?limit=1".to_owned());
        for _ in 0..expected.len() {
            let page: proto::report::ImagesReport = serde_json::from_value(node.report(&path).await).unwrap();
            let images = page.images.iter().chain(&page.by_digest);
            names.extend(
                images
                    .filter(|image| image.replicas == Some(1))
                    .map(|image| image.name()),
            );
            let Some(next) = page.next else {
                names.sort();
                return (names == expected).then_some(());
            };
            path = format!("/images?limit=1&after={next}");
        }
        None
    })
    .await;
}
