//! Benchmarks a cache node with an object store against distribution's S3 driver on the same server, and against a file.
//!
//! An upload lasts from the first byte that the server gets until the store has the layer. For kuik that is a pull of an
//! uncached layer, and for distribution a push. kuik's first read begins with an empty disk.

mod distribution;
mod report;

use std::fs::File;
use std::io::Write;
use std::num::NonZeroU16;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;
use e2e::{Cluster, ConnectionLimit, Relay, StoreServer, http, wait};

use self::distribution::Distribution;
use self::report::{Figures, Round};
use crate::generated::{self, Layer};
use crate::image::REPOSITORY;
use crate::scratch;
use crate::transfer::{Transfer, download, measure, mebibytes, read_all};

const HOST: &str = "bench.test";
const UPLOAD_DEADLINE: Duration = Duration::from_secs(1800);
const CLOUD_LATENCY: Duration = Duration::from_millis(30);

/// The number and size of the layers, and the connection to the store.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct Plan {
    /// Number of measurements per server; the result is their median
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u8).range(1..))]
    rounds: u8,
    /// Size of their layers in MiB
    #[arg(long, default_value_t = 512, value_parser = clap::value_parser!(u64).range(1..1_000_000))]
    blob_mib: u64,
    /// Also measure kuik's memory with one layer of this many GB; needs twice the disk space
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    large_gb: Option<u16>,
    /// Limit each connection to the store to this rate and delay each request by 30 ms; AWS states 90 MB/s for S3
    #[arg(long, value_name = "MB/S", num_args = 0..=1, default_missing_value = "90")]
    cloud: Option<NonZeroU16>,
}

/// Runs the benchmark.
pub(crate) fn run(plan: Plan) -> Result<Figures> {
    let directory = scratch::directory("bench-store-")?;
    eprintln!("computing the digests of the layers");
    let layers = (1..=plan.rounds).map(|seed| Layer::new(plan.blob_mib, seed.into()));
    let layers = layers.collect::<Result<Vec<_>>>()?;
    let large = plan
        .large_gb
        .map(|gigabytes| Layer::new((u64::from(gigabytes) * 1_000_000_000).div_ceil(1 << 20), 0));
    let large = large.transpose()?;
    let source = generated::serve(layers.iter().chain(&large).cloned().collect())?;
    let store = StoreServer::start()?;
    let (direct, relay) = (
        format!("http://{}", store.authority()),
        Relay::start(store.authority())?,
    );
    let endpoint = plan.cloud.map_or(direct, |megabytes_per_second| {
        relay.set_connection_limit(ConnectionLimit {
            bytes_per_second: u64::from(megabytes_per_second.get()) * 1_000_000,
            latency: CLOUD_LATENCY,
        });
        relay.url()
    });
    let distribution = Distribution::start(&store, &endpoint, directory.path())?;
    let mut kuik = Kuik::start(&store, &endpoint, &source, directory.path())?;
    let (idle_mebibytes, mut rounds) = (mebibytes(kuik.pid()?)?, Vec::new());
    for layer in &layers {
        eprintln!("round {} of {}", rounds.len() + 1, plan.rounds);
        rounds.push(measure_round(
            &mut kuik,
            &distribution,
            layer,
            &directory.path().join("layer"),
        )?);
    }
    let large = large.map(|layer| kuik.measure(&layer)).transpose()?;
    Ok(Figures {
        idle_mebibytes,
        rounds,
        large,
    })
}

fn measure_round(kuik: &mut Kuik, distribution: &Distribution, layer: &Layer, path: &Path) -> Result<Round> {
    let (own, their) = (std::process::id(), distribution.process.pid());
    let write = || {
        let mut file = File::create(path)?;
        layer.each_block(|block| file.write_all(block))?;
        Ok(file.sync_data()?)
    };
    let [kuik_upload, kuik_read] = kuik.measure(layer)?;
    Ok(Round {
        kuik_upload,
        kuik_read,
        kuik_read_again: measure(kuik.pid()?, layer, || download(&kuik.blob_url(layer), layer))?,
        distribution_upload: measure(their, layer, || distribution.push(layer))?,
        distribution_read: measure(their, layer, || {
            download(&distribution.blob_url(layer.digest.as_str()), layer)
        })?,
        file_write: measure(own, layer, write)?,
        file_read: measure(own, layer, || read_all(File::open(path)?, layer))?,
    })
}

/// One cache node with a store.
struct Kuik(Cluster);

impl Kuik {
    fn start(store: &StoreServer, endpoint: &str, source: &str, keys: &Path) -> Result<Self> {
        for (name, key) in store.keys() {
            std::fs::write(keys.join(name), key).context("write a key")?;
        }
        let url = format!("{}?endpoint={endpoint}", store.location("kuik"));
        let settings = format!("[object_store]\nurl = {url:?}\ncredentials_dir = {keys:?}\n");
        let cluster = Cluster::builder().nodes(1).upstream(HOST, source).settings(&settings);
        let kuik = Self(cluster.start()?);
        kuik.wait_for_the_store()?;
        Ok(kuik)
    }

    fn wait_for_the_store(&self) -> Result<()> {
        wait::until(UPLOAD_DEADLINE, "a save", || {
            Ok(self.0.node_status(0)?.object_store.and_then(|store| store.saved_ms_ago))
        })
        .map(drop)
    }

    fn pid(&self) -> Result<u32> {
        self.0.nodes()[0].pid.context("the node runs")
    }

    fn blob_url(&self, layer: &Layer) -> String {
        format!(
            "{}/v2/{HOST}/{REPOSITORY}/blobs/{}",
            self.0.nodes()[0].url,
            layer.digest
        )
    }

    fn stored_bytes(&self) -> Result<u64> {
        Ok(self.0.node_status(0)?.object_store.context("no store")?.objects.bytes)
    }

    /// Measures the upload of a layer, and its read after the node has lost its copy.
    fn measure(&mut self, layer: &Layer) -> Result<[Transfer; 2]> {
        let stored_bytes = self.stored_bytes()? + layer.size_bytes;
        let upload = measure(self.pid()?, layer, || {
            http::get_bytes(&format!(
                "{}/v2/{HOST}/{REPOSITORY}/manifests/{}",
                self.0.nodes()[0].url,
                layer.tag()
            ))?;
            download(&self.blob_url(layer), layer)?;
            wait::until(UPLOAD_DEADLINE, "the upload", || {
                Ok((self.stored_bytes()? >= stored_bytes).then_some(()))
            })
        })?;
        self.0.stop()?;
        std::fs::remove_dir_all(self.0.nodes()[0].data.join("store")).context("delete the copies")?;
        self.0.restart()?;
        self.wait_for_the_store()?;
        let read = measure(self.pid()?, layer, || download(&self.blob_url(layer), layer))?;
        let explained = self
            .0
            .kuik_text(&["explain", &format!("{HOST}/{REPOSITORY}:{}", layer.tag())])?;
        ensure!(
            !String::from_utf8_lossy(&explained).contains(" upstream "),
            "the layer came from the source"
        );
        wait::until(UPLOAD_DEADLINE, "the copy", || {
            Ok(self.0.node_status(0)?.fills.is_empty().then_some(()))
        })?;
        Ok([upload, read])
    }
}
