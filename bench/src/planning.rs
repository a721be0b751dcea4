//! Times the decisions of retention for a full cache of 10,000 images, and of ten times as many.
//!
//! Each round scans all images, and plans an eviction for a new image until the registries have confirmed it. The time
//! that a cache node needs to read its state is not included: `size` measures that.

use std::convert::Infallible;
use std::fmt;

use anyhow::{Result, ensure};
use meta::Usage;
use oci::Digest;
use retention::{Answer, Blob, BlobState, Cached, Disk, Image, Kind, Planner, Purpose, Rules};
use serde::Serialize;
use tokio::time::Instant;

use crate::statistics::median;

const SIZES: [u64; 2] = [10_000, 100_000];
const N_ROUNDS: usize = 15;
const NOW_S: u64 = 365 * 24 * 3600;
const LAYER_BYTES: u64 = 20 << 20;

#[derive(Serialize)]
pub(crate) struct Figures {
    /// The median time for each number of images.
    seconds: [(u64, f64); 2],
}

pub(crate) fn run() -> Result<Figures> {
    let mut times = [Vec::new(), Vec::new()];
    for _ in 0..N_ROUNDS {
        for (n_images, times) in SIZES.into_iter().zip(&mut times) {
            let began_at = Instant::now();
            ensure!(plan(n_images)? > 0, "nothing was evicted");
            times.push(began_at.elapsed().as_secs_f64());
        }
    }
    let seconds = [0, 1].map(|size| (SIZES[size], median(&times[size])));
    Ok(Figures { seconds })
}

/// Returns the number of evicted images.
fn plan(n_images: u64) -> Result<usize> {
    let mut planner = Planner::new(Rules::new(3600, None));
    let (mut purpose, mut disk) = (Purpose::default(), Disk::default());
    (disk.reserve_bytes, disk.spare_bytes) = (2 << 30, n_images * LAYER_BYTES);
    purpose.disks = vec![disk; 3];
    let (mut scan, mut random) = (planner.scan(purpose, NOW_S), fastrand::Rng::with_seed(1));
    for number in 0..n_images {
        let usage = Usage {
            used_at_s: if number == 0 { NOW_S } else { random.u64(..NOW_S) },
            ..Usage::default()
        };
        let mut image = Image::new(
            format!("source.test/app-{}:{number}", number % 100).parse()?,
            Kind::Pulled,
            usage,
        );
        if number == 0 {
            image.cached = Cached::Never;
        }
        scan.add(&image);
    }
    let mut inventory = scan.end();
    let Ok(()) = inventory.read_blobs(blobs, blobs);
    planner.note_images(inventory);
    loop {
        let decision = planner.step(NOW_S);
        if !planner.is_evicting() {
            return Ok(decision.evict.len());
        }
        for question in &decision.ask {
            planner.note_answer(question, Answer::Yes, NOW_S);
        }
    }
}

/// Each image has a layer of its own, and shares another with its repository.
fn blobs(image: &Image) -> Result<Vec<Blob>, Infallible> {
    let blob = |name: String, state| Blob::new(Digest::sha256(name.as_bytes()), LAYER_BYTES, state, vec![0, 1, 2]);
    let own = if image.cached == Cached::Never {
        BlobState::Absent
    } else {
        BlobState::Reclaimable
    };
    Ok(vec![
        blob(image.name.to_string(), own),
        blob(image.name.repository.to_string(), BlobState::Kept),
    ])
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (n_images, seconds) in self.seconds {
            writeln!(f, "{n_images:>7} images: {:6.1} ms", seconds * 1000.0)?;
        }
        writeln!(f, "ratio: {:.1}", self.seconds[1].1 / self.seconds[0].1)
    }
}
