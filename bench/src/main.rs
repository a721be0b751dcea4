//! Benchmarks kuik against other registries and nginx, in one run on one machine.
//!
//! All servers have the same image and serve it from the page cache over loopback. The rounds alternate between them,
//! and the output shows the medians. Clients and servers share the machine's cores, so only the ratios can be compared
//! with other machines.

mod certificate;
mod cold;
mod connection;
mod contender;
mod controller;
mod distribution;
mod image;
mod machine;
mod measure;
mod metadata;
mod plot;
mod rate;
mod report;
mod runtime_pulls;
mod scratch;
mod server;
mod size;
mod statistics;
mod store;
mod swarm;
mod throughput;

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::{Parser, Subcommand};
use serde::Serialize;

use contender::Contenders;
use machine::Machine;
use measure::Plan;
use report::Report;

/// Benchmarks kuik against docker-registry, distribution, zot and nginx.
#[derive(Parser)]
#[command(args_conflicts_with_subcommands = true)]
struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    /// Size of the blob in MiB.
    #[arg(long, default_value_t = 1024)]
    blob_mib: u64,
    /// Number of measurements per server; the result is their median.
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Seconds of manifest requests per server, method and round.
    #[arg(long, default_value_t = 1.0)]
    seconds: f64,
    /// Number of parallel connections for manifest requests.
    #[arg(long, default_value_t = 16)]
    connections: usize,
    /// Measure only the other servers.
    #[arg(long)]
    without_kuik: bool,
    /// Leave out the pulls with containerd, which need root.
    #[arg(long)]
    without_containerd: bool,
    /// JSON file for the figures [default: bench.json]. The plot gets the same name with `.svg`.
    #[arg(long)]
    json: Option<PathBuf>,
}

#[derive(Subcommand)]
enum Command {
    /// Benchmark the controller in a large cluster
    Controller(controller::Size),
    /// Benchmark the replicated metadata against etcd
    Metadata(metadata::Plan),
    /// Benchmark a cache node with a million tags against one with a thousand
    Size(size::Plan),
    /// Benchmark a cache node with an object store against distribution's S3 driver
    Store(store::Plan),
    /// Benchmark a rollout on capped links against direct pulls and Spegel; needs root
    Swarm(swarm::Plan),
}

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    match arguments.command {
        Some(Command::Controller(size)) => {
            return report(&controller::run(size)?, Path::new("bench-controller.json"));
        }
        Some(Command::Metadata(plan)) => return report(&metadata::run(plan)?, Path::new("bench-metadata.json")),
        Some(Command::Size(plan)) => return report(&size::run(plan)?, Path::new("bench-size.json")),
        Some(Command::Store(plan)) => return report(&store::run(plan)?, Path::new("bench-store.json")),
        Some(Command::Swarm(_)) if !e2e::isolation::is_inside() => return swarm::run_isolated(),
        Some(Command::Swarm(plan)) => return report(&swarm::run(&plan)?, Path::new("bench-swarm.json")),
        None => {}
    }
    if arguments.rounds == 0 || arguments.connections == 0 || arguments.blob_mib == 0 || arguments.seconds <= 0.0 {
        bail!("rounds, connections, the blob's size and the seconds must be above zero");
    }
    let plan = Plan {
        rounds: arguments.rounds,
        duration: Duration::from_secs_f64(arguments.seconds),
        connections: arguments.connections,
    };
    eprintln!("starting the servers with a blob of {} MiB", arguments.blob_mib);
    let contenders = Contenders::start(arguments.blob_mib * 1024 * 1024, !arguments.without_kuik)?;
    let warm = {
        // One thread serves all clients, so that they use little CPU time, and the same for all servers.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime
            .context("start a runtime")?
            .block_on(measure::run(&contenders, &plan))?
    };
    let cold = contenders
        .cold
        .as_ref()
        .map(|cold| cold::run(cold, plan.rounds))
        .transpose()?;
    drop(contenders);
    let containerd = match runtime_pulls::obstacle() {
        None if !arguments.without_containerd => runtime_pulls::run(plan.rounds, !arguments.without_kuik)?,
        _ => Vec::new(),
    };
    let figures = Report {
        machine: Machine::this(),
        warm,
        cold,
        containerd,
    };
    let path = arguments.json.unwrap_or_else(|| PathBuf::from("bench.json"));
    report(&figures, &path)?;
    let path = path.with_extension("svg");
    std::fs::write(&path, plot::svg(&figures)).with_context(|| format!("write {}", path.display()))?;
    println!("plot: {}", path.display());
    Ok(())
}

fn report(figures: &(impl Display + Serialize), path: &Path) -> Result<()> {
    print!("{figures}");
    let json = serde_json::to_vec_pretty(figures).context("serialize the figures")?;
    std::fs::write(path, json).with_context(|| format!("write {}", path.display()))?;
    println!("figures: {}", path.display());
    Ok(())
}
