//! Measures downloads of a large blob: over one connection, and over many at once.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use serde::Serialize;
use tokio::time::{Instant, sleep, timeout};

use crate::connection::{Connection, Method};
use crate::contender::{Contender, Memory};
use crate::image::{CROWD_BYTES, Image, Layer};
use crate::statistics::median;

/// Number of clients that pull at once.
pub(crate) const CROWD: usize = 64;
/// For the memory, they stall for this long within the large blob, as a runtime does while it unpacks, so that the server's buffers fill up.
const STALL: Duration = Duration::from_millis(500);
const MEMORY_INTERVAL: Duration = Duration::from_millis(50);
const DOWNLOAD_DEADLINE: Duration = Duration::from_secs(600);

/// The speed and the CPU time of downloads.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Throughput {
    pub(crate) gigabytes_per_second: f64,
    pub(crate) cpu_seconds_per_gibibyte: f64,
    /// The part of that time in the processes that the clients connect to.
    pub(crate) front_cpu_seconds_per_gibibyte: f64,
    /// The clients decrypt what a server sends with TLS, which kuik's proxy does for its clients.
    pub(crate) client_cpu_seconds_per_gibibyte: f64,
}

impl Throughput {
    /// Returns the median of each figure.
    pub(crate) fn median(samples: &[Self]) -> Self {
        let of = |value: fn(&Self) -> f64| median(&samples.iter().map(value).collect::<Vec<_>>());
        Self {
            gigabytes_per_second: of(|sample| sample.gigabytes_per_second),
            cpu_seconds_per_gibibyte: of(|sample| sample.cpu_seconds_per_gibibyte),
            front_cpu_seconds_per_gibibyte: of(|sample| sample.front_cpu_seconds_per_gibibyte),
            client_cpu_seconds_per_gibibyte: of(|sample| sample.client_cpu_seconds_per_gibibyte),
        }
    }

    pub(crate) fn behind_cpu_seconds_per_gibibyte(&self) -> f64 {
        self.cpu_seconds_per_gibibyte - self.front_cpu_seconds_per_gibibyte
    }
}

/// Downloads the blob once without checking its bytes, which [`verify`] does.
pub(crate) async fn alone(contender: &Contender, image: &Image) -> Result<Throughput> {
    Ok(download(contender, &image.layers[0], 1, u64::MAX).await?.0)
}

/// Downloads the small blob with [`CROWD`] clients. They read all of it: a client that stops early leaves megabytes in the sockets of
/// each hop, which cost time and are not counted.
pub(crate) async fn in_crowd(contender: &Contender, image: &Image) -> Result<Throughput> {
    Ok(download(contender, &image.layers[1], CROWD, u64::MAX).await?.0)
}

/// Returns the peak of the memory while [`CROWD`] clients download the start of the large blob, and then stall.
pub(crate) async fn crowd_memory(contender: &Contender, image: &Image) -> Result<Memory> {
    let mut peak = Memory::default();
    let watch = async {
        loop {
            peak = peak.max(contender.memory()?);
            sleep(MEMORY_INTERVAL).await;
        }
    };
    let pull = async {
        let _stalled = download(contender, &image.layers[0], CROWD, CROWD_BYTES).await?;
        sleep(STALL).await;
        anyhow::Ok(())
    };
    let ended = tokio::select! {
        failed = watch => failed,
        pulled = pull => pulled,
    };
    ended.map(|()| peak)
}

async fn download(
    contender: &Contender,
    layer: &Layer,
    n_clients: usize,
    enough_bytes: u64,
) -> Result<(Throughput, Vec<Connection>)> {
    let connect = async |client| contender.connect(&contender.blob_url(layer, client), Method::Get).await;
    let mut connections = try_join_all((0..n_clients).map(connect)).await?;
    let own_cpu_before = e2e::cpu_seconds(std::process::id())?;
    let ((front_before, behind_before), started) = (contender.cpu_seconds(n_clients)?, Instant::now());
    let downloads = connections
        .iter_mut()
        .map(|connection| connection.download(enough_bytes, |_| ()));
    let received = timeout(DOWNLOAD_DEADLINE, try_join_all(downloads)).await?;
    let received = received.with_context(|| format!("download from {}", contender.name))?;
    let (seconds, (front, behind)) = (started.elapsed().as_secs_f64(), contender.cpu_seconds(n_clients)?);
    let (front, behind) = (front - front_before, behind - behind_before);
    let own_cpu_seconds = e2e::cpu_seconds(std::process::id())? - own_cpu_before;
    let expected = layer.size_bytes.min(enough_bytes);
    ensure!(
        received.iter().all(|n_bytes| *n_bytes >= expected),
        "{}: a short blob",
        contender.name
    );
    let bytes = received.iter().sum::<u64>() as f64;
    let gibibytes = bytes / f64::from(1 << 30);
    let throughput = Throughput {
        gigabytes_per_second: bytes / 1e9 / seconds,
        cpu_seconds_per_gibibyte: (front + behind) / gibibytes,
        front_cpu_seconds_per_gibibyte: front / gibibytes,
        client_cpu_seconds_per_gibibyte: own_cpu_seconds / gibibytes,
    };
    Ok((throughput, connections))
}

/// Downloads the blobs and the manifest once and verifies them. This also fills the caches.
pub(crate) async fn verify(contender: &Contender, image: &Image) -> Result<()> {
    for (url, digest) in [
        (contender.tag_url(), &image.manifest),
        (contender.manifest_url(image), &image.manifest),
        (contender.blob_url(&image.layers[0], 0), &image.layers[0].digest),
        (contender.blob_url(&image.layers[1], 0), &image.layers[1].digest),
    ] {
        let mut verifier = digest.verifier().context("a digest that can be verified")?;
        let mut connection = contender.connect(&url, Method::Get).await?;
        let download = connection.download(u64::MAX, |bytes| verifier.update(bytes));
        timeout(DOWNLOAD_DEADLINE, download)
            .await?
            .with_context(|| format!("GET {url}"))?;
        verifier
            .finish()
            .with_context(|| format!("{}: wrong bytes from {url}", contender.name))?;
    }
    Ok(())
}
