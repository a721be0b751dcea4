//! Generates the reference pages for configuration and metrics from the sources, and checks that they are current.
//!
//! The sources are read as text, in the layout that rustfmt gives them.

mod configuration;
mod keys;
mod metrics;

use std::path::Path;

use super::files::workspace_root;

/// Returns the source files of the crate in this directory, without their tests.
fn sources(package: &str) -> Vec<String> {
    sources_in(&workspace_root().join(package).join("src"))
}

fn sources_in(path: &Path) -> Vec<String> {
    if path.file_stem().is_some_and(|stem| stem == "tests") {
        return Vec::new();
    }
    if path.is_dir() {
        let entries = std::fs::read_dir(path).unwrap();
        return entries.flat_map(|entry| sources_in(&entry.unwrap().path())).collect();
    }
    let text = String::from_utf8_lossy(&std::fs::read(path).unwrap()).into_owned();
    vec![text.split("#[cfg(test)]\nmod tests {").next().unwrap().to_owned()]
}

/// Returns a table in Markdown.
fn table<const N: usize>(head: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    let rows: String = rows.map(|row| format!("| {} |\n", row.join(" | "))).collect();
    format!("| {} |\n|{}\n{rows}", head.join(" | "), "---|".repeat(N))
}
