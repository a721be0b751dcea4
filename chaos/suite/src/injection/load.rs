//! Overload: a node with too little CPU time, and a storm of first pulls.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle, sleep};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use e2e::rollout::ImagePull;
use rustix::process::{Pid, Signal, kill_process};
use testkit::{Image, Limits};

use super::{Evidence, Targets};
use crate::configuration::{LOOPED_HOST, PROXY_PORT, SOURCE_HOST};

/// A starved process alternates between these two, as under a CPU limit of Kubernetes. Unlike a cgroup, signals leave
/// nothing behind if the suite is killed.
const RUNS: Duration = Duration::from_millis(10);
const WAITS: Duration = Duration::from_millis(90);

const STORM_PULLS: usize = 100;
const STORM_REPOSITORY: &str = "storm/app";
/// The storms of some hours fit on the disks.
const STORM_LAYER_BYTES: usize = 30_000;
const STORM_BYTES_PER_SECOND: u64 = 10_000;
/// A storm sends about four times as many requests.
const REQUESTS_MAX: (usize, Duration) = (100, Duration::from_secs(3));

/// A process that is starved until this is dropped.
pub(super) struct Starvation {
    running: mpsc::Sender<()>,
    n_stops: JoinHandle<u32>,
}

impl Starvation {
    pub(super) fn begin(pid: u32) -> Result<Self> {
        let pid = Pid::from_raw(pid.try_into()?).context("a process has an id")?;
        let (running, ended) = mpsc::channel();
        let n_stops = thread::spawn(move || {
            let mut n_stops = 0;
            while ended.recv_timeout(RUNS) == Err(RecvTimeoutError::Timeout) && kill_process(pid, Signal::STOP).is_ok()
            {
                sleep(WAITS);
                n_stops += u32::from(kill_process(pid, Signal::CONT).is_ok());
            }
            n_stops
        });
        Ok(Self { running, n_stops })
    }

    pub(super) fn end(self) -> Result<Evidence> {
        drop(self.running);
        let n_stops = self.n_stops.join().expect("signals do not panic");
        ensure!(n_stops > 0, "the process was never stopped");
        Ok(format!("the process was stopped {n_stops} times for {WAITS:?}"))
    }
}

/// Pulls new images at once. Every pull must get every byte.
pub(super) fn storm(targets: &mut Targets<'_, '_>) -> Result<Evidence> {
    let site = targets.site;
    // All storms use the same tags, so that the list of images stays short.
    let image = |number| {
        let image = testkit::image(STORM_REPOSITORY).tag(&format!("{number}"));
        image.random_layer(STORM_LAYER_BYTES, targets.random.u64(..)).build()
    };
    let images: Vec<Image> = (0..STORM_PULLS).map(image).collect();
    images
        .iter()
        .for_each(|image| site.source.publish_without_mirror(image, true));
    let slowness = site.source.slow_down(STORM_REPOSITORY, STORM_BYTES_PER_SECOND);
    let registries = [SOURCE_HOST, LOOPED_HOST].into_iter().cycle();
    let pulls = ImagePull::run_all(images.iter().zip(registries).map(|(image, registry)| ImagePull {
        host: &site.proxy,
        base: format!("http://127.0.0.1:{PROXY_PORT}/v2/{registry}"),
        image,
    }));
    slowness.lift();
    let times: Vec<Duration> = pulls
        .into_iter()
        .collect::<Result<_>>()
        .context("a pull of the storm")?;
    let slowest = times.into_iter().max().unwrap_or_default();
    Ok(format!(
        "{STORM_PULLS} pulls of two blobs took up to {slowest:.1?}, and {} requests for blobs",
        slowness.hits()
    ))
}

/// Like [`storm`], while the source registry refuses the requests beyond its limit.
pub(super) fn storm_at_a_limit(targets: &mut Targets<'_, '_>) -> Result<Evidence> {
    let source = &targets.site.source;
    source.replace_limits(Limits {
        requests: Some(REQUESTS_MAX),
        ..Limits::default()
    });
    let storm = storm(targets);
    let n_refusals = source.replace_limits(Limits::default());
    let storm = storm?;
    ensure!(n_refusals > 0, "the source registry refused no request");
    Ok(format!("{storm}; {n_refusals} requests were refused"))
}
