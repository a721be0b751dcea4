//! `chaos`: runs the chaos suite and prints its report. Exits with 1 if the product broke a promise.

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Parser;
use daemon::defect::Defect;
use e2e::isolation;
use serde::Serialize;
use suite::operator::{self, Action, Length};
use suite::{Kind, Options};

/// Inject random faults into a real cluster while clients pull from it.
#[derive(Parser)]
struct Arguments {
    /// Seed of the faults, images and pulls; with an odd one, the cache is full [default: random].
    #[arg(long)]
    seed: Option<u64>,
    /// Duration of the faults: 90s, 5m or 1h.
    #[arg(long, default_value = "5m", value_parser = parse_duration)]
    duration: Duration,
    /// Number of cache nodes.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(3..=5))]
    nodes: u8,
    /// Also replace the disks of a majority, which takes more than five minutes each time.
    #[arg(long, conflicts_with = "upgrade")]
    lose_quorum: bool,
    /// Let rolling restarts alternate between this version and the first release.
    #[arg(long)]
    upgrade: bool,
    /// Keep the blobs in an object store, which has faults too.
    #[arg(long, conflicts_with = "upgrade")]
    object_store: bool,
    /// Switch on a defect, which only programs of the dev profile have, and end the faults with the first violation.
    #[arg(long, conflicts_with = "upgrade", value_parser = Defect::ALL.map(|(_, name)| name))]
    defect: Option<String>,
    /// Inject only faults of these kinds.
    #[arg(long, value_delimiter = ',', conflicts_with = "upgrade")]
    faults: Vec<Kind>,
    /// Draw an operator's actions instead of faults, in scenarios of some minutes with consecutive seeds.
    #[arg(long, conflicts_with_all = ["nodes", "lose_quorum", "upgrade", "faults", "object_store", "defect"])]
    operator: bool,
    /// Draw only these actions, and those that prepare them.
    #[arg(long, value_delimiter = ',', requires = "operator")]
    actions: Vec<Action>,
    /// Number of scenarios [default: as many as begin within the duration].
    #[arg(long, alias = "stories", requires = "operator", conflicts_with = "duration", value_parser = clap::value_parser!(u64).range(1..))]
    scenarios: Option<u64>,
    /// Number of scenarios that run at once.
    #[arg(long, default_value_t = 4, requires = "operator", value_parser = clap::value_parser!(u8).range(1..100))]
    parallel: u8,
    /// JSON file for the report. A run with faults also writes a page beside it, with the extension html.
    #[arg(long, default_value = "chaos.json")]
    report: PathBuf,
    /// Directory for the logs of a failed run.
    #[arg(long, default_value = "chaos-logs")]
    logs: PathBuf,
}

fn main() -> Result<ExitCode> {
    let arguments = Arguments::parse();
    if isolation::is_inside() {
        return run(arguments);
    }
    if let Some(obstacle) = isolation::obstacle() {
        eprintln!("the chaos suite cannot run: {obstacle}");
        return Ok(ExitCode::FAILURE);
    }
    suite::prepare(arguments.upgrade)?;
    let status = isolation::run_inside(&[])?;
    Ok(if status.success() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

fn run(arguments: Arguments) -> Result<ExitCode> {
    let seed = arguments.seed.unwrap_or_else(|| fastrand::u64(..1_000_000));
    println!("seed {seed}");
    if arguments.operator {
        let report = operator::run(&operator::Options {
            seed,
            length: arguments
                .scenarios
                .map_or(Length::Time(arguments.duration), Length::Scenarios),
            parallel: arguments.parallel,
            actions: arguments.actions,
            logs: arguments.logs,
        })?;
        return publish(&report, report.is_ok(), &arguments.report);
    }
    let report = suite::run(&Options {
        seed,
        duration: arguments.duration,
        nodes: arguments.nodes.into(),
        lose_quorum: arguments.lose_quorum,
        upgrade: arguments.upgrade,
        object_store: arguments.object_store,
        defect: arguments.defect,
        faults: arguments.faults,
        logs: arguments.logs,
    })?;
    let page = arguments.report.with_extension("html");
    std::fs::write(&page, report.to_html()).with_context(|| format!("write {}", page.display()))?;
    publish(&report, report.is_ok(), &arguments.report)
}

fn publish(report: &(impl Serialize + Display), is_ok: bool, file: &Path) -> Result<ExitCode> {
    let json = serde_json::to_vec_pretty(report).context("write the report as JSON")?;
    std::fs::write(file, json).with_context(|| format!("write {}", file.display()))?;
    println!("{report}");
    Ok(if is_ok { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn parse_duration(text: &str) -> Result<Duration, &'static str> {
    proto::units::parse_duration(text).ok_or("expected a number and s, m or h")
}
