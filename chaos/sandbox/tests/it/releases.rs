//! Tests of the compatibility in `docs/operations/upgrades.md`: with the data of earlier versions, and with their
//! programs in the same cluster.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use anyhow::Result;
use sandbox::{Cluster, ClusterBuilder, FIRST_RELEASE, Programs, current_programs, image, released};
use testkit::FakeRegistry;
use tokio::runtime::Runtime;

const HOST: &str = "registry.test";
/// The images that are cached in each archive.
const CACHED: [&str; 2] = ["registry.test/library/app:1", "registry.test/library/app:2"];

/// Archives with the data of clusters of the first release: with one, three and five nodes, and with three nodes of
/// which one had lost its disk.
fn archives() -> Vec<PathBuf> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/data")
        .join(FIRST_RELEASE);
    ["one", "three", "five", "replaced"]
        .map(|name| directory.join(format!("{name}.tar.gz")))
        .into()
}

/// Returns a builder for a cluster with this data. Its source is unreachable.
fn on(archive: &Path) -> ClusterBuilder {
    let nodes = match archive.file_name().and_then(|name| name.to_str()) {
        Some("one.tar.gz") => 1,
        Some("five.tar.gz") => 5,
        _ => 3,
    };
    Cluster::builder()
        .nodes(nodes)
        .data(archive)
        .upstream(HOST, "http://127.0.0.1:1")
}

fn assert_served(cluster: &Cluster) {
    for name in CACHED {
        let served = image::digests(cluster.proxy_url(), name).unwrap();
        // A manifest, a config and a layer.
        assert_eq!(served.all.len(), 3, "{name}");
    }
}

#[test]
fn this_version_starts_with_the_data_of_the_first_release() {
    for archive in archives() {
        let mut cluster = on(&archive).start().unwrap();
        assert_served(&cluster);
        cluster.stop().unwrap();
        cluster.check_states(&current_programs().unwrap()).unwrap();
    }
}

#[test]
#[ignore = "long: 100 s, needs the first release"]
fn first_release_starts_with_the_data_of_this_version() {
    let (old, new) = (released(FIRST_RELEASE).unwrap(), current_programs().unwrap());
    for archive in archives() {
        let programs = Programs::of(&new).unwrap();
        let mut cluster = on(&archive).programs(programs.path()).start().unwrap();
        assert_served(&cluster);
        for version in [&old, &new] {
            programs.replace_all(version).unwrap();
            cluster.restart().unwrap();
            assert_served(&cluster);
            cluster.stop().unwrap();
            cluster.check_states(&old).unwrap();
            cluster.check_states(&new).unwrap();
        }
    }
}

/// So many images that some of them are always pulled for the first time.
const N_IMAGES: u64 = 400;

/// Starts a source registry; returns it with its runtime.
fn source() -> (FakeRegistry, Runtime) {
    let runtime = Runtime::new().unwrap();
    let registry = runtime.block_on(FakeRegistry::start());
    for number in 0..N_IMAGES {
        let image = testkit::image("library/app").tag(&number.to_string());
        registry.push(&image.platform("linux/amd64").random_layer(50_000, number).build());
    }
    (registry, runtime)
}

/// Pulls images one after the other until `ended` is set, and returns their number.
fn pull_until(ended: &AtomicBool, url: &str) -> Result<u64> {
    let mut n_pulls = 0;
    while !ended.load(Ordering::Relaxed) {
        image::digests(url, &format!("{HOST}/library/app:{}", n_pulls % N_IMAGES))?;
        n_pulls += 1;
    }
    Ok(n_pulls)
}

#[test]
#[ignore = "long: 40 s, needs the first release"]
fn no_pull_fails_while_nodes_are_upgraded_one_by_one_and_taken_back() {
    let (old, new) = (released(FIRST_RELEASE).unwrap(), current_programs().unwrap());
    for proxy in [&old, &new] {
        let (source, _runtime) = source();
        let programs = Programs::of(&old).unwrap();
        programs.replace("kuik-proxy", proxy).unwrap();
        let builder = Cluster::builder().programs(programs.path()).restart(true);
        let mut cluster = builder.upstream(HOST, &source.url()).start().unwrap();
        let ended = Arc::new(AtomicBool::new(false));
        let puller = {
            let (ended, url) = (Arc::clone(&ended), cluster.proxy_url().to_owned());
            thread::spawn(move || pull_until(&ended, &url))
        };
        for version in [&new, &old] {
            programs.replace("kuik-cache-node", version).unwrap();
            for node in [2, 1, 0] {
                cluster.end(node).unwrap();
                cluster.wait_restarted(node).unwrap();
                assert!(cluster.program_of(node).unwrap().starts_with(version));
            }
        }
        ended.store(true, Ordering::Relaxed);
        assert!(puller.join().unwrap().unwrap() > 0);
        cluster.wait_copies_made().unwrap();
        cluster.stop().unwrap();
        cluster.check_states(&old).unwrap();
        cluster.check_states(&new).unwrap();
    }
}
