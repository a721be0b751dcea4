//! Tests with a source that responds with refusals, errors and wrong data.

use std::time::Duration;

use ::http::Method;
use e2e::{Cluster, http, image, wait};
use testkit::{FakeRegistry, Fault, On, Stage};
use tokio::runtime::Runtime;
use tokio::time::Instant;

const HOST: &str = "registry.test";
const CACHED: &str = "registry.test/library/cached:latest";
/// Maximum time for a cached tag. It is served without its source after 2 s, and in any case long before a cold pull
/// would time out.
const STALE_MAX: Duration = Duration::from_secs(15);
/// Timeout for the recovery of a source. A source that was down for a while is only checked every few seconds.
const RECOVERY_MAX: Duration = Duration::from_secs(40);

struct Fixture {
    registry: FakeRegistry,
    cluster: Cluster,
    // Runs the registry; dropped last.
    _runtime: Runtime,
}

/// Starts a cluster and a source that can inject faults. One of the source's images is cached, the other is not.
fn start(n_nodes: u8) -> Fixture {
    let runtime = Runtime::new().unwrap();
    let registry = runtime.block_on(FakeRegistry::start());
    for (name, seed) in [("library/cached", 1), ("library/cold", 2)] {
        let image = testkit::image(name)
            .platform("linux/amd64")
            .random_layer(300_000, seed)
            .build();
        registry.push(&image);
    }
    let cluster = Cluster::builder()
        .nodes(n_nodes)
        .upstream(HOST, &registry.url())
        .start()
        .unwrap();
    image::digests(cluster.proxy_url(), CACHED).unwrap();
    cluster.wait_complete(CACHED).unwrap();
    Fixture {
        registry,
        cluster,
        _runtime: runtime,
    }
}

impl Fixture {
    fn manifest_url(&self, name: &str) -> String {
        format!("{}/v2/{HOST}/{name}/manifests/latest", self.cluster.proxy_url())
    }

    /// Checks that the cached image is served completely and in time.
    fn assert_cached_is_served(&self, fault: &Fault) {
        let started = Instant::now();
        let answer = http::get(&self.manifest_url("library/cached")).unwrap();
        assert_eq!(answer.status, 200, "{fault:?}");
        assert!(started.elapsed() < STALE_MAX, "{fault:?}: {:?}", started.elapsed());
        image::digests(self.cluster.proxy_url(), CACHED).unwrap();
    }
}

#[test]
#[ignore = "long: 60 s"]
fn refusals_and_errors_never_hide_what_is_cached_and_never_reach_a_runtime_as_429() {
    let fixture = start(3);
    for status in [401, 403, 404, 429, 500, 502, 503] {
        let fault = Fault::Status(status);
        let handle = fixture.registry.fault(On::everything(), fault.clone());
        fixture.assert_cached_is_served(&fault);
        let cold = http::get(&fixture.manifest_url("library/cold")).unwrap().status;
        assert!(cold >= 400 && cold != 429, "{status} upstream became {cold}");
        handle.lift();
    }
}

#[test]
fn images_are_cached_if_the_source_refuses_head_requests_or_digests() {
    let runtime = Runtime::new().unwrap();
    let mut registry = runtime.block_on(FakeRegistry::start());
    let image = |name: &str, seed| testkit::image(name).random_layer(300_000, seed).build();
    let (no_head, by_tag) = (image("team/no-head", 1), image("team/by-tag", 2));
    let heads = On::manifests().method(Method::HEAD).repository("team/no-head");
    registry.fault(heads, Fault::Status(403));
    registry.fault(On::manifest(by_tag.root().as_str()), Fault::Status(404));
    let images = [no_head, by_tag];
    images.iter().for_each(|image| registry.push(image));
    let cluster = Cluster::builder()
        .nodes(1)
        .upstream(HOST, &registry.url())
        .start()
        .unwrap();
    let pull = |image: &testkit::Image| {
        let url = format!("{}/v2/{HOST}/{}", cluster.proxy_url(), image.repository());
        let manifest = http::get_bytes(&format!("{url}/manifests/latest")).unwrap();
        assert_eq!(manifest, image.manifests()[image.root()].bytes().as_ref());
        for digest in image.blobs().keys() {
            assert_eq!(
                http::digest_of(&format!("{url}/blobs/{digest}")).unwrap(),
                digest.as_str()
            );
        }
    };
    images.iter().for_each(pull);
    for image in &images {
        cluster
            .wait_complete(&format!("{HOST}/{}:latest", image.repository()))
            .unwrap();
    }
    runtime.block_on(registry.stop());
    images.iter().for_each(pull);
}

#[test]
fn cached_images_are_served_if_the_source_resets_connections_or_hangs() {
    let fixture = start(3);
    let stages = [Stage::Headers, Stage::FirstByte, Stage::Body { after_bytes: 100 }];
    for fault in stages
        .into_iter()
        .flat_map(|stage| [Fault::Reset(stage), Fault::Hang(stage)])
    {
        let handle = fixture.registry.fault(On::everything(), fault.clone());
        fixture.assert_cached_is_served(&fault);
        handle.lift();
    }
}

#[test]
fn wrong_data_of_the_source_never_makes_a_complete_response() {
    let fixture = start(1);
    let manifest = http::get_bytes(&fixture.manifest_url("library/cold")).unwrap();
    let expected = oci::Digest::sha256(&manifest).to_string();
    let digest = layer_of(&manifest);
    let url = format!("{}/v2/{HOST}/library/cold/blobs/{digest}", fixture.cluster.proxy_url());
    for fault in [
        Fault::FlipByte { at: 1000 },
        Fault::LieLength { delta: -7 },
        Fault::LieLength { delta: 7 },
    ] {
        let handle = fixture.registry.fault(On::blobs(), fault.clone());
        if let Ok(found) = http::digest_of(&url) {
            assert_eq!(found, digest, "{fault:?}");
        }
        handle.lift();
    }
    // A fill that started during the last fault may not have failed yet.
    let whole = wait::until(RECOVERY_MAX, "the right bytes", || {
        image::digests(fixture.cluster.proxy_url(), "registry.test/library/cold:latest").map(Some)
    });
    assert_eq!(whole.unwrap().top, expected);
}

#[test]
fn unknown_repository_is_a_404_with_an_error_code() {
    let fixture = start(1);
    let answer = http::get(&fixture.manifest_url("library/nowhere")).unwrap();
    assert_eq!(answer.status, 404);
    let document: serde_json::Value = serde_json::from_slice(&answer.bytes().unwrap()).unwrap();
    assert!(document["errors"][0]["code"].is_string(), "{document}");
}

fn layer_of(manifest: &[u8]) -> String {
    let manifest: serde_json::Value = serde_json::from_slice(manifest).unwrap();
    manifest["layers"][0]["digest"].as_str().unwrap().to_owned()
}
