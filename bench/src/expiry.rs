//! Measures cached pulls while many images expire, against a cache in which nothing expires.

use std::fmt;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;
use e2e::{Cluster, http};
use serde::Serialize;
use testkit::{FakeRegistry, On, image};
use tokio::runtime::Runtime;
use tokio::time::Instant;

use crate::machine::Machine;
use crate::statistics::median;

const HOST: &str = "expiry.test";
/// The repository of the expiring images, and the image that is pulled meanwhile.
const BUILDS: &str = "builds";
const APP: &str = "expiry.test/app:1";
const LAYER_BYTES: usize = 1 << 20;
const PULL_INTERVAL: Duration = Duration::from_millis(200);
/// Number of pulls from each cache before the expiry.
const N_PULLS_BEFORE: usize = 100;
const EXPIRY: &str = "[storage]\nunused_expiry_seconds = 60\n";
const DEADLINE: Duration = Duration::from_mins(30);

/// The size of the benchmark.
#[derive(Args, Clone, Copy, Debug, Serialize)]
pub(crate) struct Plan {
    /// Number of tags that expire together
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u32).range(100..))]
    images: u32,
}

/// The results.
#[derive(Debug, Serialize)]
pub(crate) struct Figures {
    machine: Machine,
    plan: Plan,
    /// Median time of a pull, divided by that of a pull from the other cache.
    ratio_before: f64,
    ratio_during: f64,
    /// The requests for the expiring images that the source has received, and the time from the first to the last.
    checks: usize,
    seconds: f64,
}

/// The times of pulls from the expiring cache and from the other cache, in seconds.
#[derive(Default)]
struct Pulls([Vec<f64>; 2]);

/// Runs the benchmark.
pub(crate) fn run(plan: Plan) -> Result<Figures> {
    let runtime = Runtime::new().context("start a runtime")?;
    let source = runtime.block_on(FakeRegistry::start());
    source.push(&image("app").tag("1").random_layer(LAYER_BYTES, 1).build());
    let start = || Cluster::builder().nodes(1).upstream(HOST, &source.url()).start();
    let (mut cache, other) = (start()?, start()?);
    eprintln!("expiry: caching {} images", plan.images);
    for number in 0..plan.images {
        source.push(&image(BUILDS).tag(&number.to_string()).layer("shared").build());
        http::get_bytes(&format!("{}/v2/{HOST}/{BUILDS}/manifests/{number}", cache.proxy_url()))?;
    }
    let mut before = Pulls::default();
    (0..N_PULLS_BEFORE).try_for_each(|_| before.add([&cache, &other]))?;

    eprintln!("expiry: pulling while they expire");
    source.forget_requests();
    cache.restart_with_settings(EXPIRY)?;
    let n_checks = || source.count(&On::manifests().repository(BUILDS));
    let (mut during, mut began_at, deadline) = (Pulls::default(), Instant::now(), Instant::now() + DEADLINE);
    while n_checks() < plan.images as usize {
        ensure!(Instant::now() < deadline, "only {} images have expired", n_checks());
        if n_checks() == 0 {
            (during, began_at) = (Pulls::default(), Instant::now());
        }
        during.add([&cache, &other])?;
    }
    Ok(Figures {
        machine: Machine::this(),
        plan,
        ratio_before: before.ratio(),
        ratio_during: during.ratio(),
        checks: n_checks(),
        seconds: began_at.elapsed().as_secs_f64(),
    })
}

impl Pulls {
    fn add(&mut self, caches: [&Cluster; 2]) -> Result<()> {
        for (seconds, cache) in self.0.iter_mut().zip(caches) {
            sleep(PULL_INTERVAL / 2);
            let started = Instant::now();
            e2e::image::digests(cache.proxy_url(), APP)?;
            seconds.push(started.elapsed().as_secs_f64());
        }
        Ok(())
    }

    fn ratio(&self) -> f64 {
        median(&self.0[0]) / median(&self.0[1])
    }
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (images, checks, seconds) = (self.plan.images, self.checks, self.seconds);
        writeln!(
            f,
            "{images} images expired in {seconds:.0} s, with {checks} requests to their registry"
        )?;
        writeln!(
            f,
            "a cached pull, against a cache without expiry: {:.2} before, {:.2} meanwhile",
            self.ratio_before, self.ratio_during
        )
    }
}
