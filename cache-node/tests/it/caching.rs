//! Pulled images are cached, even with unusual sources and incomplete manifests.

use crate::support::Node;
use http::Method;
use oci::Digest;
use serde_json::Value;
use testkit::{FakeRegistry, Fault, Image, On, image};

fn hello(name: &str, seed: u64) -> Image {
    image(name).tag("1").random_layer(300_000, seed).build()
}

/// Pulls like podman and CRI-O: the manifest by tag, then the blobs.
async fn pull(node: &Node, image: &Image) {
    let manifest = node.pull(image, image.tag()).manifest().await.unwrap();
    assert_eq!(manifest.bytes(), image.manifests()[image.root()].bytes());
    assert_eq!(manifest.digest(), image.root());
    for digest in image.blobs().keys() {
        node.pull(image, image.tag()).blob(digest).await.unwrap();
    }
}

/// Pulls images, and pulls them again after their source has stopped.
async fn assert_cached(mut source: FakeRegistry, images: &[Image]) {
    let node = Node::start(&source, "").await;
    for image in images {
        pull(&node, image).await;
    }
    for image in images {
        node.completes(image).await;
    }
    source.stop().await;
    for image in images {
        pull(&node, image).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn images_are_cached_if_the_source_refuses_head_or_serves_manifests_only_by_tag() {
    let source = FakeRegistry::start().await;
    let mut images = Vec::new();
    for (seed, status) in [(1, 403), (2, 404), (3, 405), (4, 500)] {
        let image = hello(&format!("team/refuses-{status}"), seed);
        let heads = On::manifests().method(Method::HEAD);
        source.fault(heads.repository(image.repository().as_str()), Fault::Status(status));
        images.push(image);
    }
    let by_tag = hello("team/by-tag", 5);
    source.fault(On::manifest(by_tag.root().as_str()), Fault::Status(404));
    images.push(by_tag);
    images.iter().for_each(|image| source.push(image));
    assert_cached(source, &images).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn image_is_cached_if_the_source_reports_a_wrong_digest() {
    let (source, image) = (FakeRegistry::start().await, hello("team/mislabelled", 1));
    source.push(&image);
    let other = Digest::sha256(b"other").to_string();
    source.fault(
        On::manifests(),
        Fault::SetHeaders(vec![("docker-content-digest", other)]),
    );
    assert_cached(source, &[image]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn image_is_cached_if_its_manifest_lacks_a_length() {
    let without_length = |mut manifest: Value| {
        manifest["config"].as_object_mut().unwrap().remove("size");
        manifest["layers"][0]["size"] = Value::Null;
        manifest.to_string()
    };
    let (source, image) = (FakeRegistry::start().await, hello("team/vague", 1));
    let image = image.written_as(without_length);
    source.push(&image);
    assert_cached(source, &[image]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn images_are_cached_if_their_manifests_lack_media_types() {
    let untyped = |mut manifest: Value| {
        manifest["config"].as_object_mut().unwrap().remove("mediaType");
        manifest["layers"][0]["mediaType"] = Value::Null;
        manifest.to_string()
    };
    let untyped_entry = |mut index: Value| {
        index["manifests"][0]["mediaType"] = "".into();
        index.to_string()
    };
    let index = image("team/untyped-index").tag("1").platform("linux/amd64");
    let index = index.random_layer(300_000, 2).index().build().written_as(untyped_entry);
    let mut source = FakeRegistry::start().await;
    source.push(&index);
    let node = Node::start(&source, "").await;
    node.cache(&index).await;
    source.stop().await;
    node.pull(&index, index.tag()).run().await.unwrap();
    drop(node);

    let (source, image) = (
        FakeRegistry::start().await,
        hello("team/untyped", 1).written_as(untyped),
    );
    source.push(&image);
    assert_cached(source, &[image]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn docker_schema_1_image_is_served_but_not_cached() {
    let (mut source, image) = (FakeRegistry::start().await, hello("team/old", 1).signed_schema_1());
    let later = hello("team/later", 2);
    source.push(&image);
    source.push(&later);
    let node = Node::start(&source, "").await;
    pull(&node, &image).await;
    // Like containerd.
    let by_digest = node.pull(&image, image.root()).manifest().await.unwrap();
    assert_eq!(by_digest.bytes(), image.manifests()[image.root()].bytes());
    // Proposals are written in order, so everything from the first image is recorded after this.
    node.cache(&later).await;
    source.stop().await;
    let payload = node.pull(&image, image.tag()).blob(image.root()).await;
    assert!(
        payload.is_err(),
        "the payload is stored under the digest of the manifest"
    );
    let images = node.report("/images").await.to_string();
    assert!(
        images.contains("team/later") && !images.contains("team/old"),
        "{images}"
    );
}
