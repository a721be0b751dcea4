//! Checks that the modules of a crate import only from levels below their own, as `floors` does between crates.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

/// The modules at the top of a crate, each with its level.
type Levels = &'static [(&'static str, u8)];

/// The crates whose modules have levels. The crate's `lib.rs` says what each module is for.
const CRATES: &[(&str, Levels)] = &[
    (
        "cache-node",
        &[
            ("node", 6),
            ("api", 5),
            ("config", 5),
            ("background", 4),
            ("access", 3),
            ("pull", 3),
            ("deletion", 2),
            ("fill", 2),
            ("peers", 2),
            ("sources", 2),
            ("error", 1),
            ("proposals", 1),
            ("request", 1),
            ("store", 1),
            ("bucket", 1),
            ("clock", 0),
            ("pipe", 0),
        ],
    ),
    (
        "controller",
        &[
            ("run", 9),
            ("cleanup", 9),
            ("self_test", 9),
            ("watches", 8),
            ("reconciler", 7),
            ("cache_nodes", 6),
            ("pki", 5),
            ("metrics", 4),
            ("plan", 4),
            ("state", 3),
            ("kubernetes", 2),
            ("config", 1),
            ("crd", 0),
            ("image", 0),
        ],
    ),
    (
        "raft",
        &[
            ("open", 9),
            ("formation", 8),
            ("api", 7),
            ("node", 6),
            ("network", 5),
            ("state", 4),
            ("log", 4),
            ("snapshot", 3),
            ("metrics", 3),
            ("codec", 2),
            ("status", 2),
            ("error", 1),
            ("types", 1),
            ("config", 0),
            ("disk", 0),
            ("environment", 0),
        ],
    ),
];

/// Files that belong to the program or join everything, and so to no level.
const ROOTS: &[&str] = &[
    "lib",
    "main",
    "backup",
    "fsck",
    "image_commands",
    "store_commands",
    "store_suite",
];

/// Returns a line for every import that does not point down.
///
/// # Errors
/// If a source file cannot be read.
pub(crate) fn violations(workspace: &Path) -> Result<Vec<String>> {
    let mut found = Vec::new();
    for (name, levels) in CRATES {
        let src = workspace.join(name).join("src");
        for file in rust_files(&src)? {
            let text = std::fs::read_to_string(&file).with_context(|| format!("read {}", file.display()))?;
            let path = file.strip_prefix(&src)?;
            let module = path.iter().next().and_then(|first| Path::new(first).file_stem());
            let module = module.context("a source file has a name")?.to_string_lossy();
            if path.iter().any(|part| part == "tests" || part == "tests.rs") {
                continue;
            }
            let complaints = judge(&module, levels, &text).into_iter();
            found.extend(complaints.map(|complaint| format!("{name}/src/{}: {complaint}", path.display())));
        }
    }
    Ok(found)
}

fn rust_files(directory: &Path) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    let entries = std::fs::read_dir(directory).with_context(|| format!("read {}", directory.display()))?;
    for entry in entries {
        let path = entry?.path();
        if path.is_dir() {
            files.extend(rust_files(&path)?);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}

/// Says what is wrong with the imports of a file in `module`.
fn judge(module: &str, levels: Levels, text: &str) -> BTreeSet<String> {
    let level_of = |name: &str| levels.iter().find(|(known, _)| *known == name).map(|(_, level)| *level);
    if ROOTS.contains(&module) {
        return BTreeSet::new();
    }
    let Some(own) = level_of(module) else {
        let complaint = format!("module {module} has no level: add it to tools/xtask/src/module_levels.rs");
        return BTreeSet::from([complaint]);
    };
    // Tests may use anything.
    let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    let imported = code.lines().flat_map(|line| {
        // Links in comments may point anywhere.
        let code = line.split("//").next().unwrap_or_default();
        code.split("crate::").skip(1).map(first_name)
    });
    imported
        .filter(|name| *name != module)
        .filter_map(|name| {
            if name.is_empty() {
                return Some(
                    "`use crate::{...}`: import each module in a line of its own, so that its level is checked".into(),
                );
            }
            let level = level_of(name)?;
            (level >= own).then(|| format!("{module} (level {own}) -> {name} (level {level}): imports point down only"))
        })
        .collect()
}

fn first_name(path: &str) -> &str {
    let end = path.find(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    &path[..end.unwrap_or(path.len())]
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEVELS: Levels = &[("api", 2), ("pull", 1), ("access", 1), ("store", 0)];

    #[test]
    fn imports_from_below_and_from_the_own_module_are_fine() {
        let text = "use crate::store::Blob;\nuse crate::pull::tags::Tags;\n//! See [`crate::api::Registry`].\nfn a(_: crate::store::B) {}";
        assert_eq!(judge("pull", LEVELS, text), BTreeSet::new());
        assert_eq!(judge("lib", LEVELS, "use crate::api::A;"), BTreeSet::new());
    }

    #[test]
    fn imports_from_above_or_beside_are_named() {
        let text = "use crate::api::Registry;\nuse std::sync::Arc;\nlet x = crate::access::role();";
        let complaints: Vec<_> = judge("pull", LEVELS, text).into_iter().collect();
        assert_eq!(
            complaints,
            [
                "pull (level 1) -> access (level 1): imports point down only",
                "pull (level 1) -> api (level 2): imports point down only",
            ]
        );
    }

    #[test]
    fn grouped_imports_are_refused_because_they_are_not_checked() {
        assert_eq!(
            judge("pull", LEVELS, "use crate::{api::Registry, store::Blob};").len(),
            1
        );
    }

    #[test]
    fn a_module_without_a_level_is_named() {
        let complaints = judge("cellar", LEVELS, "");
        assert!(complaints.first().unwrap().starts_with("module cellar has no level"));
    }
}
