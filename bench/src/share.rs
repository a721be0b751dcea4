//! Measures the shared port of one cache node: its rate beside distribution, what its load costs pods, and child caches.

use std::fmt;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use e2e::{Cluster, ClusterBuilder, peak_resident_bytes};
use futures::future::try_join_all;
use serde::Serialize;
use testkit::{FakeRegistry, Fault, Image, On, Pull};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::certificate::Certificate;
use crate::connection::{Connection, Method};
use crate::distribution;
use crate::machine::Machine;
use crate::server::Address;
use crate::statistics::median;
use crate::throughput::CROWD;

const HOST: &str = "source.test";
const LAYER_BYTES: usize = 32 << 20;
const N_ROUNDS: usize = 3;
const N_UNCACHED: u64 = 128;
const N_PODS: usize = 60;
const POD_INTERVAL: Duration = Duration::from_millis(250);
/// More than the port admits.
const CLIENTS_MAX: usize = 700;

#[derive(Serialize)]
pub(crate) struct Figures {
    machine: Machine,
    rows: Vec<(String, f64)>,
}

struct Site {
    cache: Cluster,
    shared: Address,
    certificate: Certificate,
    source: FakeRegistry,
    image: Image,
}

pub(crate) fn run() -> Result<Figures> {
    let (runtime, directory) = (Runtime::new()?, tempfile::tempdir()?);
    let site = Site::start(
        runtime.block_on(FakeRegistry::start()),
        Certificate::create(directory.path())?,
    )?;
    let storage = distribution::on_disk(&directory.path().join("registry"));
    let (_registry, peer) = distribution::start(storage, Some(&site.certificate), directory.path())?;
    site.copy_to(peer)?;
    let mut rows = Vec::new();
    runtime.block_on(async {
        for n_clients in [1, CROWD] {
            let (mut of_kuik, mut of_peer) = (Vec::new(), Vec::new());
            for _ in 0..N_ROUNDS {
                of_kuik.push(site.rate(site.shared, n_clients).await?);
                of_peer.push(site.rate(peer, n_clients).await?);
            }
            rows.push((format!("GB/s, {n_clients} at once: shared port"), median(&of_kuik)));
            rows.push((format!("GB/s, {n_clients} at once: distribution"), median(&of_peer)));
        }
        rows.extend(site.at_the_limit().await?);
        anyhow::Ok(())
    })?;
    rows.push((
        "downloads for three children".to_owned(),
        site.downloads_of_children(&runtime)?,
    ));
    Ok(Figures {
        machine: Machine::this(),
        rows,
    })
}

fn cache_of(source: &FakeRegistry) -> ClusterBuilder {
    Cluster::builder().nodes(1).upstream(HOST, &source.url())
}

fn publish(source: &FakeRegistry, seed: u64) -> Image {
    let image = testkit::image("app")
        .tag(&seed.to_string())
        .random_layer(LAYER_BYTES, seed)
        .build();
    source.push(&image);
    image
}

impl Site {
    fn start(source: FakeRegistry, certificate: Certificate) -> Result<Self> {
        let (shared, Certificate { cert, key, .. }) = (Address::free(true), &certificate);
        let settings = format!(
            "share = {{ listen = '{}', registries = ['{HOST}'], anonymous = true, cert = {cert:?}, key = {key:?} }}",
            shared.authority()
        );
        let (cache, image) = (cache_of(&source).settings(&settings).start()?, publish(&source, 1));
        Ok(Self {
            cache,
            shared,
            certificate,
            source,
            image,
        })
    }

    /// Also fills the cache.
    fn copy_to(&self, peer: Address) -> Result<()> {
        let mut skopeo = Command::new("skopeo");
        skopeo.args([
            "--insecure-policy",
            "copy",
            "--quiet",
            "--preserve-digests",
            "--src-tls-verify=false",
            "--dest-tls-verify=false",
        ]);
        skopeo.args([self.shared, peer].map(|at| format!("docker://{}/{HOST}/app:1", at.authority())));
        ensure!(skopeo.status().context("run skopeo")?.success(), "skopeo has failed");
        self.cache.wait_complete(&format!("{HOST}/app:1"))
    }

    fn layer_path(&self) -> String {
        format!("v2/{HOST}/app/blobs/{}", self.image.largest_blob().0)
    }

    async fn connect(&self, server: Address) -> Result<Connection> {
        Connection::open_with(
            &format!("{}/{}", server.url(), self.layer_path()),
            Method::Get,
            Some(&self.certificate),
        )
        .await
    }

