//! Pulls that work directly also work through the cache, although other requests to the same source fail or hang.

mod limits;
mod lookups;
mod ranges;
pub(crate) mod table;

use std::time::Duration;

use ::http::Method;
use e2e::{Cluster, http, image, wait};
use oci::Digest;
use testkit::{Auth, FakeRegistry, Fault, Image, On, Stage};
use tokio::runtime::Runtime;
use tokio::time::Instant;

const HOST: &str = "registry.test";
/// Longer than a cache node shares the result of a tag check.
const CHECK_SHARED_FOR: Duration = Duration::from_millis(1100);
/// A request that was silent for 2 s is not shared any more.
const HANGS_AFTER: Duration = Duration::from_secs(3);
/// Far below the timeouts for a source, which begin at 30 s.
const SOON: Duration = Duration::from_secs(12);

struct Fixture {
    registry: FakeRegistry,
    cluster: Cluster,
    // Runs the registry; dropped last.
    runtime: Runtime,
}

impl Fixture {
    fn start(n_nodes: u8) -> Self {
        Self::with_auth(n_nodes, Auth::Anonymous)
    }

    fn with_auth(n_nodes: u8, auth: Auth) -> Self {
        let runtime = Runtime::new().unwrap();
        let registry = FakeRegistry::builder().auth(auth).start();
        let registry = runtime.block_on(registry).unwrap();
        let cluster = Cluster::builder()
            .nodes(n_nodes)
            .upstream(HOST, &registry.url())
            .start()
            .unwrap();
        Self {
            registry,
            cluster,
            runtime,
        }
    }

    /// Pushes an image with one layer, under the tag `latest`.
    fn push(&self, repository: &str, layer_bytes: usize, seed: u64) -> Image {
        let image = testkit::image(repository).random_layer(layer_bytes, seed).build();
        self.registry.push(&image);
        image
    }

    fn cache(&self, image: &Image) {
        let name = format!("{HOST}/{}:{}", image.repository(), image.tag());
        image::digests(self.cluster.proxy_url(), &name).unwrap();
        self.cluster.wait_complete(&name).unwrap();
    }

    fn url(&self, path: &str) -> String {
        format!("{}/v2/{HOST}/{path}", self.cluster.proxy_url())
    }

    fn layer_url(&self, image: &Image) -> String {
        self.url(&format!("{}/blobs/{}", image.repository(), image.largest_blob().0))
    }

    /// Lets one request of each kind hang, so that the first client of its URL gives up. The next client must get an answer.
    fn assert_retries_work(&self, cases: &[(On, Stage, String)]) {
        for (on, stage, url) in cases {
            let hang = self.registry.fault(on.clone().times(1), Fault::Hang(*stage));
            assert!(
                http::get_bytes_within(Duration::from_millis(500), url).is_err(),
                "{url}"
            );
            wait::until(SOON, "the request that hangs", || Ok((hang.hits() == 1).then_some(()))).unwrap();
        }
        std::thread::sleep(HANGS_AFTER);
        for (_, _, url) in cases {
            http::get_bytes_within(SOON, url).unwrap();
        }
    }

    fn digest_of(&self, path: &str) -> Digest {
        Digest::sha256(&http::get_bytes(&self.url(path)).unwrap())
    }
}

#[test]
fn moved_tag_is_current_while_other_requests_to_its_registry_fail() {
    let fixture = Fixture::start(3);
    fixture.cache(&fixture.push("team/app", 1000, 0));
    let faults = [
        (
            On::everything().repository("team/broken"),
            Fault::Status(500),
            "team/broken/manifests/1",
        ),
        (On::manifest("broken"), Fault::Status(500), "team/app/manifests/broken"),
    ];
    for (seed, (on, fault, path)) in (1..).zip(faults) {
        fixture.registry.fault(on, fault);
        let moved = fixture.push("team/app", 1000, seed);
        std::thread::sleep(CHECK_SHARED_FOR);
        // The proxy asks every cache node, so each of them sees the failure.
        assert_eq!(http::get(&fixture.url(path)).unwrap().status, 503);
        assert_eq!(fixture.digest_of("team/app/manifests/latest"), *moved.root(), "{path}");
    }
}

#[test]
fn new_pull_does_not_wait_for_a_request_that_hangs() {
    let fixture = Fixture::start(1);
    let images: Vec<_> = (0..4)
        .map(|n| fixture.push(&format!("team/app{n}"), 1 << 20, n))
        .collect();
    let layer = |n: usize| On::blob(images[n].largest_blob().0).method(Method::GET);
    let manifest = |n: usize, reference: &str| fixture.url(&format!("team/app{n}/manifests/{reference}"));
    let by_digest = images[3].root().as_str();
    let halfway = Stage::Body { after_bytes: 500_000 };
    let cases = [
        (layer(0), Stage::Headers, fixture.layer_url(&images[0])),
        (layer(1), halfway, fixture.layer_url(&images[1])),
        (On::manifest("latest"), Stage::Headers, manifest(2, "latest")),
        (On::manifest(by_digest), Stage::Headers, manifest(3, by_digest)),
    ];
    fixture.assert_retries_work(&cases);
}

#[test]
fn new_pull_does_not_wait_for_a_token_that_hangs() {
    let fixture = Fixture::with_auth(1, Auth::anonymous_tokens());
    fixture.push("team/app", 1000, 1);
    fixture.assert_retries_work(&[(On::token(), Stage::Headers, fixture.url("team/app/manifests/latest"))]);
}

#[test]
fn mirror_misses_at_once_after_a_timeout_and_still_serves_what_is_cached() {
    let fixture = Fixture::start(3);
    let (cached, cold) = (fixture.push("team/cached", 1000, 1), fixture.push("team/cold", 1000, 2));
    fixture.cache(&cached);
    let get = |path: &str| {
        let url = format!("{}/v2/{path}?ns={HOST}", fixture.cluster.proxy_url());
        http::get(&url).unwrap().status
    };
    let blobs = |image: &Image| {
        let paths = image
            .blobs()
            .keys()
            .map(|digest| format!("{}/blobs/{digest}", image.repository()));
        paths.collect::<Vec<_>>()
    };
    let hang = fixture.registry.fault(On::everything(), Fault::Hang(Stage::Headers));
    assert_eq!(get("team/cold/manifests/latest"), 504);
    let started = Instant::now();
    for path in blobs(&cold)
        .iter()
        .chain([&format!("team/cold/manifests/{}", cold.root())])
    {
        assert_eq!(get(path), 504, "{path}");
    }
    assert!(started.elapsed() < Duration::from_secs(3), "a miss took the timeout");
    assert_eq!(get("team/second/manifests/latest"), 504);
    let started = Instant::now();
    assert_eq!(get("team/third/manifests/latest"), 504);
    assert!(
        started.elapsed() < Duration::from_secs(3),
        "the registry is still asked"
    );
    assert_eq!(get("team/cached/manifests/latest"), 200);
    assert!(blobs(&cached).iter().all(|path| get(path) == 200));

    hang.lift();
    fixture
        .cluster
        .wait_complete(&format!("{HOST}/team/cold:latest"))
        .unwrap();
    fixture.push("team/new", 1000, 3);
    assert_eq!(get("team/new/manifests/latest"), 200);
}
