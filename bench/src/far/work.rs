//! The images of the first pulls, and their clients.

use std::fmt;
use std::io::Read;
use std::path::Path;

use anyhow::{Result, ensure};
use e2e::parallel::{for_each, pull_in_ranges};
use e2e::rollout::SOURCE_HOST;
use e2e::{ConnectionLimit, Relay, http};
use serde::Serialize;
use testkit::{Image, random_bytes};
use tokio::time::Instant;

use super::FAR;
use crate::caches::PullThrough;
use crate::runtime_pulls;

const MB: usize = 1_000_000;
/// The default of containerd.
const LAYERS_AT_ONCE: usize = 3;
const RANGED_CLIENTS: usize = 5;
/// The setting of the SOCI snapshotter on EKS.
const RANGES_AT_ONCE: usize = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Work {
    LargeLayer,
    ManyLayers,
    SmallLayer,
    Ranges,
    SmallRanges,
    /// A hundred connections at 12 MB/s take more CPU time than a small machine has
    SlowRanges,
    FullLink,
    Containerd,
}

impl Work {
    pub(super) fn limit(self, relay: &Relay) {
        let bytes_per_second = if self == Self::SlowRanges {
            500_000
        } else {
            FAR.bytes_per_second
        };
        relay.set_connection_limit(ConnectionLimit {
            bytes_per_second,
            ..FAR
        });
        relay.set_rate((self == Self::FullLink).then_some(bytes_per_second));
    }

    pub(super) fn image(self, round: u8) -> Image {
        let megabytes: &[usize] = match self {
            Self::LargeLayer | Self::Containerd => &[240, 20],
            Self::ManyLayers => &[4; 24],
            Self::SmallLayer => &[3],
            Self::Ranges => &[160],
            Self::SmallRanges => &[8],
            Self::SlowRanges => &[40],
            Self::FullLink => &[100],
        };
        let mut image = testkit::image(&format!("library/app-{round}"));
        for size in megabytes {
            let content = random_bytes(size * MB, fastrand::u64(..));
            image = match self {
                Self::Containerd => image.files(&[(&format!("data-{size}"), &content)]),
                _ => image.layer(content),
            };
        }
        image.build()
    }

    /// Returns the seconds until all clients have the image.
    pub(super) fn time(self, cache: &PullThrough, image: &Image, directory: &Path) -> Result<f64> {
        let began_at = Instant::now();
        match self {
            Self::Containerd => {
                let reference = format!("{SOURCE_HOST}/{}:{}", image.repository(), image.tag());
                return Ok(runtime_pulls::pull(cache, &reference, 1, directory)?.seconds);
            }
            Self::Ranges | Self::SmallRanges | Self::SlowRanges => {
                for_each(&cache.bases[..RANGED_CLIENTS], RANGED_CLIENTS, |base| {
                    let (blobs, (digest, layer)) = (resolve(base, image)?, image.largest_blob());
                    pull_in_ranges(&format!("{blobs}/{digest}"), layer, 2 * RANGES_AT_ONCE, RANGES_AT_ONCE)
                })?
            }
            _ => {
                let blobs = resolve(&cache.bases[0], image)?;
                for_each(image.blobs(), LAYERS_AT_ONCE, |(digest, content)| {
                    download(&format!("{blobs}/{digest}"), content)
                })?;
            }
        }
        Ok(began_at.elapsed().as_secs_f64())
    }
}

/// Requests the manifest as containerd does. Returns the URL of the repository's blobs.
fn resolve(base: &str, image: &Image) -> Result<String> {
    let repository = format!("{base}/{}", image.repository());
    let accept = [("Accept", "application/vnd.oci.image.manifest.v1+json")];
    for (method, reference) in [("HEAD", image.tag().as_str()), ("GET", image.root().as_str())] {
        let response = http::request(method, &format!("{repository}/manifests/{reference}"), &accept)?;
        ensure!(
            response.status == 200,
            "{method} of {reference}: status {}",
            response.status
        );
    }
    Ok(format!("{repository}/blobs"))
}

/// Compares the bytes, which takes less CPU time from the caches than a hash.
fn download(url: &str, expected: &[u8]) -> Result<()> {
    let (mut response, mut buffer) = (http::get(url)?, vec![0; 256 << 10]);
    ensure!(response.status == 200, "{url}: status {}", response.status);
    for piece in expected.chunks(buffer.len()) {
        response.body.read_exact(&mut buffer[..piece.len()])?;
        ensure!(buffer.starts_with(piece), "{url}: wrong bytes");
    }
    Ok(())
}

impl fmt::Display for Work {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::LargeLayer => "layers of 240 and 20 MB",
            Self::ManyLayers => "24 layers of 4 MB",
            Self::SmallLayer => "one layer of 3 MB",
            Self::Ranges => "five clients with 20 ranges each, 160 MB",
            Self::SmallRanges => "five clients with 20 ranges each, 8 MB",
            Self::SlowRanges => "five clients with 20 ranges each, 40 MB at 0.5 MB/s for each connection",
            Self::FullLink => "100 MB over a link that one connection fills",
            Self::Containerd => "containerd pulls and unpacks layers of 240 and 20 MB",
        })
    }
}
