//! The commands that `kuik` shares with `kuik-cache-node`, except `remove`, of which `kuik` has a richer form.

use admin_commands::AdminCommand;
use clap::{ArgMatches, Command, Error, FromArgMatches, Subcommand};

use crate::args::ClusterArguments;

const REPLACED: &str = "remove";

type All = AdminCommand<ClusterArguments>;

#[derive(Debug)]
pub(crate) struct SharedCommand(pub(crate) All);

impl Subcommand for SharedCommand {
    fn augment_subcommands(program: Command) -> Command {
        let all = All::augment_subcommands(Command::new("all"));
        let kept = all.get_subcommands().filter(|command| command.get_name() != REPLACED);
        program.subcommands(kept.cloned())
    }

    fn augment_subcommands_for_update(program: Command) -> Command {
        Self::augment_subcommands(program)
    }

    fn has_subcommand(name: &str) -> bool {
        name != REPLACED && All::has_subcommand(name)
    }
}

impl FromArgMatches for SharedCommand {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, Error> {
        All::from_arg_matches(matches).map(Self)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
        self.0.update_from_arg_matches(matches)
    }
}
