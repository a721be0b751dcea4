//! The commands of `kuik-cache-node` for administrators. `kuik` runs them where a cache node runs, so that they have
//! its certificate. [`admin_commands`] defines the arguments that both binaries share. Each command or family has a
//! module here with its request and its output; the leader's part is in [`crate::api`].

pub(crate) mod backup;
mod blobs;
mod check;
pub(crate) mod finalize_upgrade;
mod fsck;
pub(crate) mod leader_request;
pub(crate) mod pin_and_remove;
pub(crate) mod recover;
mod tunnel;

use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;

use admin_commands::{AdminCommand, CheckStore, Images, MoveBlobs, Restore, TakeOverStore};
use clap::{Args, Subcommand};
use daemon::runtime::{self, Failure};
use daemon::shutdown::{Cause, Ended};

use crate::config::Config;
use pin_and_remove::Change;

/// The examples in the help of the subcommands.
const EXAMPLES: &str = "\
kuik-cache-node pin nginx:1.27 --config node.toml
kuik-cache-node unpin nginx:1.27 --config node.toml
kuik-cache-node remove nginx:1.27 --config node.toml
kuik-cache-node gc --config node.toml
kuik-cache-node recover --config node.toml
kuik-cache-node recover --apply --lost 1,2 --config node.toml
kuik-cache-node finalize-upgrade --config node.toml
kuik-cache-node check-store s3://images/kuik
kuik-cache-node move-blobs --to store --config node.toml
kuik-cache-node take-over-store --config node.toml
kuik-cache-node check nginx:1.27 --config node.toml
kuik-cache-node backup --config node.toml > kuik.backup
kuik-cache-node restore --config node.toml < kuik.backup
kuik-cache-node fsck --data node-0
kuik-cache-node tunnel --config node.toml
";

/// Adds examples to the help of the subcommands of `kuik-cache-node`.
pub fn with_examples(program: clap::Command) -> clap::Command {
    admin_commands::with_examples(program, EXAMPLES, &str::to_owned)
}

/// A subcommand of `kuik-cache-node`. New commands belong here, because programs may match [`NodeCommand`] exhaustively.
#[derive(Subcommand)]
#[non_exhaustive]
pub enum CliCommand {
    #[command(flatten)]
    Node(NodeCommand),
    /// Connect standard input and output to the gRPC port of this node, for kuik load and kuik save
    Tunnel(ConfigFile),
}

/// A subcommand of `kuik-cache-node` for administrators.
#[derive(Subcommand)]
pub enum NodeCommand {
    /// The commands that `kuik` offers under the same names.
    #[command(flatten)]
    Shared(AdminCommand<ConfigFile>),
    // These variants have no doc comments, so that their help texts are those of `admin_commands`.
    CheckStore(CheckStore<blobs::OptionalConfigFile>),
    MoveBlobs(MoveBlobs<ConfigFile>),
    TakeOverStore(TakeOverStore<ConfigFile>),
    /// Ask the source registries whether they still provide images, and print the answers as JSON
    Check(Images<ConfigFile>),
    /// Write the replicated state of this node to standard output; the node may be running
    ///
    /// A backup has manifests, tags, desired images, grants and encrypted credentials, but no blobs. Exits with 0 if it
    /// is complete.
    Backup(backup::BackupArguments),
    /// Add the images of a backup, which is read from standard input, to the cluster
    ///
    /// The cluster needs a quorum for that. With --force, this node restarts with the backup instead, and the other
    /// nodes follow it.
    Restore(Restore<backup::RestoreArguments>),
    /// Check the replicated state of a stopped node for corruption
    ///
    /// Recomputes all derived data from the records and prints what differs. Changes nothing. Exits with 0 if the state
    /// is good, with 1 if it is corrupt, and with 2 if it could not be checked, as while the node runs.
    Fsck {
        /// The node's data directory
        #[arg(long, value_name = "DIR")]
        data: PathBuf,
    },
}

/// Selects the node whose certificate and peers a command uses.
#[derive(Debug, Args)]
pub struct ConfigFile {
    /// Configuration file (TOML) of a cache node
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
}

impl ConfigFile {
    fn load(&self) -> Result<Config, Failure> {
        Config::load(&self.config).map_err(Failure::bad_start)
    }
}

impl CliCommand {
    /// Runs the command, and returns the exit code.
    pub fn run(self) -> ExitCode {
        match self {
            Self::Node(command) => command.run(),
            Self::Tunnel(target) => runtime::run(async {
                tunnel::run(&target.load()?).await.map_err(Failure::Failed)?;
                Ok(done())
            }),
        }
    }
}

impl NodeCommand {
    /// Runs the command, prints its result, and returns the exit code.
    pub fn run(self) -> ExitCode {
        match self {
            Self::Shared(command) => print(run_shared(command)),
            Self::CheckStore(arguments) => print(blobs::check_store(arguments)),
            Self::MoveBlobs(arguments) => print(blobs::move_blobs(arguments)),
            Self::TakeOverStore(arguments) => print(blobs::take_over_store(arguments)),
            Self::Check(Images { images, target }) => print(async { check::check(&target.load()?, images).await }),
            Self::Backup(arguments) => backup::backup(&arguments),
            Self::Restore(arguments) => backup::restore(&arguments),
            Self::Fsck { data } => fsck::run(&data),
        }
    }
}

