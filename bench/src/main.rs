//! Benchmarks kuik against other registries and nginx, in one run on one machine.
//!
//! All servers have the same image and serve it from the page cache over loopback. The rounds alternate between them,
//! and the output shows the medians. Clients and servers share the machine's cores, so only the ratios can be compared
//! with other machines.

mod against_floor;
mod archives;
mod caches;
mod certificate;
mod cold;
mod connection;
mod contender;
mod controller;
mod distribution;
mod expiry;
mod far;
mod floor;
mod generated;
mod image;
mod machine;
mod measure;
mod metadata;
mod nginx;
mod output;
mod planning;
mod plot;
mod rate;
mod readme;
mod recalls;
mod report;
mod runtime_pulls;
mod scale;
mod scratch;
mod server;
mod share;
mod site;
mod size;
mod statistics;
mod store;
mod swarm;
mod throughput;
mod transfer;

use std::fmt::Display;
use std::fs::File;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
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
    #[command(flatten)]
    plan: Plan,
    /// JSON file for the figures; the plot gets the same name with `.svg`
    #[arg(long, default_value = "bench.json")]
    json: PathBuf,
}

#[derive(Subcommand)]
enum Command {
    /// Benchmark kuik save and kuik load against skopeo and distribution
    Archives(archives::Plan),
    /// Benchmark the shared port against distribution, its effect on pods, and child caches
    Share,
    /// Benchmark the controller in a large cluster
    Controller(controller::Size),
    /// Benchmark cached pulls while many images expire
    Expiry(expiry::Plan),
    /// Benchmark first pulls from a far registry against direct pulls, distribution and zot
    Far(far::Plan),
    /// Benchmark only cached pulls, against the least work that they need
    Floor(against_floor::Plan),
    #[command(subcommand, hide = true)]
    ServeFloor(floor::Half),
    /// Benchmark the replicated metadata against etcd
    Metadata(metadata::Plan),
    /// Benchmark the planning of an eviction among 100,000 images against 10,000
    Planning,
    /// Draw the README's plot from the figures in the manual, without measuring
    Readme,
    /// Benchmark manifests per second with and without 10,000 recalls and the log of pulls
    Recalls,
    /// Benchmark 1 to 9 cache nodes on capped links, and a storm of first pulls; needs root
    Scale(scale::Plan),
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
        Some(Command::Archives(plan)) => {
            let figures = scratch::run_with_temporary_files(move || archives::run(&plan))?;
            return report(&figures, Path::new("bench-archives.json"));
        }
        Some(Command::Share) => {
            return report(
                &scratch::run_with_temporary_files(share::run)?,
                Path::new("bench-share.json"),
            );
        }
        Some(Command::Controller(size)) => {
            return report(&controller::run(size)?, Path::new("bench-controller.json"));
        }
        Some(Command::Expiry(plan)) => return report(&expiry::run(plan)?, Path::new("bench-expiry.json")),
        Some(Command::Far(plan)) => {
            let figures = scratch::run_with_temporary_files(move || far::run(&plan))?;
            return report(&figures, Path::new("bench-far.json"));
        }
        Some(Command::Floor(plan)) => {
            let figures = scratch::run_with_temporary_files(move || against_floor::run(plan))?;
            return report(&figures, Path::new("bench-floor.json"));
        }
        Some(Command::ServeFloor(half)) => return floor::serve(&half),
        Some(Command::Metadata(plan)) => return report(&metadata::run(plan)?, Path::new("bench-metadata.json")),
        Some(Command::Planning) => return report(&planning::run()?, Path::new("bench-planning.json")),
        Some(Command::Readme) => return write_plot(&readme::svg()?, &readme::path()),
        Some(Command::Recalls) => {
            let figures = scratch::run_with_temporary_files(recalls::run)?;
            return report(&figures, Path::new("bench-recalls.json"));
        }
        Some(Command::Size(plan)) => return report(&size::run(plan)?, Path::new("bench-size.json")),
        Some(Command::Store(plan)) => return report(&store::run(plan)?, Path::new("bench-store.json")),
        Some(Command::Scale(_) | Command::Swarm(_)) if !e2e::isolation::is_inside() => return swarm::run_isolated(),
        Some(Command::Scale(plan)) => {
            let figures = scale::run(&plan)?;
            report(&figures, Path::new("bench-scale.json"))?;
            return write_plot(&plot::of_panels("", &figures.panels()), Path::new("bench-scale.svg"));
        }
        Some(Command::Swarm(plan)) => {
            let figures = swarm::run(&plan)?;
            report(&figures, Path::new("bench-swarm.json"))?;
            return write_plot(&plot::of_panels("", &figures.panels()), Path::new("bench-swarm.svg"));
        }
        None => {}
    }
    let (plan, path, plot_path) = (arguments.plan, &arguments.json, arguments.json.with_extension("svg"));
    ensure!(
        *path != plot_path,
        "--json {}: the plot needs this name, so use .json",
        path.display()
    );
    // A path that cannot be written must not cost a whole run.
    let opened = File::options().append(true).create(true).open(path);
    opened.with_context(|| format!("--json {}", path.display()))?;
    let figures = scratch::run_with_temporary_files(move || measure_pulls(plan))?;
    report(&figures, path)?;
    write_plot(&plot::svg(&figures), &plot_path)
}

fn write_plot(svg: &str, path: &Path) -> Result<()> {
    std::fs::write(path, svg).with_context(|| format!("write {}", path.display()))?;
    println!("plot: {}", path.display());
    Ok(())
}

fn measure_pulls(plan: Plan) -> Result<Report> {
    let (rounds, with_kuik) = (plan.rounds.into(), !plan.without_kuik);
    eprintln!("starting the servers with a blob of {} MiB", plan.blob_mib);
    let contenders = Contenders::start(plan.blob_mib << 20, with_kuik)?;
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
        .map(|cold| cold::run(cold, rounds))
        .transpose()?;
    drop(contenders);
    let containerd = match runtime_pulls::obstacle() {
        None if !plan.without_containerd => runtime_pulls::run(rounds, with_kuik)?,
        _ => Vec::new(),
    };
    Ok(Report {
        machine: Machine::this(),
        plan,
        warm,
        cold,
        containerd,
    })
}

fn report(figures: &(impl Display + Serialize), path: &Path) -> Result<()> {
    print!("{figures}");
    let json = serde_json::to_vec_pretty(figures).context("serialize the figures")?;
    std::fs::write(path, json).with_context(|| format!("write {}", path.display()))?;
    println!("figures: {}", path.display());
    Ok(())
}
