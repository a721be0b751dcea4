//! The command line of the cache: `kuik up` runs a complete cluster on one machine, other commands query a running one.
//!
//! `kuik` starts the cache nodes and the proxy as separate processes and talks to them over their admin ports.
//! It links neither RocksDB nor Raft.

mod args;
mod commands;
#[doc(hidden)]
pub mod fuzzing;
mod local;
mod os;
mod output;
mod target;

use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches};
use daemon::runtime;

use commands::Arguments;

/// Parses the arguments of the process. If they are wrong, it prints the usage under the name that the binary was
/// called by, and exits.
fn arguments() -> Arguments {
    let mut command = Arguments::command();
    if args::is_kubectl_plugin() {
        command = command.bin_name("kubectl kuik");
        output::hints::enable(&command);
    }
    let mut command = commands::help::complete(command);
    let matches = command.try_get_matches_from_mut(std::env::args_os());
    let matches = matches.unwrap_or_else(|error| commands::help::with_hint(error, &command).exit());
    let parsed = Arguments::from_arg_matches(&matches);
    parsed.unwrap_or_else(|error| error.format(&mut command).exit())
}

/// Runs `kuik` with the arguments of the process and returns its exit code.
pub fn main() -> ExitCode {
    if cfg!(unix) {
        return run();
    }
    // The main thread has a stack of 8 MiB on Unix, but of 1 MiB on Windows.
    let thread = std::thread::Builder::new().stack_size(8 << 20).spawn(run);
    thread.map_or_else(|_| run(), |thread| thread.join().unwrap_or(ExitCode::FAILURE))
}

fn run() -> ExitCode {
    if let Some(code) = commands::completions::answer_kubectl(Arguments::command) {
        return code;
    }
    let arguments = arguments();
    runtime::run(async {
        if std::env::var_os(daemon::telemetry::LOG_ENV).is_some() {
            daemon::telemetry::init().map_err(runtime::Failure::bad_start)?;
        }
        arguments.command.run().await.map_err(output::hints::adapted_failure)
    })
}
