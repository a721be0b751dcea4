//! Checks that no public item of a product crate has disappeared since a release.
//!
//! It compares paths, not signatures, and does not expand macros. cargo-semver-checks does both, but documents each crate
//! of each release first, which takes longer than all other checks together.

mod index;

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result, ensure};

use crate::workspace::workspace_root;
use index::{Index, Items};

/// A line for each module, type or trait: its path, and the names in it.
const RELEASED: &str = "tools/xtask/released-items.txt";

/// # Errors
/// Names all released items that are gone.
pub(crate) fn check() -> Result<()> {
    let gone = gone(&released()?, &public_items(workspace_root())?);
    ensure!(
        gone.is_empty(),
        "keep these released items, as deprecated aliases if they have moved:\n    {}",
        gone.join("\n    ")
    );
    Ok(())
}

/// Adds the public items of the checkout at `root` to the released ones.
///
/// # Errors
/// If a source file cannot be read or parsed.
pub(crate) fn record(root: &Path) -> Result<()> {
    let mut lines: BTreeMap<String, String> = BTreeMap::new();
    for (parent, name) in released()?.union(&public_items(root)?) {
        lines
            .entry(parent.clone())
            .or_insert_with(|| parent.clone())
            .extend([" ", name]);
    }
    let text: String = lines.into_values().map(|line| line + "\n").collect();
    std::fs::write(workspace_root().join(RELEASED), text).with_context(|| format!("write {RELEASED}"))
}

fn released() -> Result<Items> {
    let text = std::fs::read_to_string(workspace_root().join(RELEASED)).with_context(|| format!("read {RELEASED}"))?;
    let lines = text.lines().filter_map(|line| line.split_once(' '));
    Ok(lines
        .flat_map(|(parent, names)| names.split(' ').map(move |name| (parent.to_owned(), name.to_owned())))
        .collect())
}

fn gone(released: &Items, current: &Items) -> Vec<String> {
    released
        .difference(current)
        .map(|(parent, name)| format!("{parent}::{name}"))
        .collect()
}

/// The product crates are the libraries in `root` and in its `crates`, except for `testkit`.
fn public_items(root: &Path) -> Result<Items> {
    let mut index = Index::default();
    for directory in [root, &root.join("crates")] {
        for entry in directory
            .read_dir()
            .with_context(|| format!("list {}", directory.display()))?
        {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().replace('-', "_");
            let source = entry.path().join("src");
            if name != "testkit" && source.join("lib.rs").exists() {
                index.add_file(&name, &source.join("lib.rs"), &source)?;
            }
        }
    }
    Ok(index.public_items())
}

#[cfg(test)]
mod tests {
    use super::*;

    const BEFORE: &str = "mod inner { pub struct Peer { pub id: u8, port: u8 } pub fn hidden() {} }
        mod more { use crate::inner::Peer; impl Peer { pub fn ask() {} fn private() {} } }
        pub use inner::Peer;
        pub mod kinds { pub enum Kind { A, B } }";

    fn items(crates: &[(&str, &str)]) -> Items {
        let root = tempfile::tempdir().unwrap();
        for (name, text) in crates {
            let source = root.path().join("crates").join(name).join("src");
            std::fs::create_dir_all(&source).unwrap();
            std::fs::write(source.join("lib.rs"), text).unwrap();
        }
        public_items(root.path()).unwrap()
    }

    #[test]
    fn item_that_users_can_no_longer_name_is_gone() {
        for (old, new, expected) in [
            ("pub fn ask", "pub(crate) fn ask", "a::Peer::ask"),
            ("pub fn ask", "#[cfg(test)] pub fn ask", "a::Peer::ask"),
            ("pub id", "id", "a::Peer::id"),
            ("A, B", "A", "a::kinds::Kind::B"),
            ("pub use", "use", "a::Peer a::Peer::ask a::Peer::id"),
            ("hidden", "renamed", ""),
            ("private", "renamed", ""),
        ] {
            let gone = gone(&items(&[("a", BEFORE)]), &items(&[("a", &BEFORE.replace(old, new))]));
            assert_eq!(gone.join(" "), expected, "{new}");
        }
    }

    #[test]
    fn item_that_has_moved_stays_with_an_alias() {
        for aliases in [
            "pub use b::*;",
            "mod b {} pub use ::b::*;",
            "pub use b::{Peer, kinds::{self}};",
            "pub type Peer = b::Peer; use b as c; pub use c::kinds;",
        ] {
            assert_eq!(
                gone(&items(&[("a", BEFORE)]), &items(&[("a", aliases), ("b", BEFORE)])),
                [""; 0],
                "{aliases}"
            );
        }
    }
}
