//! Checks that a Rust program that was written against the last release still compiles.
//!
//! The check reads the sources of the product crates, and compares what they offer with a record of the release. It sees
//! neither auto traits such as `Send`, nor a new major version of a dependency whose types are public. cargo-semver-checks
//! is no substitute: it compares no types, and reports an item that has moved to another crate even if an alias remains.

mod breaks;
mod describe;
mod fact;
mod index;
mod signature;
mod source;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::workspace::workspace_root;
use fact::Facts;
use index::Index;

/// The record of the last release: a file for each crate, with a line for each fact.
const RELEASED: &str = "tools/xtask/released-items";

/// Checks this checkout. `build` is a cargo command that prints JSON messages, and so tells where the code is that
/// the build has generated from the `.proto` files.
///
/// # Errors
/// Names each change that breaks a caller, and each new type that could never grow.
pub(crate) fn check(build: Command) -> Result<()> {
    check_checkout(workspace_root(), &generated_by(build)?)
}

/// Records the public items of this checkout as released. `build` is as for [`check`].
///
/// # Errors
/// If that would hide a break of the last release, or if a file cannot be read, parsed or written.
pub(crate) fn record(build: Command) -> Result<()> {
    record_checkout(workspace_root(), &generated_by(build)?)
}

fn check_checkout(root: &Path, generated: &Path) -> Result<()> {
    let released = released(root)?;
    let current = describe::crates(&read_product(root, generated)?, &released);
    refuse(breaks::of_callers(&released, &current).chain(breaks::of_future_callers(&released, &current)))
}

fn record_checkout(root: &Path, generated: &Path) -> Result<()> {
    let (released, index) = (released(root)?, read_product(root, generated)?);
    refuse(breaks::of_callers(&released, &describe::crates(&index, &released)))?;
    let mut files: BTreeMap<String, String> = BTreeMap::new();
    for fact in describe::crates(&index, &Facts::new()) {
        let text = files.entry(format!("{}.txt", fact.crate_name())).or_default();
        *text += &format!("{fact}\n");
    }
    files.into_iter().try_for_each(|(name, text)| {
        std::fs::write(root.join(RELEASED).join(&name), text).with_context(|| format!("write {RELEASED}/{name}"))
    })
}

fn refuse(problems: impl Iterator<Item = String>) -> Result<()> {
    let problems: BTreeSet<String> = problems.collect();
    ensure!(
        problems.is_empty(),
        "these public items break the rules for Rust in docs/develop/compatibility.md:\n    {}",
        Vec::from_iter(problems).join("\n    ")
    );
    Ok(())
}

fn released(root: &Path) -> Result<Facts> {
    let mut facts = Facts::new();
    for file in entries(&root.join(RELEASED))? {
        let text = std::fs::read_to_string(&file).with_context(|| format!("read {}", file.display()))?;
        for line in text.lines().filter(|line| !line.is_empty()) {
            facts.insert(line.parse().with_context(|| format!("read {}", file.display()))?);
        }
    }
    Ok(facts)
}

/// The product crates are the libraries in `root` and in its `crates`, except for `testkit`.
fn read_product(root: &Path, generated: &Path) -> Result<Index> {
    let mut index = Index::default();
    for directory in [entries(root)?, entries(&root.join("crates"))?].concat() {
        let name = directory.file_name().unwrap_or_default().to_string_lossy();
        let library = directory.join("src/lib.rs");
        if name != "testkit" && library.exists() {
            source::add_crate(&mut index, &name.replace('-', "_"), &library, generated)?;
        }
    }
    Ok(index)
}

fn entries(directory: &Path) -> Result<Vec<PathBuf>> {
    let list = || -> std::io::Result<_> { directory.read_dir()?.map(|entry| Ok(entry?.path())).collect() };
    list().with_context(|| format!("list {}", directory.display()))
}

/// Returns the output directory of the build script of `proto`. The build may fail after that script has run.
fn generated_by(mut build: Command) -> Result<PathBuf> {
    let output = build.output().context("start cargo")?;
    let text = String::from_utf8_lossy(&output.stdout);
    let mut messages = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let directory = messages.find_map(|message| {
        let is_proto = message["package_id"].as_str()?.contains("/proto#");
        is_proto.then_some(PathBuf::from(message["out_dir"].as_str()?))
    });
    directory.with_context(|| format!("build the crate proto: {}", String::from_utf8_lossy(&output.stderr)))
}
