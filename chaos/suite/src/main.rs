//! `chaos`: runs the chaos suite and prints its report. Exits with 1 if the product broke a promise.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Parser;
use suite::{Kind, Options};

/// Inject random faults into a real cluster while clients pull from it.
#[derive(Parser)]
struct Arguments {
    /// Seed of the faults, images and pulls [default: random].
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
    /// Inject only faults of these kinds.
    #[arg(long, value_delimiter = ',', conflicts_with = "upgrade")]
    faults: Vec<Kind>,
    /// JSON file for the report.
    #[arg(long, default_value = "chaos.json")]
    report: PathBuf,
    /// Directory for the logs of a failed run.
    #[arg(long, default_value = "chaos-logs")]
    logs: PathBuf,
}

fn main() -> Result<ExitCode> {
    let arguments = Arguments::parse();
    if suite::is_inside() {
        return run(arguments);
    }
    if let Some(obstacle) = suite::obstacle() {
        eprintln!("the chaos suite cannot run: {obstacle}");
        return Ok(ExitCode::FAILURE);
    }
    suite::prepare(arguments.upgrade)?;
    let status = suite::run_inside()?;
    Ok(if status.success() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

fn run(arguments: Arguments) -> Result<ExitCode> {
    let options = Options {
        seed: arguments.seed.unwrap_or_else(|| fastrand::u64(..1_000_000)),
        duration: arguments.duration,
        nodes: arguments.nodes.into(),
        lose_quorum: arguments.lose_quorum,
        upgrade: arguments.upgrade,
        faults: arguments.faults,
        logs: arguments.logs,
    };
    println!("seed {}", options.seed);
    let report = suite::run(&options)?;
    let json = serde_json::to_vec_pretty(&report).context("write the report as JSON")?;
    std::fs::write(&arguments.report, json).with_context(|| format!("write {}", arguments.report.display()))?;
    println!("{report}");
    Ok(if report.is_ok() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

fn parse_duration(text: &str) -> Result<Duration, String> {
    let (number, unit) = text.split_at(text.len().saturating_sub(1));
    let number: u64 = number
        .parse()
        .map_err(|_| "expected a number and s, m or h".to_owned())?;
    match unit {
        "s" => Ok(Duration::from_secs(number)),
        "m" => Ok(Duration::from_secs(number * 60)),
        "h" => Ok(Duration::from_secs(number * 3600)),
        _ => Err("expected a number and s, m or h".to_owned()),
    }
}
