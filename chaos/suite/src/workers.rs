//! Further proxies with peer exchange, which roll out a large layer while one of them fails.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail};
use e2e::rollout::{PeerFault, Rollout, SOURCE_HOST, Worker, WorkerSettings};
use e2e::{current_programs, wait};
use testkit::Image;

use crate::injection::Evidence;
use crate::site::Site;

const N_WORKERS: usize = 4;
const LAYER_BYTES: usize = 12 << 20;
/// A pull takes three seconds, so the first worker has a child before its fault.
const BYTES_PER_SECOND: u64 = 4 << 20;
const STAGGER: Duration = Duration::from_millis(100);
/// On a busy machine, another worker may overtake the first one, which then has no child.
const ATTEMPTS_MAX: usize = 3;
const CACHED_DEADLINE: Duration = Duration::from_secs(60);

/// The workers, which form a chain.
pub(crate) struct Workers {
    workers: Vec<Worker>,
    /// A proxy without peers, through which the images are cached.
    warming: [Worker; 1],
    seed: u64,
}

/// The cached images for the rollouts of one round.
pub(crate) struct Rollouts<'run> {
    workers: &'run [Worker],
    /// One layer in several repositories. Each has its own swarm, in which no worker has finished yet.
    images: Vec<Image>,
    /// Whether a cache node has a fault in this round, so that the workers may get the layer without peers.
    is_degraded: bool,
}

impl Workers {
    /// Starts the proxies on the host of the main proxy.
    pub(crate) fn start(site: &Site, seed: u64) -> Result<Self> {
        let start = |number, fan_out| {
            Worker::start(WorkerSettings {
                name: format!("worker-{number}"),
                host: Arc::clone(&site.proxy),
                directory: site.directory.clone(),
                programs: current_programs()?,
                configuration: site.proxy_links.clone(),
                fan_out,
                content_store: None,
                is_unreachable: false,
            })
        };
        Ok(Self {
            workers: (0..N_WORKERS)
                .map(|number| start(number, Some(1)))
                .collect::<Result<_>>()?,
            warming: [start(N_WORKERS, None)?],
            seed,
        })
    }

    /// Caches the images for a round, before its faults begin.
    pub(crate) fn prepare(&self, site: &Site, round: usize, is_degraded: bool) -> Result<Rollouts<'_>> {
        let cache = |attempt| {
            let image = testkit::image(&format!("library/rollout-{round}-{attempt}"));
            let image = image.random_layer(LAYER_BYTES, self.seed).build();
            site.source.publish_unlisted(&image);
            let at_once = Rollout {
                bytes_per_second: u64::MAX,
                ..rollout(&image, &[])
            };
            at_once.run(&self.warming)?;
            let repository = format!("{SOURCE_HOST}/{}", image.repository());
            wait::until(CACHED_DEADLINE, "the image of a rollout to be complete", || {
                let mut images = site.nodes[0].images()?.images.into_iter();
                Ok(images.find(|image| image.repository == repository && image.complete))
            })?;
            Ok(image)
        };
        Ok(Rollouts {
            workers: &self.workers,
            images: (0..ATTEMPTS_MAX).map(cache).collect::<Result<_>>()?,
            is_degraded,
        })
    }
}

fn rollout<'a>(image: &'a Image, faults: &'a [(usize, PeerFault)]) -> Rollout<'a> {
    Rollout {
        image,
        bytes_per_second: BYTES_PER_SECOND,
        stagger: STAGGER,
        login: None,
        faults,
    }
}

impl Rollouts<'_> {
    /// Rolls the layer out while the first worker has a fault. Every other worker must get the right bytes.
    pub(crate) fn run(&self, fault: PeerFault) -> Result<Evidence> {
        for image in &self.images {
            let lies_before = self.n_lies()?;
            let outcome = rollout(image, &[(0, fault)]).run(self.workers)?;
            let n_lies = self.n_lies()? - lies_before;
            if self.is_degraded || outcome.sent_by_faulty > 0 && (n_lies > 0 || fault != PeerFault::Lies) {
                let slowest = outcome.times.iter().max().copied().unwrap_or_default();
                return Ok(format!(
                    "it had sent {} bytes; {n_lies} wrong chunks discarded; the other pulls took up to {slowest:.1?}",
                    outcome.sent_by_faulty
                ));
            }
        }
        bail!("no proxy read from the faulty one in {ATTEMPTS_MAX} rollouts")
    }

    fn n_lies(&self) -> Result<u64> {
        let others = self.workers[1..].iter();
        others
            .map(|worker| worker.counter("peer_failures_total{cause=\"wrong_bytes\""))
            .sum()
    }
}