    async fn rate(&self, server: Address, n_clients: usize) -> Result<f64> {
        let clients = try_join_all((0..n_clients).map(|_| self.connect(server))).await?;
        let began_at = Instant::now();
        let download = async |mut client: Connection| {
            for _ in 0..CROWD / n_clients {
                client.request().await?;
            }
            anyhow::Ok(())
        };
        try_join_all(clients.into_iter().map(download)).await?;
        Ok((CROWD * LAYER_BYTES) as f64 / 1e9 / began_at.elapsed().as_secs_f64())
    }

    /// Returns the paths of uncached layers, each of which takes five seconds.
    fn publish_slow_layers(&self) -> Vec<String> {
        self.source.fault(
            On::blobs().repository("new"),
            Fault::Rate {
                bytes_per_second: 400_000,
            },
        );
        let publish = |seed| {
            let image = testkit::image("new").random_layer(2_000_000, seed).build();
            self.source.push(&image);
            format!("v2/{HOST}/new/blobs/{}", image.largest_blob().0)
        };
        (0..N_UNCACHED).map(publish).collect()
    }

    /// Every connection that the port admits downloads without a pause, while pods pull through the proxy.
    async fn at_the_limit(&self) -> Result<[(String, f64); 4]> {
        let when_idle = self.slowest_pod().await?;
        let (mut clients, uncached) = (Vec::new(), self.publish_slow_layers());
        while let Ok(client) = self.connect(self.shared).await {
            clients.push(client);
            ensure!(clients.len() < CLIENTS_MAX, "the port has no limit");
        }
        for (client, path) in clients.iter_mut().zip(&uncached) {
            client.set_path(path);
        }
        let mut crowd: JoinSet<_> = clients.into_iter().map(keep_downloading).collect();
        let when_full = self.slowest_pod().await?;
        if let Some(ended) = crowd.try_join_next() {
            bail!("a client of the shared port has failed: {ended:?}");
        }
        let peak_bytes = peak_resident_bytes(self.cache.nodes()[0].pid.context("the node runs")?)?;
        let rows = [
            ("connections at the limit", crowd.len() as f64),
            ("slowest start of a pod's pull, s: idle", when_idle),
            ("slowest start of a pod's pull, s: limit", when_full),
            ("cache node's peak MiB", (peak_bytes >> 20) as f64),
        ];
        crowd.shutdown().await;
        self.source.lift_all();
        Ok(rows.map(|(name, value)| (name.to_owned(), value)))
    }

    /// Returns the longest time from the request for the manifest to the first byte of the layer. The pods have a thread of
    /// their own, since the crowd keeps those of this program busy.
    async fn slowest_pod(&self) -> Result<f64> {
        let (proxy, mut slowest) = (self.cache.proxy_url(), Duration::ZERO);
        for _ in 0..N_PODS {
            let began_at = Instant::now();
            e2e::http::get_bytes(&format!("{proxy}/v2/{HOST}/app/manifests/{}", self.image.root()))?;
            let mut layer = e2e::http::get(&format!("{proxy}/{}", self.layer_path()))?;
            ensure!(layer.status == 200, "a pod's pull has failed");
            std::io::Read::read_exact(&mut layer.body, &mut [0])?;
            slowest = slowest.max(began_at.elapsed());
            sleep(POD_INTERVAL).await;
        }
        ensure!(
            self.source.bytes_sent(self.image.largest_blob().0) < 2 * LAYER_BYTES as u64,
            "pods have pulled from the source"
        );
        Ok(slowest.as_secs_f64())
    }

    /// Three children pull a new image at the same time.
    fn downloads_of_children(&self, runtime: &Runtime) -> Result<f64> {
        let settings = format!(
            "[upstream]\nparent = {{ url = '{}', registries = ['{HOST}'] }}\nhosts.'{}'.ca_files = [{:?}]",
            self.shared.url(),
            self.shared.authority(),
            self.certificate.ca
        );
        let children = (0..3).map(|_| cache_of(&self.source).settings(&settings).start());
        let (children, image) = (children.collect::<Result<Vec<_>>>()?, publish(&self.source, 2));
        let pull = async |child: &Cluster| {
            Pull::new(child.proxy_url(), &format!("{HOST}/app"), image.tag())
                .run()
                .await
        };
        runtime.block_on(try_join_all(children.iter().map(pull)))?;
        Ok(self.source.bytes_sent(image.largest_blob().0) as f64 / LAYER_BYTES as f64)
    }
}

async fn keep_downloading(mut client: Connection) -> Result<()> {
    loop {
        client.request().await?;
    }
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}\n", self.machine)?;
        self.rows
            .iter()
            .try_for_each(|(name, value)| writeln!(f, "{name:44}{value:8.2}"))
    }
}
