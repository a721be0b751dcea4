//! Generates the reference pages of the manual, and checks that they are current.

mod session;

use std::collections::BTreeSet;
use std::path::PathBuf;

use clap::{Arg, Command};

pub use session::{Step, assert_session, essence};

/// The line of a page after which its generated part begins.
const MARK: &str = "<!-- The rest of this page is generated from the code by `make docs`. -->\n";
/// The line before a generated sample of output.
const SAMPLE_MARK: &str = "<!-- `make docs` generates this sample. -->\n";
/// `make docs` sets this variable.
const WRITE_VARIABLE: &str = "KUIK_WRITE_DOCS";

/// Checks that the generated part of `page` is `text`, or writes it for `make docs`. The test's name must contain `reference_page`.
///
/// # Panics
/// If the page is out of date.
pub fn assert_current(page: &str, text: &str) {
    assert_alike(page, text, str::to_owned);
}

/// Like [`assert_current`], for a text that differs between runs. `essence` returns what must not differ.
///
/// # Panics
/// If the page is out of date.
pub fn assert_alike<T: PartialEq>(page: &str, text: &str, essence: impl Fn(&str) -> T) {
    let (file, written) = read(page);
    let (introduction, generated) = written.split_once(MARK).expect("the page has a generated part");
    let current = format!("\n{text}");
    if essence(generated) != essence(&current) {
        assert_may_write(page, &current);
        std::fs::write(file, format!("{introduction}{MARK}{current}")).expect("the page is writable");
    }
}

/// Like [`assert_current`], for the lines of the code block that `page` marks as a generated sample.
///
/// # Panics
/// If the page is out of date.
pub fn assert_sample(page: &str, text: &str) {
    let (file, written) = read(page);
    let (_, block) = written.split_once(SAMPLE_MARK).expect("the page has a sample");
    let (fence, rest) = block.split_once('\n').expect("a code block follows the mark");
    let indent = fence.split_once("```").expect("a code block follows the mark").0;
    let (sample, _) = rest.split_once(&format!("{indent}```")).expect("the code block ends");
    let current: String = text.lines().map(|line| format!("{indent}{line}\n")).collect();
    if sample != current {
        assert_may_write(page, &current);
        let (before, after) = (&written[..written.len() - rest.len()], &rest[sample.len()..]);
        std::fs::write(file, format!("{before}{current}{after}")).expect("the page is writable");
    }
}

/// Returns the path and the text of a page.
fn read(page: &str) -> (PathBuf, String) {
    let package = PathBuf::from(std::env::var_os("CARGO_MANIFEST_DIR").expect("cargo runs the test"));
    let mut files = package.ancestors().map(|directory| directory.join(page));
    let file = files.find(|file| file.exists()).expect("the page exists");
    let written = std::fs::read_to_string(&file).expect("the page is readable");
    (file, written)
}

fn assert_may_write(page: &str, current: &str) {
    let may_write = std::env::var_os(WRITE_VARIABLE).is_some();
    assert!(may_write, "{page} is out of date: run make docs\n{current}");
}

/// Returns a section for each subcommand of `program`. The `common` flags are described once, at the end.
pub fn commands(mut program: Command, common: &[&str]) -> String {
    program = program.disable_help_subcommand(true);
    program.build();
    let mut common_rows = BTreeSet::new();
    let mut sections = Vec::new();
    for command in leaves(&program) {
        let own =
            |argument: &&Arg| !argument.is_hide_set() && !matches!(argument.get_id().as_str(), "help" | "version");
        let arguments: Vec<&Arg> = command.get_arguments().filter(own).collect();
        let is_common = |argument: &&Arg| argument.get_long().is_some_and(|long| common.contains(&long));
        let has_common = arguments.iter().copied().filter(is_common).count() == common.len();
        let (shared, specific): (Vec<&Arg>, _) =
            arguments.iter().partition(|argument| has_common && is_common(argument));
        common_rows.extend(shared.into_iter().map(row));
        let name = command.get_bin_name().expect("the command is built");
        let about = command
            .get_long_about()
            .or(command.get_about())
            .expect("each command has a help text");
        let about = format!("{}.", about.to_string().trim_end_matches('.').replacen("\n\n", ". ", 1));
        sections.push(format!(
            "## `{name}`\n{about}\n\n```sh\n{}\n```\n{}",
            examples(command).join("\n"),
            table(specific.into_iter().map(row))
        ));
    }
    sections.push(format!("## Common flags\n{}", table(common_rows.into_iter())));
    sections.join("\n")
}

/// Checks that the help of each subcommand of `program` has an example, and that the subcommand accepts its examples.
///
/// # Panics
/// If not.
pub fn assert_examples_parse(program: &Command) {
    for command in leaves(program) {
        let examples = examples(command);
        assert!(!examples.is_empty(), "the help of {command} has no example");
        for example in examples {
            let words = example.split(' ').take_while(|word| !["<", ">"].contains(word));
            let parsed = program
                .clone()
                .try_get_matches_from(words.map(|word| word.trim_matches('\'')));
            assert!(parsed.is_ok(), "{example}: {parsed:?}");
        }
    }
}

/// Returns the lines below the heading "Examples:" in the help of a command.
fn examples(command: &Command) -> Vec<String> {
    let text = command.get_after_help().map(ToString::to_string).unwrap_or_default();
    text.lines().skip(1).map(|line| line.trim().to_owned()).collect()
}

fn leaves(command: &Command) -> Vec<&Command> {
    let shown = command
        .get_subcommands()
        .filter(|command| !command.is_hide_set() && command.get_name() != "help");
    let nested = shown.flat_map(|command| {
        if command.has_subcommands() {
            leaves(command)
        } else {
            vec![command]
        }
    });
    nested.collect()
}

fn table(rows: impl Iterator<Item = String>) -> String {
    match rows.collect::<String>() {
        rows if rows.is_empty() => rows,
        rows => format!("\n| argument | meaning |\n|---|---|\n{rows}"),
    }
}

fn row(argument: &Arg) -> String {
    let mut meaning = argument.get_help().expect("each argument has a help text").to_string();
    if argument.get_action().takes_values() {
        let values = argument.get_possible_values();
        let values: Vec<&str> = values.iter().map(|value| value.get_name()).collect();
        if !values.is_empty() {
            meaning = format!("{meaning}: {}", values.join(", "));
        }
        if let Some(default) = argument.get_default_values().first() {
            meaning = format!("{meaning} [default: {}]", default.display());
        }
    }
    format!("| `{argument}` | {} |\n", meaning.replace('|', "\\|"))
}
