//! `kuik completions` and `kuik man`: shell completions and man pages, generated from the definition of the commands.

mod kubectl;

use std::path::PathBuf;

use clap::{Args, Command};
use clap_complete::Shell;
use daemon::runtime::Failure;
use daemon::shutdown::Ended;

use crate::output::console;
use crate::target::query;
pub(crate) use kubectl::answer_kubectl;

#[derive(Debug, Args)]
pub(crate) struct CompletionsArguments {
    /// The shell; for example, add `source <(kuik completions bash)` to ~/.bashrc
    shell: Shell,
}

#[derive(Debug, Args)]
pub(crate) struct ManArguments {
    /// Directory for the pages, one for each command
    directory: PathBuf,
}

/// Prints the completion script for `command`.
pub(crate) fn print(arguments: &CompletionsArguments, command: Command) -> Result<Ended, Failure> {
    // clap_complete would offer the hidden subcommands too.
    let visible = command.get_subcommands().filter(|command| !command.is_hide_set());
    let offered = Command::new("kuik").version(env!("CARGO_PKG_VERSION"));
    let mut script = Vec::new();
    let mut offered = offered.subcommands(visible.cloned());
    clap_complete::generate(arguments.shell, &mut offered, "kuik", &mut script);
    console::print(&String::from_utf8_lossy(&script)).map_err(Failure::failed)?;
    Ok(query::done())
}

/// Writes the man pages of `command` and its subcommands.
pub(crate) fn write_man_pages(arguments: &ManArguments, command: Command) -> Result<Ended, Failure> {
    let directory = &arguments.directory;
    let written = std::fs::create_dir_all(directory).and_then(|()| clap_mangen::generate_to(command, directory));
    written.map_err(|error| Failure::failed(format!("cannot write man pages to {}: {error}", directory.display())))?;
    Ok(query::done())
}
