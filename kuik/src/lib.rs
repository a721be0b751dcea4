//! The command line of the cache: `kuik up` runs a complete cluster on one machine, other commands query a running one.
//!
//! `kuik` starts the cache nodes and the proxy as separate processes and talks to them over their admin ports.
//! It links neither RocksDB nor Raft.

mod admin_client;
mod args;
mod ask;
mod backup;
mod banner;
mod blobs;
mod cached_images;
mod certificates;
mod child_log;
mod children;
mod cluster;
mod configurations;
mod console;
mod data_dir;
mod demo;
mod explain;
mod follow;
mod formation;
mod image_changes;
mod images;
mod kubectl;
mod node_program;
mod platform;
mod port_owner;
mod ports;
mod programs;
mod proxy_name;
mod ready_file;
mod recover;
mod removal;
mod settings;
mod settle;
mod size;
mod status;
mod supervisor;
mod text;
mod up;
mod warm;

use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches};
use daemon::runtime;

use args::{Arguments, Command};
use image_changes::Change;

/// Parses the arguments of the process. If they are wrong, it prints the usage under the name that the program was
/// called by, and exits.
fn arguments() -> Arguments {
    let mut command = Arguments::command();
    if args::is_kubectl_plugin() {
        command = command.bin_name("kubectl kuik");
    }
    let parsed = Arguments::from_arg_matches(&command.get_matches_mut());
    parsed.unwrap_or_else(|error| error.format(&mut command).exit())
}

/// Runs the program with the arguments of the process and returns its exit code.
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
            Command::Settle(arguments) => settle::run(arguments).await,
            Command::Pin(arguments) => image_changes::change(Change::Pin, arguments).await,
            Command::Unpin(arguments) => image_changes::change(Change::Unpin, arguments).await,
            Command::Remove(arguments) => image_changes::change(Change::Remove, arguments).await,
            Command::Warm(arguments) => warm::run(arguments).await,
            Command::Gc(arguments) => image_changes::collect(arguments).await,
            Command::Blobs(command) => blobs::run(command).await,
            Command::Recover(arguments) => recover::run(arguments).await,
            Command::Backup(arguments) => backup::backup(arguments).await,
            Command::Restore { backup, force } => backup::restore(backup, force).await,
            Command::DemoSource(arguments) => demo::serve(arguments).await,
        }
    })
}
