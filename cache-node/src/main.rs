//! The program `kuik-cache-node`: parses the arguments and runs a cache node or a command.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use cache_node::{CliCommand, Config, start};
use clap::error::ErrorKind;
use clap::{CommandFactory, FromArgMatches, Parser};
use daemon::readiness::Readiness;
use daemon::runtime::Failure;
use daemon::shutdown::{Ended, GRACE_DEFAULT, Shutdown};
use daemon::telemetry::{self, Metrics};

/// A server of kuik's image cache. Without a command, it runs the cache node.
///
/// The commands are for administrators who have no kuik or kubectl kuik. Run them where a cache node runs.
#[derive(Parser)]
#[command(
    name = "kuik-cache-node",
    version = daemon::version::text(),
    args_conflicts_with_subcommands = true,
    subcommand_negates_reqs = true
)]
struct Arguments {
    #[command(subcommand)]
    command: Option<CliCommand>,
    /// Configuration file (TOML)
    #[arg(long, value_name = "FILE", required = true)]
    config: Option<PathBuf>,
    /// Exit when standard input ends, because the process that started this one has died
    #[arg(long)]
    exit_with_stdin: bool,
}

fn main() -> ExitCode {
    daemon::version::set_commit(option_env!("KUIK_COMMIT"));
    let command = cache_node::with_examples(Arguments::command());
    let arguments = Arguments::from_arg_matches(&command.get_matches()).unwrap_or_else(|error| error.exit());
    match (arguments.command, arguments.config) {
        (Some(command), _) => command.run(),
        (None, Some(config)) => daemon::runtime::run(run(&config, arguments.exit_with_stdin)),
        (None, None) => Arguments::command()
            .error(ErrorKind::MissingRequiredArgument, "--config <FILE> is missing")
            .exit(),
    }
}

async fn run(config: &Path, exit_with_stdin: bool) -> Result<Ended, Failure> {
    telemetry::init().map_err(Failure::bad_start)?;
    let metrics = Metrics::install().map_err(Failure::failed)?;
    let config = Config::load(config).map_err(Failure::bad_start)?;
    let shutdown = Shutdown::new();
    shutdown.begin_on_signals().map_err(Failure::failed)?;
    if exit_with_stdin {
        shutdown.begin_when_stdin_ends().map_err(Failure::failed)?;
    }
    let readiness = Readiness::new(&shutdown);
    start(config, metrics, &shutdown, &readiness)
        .await
        .map_err(Failure::failed)?;
    Ok(shutdown.run(GRACE_DEFAULT).await)
}
