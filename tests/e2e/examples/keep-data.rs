//! Records the data that the programs of a release leave on disks, in backups and in buckets, for `tests/it/releases.rs`:
//!
//! ```text
//! KUIK_BIN_DIR=$(tools/build-release COMMIT) tools/with-env cargo run --example keep-data -- COMMIT
//! ```

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use e2e::{
    Cluster, ClusterBuilder, DEMO_IMAGE, FIRST_RELEASE, SECOND_RELEASE, StoreServer, THIRD_RELEASE, image, released,
    wait,
};
use testkit::FakeRegistry;
use tokio::runtime::Runtime;
use tokio::time::Instant;

const HOST: &str = "registry.test";
const PREFIX: &str = "team/cache";
const DEADLINE: Duration = Duration::from_secs(120);

/// Files that are recreated at each start or not needed: configurations, certificates, logs, reserved disk space.
const LEFT_OUT: [&str; 8] = [
    "./lock",
    "./config",
    "./tls",
    "./log",
    "ballast",
    "LOG",
    "LOG.old.*",
    "OPTIONS-*",
];

fn main() -> Result<()> {
    let commit = std::env::args().nth(1).context("usage: keep-data COMMIT")?;
    let programs = released(&commit)?;
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data").join(&commit);
    fs::create_dir_all(&directory)?;
    for (name, nodes, replaced) in [
        ("one", 1, None),
        ("three", 3, None),
        ("five", 5, None),
        ("replaced", 3, Some(1)),
    ] {
        let archive = directory.join(format!("{name}.tar.gz"));
        record(&programs, nodes, replaced, &archive).with_context(|| name.to_owned())?;
        println!("{} {}", archive.display(), fs::metadata(&archive)?.len());
    }
    if commit != FIRST_RELEASE {
        record_bucket(&programs, &directory).context("bucket")?;
    }
    if ![FIRST_RELEASE, SECOND_RELEASE, THIRD_RELEASE].contains(&commit.as_str()) {
        record_versions(&programs, &directory).context("versions")?;
        record_demo(&programs, &directory).context("demo")?;
    }
    Ok(())
}

/// The recorded nodes keep their addresses, so they get the default ports of `kuik up`, which no other test takes.
fn builder(programs: &Path) -> ClusterBuilder {
    Cluster::builder()
        .programs(programs)
        .variable("KUIK_PORTS", "20000-31999")
}

fn cache(cluster: &Cluster, source: &FakeRegistry, tag: &str, seed: u64) -> Result<()> {
    let image = testkit::image("library/app").tag(tag).platform("linux/amd64");
    source.push(&image.random_layer(2_000, seed).build());
    image::digests(cluster.proxy_url(), &format!("{HOST}/library/app:{tag}"))?;
    cluster.wait_complete(&format!("{HOST}/library/app:{tag}"))
}

/// Runs a cluster with an object store, and keeps its objects and a backup. The backup has only the first of two images.
fn record_bucket(programs: &Path, directory: &Path) -> Result<()> {
    let (runtime, store) = (Runtime::new()?, StoreServer::start()?);
    let source = runtime.block_on(FakeRegistry::start());
    let cluster = builder(programs).upstream(HOST, &source.url());
    let cluster = store
        .keys()
        .into_iter()
        .fold(cluster, |cluster, (name, value)| cluster.variable(name, value));
    let settings = format!(
        "[object_store]\nurl = {:?}\nowner_timeout_seconds = 12\n",
        store.url(PREFIX)
    );
    let mut cluster = cluster.settings(&settings).start()?;
    for (tag, seed) in [("1", 1), ("2", 2)] {
        cache(&cluster, &source, tag, seed)?;
        wait::until(DEADLINE, "the uploads", || {
            let status = cluster.kuik(&["status"])?;
            Ok((status["object_store"]["objects"]["count"] == 2 * seed).then_some(()))
        })?;
        // The pin changes the state, so a save follows that has the uploads too.
        let uploaded_at = Instant::now();
        cluster.kuik_text(&["pin", &format!("{HOST}/library/app:{tag}")])?;
        wait::until(DEADLINE, "a save", || {
            let elapsed_ms = uploaded_at.elapsed().as_millis();
            let age_ms = cluster.kuik(&["status"])?["object_store"]["saved_ms_ago"].as_u64();
            Ok(age_ms.filter(|age_ms| u128::from(*age_ms) < elapsed_ms))
        })?;
        if tag == "1" {
            cluster.kuik_text(&["backup", &directory.join("kuik.backup").to_string_lossy()])?;
        }
    }
    cluster.stop()?;
    let objects = tempfile::tempdir()?;
    for name in store.objects(PREFIX)? {
        let file = objects.path().join(&name);
        fs::create_dir_all(file.parent().context("a file has a directory")?)?;
        fs::write(file, store.get(&name)?)?;
    }
    pack(objects.path(), &directory.join("bucket.tar.gz"))
}

