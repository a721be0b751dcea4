//! The steps of `lint`, from fast to slow, and those of `fix`.

use std::process::Command;

use anyhow::{Context, Result};

use crate::step::{Step, cargo, output, run};
use crate::workspace::workspace_root;
use crate::{chart, deny, layers, links, public_items, shared_build};

/// Returns the checks that run before the tests. They change no files.
pub(crate) fn lint() -> Vec<Step> {
    vec![
        Step {
            name: "fmt",
            run: || run(cargo(&["fmt", "--all", "--check"])),
        },
        Step {
            name: "layers",
            run: layers::check,
        },
        Step {
            name: "links",
            run: links::check,
        },
        Step {
            name: "deny",
            run: deny::check,
        },
        Step {
            name: "shared-build",
            run: shared_build::check,
        },
        Step {
            name: "chart",
            run: chart::check,
        },
        Step {
            name: "biome",
            run: || check_page("KUIK_BIOME", &["check", "--error-on-warnings"]),
        },
        Step {
            name: "tsc",
            run: || check_page("KUIK_TSC", &[]),
        },
        Step {
            name: "shellcheck",
            run: shellcheck,
        },
        Step {
            name: "clippy",
            run: || run(clippy("human")),
        },
        // After clippy, whose build has generated the gRPC code.
        Step {
            name: "public-items",
            run: || public_items::check(clippy("json")),
        },
    ]
}

/// Returns the step that updates the chart's README.
pub(crate) fn chart_readme() -> Vec<Step> {
    vec![Step {
        name: "chart-readme",
        run: chart::write_readme,
    }]
}

/// Returns the step that records the public items of a release.
pub(crate) fn record_items() -> Vec<Step> {
    vec![Step {
        name: "record-items",
        run: || public_items::record(clippy("json")),
    }]
}

/// Returns the steps that fix problems automatically.
pub(crate) fn fix() -> Vec<Step> {
    vec![
        Step {
            name: "clippy --fix",
            run: || {
                run(cargo(&[
                    "clippy",
                    "--workspace",
                    "--all-targets",
                    "--fix",
                    "--allow-dirty",
                    "--allow-staged",
                ]))
            },
        },
        Step {
            name: "fmt",
            run: || run(cargo(&["fmt", "--all"])),
        },
        Step {
            name: "biome",
            run: || check_page("KUIK_BIOME", &["check", "--write"]),
        },
    ]
}

/// Runs a checker on the files of the web page. `variable` of `tools/with-env` has its path.
fn check_page(variable: &str, arguments: &[&str]) -> Result<()> {
    let program = std::env::var_os(variable).with_context(|| format!("{variable} is not set: run make lint"))?;
    let mut command = Command::new(program);
    command.args(arguments).current_dir(workspace_root().join("page"));
    run(command)
}

fn shellcheck() -> Result<()> {
    let mut git = Command::new("git");
    git.args(["grep", "--untracked", "--files-with-matches", "--extended-regexp"]);
    git.arg("^#!.*sh$|^# shellcheck shell").current_dir(workspace_root());
    let scripts = output(git)?;
    let mut command = Command::new("shellcheck");
    command
        .arg("--severity=warning")
        .args(scripts.lines())
        .current_dir(workspace_root());
    run(command)
}

fn clippy(message_format: &str) -> Command {
    let mut command = cargo(&["clippy", "--locked", "--workspace", "--all-targets"]);
    command.args(["--message-format", message_format, "--", "-D", "warnings"]);
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "long: 90 s"]
    fn documentation_of_the_code_has_no_broken_links() {
        let mut command = cargo(&[
            "doc",
            "--locked",
            "--workspace",
            "--no-deps",
            "--document-private-items",
        ]);
        command.env("RUSTDOCFLAGS", "-D warnings -A rustdoc::private_intra_doc_links");
        run(command).unwrap();
    }
}
