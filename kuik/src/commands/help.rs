//! The list of commands in `kuik --help`, in groups.

use clap::Command;

const GROUPS: [(&str, &[&str]); 7] = [
    ("Inspect", &["status", "images", "explain", "top", "page"]),
    ("Images", &["warm", "prefetch", "pin", "unpin", "remove", "gc"]),
    ("Archives", &["save", "load", "rescue"]),
    ("Tags", &["history", "rollback", "freeze", "unfreeze", "tag-rule"]),
    ("Test", &["check", "preflight", "chaos"]),
    (
        "Operate",
        &["up", "backup", "restore", "recover", "blobs", "finalize-upgrade"],
    ),
    ("Other", &["completions", "version"]),
];

/// Replaces the list of commands in the help by a list for each group.
pub(crate) fn grouped(command: Command) -> Command {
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
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{groups}{style}Options:{style:#}\n{{options}}"
    ))
}
