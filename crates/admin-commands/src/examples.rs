//! Adds examples to the help of a program's commands.

use clap::Command;

/// Appends each line of `examples` to the help of the subcommand that the line runs. A line begins with the name of the
/// program. `adapt` changes a line before it is shown.
pub fn with_examples(program: Command, examples: &str, adapt: &dyn Fn(&str) -> String) -> Command {
    let own_name = program.get_name().to_owned();
    add(program, &own_name, examples, adapt)
}

/// `path` is the name of `command` with the names of its parents, as in `kuik blobs move`.
fn add(command: Command, path: &str, examples: &str, adapt: &dyn Fn(&str) -> String) -> Command {
    command.mut_subcommands(|subcommand| {
        let path = format!("{path} {}", subcommand.get_name());
        let runs_it = |line: &&str| format!("{line} ").starts_with(&format!("{path} "));
        let lines = examples.lines().filter(runs_it);
        let lines: Vec<String> = lines.map(|line| format!("  {}", adapt(line))).collect();
        let subcommand = add(subcommand, &path, examples, adapt);
        if lines.is_empty() {
            return subcommand;
        }
        let style = *subcommand.get_styles().get_header();
        subcommand.after_help(format!("{style}Examples:{style:#}\n{}", lines.join("\n")))
    })
}
