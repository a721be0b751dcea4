//! `cargo xtask test`: selects tests by their labels, runs them with cargo-nextest, and prints their count.
//!
//! cargo-nextest cannot skip a test once it has started. So a test names its requirements in its label, and is only
//! started on a machine that meets them. Every other selected test is reported as skipped, or as failed if `CI` is set.

mod catalogue;
mod label;
mod need;
mod nextest;
mod share;

use std::collections::BTreeMap;
use std::process::{Command, ExitCode};

use anyhow::{Context, Result, bail, ensure};

use crate::step::output;
use crate::workspace::workspace_root;
use catalogue::Test;
pub(crate) use label::Group;
use need::Need;
use nextest::{Blobs, Counts};
use share::Share;

/// Runs the tests of a group, or those that the arguments select.
///
/// # Errors
/// For a wrong argument, or if the tests do not build. Failed tests are no error, but a failing exit code.
pub(crate) fn run(group: Group, arguments: &[&str]) -> Result<ExitCode> {
    let selection = Selection::parse(group, arguments)?;
    let tests = catalogue::build_and_list()?;
    let shares = share::divide(&tests);
    let mut counts = Counts::default();
    match selection {
        Selection::Build => return Ok(ExitCode::SUCCESS),
        Selection::Shares => {
            for (index, share) in shares.iter().enumerate() {
                println!("{:>2}  {share}", index + 1);
                share.tests.iter().for_each(|test| println!("      {test}"));
            }
            return Ok(ExitCode::SUCCESS);
        }
        Selection::Named(group, names) => {
            counts += run_where_possible("named", &named(&tests, group, names)?, Blobs::AsConfigured)?;
        }
        Selection::Group(group) => {
            let own: Vec<&Test> = tests.iter().filter(|test| test.label.group() == group).collect();
            counts += run_where_possible(group.profile(), &own, Blobs::AsConfigured)?;
            print_other_groups(&tests, group);
        }
        Selection::Long(part) => {
            let chosen = part.choose(&shares)?;
            for (index, share) in shares.iter().enumerate() {
                if chosen.contains(&index) {
                    eprintln!("==> share {} of {}: {share}", index + 1, shares.len());
                    counts += run_where_possible(Group::Long.profile(), &share.tests, share.area.blobs())?;
                    nextest::keep_report(Group::Long.profile(), index + 1);
                }
            }
            let others = shares.iter().enumerate().filter(|(index, _)| !chosen.contains(index));
            let n_others: usize = others.map(|(_, share)| share.tests.len()).sum();
            if n_others > 0 {
                println!("SKIPPED {n_others} long tests: they are in other shares, and `make e2e` runs them all");
                counts.skipped += n_others;
            }
        }
    }
    println!("{counts}");
    Ok(if counts.failed == 0 {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

/// The tests that the arguments select.
#[derive(Debug, PartialEq, Eq)]
enum Selection<'a> {
    /// None; only builds them.
    Build,
    /// None; prints the shares of the long tests.
    Shares,
    /// Those of a group with one of these texts in their name. `make e2e` also finds those of the other groups.
    Named(Group, &'a [&'a str]),
    Group(Group),
    Long(Part),
}

impl<'a> Selection<'a> {
    fn parse(group: Group, arguments: &'a [&'a str]) -> Result<Self> {
        let number = |text: &str| text.parse().ok().filter(|number| *number > 0);
        Ok(match (group, arguments) {
            (_, ["--no-run"]) => Self::Build,
            (Group::Quick | Group::System, []) => Self::Group(group),
            (Group::Long, []) => Self::Long(Part::Every { first: 1, step: 1 }),
            (Group::Long, ["--list"]) => Self::Shares,
            (Group::Long, ["--share", "auto"]) => Self::Long(Part::ForThisCommit),
            (Group::Long, ["--share", text]) => {
                let part = match text.split_once('/') {
                    Some((first, step)) => number(first).zip(number(step)),
                    None => number(text).map(|only| (only, usize::MAX)),
                };
                let (first, step) = part.with_context(|| format!("--share {text}: expected auto, N or N/STEP"))?;
                Self::Long(Part::Every { first, step })
            }
            (_, names) => match names.iter().find(|name| name.starts_with('-')) {
                Some(option) => bail!("cannot use {option} here: see `cargo xtask help`"),
                None => Self::Named(group, names),
            },
        })
    }
}

