//! Runs in which the faults are an operator's actions, and a reference model says which images must still be served.
//!
//! A run consists of scenarios, one per seed. Each has its own source registry, object store and installs of `kuik up`.
//! A scenario mostly waits for the cache's timers, so several run at once.
//!
//! | part | task |
//! |---|---|
//! | `action`, `step`, `item`, `plan` | draw a scenario from its seed; pure |
//! | `model` | says which items must be served without their source; pure |
//! | `status` | reads the status and its advice; pure |
//! | `scenario` | takes the steps, tells the model about them, and audits the cache |
//! | `install`, `services`, `clock`, `client` | kuik, the source and the store, the wall clock, and pulls |
//! | `journal`, `report` | the record of a scenario, and the results |
//!
//! | to add | extend |
//! |---|---|
//! | an action | [`Action`] and `plan::actions`; `step` and `scenario` if it needs a new kind of step |
//! | a way to pull | [`Part`] or [`Shape`], `services` and `plan::clients` |
//! | a reason for which an image may go | `model` |

mod action;
mod client;
mod clock;
mod install;
mod item;
mod journal;
mod model;
mod plan;
mod report;
mod scenario;
mod services;
mod status;
mod step;

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::ValueEnum;
use e2e::{Host, isolation};
use tokio::time::Instant;

pub use action::Action;
pub use item::{Image, Item, Part, Shape};
pub use report::{Report, Rule, ScenarioReport, Violation};

use plan::Plan;
use scenario::Scenario;

/// The options of a run.
#[derive(Clone, Debug)]
pub struct Options {
    /// The seed of the first scenario. The others count up from it.
    pub seed: u64,
    pub length: Length,
    /// Number of scenarios that run at once.
    pub parallel: u8,
    /// The only actions, besides those that prepare them; empty for all.
    pub actions: Vec<Action>,
    /// The directory for the logs of failed scenarios.
    pub logs: PathBuf,
}

/// The length of a run.
#[derive(Clone, Copy, Debug)]
pub enum Length {
    Scenarios(u64),
    /// Scenarios begin for so long, and each runs to its end.
    Time(Duration),
}

/// The hosts on which one scenario after the other runs. Each install has its own, because a clone has the ports of its original.
struct Stage {
    services: Host,
    machines: [Host; 2],
    programs: PathBuf,
}

/// Runs scenarios in the namespaces of this process.
///
/// # Errors
/// If programs are missing, or the hosts or files of a scenario cannot be created. Everything else is in the report.
pub fn run(options: &Options) -> Result<Report> {
    clock::library()?;
    let directory = isolation::mount_directory()?;
    Host::create_bridge()?;
    let stages = (0..options.parallel).map(|number| Stage::create(number, directory));
    let stages = stages.collect::<Result<Vec<_>>>()?;
    let (began, n_begun) = (Instant::now(), AtomicU64::new(0));
    let next_seed = || {
        let number = n_begun.fetch_add(1, Ordering::Relaxed);
        let is_due = match options.length {
            Length::Scenarios(n_scenarios) => number < n_scenarios,
            Length::Time(time) => number == 0 || began.elapsed() < time,
        };
        is_due.then(|| options.seed.wrapping_add(number))
    };
    let work = |stage: &Stage| -> Result<Vec<ScenarioReport>> {
        let seeds = std::iter::from_fn(&next_seed);
        seeds.map(|seed| stage.tell(seed, options, directory)).collect()
    };
    let scenarios = thread::scope(|scope| {
        let workers: Vec<_> = stages.iter().map(|stage| scope.spawn(|| work(stage))).collect();
        let results = workers
            .into_iter()
            .map(|worker| worker.join().expect("a scenario does not panic"));
        results.collect::<Result<Vec<_>>>()
    })?;
    let mut scenarios: Vec<ScenarioReport> = scenarios.into_iter().flatten().collect();
    scenarios.sort_by_key(|scenario| scenario.seed);
    Ok(Report {
        scenarios,
        actions: options.actions.clone(),
    })
}

impl Stage {
    fn create(number: u8, directory: &Path) -> Result<Self> {
        let host = |name: &str, last: u8| {
            Host::create(
                &format!("{name}-{number}"),
                Ipv4Addr::new(10, 91, number, last),
                directory,
            )
        };
        Ok(Self {
            services: host("services", 2)?,
            machines: [host("left", 10)?, host("right", 11)?],
            programs: std::path::absolute(e2e::current_programs()?).context("find the programs")?,
        })
    }

    /// Runs the scenario of a seed, and keeps its logs if it fails.
    fn tell(&self, seed: u64, options: &Options, root: &Path) -> Result<ScenarioReport> {
        let plan = match options.actions.as_slice() {
            [] => Plan::new(seed, Action::value_variants()),
            chosen => Plan::new(seed, chosen),
        };
        let name = format!("seed-{seed}");
        let directory = root.join(&name);
        let report = Scenario::new(seed, &plan, self, &directory)?.run(&plan)?;
        if !report.violations.is_empty() {
            std::fs::create_dir_all(&options.logs).with_context(|| format!("create {}", options.logs.display()))?;
            install::copy(&directory.join(scenario::LOGS), &options.logs.join(name))?;
        }
        install::remove(&directory)?;
        Ok(report)
    }
}