/// Keeps the data of a tag that has had three images, and what `kuik history` says about it. The first image is
/// removed, and the tag is rolled back to the second and pinned.
fn record_versions(programs: &Path, directory: &Path) -> Result<()> {
    let runtime = Runtime::new()?;
    let source = runtime.block_on(FakeRegistry::start());
    let cluster = builder(programs).nodes(1);
    let mut cluster = cluster.upstream(HOST, &source.url()).start()?;
    let name = format!("{HOST}/library/app:1");
    let versions = |n_cached: usize| {
        wait::until(DEADLINE, "the versions of the tag", || {
            image::digests(cluster.proxy_url(), &name)?;
            let history = cluster.kuik(&["history", &name])?;
            let mut versions = history["versions"].as_array().context("a list")?.clone();
            versions.retain(|version| version["cached"] == true);
            ensure!(versions.len() == n_cached, "{history}");
            Ok(Some(versions))
        })
    };
    for seed in 1..=3 {
        cache(&cluster, &source, "1", seed)?;
        versions(seed.try_into()?)?;
    }
    let first = versions(3)?[2]["digest"].as_str().context("a digest")?.to_owned();
    cluster.kuik_text(&["remove", &format!("{HOST}/library/app@{first}")])?;
    cluster.kuik_text(&["gc"])?;
    versions(2)?;
    cluster.kuik_text(&["rollback", &name])?;
    cluster.kuik_text(&["pin", &name])?;
    let history = cluster.kuik(&["history", &name])?;
    fs::write(directory.join("versions.json"), format!("{history:#}\n"))?;
    cluster.stop()?;
    pack(&cluster.data(), &directory.join("versions.tar.gz"))
}

/// Keeps the data of `kuik up --demo` after the smaller sample image was pulled.
fn record_demo(programs: &Path, directory: &Path) -> Result<()> {
    let mut cluster = builder(programs).nodes(3).argument("--demo").start()?;
    image::digests(cluster.proxy_url(), DEMO_IMAGE)?;
    cluster.wait_complete(DEMO_IMAGE)?;
    cluster.wait_copies_made()?;
    cluster.stop()?;
    pack(&cluster.data(), &directory.join("demo.tar.gz"))
}

/// Runs a cluster, caches two images, the second after a disk was replaced, and packs the cluster's data.
fn record(programs: &Path, nodes: u8, replaced: Option<usize>, archive: &Path) -> Result<()> {
    let runtime = Runtime::new()?;
    let source = runtime.block_on(FakeRegistry::start());
    let mut cluster = builder(programs)
        .nodes(nodes)
        .restart(true)
        .upstream(HOST, &source.url())
        .start()?;
    for (tag, seed) in [("1", 1), ("2", 2)] {
        cache(&cluster, &source, tag, seed)?;
        cluster.wait_copies_made()?;
        if let Some(node) = replaced.filter(|_| tag == "1") {
            cluster.lose_disks(&[node])?;
        }
    }
    cluster.stop()?;
    pack(&cluster.data(), archive)
}

fn pack(directory: &Path, archive: &Path) -> Result<()> {
    let mut tar = Command::new("tar");
    tar.args([
        "--create",
        "--sparse",
        "--sort=name",
        "--owner=0",
        "--group=0",
        "--numeric-owner",
    ]);
    tar.args(["--use-compress-program=gzip -9n", "--file"]).arg(archive);
    tar.args(LEFT_OUT.map(|name| format!("--exclude={name}")));
    let status = tar.arg("--directory").arg(directory).arg(".").status()?;
    ensure!(status.success(), "tar: {status}");
    Ok(())
}
