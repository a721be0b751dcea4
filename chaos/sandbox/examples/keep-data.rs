//! Records the data that the programs of a release leave on disks, for `tests/it/releases.rs`:
//!
//! ```text
//! cargo run --package sandbox --example keep-data -- COMMIT
//! ```

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use sandbox::{Cluster, image, released};
use testkit::FakeRegistry;
use tokio::runtime::Runtime;

const HOST: &str = "registry.test";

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
    Ok(())
}

/// Runs a cluster, caches two images, the second after a disk was replaced, and packs the cluster's data.
fn record(programs: &Path, nodes: u8, replaced: Option<usize>, archive: &PathBuf) -> Result<()> {
    let runtime = Runtime::new()?;
    let source = runtime.block_on(FakeRegistry::start());
    let mut cluster = Cluster::builder()
        .programs(programs)
        .nodes(nodes)
        .restart(true)
        .upstream(HOST, &source.url())
        .start()?;
    for (tag, seed) in [("1", 1), ("2", 2)] {
        let image = testkit::image("library/app").tag(tag).platform("linux/amd64");
        source.push(&image.random_layer(2_000, seed).build());
        image::digests(cluster.proxy_url(), &format!("{HOST}/library/app:{tag}"))?;
        cluster.wait_complete(&format!("{HOST}/library/app:{tag}"))?;
        cluster.wait_copies_made()?;
        if let Some(node) = replaced.filter(|_| tag == "1") {
            cluster.lose_disks(&[node])?;
        }
    }
    cluster.stop()?;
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
    let status = tar.arg("--directory").arg(cluster.data()).arg(".").status()?;
    ensure!(status.success(), "tar: {status}");
    Ok(())
}
