//! Docker 29 also pulls the attestation of its platform, and asks for that attestation's referrers.

use std::time::Duration;

use oci::Digest;
use testkit::{FakeRegistry, Fault, Image, Limits, On, Route, eventually, image};

use crate::support::{Node, SOON};

const NAME: &str = "source.example/team/app";

fn attested(seed: u64) -> Image {
    let amd64 = image("team/app")
        .tag("1")
        .platform("linux/amd64")
        .random_layer(5000, seed);
    amd64
        .platform("linux/arm64")
        .random_layer(5000, seed + 100)
        .attested()
        .build()
}

fn attestation(image: &Image, platform: &str) -> Digest {
    let index = image.manifests()[image.root()].parse().unwrap();
    let attested = image.child(platform).to_string();
    let mut children = index.children().iter();
    let child = children.find(|child| child.annotations.values().any(|value| *value == attested));
    child.unwrap().digest.clone()
}

/// Pulls amd64 as containerd does, and waits until the image is complete.
async fn cache(node: &Node, image: &Image) {
    node.pull(image, image.tag())
        .platform("linux/amd64")
        .run()
        .await
        .unwrap();
    node.completes(image).await;
}

/// Whether the requests that Docker adds to a pull succeed.
async fn satisfies_docker(node: &Node, image: &Image) -> bool {
    let digest = attestation(image, "linux/amd64");
    let status = async |path: String| node.ask(&format!("GET /v2/{NAME}/{path}")).await[9..12].to_owned();
    node.pull(image, &digest).run().await.is_ok()
        && match status(format!("referrers/{digest}")).await.as_str() {
            "404" => status(format!("manifests/sha256-{}", digest.encoded())).await == "404",
            other => other == "200",
        }
}

#[tokio::test(flavor = "multi_thread")]
async fn complete_image_has_all_that_docker_needs_with_or_without_the_referrers_api() {
    let source = FakeRegistry::start().await;
    let node = Node::start(&source, "").await;
    for (seed, has_api) in [(1, true), (2, false)] {
        let image = attested(seed);
        source.lift_all();
        source.push(&image);
        if !has_api {
            source.fault(
                On::route(Route::Referrers(attestation(&image, "linux/amd64"))),
                Fault::Status(404),
            );
        }
        // The tag moves, and its last check must have expired.
        eventually(SOON, "the new image", || async {
            (node.pull(&image, "1").manifest().await.ok()?.digest() == image.root()).then_some(())
        })
        .await;
        cache(&node, &image).await;
        let platforms = node.report("/images").await["images"][0]["platforms"].to_string();
        assert_eq!(platforms, r#"["linux/amd64"]"#);
        assert_eq!(
            source.count(&On::manifest(attestation(&image, "linux/arm64").as_str())),
            0
        );

        source.fault(On::everything(), Fault::Status(503));
        eventually(SOON, "Docker's requests", || async {
            satisfies_docker(&node, &image).await.then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn image_is_complete_without_an_attestation_that_is_broken_and_gets_it_later() {
    let (source, image) = (FakeRegistry::start().await, attested(1));
    source.push(&image);
    let manifest = image.manifests()[&attestation(&image, "linux/amd64")].parse().unwrap();
    let statement = meta::ManifestReferences::of(&manifest).blobs.pop().unwrap().digest;
    let lost = source.fault(On::blob(&statement), Fault::Status(404));
    let node = Node::start(&source, "").await;
    cache(&node, &image).await;
    assert!(lost.hits() > 0);

    lost.lift();
    let referrers = On::route(Route::Referrers(attestation(&image, "linux/amd64")));
    eventually(2 * SOON, "the backfill", || async {
        (source.count(&referrers) > 0).then_some(())
    })
    .await;
    source.fault(On::manifests(), Fault::Status(503));
    source.fault(On::blobs(), Fault::Status(503));
    assert!(satisfies_docker(&node, &image).await);
    node.completes_within(&image, Duration::from_secs(10)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn attestations_leave_half_of_a_quota_to_pulls() {
    let (source, image) = (FakeRegistry::start().await, attested(1));
    source.push(&image);
    source.set_limits(Limits {
        pulls: Some(4),
        ..Limits::default()
    });
    let node = Node::start(&source, "").await;
    cache(&node, &image).await;
    assert_eq!(
        source.count(&On::manifest(attestation(&image, "linux/amd64").as_str())),
        0
    );
}
