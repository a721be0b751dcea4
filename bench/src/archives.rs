//! Times `kuik save` and `kuik load`: one large image beside skopeo, and many small images.

use std::fmt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use e2e::{Cluster, peak_resident_bytes};
use serde::Serialize;
use testkit::FakeRegistry;
use tokio::runtime::Runtime;
use tokio::time::Instant;

use crate::distribution;
use crate::generated::{self, Layer};
use crate::machine::Machine;

const REPOSITORY: &str = "source.test/app";
const SAMPLE_INTERVAL: Duration = Duration::from_millis(10);

#[derive(clap::Args)]
pub(crate) struct Plan {
    /// Size of the large image in GB; the run needs four times that in TMPDIR
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..))]
    large_gb: u16,
}

#[derive(Serialize)]
pub(crate) struct Figures {
    machine: Machine,
    rows: Vec<Row>,
}

#[derive(Serialize)]
struct Row {
    work: String,
    seconds: f64,
    peak_mebibytes: u64,
}

pub(crate) fn run(plan: &Plan) -> Result<Figures> {
    let mut rows = large_image(plan.large_gb)?;
    for n_images in [100, 1000] {
        rows.extend(small_images(n_images)?);
    }
    let machine = Machine::this();
    Ok(Figures { machine, rows })
}

fn large_image(gigabytes: u16) -> Result<Vec<Row>> {
    let layer = Layer::new((u64::from(gigabytes) * 1_000_000_000).div_ceil(1 << 20), 1)?;
    let (name, url) = (format!("{REPOSITORY}:{}", layer.tag()), generated::serve(vec![layer])?);
    let mut rows = save_and_load(
        &format!("{gigabytes} GB"),
        &url,
        &[name.clone(), "--no-signatures".to_owned()],
        true,
    )?;
    let directory = tempfile::tempdir()?;
    let storage = distribution::on_disk(&directory.path().join("registry"));
    let (_registry, address) = distribution::start(storage, None, directory.path())?;
    let places = [
        format!("{}/{name}", url.replace("http:", "docker:")),
        "oci-archive:a.tar".to_owned(),
        format!("docker://{}/{name}", address.authority()),
    ];
    for (work, from_and_to) in ["to an archive", "into distribution"].iter().zip(places.windows(2)) {
        let mut skopeo = Command::new("skopeo");
        skopeo.args(["--insecure-policy", "--tmpdir=.", "copy", "--preserve-digests"]);
        skopeo
            .args(["--src-tls-verify=false", "--dest-tls-verify=false"])
            .args(from_and_to);
        rows.push(measure(
            format!("skopeo {work}, {gigabytes} GB"),
            &mut skopeo,
            directory.path(),
        )?);
    }
    Ok(rows)
}

fn small_images(n_images: u64) -> Result<Vec<Row>> {
    let runtime = Runtime::new()?;
    let source = runtime.block_on(FakeRegistry::start());
    let push = |number: u64| {
        let repository = format!("{REPOSITORY}-{number}");
        source.push(
            &testkit::image(&repository)
                .tag("1")
                .random_layer(100_000, number)
                .build(),
        );
        format!("{repository}:1")
    };
    save_and_load(
        &format!("{n_images} images"),
        &source.url(),
        &Vec::from_iter((0..n_images).map(push)),
        false,
    )
}

fn save_and_load(what: &str, url: &str, arguments: &[String], also_as_zstd: bool) -> Result<Vec<Row>> {
    let (directory, kuik) = (tempfile::tempdir()?, e2e::program("kuik")?);
    let load = |work: String, file: &str| {
        let cluster = Cluster::builder()
            .nodes(1)
            .settings("upstream.offline = ['*']")
            .start()?;
        let mut load = Command::new(&kuik);
        measure(
            work,
            load.args(["load", file, "--data"]).arg(cluster.data()),
            directory.path(),
        )
    };
    let mut save = Command::new(&kuik);
    save.args(["save", "--output=a.tar", "--from", url]).args(arguments);
    let mut rows = vec![
        measure(format!("kuik save, {what}"), &mut save, directory.path())?,
        load(format!("kuik load, {what}"), "a.tar")?,
    ];
    if also_as_zstd {
        // This is the largest window that kuik accepts, so the decoder needs the most memory.
        let mut zstd = Command::new("zstd");
        zstd.args(["-1", "--long=27", "--quiet", "--rm", "a.tar"])
            .current_dir(directory.path());
        ensure!(zstd.status().context("start zstd")?.success(), "zstd has failed");
        rows.push(load(format!("kuik load, {what} of zstd"), "a.tar.zst")?);
    }
    Ok(rows)
}

/// The time includes a sync, which kuik makes itself and skopeo does not.
fn measure(work: String, command: &mut Command, directory: &Path) -> Result<Row> {
    rustix::fs::sync();
    let (began_at, mut peak_bytes) = (Instant::now(), 0);
    let mut child = command
        .current_dir(directory)
        .stdout(Stdio::null())
        .spawn()
        .context(work.clone())?;
    while child.try_wait()?.is_none() {
        peak_bytes = peak_resident_bytes(child.id()).unwrap_or(peak_bytes);
        std::thread::sleep(SAMPLE_INTERVAL);
    }
    ensure!(child.wait()?.success(), "{work} has failed");
    rustix::fs::sync();
    Ok(Row {
        work,
        seconds: began_at.elapsed().as_secs_f64(),
        peak_mebibytes: peak_bytes >> 20,
    })
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}\n\n{:34}seconds  client's MiB", self.machine, "")?;
        let mut rows = self.rows.iter();
        rows.try_for_each(|row| writeln!(f, "{:34}{:7.1}{:14}", row.work, row.seconds, row.peak_mebibytes))
    }
}
