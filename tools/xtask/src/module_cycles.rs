//! Finds import cycles among the top-level modules of each crate. Reads the source as text, as rustfmt has formatted it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

/// The top-level modules that each top-level module imports.
type Imports = BTreeMap<String, BTreeSet<String>>;

/// Modules that are only compiled for tests, which may import anything.
const TEST_MODULES: [&str; 5] = ["tests", "fake", "fixture", "simulation", "suite"];

/// Returns a line for each crate of the workspace whose modules form a cycle.
///
/// # Errors
/// If the workspace's manifest or a source file cannot be read.
pub(crate) fn violations(workspace: &Path) -> Result<Vec<String>> {
    let manifest: toml::Table = read(&workspace.join("Cargo.toml"))?.parse()?;
    let members = manifest["workspace"]["members"]
        .as_array()
        .context("the workspace has no members")?;
    let mut found = Vec::new();
    for member in members.iter().filter_map(toml::Value::as_str) {
        let src = workspace.join(member).join("src");
        // A crate may consist of tests only.
        if src.exists()
            && let Some(cycle) = find_cycle(&imports(&src)?)
        {
            found.push(format!("{member}: modules import each other: {}", cycle.join(" -> ")));
        }
    }
    Ok(found)
}

fn imports(src: &Path) -> Result<Imports> {
    let root = read(&src.join("lib.rs")).or_else(|_| read(&src.join("main.rs")))?;
    let exports = exports(&root);
    let mut imports = Imports::new();
    for file in rust_files(src)? {
        let path = file.strip_prefix(src)?.with_extension("");
        let path: Vec<&str> = path.iter().filter_map(|part| part.to_str()).collect();
        if matches!(path[..], ["lib" | "main"]) || path.iter().any(|part| TEST_MODULES.contains(part)) {
            continue;
        }
        let names = names_from_root(&read(&file)?, path.len()).into_iter();
        let modules = names.map(|name| exports.get(&name).cloned().unwrap_or(name));
        let others = modules.filter(|module| module != path[0]);
        imports.entry(path[0].to_owned()).or_default().extend(others);
    }
    Ok(imports)
}

/// Returns the module of each item that the crate's root exports, since `crate::Item` imports that module.
fn exports(root: &str) -> BTreeMap<String, String> {
    let statements = root
        .split("\npub use ")
        .skip(1)
        .filter_map(|rest| rest.split(';').next());
    let mut exports = BTreeMap::new();
    for (module, items) in statements.filter_map(|statement| statement.split_once("::")) {
        let items = items
            .split([',', '{', '}'])
            .filter_map(|item| item.rsplit([' ', ':']).next());
        let items = items.filter(|item| !item.is_empty() && !root.contains(&format!("mod {item};")));
        exports.extend(items.map(|item| (item.to_owned(), module.to_owned())));
    }
    exports
}

/// Returns the names that a file takes from the crate's root. The file is `depth` modules below the root.
fn names_from_root(text: &str, depth: usize) -> BTreeSet<String> {
    let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    // Links in comments may point anywhere.
    let code: Vec<&str> = code.lines().filter_map(|line| line.split("//").next()).collect();
    let code = code.join("\n").replace(&"super::".repeat(depth), "crate::");
    let paths = code
        .split("crate::")
        .skip(1)
        .flat_map(|rest| match rest.strip_prefix('{') {
            Some(group) => outer_items(group),
            None => vec![rest],
        });
    let first_names = paths.filter_map(|path| {
        path.trim_start()
            .split(|c: char| !c.is_alphanumeric() && c != '_')
            .next()
    });
    first_names.map(str::to_owned).collect()
}

/// Returns the text from the start of each item of a group, such as `a::{b, c}, d}`.
fn outer_items(group: &str) -> Vec<&str> {
    let (mut items, mut nesting) = (vec![group], 0);
    for (position, c) in group.char_indices() {
        match (c, nesting) {
            ('}', 0) => break,
            (',', 0) => items.push(&group[position + 1..]),
            ('{', _) => nesting += 1,
            ('}', _) => nesting -= 1,
            _ => {}
        }
    }
    items
}

/// Returns one cycle, which ends with its first module.
fn find_cycle(imports: &Imports) -> Option<Vec<&str>> {
    // Modules that import none of the remaining modules are on no cycle. From any other, each path leads into one.
    let mut remaining: BTreeSet<&str> = imports.keys().map(String::as_str).collect();
    let next = |module: &str, remaining: &BTreeSet<&str>| {
        let mut imported = imports[module].iter().map(String::as_str);
        imported.find(|other| remaining.contains(other))
    };
    while let Some(leaf) = remaining
        .iter()
        .copied()
        .find(|module| next(module, &remaining).is_none())
    {
        remaining.remove(leaf);
    }
    let mut path = vec![*remaining.first()?];
    loop {
        let module = next(path.last()?, &remaining)?;
        let start = path.iter().position(|earlier| *earlier == module);
        path.push(module);
        if let Some(start) = start {
            return Some(path.split_off(start));
        }
    }
}

fn read(file: &Path) -> Result<String> {
    std::fs::read_to_string(file).with_context(|| format!("read {}", file.display()))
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
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cycle_in(files: &[(&str, &str)]) -> Option<String> {
        let src = tempfile::tempdir().unwrap();
        let root = ("lib.rs", "mod a;\nmod b;\nmod c;\npub use a::{Other, inner::Item};\n");
        for (name, text) in files.iter().chain([&root]) {
            let file = src.path().join(name);
            std::fs::create_dir_all(file.parent().unwrap()).unwrap();
            std::fs::write(file, text).unwrap();
        }
        find_cycle(&imports(src.path()).unwrap()).map(|cycle| cycle.join(" "))
    }

    #[test]
    fn cycle_is_found_however_its_last_import_is_written() {
        for (file, text) in [
            ("c.rs", "use crate::a::Item;"),
            ("c.rs", "fn f(_: super::a::Item) {}"),
            ("c.rs", "use crate::Item;"),
            ("c.rs", "use crate::{c::{X, Y}, a};"),
            ("c/inner.rs", "use super::super::a;"),
        ] {
            let files = [("a.rs", "use crate::b;"), ("b.rs", "use crate::c::X;"), (file, text)];
            assert_eq!(cycle_in(&files).as_deref(), Some("a b c a"), "{text}");
        }
    }

    #[test]
    fn comments_tests_and_the_own_module_make_no_cycle() {
        for (file, text) in [
            ("b.rs", "//! See [`crate::a`].\nuse crate::b::X;"),
            ("b.rs", "#[cfg(test)]\nmod tests {\n    use crate::a;\n}"),
            ("b/tests.rs", "use crate::a;"),
            ("b/inner.rs", "use super::a;\nuse crate::{c::{X, a}};"),
        ] {
            assert_eq!(cycle_in(&[("a.rs", "use crate::b;"), (file, text)]), None, "{text}");
        }
    }
}
