//! The command line of the cache: `kuik up` runs a complete cluster on one machine, other commands query a running one.
//!
//! `kuik` starts the cache nodes and the proxy as separate processes and talks to them over their admin ports.
//! It links neither RocksDB nor Raft.

mod admin_client;
mod args;
mod commands;
mod local;
mod output;
mod target;

use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches};
use daemon::runtime;

use args::{Arguments, Command};
use commands::pin_and_remove::{self, Change};
use commands::{backup, blobs, explain, finalize_upgrade, images, recover, status, up, warm};
use local::demo;

/// Parses the arguments of the process. If they are wrong, it prints the usage under the name that the binary was
/// called by, and exits.
fn arguments() -> Arguments {
    let mut command = Arguments::command();
    if args::is_kubectl_plugin() {
        command = command.bin_name("kubectl kuik");
    }
    let parsed = Arguments::from_arg_matches(&command.get_matches_mut());
    parsed.unwrap_or_else(|error| error.format(&mut command).exit())
}

/// Runs `kuik` with the arguments of the process and returns its exit code.
pub fn main() -> ExitCode {
    let arguments = arguments();
    runtime::run(async {
        if std::env::var_os(daemon::telemetry::LOG_ENV).is_some() {
            daemon::telemetry::init().map_err(runtime::Failure::bad_start)?;
        }
        match arguments.command {
            Command::Up(arguments) => up::run(arguments).await,
            Command::Status(arguments) => status::run(arguments).await,
            Command::Images(arguments) => images::run(arguments).await,
            Command::Explain(arguments) => explain::run(arguments).await,
            Command::FinalizeUpgrade(arguments) => finalize_upgrade::run(arguments).await,
            Command::Pin(arguments) => pin_and_remove::change(Change::Pin, arguments).await,
            Command::Unpin(arguments) => pin_and_remove::change(Change::Unpin, arguments).await,
            Command::Remove(arguments) => pin_and_remove::change(Change::Remove, arguments).await,
            Command::Warm(arguments) => warm::run(arguments).await,
            Command::Gc(arguments) => pin_and_remove::collect(arguments).await,
            Command::Blobs(command) => blobs::run(command).await,
            Command::Recover(arguments) => recover::run(arguments).await,
            Command::Backup(arguments) => backup::backup(arguments).await,
            Command::Restore { backup, force } => backup::restore(backup, force).await,
            Command::DemoSource(arguments) => demo::serve(arguments.listen, arguments.exit_with_stdin).await,
        }
    })
}