async fn run_shared(command: AdminCommand<ConfigFile>) -> Result<String, Failure> {
    let config = &command.target().load()?;
    match command {
        AdminCommand::Pin(pin) => pin_and_remove::change(config, Change::Pin, &pin.images).await,
        AdminCommand::Unpin(unpin) => pin_and_remove::change(config, Change::Unpin, &unpin.images).await,
        AdminCommand::Remove(remove) => pin_and_remove::change(config, Change::Remove, &remove.images).await,
        AdminCommand::Gc(_) => pin_and_remove::gc(config).await,
        AdminCommand::Recover(arguments) => {
            let recovery = recover::recover(config, arguments.apply.then_some(&arguments.lost[..])).await;
            Ok(recovery.map_err(Failure::failed)?.to_string())
        }
        AdminCommand::FinalizeUpgrade(_) => {
            let level = finalize_upgrade::finalize_upgrade(config)
                .await
                .map_err(Failure::failed)?;
            Ok(format!(
                "all nodes of the cluster now use feature level {level}, so a rollback to a version without it is no longer possible"
            ))
        }
    }
}

/// Runs a command, and prints the lines that it returns.
fn print(command: impl Future<Output = Result<String, Failure>>) -> ExitCode {
    runtime::run(async {
        let text = command.await?;
        writeln!(std::io::stdout(), "{}", text.trim_end()).map_err(Failure::failed)?;
        Ok(done())
    })
}

fn done() -> Ended {
    Ended {
        cause: Cause::Requested("done"),
        still_running: Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use clap::FromArgMatches;

    use super::*;

    /// Each command with and without its flags, as the binaries of all releases accept it.
    const COMMAND_LINES: [&str; 18] = [
        "tunnel",
        "check docker.io/library/nginx:1",
        "pin docker.io/library/nginx:1 quay.io/a/b:2",
        "unpin docker.io/library/nginx:1",
        "remove docker.io/library/nginx:1",
        "gc",
        "recover",
        "recover --apply --lost=1,2",
        "settle",
        "check-store",
        "check-store s3://images/kuik",
        "move-blobs --to=store",
        "move-blobs --to=nodes --force",
        "take-over-store",
        "take-over-store --force",
        "backup",
        "restore",
        "restore --force",
    ];

    fn binary() -> clap::Command {
        with_examples(CliCommand::augment_subcommands(clap::Command::new("kuik-cache-node")))
    }

    #[test]
    fn every_command_has_an_example_that_it_accepts() {
        testkit::reference::assert_examples_parse(&binary());
    }

    #[test]
    fn command_lines_that_kuik_sends_round_trip() {
        let mut tested = BTreeSet::from(["fsck".to_owned()]);
        for line in COMMAND_LINES {
            let words = format!("kuik-cache-node {line} --config node.toml");
            let matches = binary().try_get_matches_from(words.split(' ')).unwrap();
            tested.extend(matches.subcommand_name().map(str::to_owned));
            let command_line = match CliCommand::from_arg_matches(&matches).unwrap() {
                CliCommand::Node(NodeCommand::Shared(command)) => command.command_line(),
                CliCommand::Node(NodeCommand::CheckStore(arguments)) => arguments.command_line(),
                CliCommand::Node(NodeCommand::MoveBlobs(arguments)) => arguments.command_line(),
                CliCommand::Node(NodeCommand::TakeOverStore(arguments)) => arguments.command_line(),
                CliCommand::Node(NodeCommand::Check(arguments)) => {
                    admin_commands::check_command_line(&arguments.images)
                }
                CliCommand::Node(NodeCommand::Backup(_)) => admin_commands::backup_command_line(),
                CliCommand::Node(NodeCommand::Restore(arguments)) => arguments.command_line(),
                CliCommand::Tunnel(_) => admin_commands::tunnel_command_line(),
                CliCommand::Node(NodeCommand::Fsck { .. }) => panic!("kuik does not run fsck"),
            };
            assert_eq!(command_line.join(" "), line);
        }
        let all = binary()
            .get_subcommands()
            .map(|command| command.get_name().to_owned())
            .collect();
        assert_eq!(tested, all, "add the new command to COMMAND_LINES");
    }

    #[test]
    fn only_the_check_of_a_given_url_needs_no_configuration() {
        for line in COMMAND_LINES {
            let parsed = binary().try_get_matches_from(format!("kuik-cache-node {line}").split(' '));
            assert_eq!(parsed.is_ok(), line == "check-store s3://images/kuik", "{line}");
        }
    }

    #[test]
    fn reference_page_is_current() {
        let text = testkit::reference::commands(binary(), &["config"]);
        testkit::reference::assert_current("docs/reference/cli-cache-node.md", &text);
    }
}
