//! The files of a layer by path.

use std::collections::BTreeMap;
use std::path::PathBuf;

/// The user that the programs run as, named `nonroot`.
pub(crate) const NONROOT: u64 = 65532;

/// Files by path without the leading slash. Directories come before their files.
#[derive(Debug, Default)]
pub(crate) struct Tree {
    entries: BTreeMap<String, Entry>,
}

/// A file, link or directory. All belong to root, except [`Entry::Owned`].
#[derive(Debug)]
pub(crate) enum Entry {
    Directory {
        mode: u32,
    },
    /// A directory that belongs to [`NONROOT`].
    Owned,
    /// A symbolic link to this path.
    Link(String),
    /// A file with these bytes.
    Text(Vec<u8>),
    /// A copy of a file on this machine.
    Copy {
        from: PathBuf,
        executable: bool,
    },
}

impl Tree {
    /// Adds a file and its parent directories.
    pub(crate) fn add(&mut self, path: &str, entry: Entry) {
        for (end, _) in path.match_indices('/') {
            let parent = path[..end].to_owned();
            self.entries.entry(parent).or_insert(Entry::Directory { mode: 0o755 });
        }
        self.entries.insert(path.to_owned(), entry);
    }

    /// Adds a file with this text.
    pub(crate) fn add_text(&mut self, path: &str, text: &str) {
        self.add(path, Entry::Text(text.into()));
    }

    /// Returns all entries, parents first.
    pub(crate) fn entries(&self) -> impl Iterator<Item = (&str, &Entry)> {
        self.entries.iter().map(|(path, entry)| (path.as_str(), entry))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directories_come_before_their_files() {
        let mut tree = Tree::default();
        tree.add_text("usr/share/doc/a", "");
        tree.add("usr", Entry::Directory { mode: 0o755 });
        let paths: Vec<_> = tree.entries().map(|(path, _)| path).collect();
        assert_eq!(paths, ["usr", "usr/share", "usr/share/doc", "usr/share/doc/a"]);
    }
}
