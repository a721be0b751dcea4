//! Collects the licence texts of the crates in the programs, and of the C and C++ libraries within those crates.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::metadata::Graph;

const PROGRAMS: [&str; 5] = ["kuik", "cache-node", "proxy", "controller", "webhook"];
const FILE_PREFIXES: [&str; 5] = ["LICENSE", "LICENCE", "COPYRIGHT", "NOTICE", "UNLICENSE"];
/// Deep enough for a bundled library, as in `liblz4/lib/LICENSE`.
const DEPTH_MAX: usize = 2;

/// Returns one document: a list of the crates, then each distinct text with the files that have it.
///
/// # Errors
/// If cargo fails, or a file is unreadable.
pub(crate) fn collect() -> Result<String> {
    let graph = Graph::load()?;
    let mut document = "kuik contains these libraries. The texts of their licences follow the list.\n\n".to_owned();
    let mut texts: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for package in graph.linked_into(&PROGRAMS) {
        let name = format!("{} {}", package.name, package.version);
        writeln!(document, "{name}: {}", package.licence.as_deref().unwrap_or_default())?;
        let directory = package.manifest_path.parent().context("a manifest has a directory")?;
        for file in licence_files(directory, DEPTH_MAX)? {
            let text = fs::read(&file).with_context(|| format!("read {}", file.display()))?;
            let origins = texts
                .entry(String::from_utf8_lossy(&text).trim().to_owned())
                .or_default();
            origins.insert(format!("{name}, {}\n", file.strip_prefix(directory)?.display()));
        }
    }
    for (text, origins) in texts {
        writeln!(document, "\n{:=<80}\n{}\n{text}", "", String::from_iter(origins))?;
    }
    Ok(document)
}

fn licence_files(directory: &Path, depth: usize) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory).with_context(|| format!("list {}", directory.display()))? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().to_uppercase();
        let path = entry.path();
        // In a bundled library, `COPYING` is the GPL, as an alternative that kuik does not use.
        let is_licence =
            FILE_PREFIXES.iter().any(|prefix| name.starts_with(prefix)) || (name == "COPYING" && depth == DEPTH_MAX);
        if path.is_dir() && depth > 0 {
            files.extend(licence_files(&path, depth - 1)?);
        } else if path.is_file() && is_licence {
            files.push(path);
        }
    }
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn document_has_the_linked_crates_and_rocksdb_but_no_tools_of_the_build() {
        let document = collect().unwrap();
        for part in [
            "\nopenraft ",
            "Tokio Contributors",
            "rocksdb/LICENSE.Apache",
            "The LevelDB Authors",
            ", COPYING\n",
        ] {
            assert!(document.contains(part), "{part}");
        }
        assert!(!document.contains("\nbindgen "));
    }
}