/// Some shares of the long tests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Part {
    /// The share with the number `first`, and every `step`th after it.
    Every {
        first: usize,
        step: usize,
    },
    ForThisCommit,
}

impl Part {
    /// Returns the indexes of the shares.
    fn choose(self, shares: &[Share<'_>]) -> Result<Vec<usize>> {
        match self {
            Self::Every { first, step } => {
                ensure!(first <= shares.len(), "there are only {} shares", shares.len());
                Ok((first - 1..shares.len()).step_by(step).collect())
            }
            Self::ForThisCommit => {
                let is_built = need::are_releases_built();
                let chosen = share::choose(shares, n_commits()?, is_built);
                Ok(chosen.into_iter().collect())
            }
        }
    }
}

fn n_commits() -> Result<usize> {
    let mut git = Command::new("git");
    git.args(["rev-list", "--count", "HEAD"]).current_dir(workspace_root());
    Ok(output(git).context("count the commits")?.trim().parse()?)
}

/// Returns the tests with one of the texts in their name.
fn named<'a>(tests: &'a [Test], group: Group, names: &[&str]) -> Result<Vec<&'a Test>> {
    let is_named = |test: &&Test| names.iter().any(|name| test.to_string().contains(name));
    let is_own = |test: &&Test| group == Group::Long || test.label.group() == group;
    let (own, others): (Vec<&Test>, Vec<&Test>) = tests.iter().filter(is_named).partition(is_own);
    match (own.is_empty(), others.first()) {
        (false, _) => Ok(own),
        (true, Some(test)) => bail!("{test} is in `{}`", test.label.group().command()),
        (true, None) => bail!("no test has {} in its name", names.join(" or ")),
    }
}

/// Runs the tests whose requirements this machine meets, and reports the remaining tests.
fn run_where_possible(profile: &str, tests: &[&Test], blobs: Blobs) -> Result<Counts> {
    let mut obstacles = BTreeMap::new();
    let (mut possible, mut counts) = (Vec::new(), Counts::default());
    let mut lines = Vec::new();
    for test in tests {
        let mut needs = test.label.needs.iter().copied().chain(blobs.need());
        let obstacle_to = |need: Need| obstacles.entry(need).or_insert_with(|| need.obstacle()).clone();
        match needs.find_map(obstacle_to) {
            Some(obstacle) => lines.push(format!("{test}: {obstacle}")),
            None => possible.push(*test),
        }
    }
    if !possible.is_empty() {
        counts += nextest::run(profile, &possible, blobs)?;
    }
    if std::env::var_os("CI").is_some() {
        lines
            .iter()
            .for_each(|line| println!("FAILED, as CI skips no test: {line}"));
        counts.failed += lines.len();
    } else {
        lines.iter().for_each(|line| println!("SKIPPED {line}"));
        counts.skipped += lines.len();
    }
    Ok(counts)
}

fn print_other_groups(tests: &[Test], own: Group) {
    let others = Group::ALL.into_iter().filter(|group| *group != own).map(|group| {
        let n_tests = tests.iter().filter(|test| test.label.group() == group).count();
        format!("{n_tests} in `{}`", group.command())
    });
    println!("Other tests: {}", others.collect::<Vec<_>>().join(", "));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn share_is_one_number_or_every_nth() {
        let shares: Vec<Share<'_>> = (0..7).map(|_| Share::empty(share::Area::OneMachine)).collect();
        let chosen = |text: &str| match Selection::parse(Group::Long, &["--share", text])? {
            Selection::Long(part) => part.choose(&shares),
            other => bail!("{other:?}"),
        };
        assert_eq!(chosen("3").unwrap(), [2]);
        assert_eq!(chosen("1/3").unwrap(), [0, 3, 6]);
        for wrong in ["0", "8", "1/0", "x", ""] {
            assert!(chosen(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn unknown_option_is_not_taken_for_a_name() {
        assert!(Selection::parse(Group::Quick, &["--share", "1"]).is_err());
        assert_eq!(
            Selection::parse(Group::Quick, &["pull"]).unwrap(),
            Selection::Named(Group::Quick, &["pull"])
        );
    }
}
