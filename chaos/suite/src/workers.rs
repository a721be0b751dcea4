//! Further proxies with peer exchange, which roll out a large layer while one of them fails.

use std::sync::Arc;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use e2e::rollout::{PeerFault, Rollout, SOURCE_HOST, Worker, WorkerSettings};
use e2e::{current_programs, wait};
use testkit::Image;

use crate::site::Site;

const N_WORKERS: usize = 4;
const LAYER_BYTES: usize = 12 << 20;
/// The fault comes after half a second. The first worker has a child by then, and the tracker has not yet moved that
/// child to an idle cache node.
const BYTES_PER_SECOND: u64 = 8 << 20;
const STAGGER: Duration = Duration::from_millis(100);
/// For some seconds after a fault of a cache node, the workers may disagree about their tracker, and form no chain.
const ATTEMPTS_MAX: usize = 3;
/// The pause before another attempt. With two of them, each proxy has probed a cache node that is back.
const RETRY_AFTER: Duration = Duration::from_secs(4);
/// Limit for a pull: its own time, two timeouts of peers, those of a cache node and the source, and a margin.
const PULL_MAX: Duration = Duration::from_secs(20);
/// The usual time from a first pull until its image is listed as complete.
const RECORDED_WITHIN: Duration = Duration::from_millis(500);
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
                is_patient: false,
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
    pub(crate) fn prepare(&self, site: &Site, round: usize) -> Result<Rollouts<'_>> {
        let cache = |attempt| {
            let image = testkit::image(&format!("library/rollout-{round}-{attempt}"));
            let image = image.random_layer(LAYER_BYTES, self.seed).build();
            site.source.publish_unlisted(&image);
            let at_once = Rollout {
                bytes_per_second: u64::MAX,
                ..rollout(&image, &[])
            };
            let repository = format!("{SOURCE_HOST}/{}", image.repository());
            wait::until(CACHED_DEADLINE, "the image of a rollout to be complete", || {
                // A full cache may evict the image right after storing it, unless the image is in use.
                at_once.run(&self.warming)?;
                sleep(RECORDED_WITHIN);
                let mut images = site.nodes[0].images()?.images.into_iter();
                Ok(images.find(|image| image.repository == repository && image.complete))
            })?;
            Ok(image)
        };
        Ok(Rollouts {
            workers: &self.workers,
            images: (0..ATTEMPTS_MAX).map(cache).collect::<Result<_>>()?,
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
    /// Returns the proof of the fault.
    pub(crate) fn run(&self, fault: PeerFault) -> Result<String> {
        for image in &self.images {
            let lies_before = self.n_lies()?;
            let outcome = rollout(image, &[(0, fault)]).run(self.workers)?;
            let n_lies = self.n_lies()? - lies_before;
            let slowest = outcome.times.iter().max().copied().unwrap_or_default();
            ensure!(slowest <= PULL_MAX, "a pull of 1.5 s took {slowest:.1?}");
            if outcome.sent_by_faulty > 0 && (n_lies > 0 || fault != PeerFault::Lies) {
                return Ok(format!(
                    "it had sent {} bytes; {n_lies} wrong chunks discarded; the other pulls took up to {slowest:.1?}",
                    outcome.sent_by_faulty
                ));
            }
            println!("the fault of the peer affected no proxy, repeating it");
            sleep(RETRY_AFTER);
        }
        bail!("the fault affected no proxy in {ATTEMPTS_MAX} rollouts")
    }

    fn n_lies(&self) -> Result<u64> {
        let others = self.workers[1..].iter();
        others
            .map(|worker| worker.counter("peer_failures_total{cause=\"wrong_bytes\""))
            .sum()
    }
}
