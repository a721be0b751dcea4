//! The help of `kuik`: where to begin, the commands in groups, their examples, and hints for wrong names.

use clap::builder::StyledStr;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Command, Error};

use crate::args::is_kubectl_plugin;
use crate::output::hints;

const BEGIN_ON_A_MACHINE: &str = "  kuik up --demo        Try kuik on this machine, with a sample registry
  kuik status           See whether a running cache protects you
  kuik help COMMAND     Read about a command, with examples

  For a cache on Kubernetes, type kubectl kuik, or add --namespace.";
const BEGIN_ON_KUBERNETES: &str = "  kubectl kuik status           See whether the cache protects your pods
  kubectl kuik explain IMAGE    See whether an image is cached, and if not, why
  kubectl kuik help COMMAND     Read about a command, with examples";

/// Commands, each with the names that other programs have for it.
const OTHER_NAMES: [(&str, &[&str]); 14] = [
    ("chaos", &["drill", "fire-drill", "test"]),
    ("images", &["ls", "list", "get", "image", "search"]),
    ("warm", &["pull", "fetch", "add", "cache"]),
    ("page", &["ui", "web", "dashboard", "serve"]),
    ("remove", &["rm", "rmi", "delete", "purge", "evict"]),
    ("gc", &["prune", "clean"]),
    ("explain", &["describe", "inspect", "show", "why"]),
    ("status", &["health", "info", "ps", "nodes", "doctor"]),
    ("up", &["start", "run", "init"]),
    ("save", &["export"]),
    ("load", &["import", "push"]),
    ("rollback", &["undo", "revert"]),
    ("recall", &["ban", "block", "deny", "quarantine", "revoke"]),
    ("pulls", &["audit", "who"]),
];

const GROUPS: [(&str, &[&str]); 7] = [
    ("Inspect", &["status", "images", "explain", "pulls", "top", "page"]),
    (
        "Images",
        &["warm", "prefetch", "pin", "unpin", "remove", "gc", "recall"],
    ),
    ("Archives", &["save", "load", "rescue"]),
    ("Tags", &["history", "rollback", "freeze", "unfreeze", "tag-rule"]),
    ("Test", &["check", "preflight", "chaos"]),
    (
        "Operate",
        &["up", "backup", "restore", "recover", "blobs", "finalize-upgrade"],
    ),
    ("Other", &["completions", "version"]),
];

/// Adds the examples to the help of each command.
pub(crate) fn with_examples(program: Command) -> Command {
    admin_commands::with_examples(program, include_str!("help/examples.txt"), &hints::adapted)
}

/// If `error` is about another program's name for one of the commands, suggests that command. Otherwise clap suggests
/// names with similar letters.
pub(crate) fn with_hint(mut error: Error, program: &Command) -> Error {
    let (ErrorKind::InvalidSubcommand, Some(ContextValue::String(wrong))) =
        (error.kind(), error.get(ContextKind::InvalidSubcommand))
    else {
        return error;
    };
    let meant = OTHER_NAMES.iter().find(|(_, others)| others.contains(&wrong.as_str()));
    if let Some((name, about)) = meant.and_then(|(name, _)| Some((name, program.find_subcommand(name)?.get_about()?))) {
        let hint = StyledStr::from(hints::adapted(&format!("use kuik {name}. {about}.")));
        error.remove(ContextKind::SuggestedSubcommand);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![hint]));
    }
    error
}

/// Adds the examples, says where to begin, and replaces the list of commands by a list for each group.
pub(crate) fn complete(command: Command) -> Command {
    let command = with_examples(command);
    let begin = if is_kubectl_plugin() {
        BEGIN_ON_KUBERNETES
    } else {
        BEGIN_ON_A_MACHINE
    };
    let style = *command.get_styles().get_header();
    let groups = GROUPS.map(|(title, names)| {
        let entry =
            |name: &&'static str| Some(Command::new(*name).about(command.find_subcommand(name)?.get_about()?.clone()));
        let group = Command::new(title).subcommands(names.iter().filter_map(entry));
        let list = group
            .disable_help_subcommand(true)
            .help_template("{subcommands}")
            .render_help();
        format!("{style}{title}:{style:#}\n{}\n", list.ansi())
    });
    let groups = groups.concat();
    command.help_template(format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{style}Where to begin:{style:#}\n{begin}\n\n\
         {groups}{style}Options:{style:#}\n{{options}}"
    ))
}
