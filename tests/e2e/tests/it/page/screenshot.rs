//! The screenshot in the README: `make screenshot`. Its figures come from five minutes of pulls through `kuik up`.

use std::path::Path;
use std::time::Duration;

use e2e::{Cluster, http, image};
use testkit::{FakeRegistry, Fault, On};
use tokio::runtime::Runtime;
use tokio::time::Instant;

use super::browser::{Browser, Input};
use super::scene::sized;

const HOSTS: [&str; 3] = ["hub.test", "quay.test", "registry.corp.test"];
const IMAGES: [&str; 14] = [
    "hub.test/library/nginx:1.27",
    "quay.test/prometheus/node-exporter:v1.9",
    "hub.test/library/redis:7.4",
    "registry.corp.test/shop/web:412",
    "hub.test/library/postgres:17",
    "registry.corp.test/shop/cart:88",
    "quay.test/cilium/cilium:v1.17",
    "hub.test/grafana/grafana:12.0",
    "registry.corp.test/shop/search:37",
    "hub.test/library/python:3.13",
    "quay.test/jetstack/cert-manager:v1.18",
    "registry.corp.test/shop/web:413",
    "hub.test/library/rabbitmq:4",
    "registry.corp.test/data/reports:9",
];
/// An image whose registry fails for its layer.
const BROKEN: &str = "registry.corp.test/shop/payments:56";
/// The steps of the chart. A new image appears every few steps, and the second registry is down for the last steps.
const STEP: Duration = Duration::from_secs(5);
const N_STEPS: u32 = 60;
const STEPS_PER_IMAGE: usize = 4;
const OUTAGE_FROM: u32 = 46;

#[test]
#[ignore = "long: 305 s, needs a browser"]
fn screenshot_for_the_readme() {
    let runtime = Runtime::new().unwrap();
    let mut sources = HOSTS.map(|_| runtime.block_on(FakeRegistry::start()));
    let source_of = |name: &str| HOSTS.iter().position(|host| name.starts_with(host)).unwrap();
    for (seed, name) in (0..).zip(IMAGES.into_iter().chain([BROKEN])) {
        let image = sized(name, 12 + seed * 7 % 23, seed as u64);
        sources[source_of(name)].push(&image);
        if name == BROKEN {
            sources[source_of(name)].fault(On::blob(image.largest_blob().0), Fault::Status(500));
        }
    }
    let upstreams = HOSTS.iter().zip(&sources);
    let builder = upstreams.fold(Cluster::builder(), |builder, (host, source)| {
        builder.upstream(host, &source.url())
    });
    let cluster = builder.start().unwrap();

    let (mut random, began_at) = (fastrand::Rng::with_seed(1), Instant::now());
    for step in 0..N_STEPS {
        std::thread::sleep((STEP * step).saturating_sub(began_at.elapsed()));
        if step == OUTAGE_FROM {
            runtime.block_on(sources[1].stop());
        }
        let known = &IMAGES[..IMAGES.len().min(2 + step as usize / STEPS_PER_IMAGE)];
        // Rollouts come in waves.
        let n_pulls = 3 + (step % 20).abs_diff(10) / 2 + random.u32(0..3);
        let names = (1..n_pulls)
            .map(|_| *random.choice(known).unwrap())
            .chain(known.last().copied());
        for name in names.collect::<Vec<_>>() {
            image::digests(cluster.proxy_url(), name).unwrap();
        }
    }
    http::get_bytes(&format!(
        "{}/v2/{}",
        cluster.proxy_url(),
        BROKEN.replace(':', "/manifests/")
    ))
    .unwrap();

    let browser = Browser::start(Input::Mouse);
    browser.prefer("light");
    browser.open(&format!("{}/#/?period=5m", cluster.page_url()));
    browser.expect(&["1 of 15 images would break", "quay.test is down.", "quay.test Failing"]);
    // This line names the test's temporary directory.
    browser.run("document.getElementById('cluster').style.display = 'none'", &[]);
    let below_storage =
        "return Math.round([...document.querySelectorAll('.pair')].pop().getBoundingClientRect().bottom) + 14";
    let height = browser.run(below_storage, &[]);
    browser.resize(1280, height.as_u64().unwrap(), 1.5);
    let file = match std::env::var_os("KUIK_WRITE_DOCS") {
        Some(_) => "docs/page.png",
        None => "target/page/readme.png",
    };
    browser.save_screenshot(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(file));
}
