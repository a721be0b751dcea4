//! `bench swarm`: a rollout of one large layer to many nodes at once. Each node has a network namespace and a capped link.
//!
//! | part | nodes | compared with |
//! |---|---|---|
//! | [`containerds`] | real containerds | direct pulls and Spegel |
//! | [`proxies`] | real proxies, whose clients take the layer at a fixed rate | a pull alone |
//! | the simulation | the real tracker with simulated links | a pull alone |

mod containerds;
mod proxies;
mod report;

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use e2e::isolation;
use swarm::simulation::Scenario;

use crate::scratch;
use crate::site::{self, Site};
use report::{Report, Simulated};

/// The directory with containerd 2 and its `ctr`.
const CONTAINERD_VARIABLE: &str = "KUIK_CONTAINERD";

/// The sizes of the rollouts.
#[derive(Args, Clone, Debug)]
pub(crate) struct Plan {
    /// Number of real containerds; 0 skips that part
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u8).range(..=100))]
    containerds: u8,
    /// Number of proxies in the large rollout; 0 skips that part
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u8).range(..=100))]
    proxies: u8,
    /// Number of simulated nodes
    #[arg(long, default_value_t = 2600, value_parser = clap::value_parser!(u16).range(1..))]
    simulated: u16,
    /// Number of cache nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=5))]
    cache_nodes: u8,
}

/// Runs this program again in its own namespaces, where nothing but its own hosts can be reached.
pub(crate) fn run_isolated() -> Result<()> {
    if let Some(obstacle) = isolation::obstacle() {
        bail!("the benchmark cannot run: {obstacle}");
    }
    let path = format!("{}:{}", variable(CONTAINERD_VARIABLE)?, variable("PATH")?);
    ensure!(
        isolation::run_inside(&[("PATH", &path)])?.success(),
        "the benchmark failed"
    );
    Ok(())
}

pub(crate) fn run(plan: &Plan) -> Result<Report> {
    let directory = scratch::directory("swarm")?;
    let site = Site::create(directory.path(), plan.cache_nodes, plan.containerds.max(plan.proxies))?;
    let containerds = (plan.containerds > 0).then(|| containerds::run(&site, plan.containerds.into()));
    let containerds = containerds.transpose()?;
    let proxies = (plan.proxies > 0).then(|| proxies::run(&site, plan.proxies.into()));
    Ok(Report {
        n_cache_nodes: plan.cache_nodes,
        containerds,
        proxies: proxies.transpose()?,
        simulated: [false, true].map(|has_faults| simulate(plan.simulated.into(), has_faults)),
    })
}

fn simulate(n_nodes: usize, has_faults: bool) -> Simulated {
    let scenario = Scenario {
        n_nodes,
        fan_out: site::FAN_OUT,
        has_slow_nodes: has_faults,
        has_faults,
        seed: 1,
    };
    let outcome = scenario.run();
    Simulated {
        n_nodes,
        has_faults,
        p50: outcome.p50,
        p99: outcome.p99,
    }
}

fn variable(name: &str) -> Result<String> {
    std::env::var(name).with_context(|| format!("{name} is not set: run `make bench`"))
}
