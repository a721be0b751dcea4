//! The project's development tasks: the checks of `lint`, the test runner, and a few tools.
//!
//! Only `fix`, `chart-readme` and `record-items` change source files.

mod chart;
mod check;
mod deny;
mod image;
mod layers;
mod licence;
mod licence_texts;
mod links;
mod metadata;
mod module_cycles;
mod public_items;
mod shared_build;
mod step;
mod testing;
mod workspace;

use std::io::Write;
use std::process::ExitCode;

use testing::Group;

const USAGE: &str = "usage: cargo xtask COMMAND

  lint     fmt, layers, links, deny, shared-build, chart, biome, tsc, shellcheck, clippy, public-items
  fmt | layers | ...                one part of it
  test           the tests that need only Rust and Debian's packages
  test-system    the tests that need root, Kubernetes or an object store
  e2e            the long tests
    with NAME...                      only the tests with one of these texts in their name; e2e finds those of all groups
    with --no-run                     only builds the tests
  e2e --list                          lists the shares of the long tests
  e2e --share N | N/STEP | auto       share N; also every STEPth after it; or the share of this commit
  image --output DIR --tag REF [--programs [ARCH=]DIR]... [--compression best|fast] [--label K=V]...
           container image of the built programs, as an OCI image layout
  chart-readme    update the tables in the chart's README from its values
  record-items    record the current public items as released, so that lint protects them
  licences        print the licence texts of the dependencies
  fix      format, and apply clippy's suggestions";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let report = match words.as_slice() {
        ["lint"] => step::run_all(&check::lint()),
        [.., "help" | "--help" | "-h"] => {
            // A closed pipe is no failure.
            let _closed = writeln!(std::io::stdout(), "{USAGE}");
            return ExitCode::SUCCESS;
        }
        ["image", rest @ ..] => return finish("image", image::run(rest).map(|()| ExitCode::SUCCESS)),
        ["chart-readme"] => step::run_all(&check::chart_readme()),
        ["licences"] => return finish("licences", print_licences()),
        ["record-items"] => step::run_all(&check::record_items()),
        ["fix"] => step::run_all(&check::fix()),
        ["test", rest @ ..] => return finish("test", testing::run(Group::Quick, rest)),
        ["test-system", rest @ ..] => return finish("test-system", testing::run(Group::System, rest)),
        ["e2e", rest @ ..] => return finish("e2e", testing::run(Group::Long, rest)),
        [name] => match check::lint().into_iter().find(|step| step.name == *name) {
            Some(step) => step::run_all(&[step]),
            None => return usage(),
        },
        _ => return usage(),
    };
    report.finish()
}

fn print_licences() -> anyhow::Result<ExitCode> {
    std::io::stdout().write_all(licence_texts::collect()?.as_bytes())?;
    Ok(ExitCode::SUCCESS)
}

fn finish(command: &str, result: anyhow::Result<ExitCode>) -> ExitCode {
    result.unwrap_or_else(|error| {
        eprintln!("{command}: {error:#}");
        ExitCode::FAILURE
    })
}

fn usage() -> ExitCode {
    eprintln!("{USAGE}");
    ExitCode::from(2)
}
