//! Adds kuik's block of lines to a configuration file, and removes it. Removing the block restores the file byte for
//! byte, so no backup is needed: the block's first line records what else has to be undone, such as creating the file.

use std::path::PathBuf;

use proto::mirror::{FilesReport, SkippedHost};

pub(super) const BYTE_ORDER_MARK: &str = "\u{feff}";
const BEGIN: &str = "# BEGIN kube-image-keeper";
const END: &str = "# END kube-image-keeper\n";
/// Follows [`BEGIN`] if kuik created the file, with the number of directories that it created for the file.
const CREATED: &str = ", which created this file; directories created: ";
/// Follows [`BEGIN`] if the text before it did not end with a line break.
const ADDED_LINE_BREAK: &str = ", which added the line break before this line";

/// A configuration file as it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Found {
    /// It does not exist, and neither do this many of the directories above it.
    Missing(usize),
    Text(String),
    /// The file must not be changed. The text gives the reason, and follows the file's name in a message: "is too
    /// large".
    Untouchable(&'static str),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Edit {
    /// Creates or replaces a file.
    Write(PathBuf, String),
    /// Removes a file, and this many of the directories above it if they are empty.
    Remove(PathBuf, usize),
}

/// The edits that are due, and the state after them.
#[derive(Debug, Default)]
pub(super) struct Plan {
    pub(super) edits: Vec<Edit>,
    pub(super) report: FilesReport,
}

impl Found {
    /// Returns the file as it would be without kuik.
    pub(super) fn original(&self) -> Self {
        match self {
            Self::Text(text) => without_block(text).unwrap_or_else(|| self.clone()),
            Self::Missing(_) | Self::Untouchable(_) => self.clone(),
        }
    }
}

impl Plan {
    /// Adds the edit that gives a file the text `wanted`. If `wanted` is `None`, the edit restores the file's original
    /// state.
    pub(super) fn set(&mut self, path: PathBuf, found: &Found, wanted: Option<String>) {
        match wanted.map_or_else(|| found.original(), Found::Text) {
            wanted if wanted == *found => {}
            Found::Text(text) => self.edits.push(Edit::Write(path, text)),
            Found::Missing(n_directories) => self.edits.push(Edit::Remove(path, n_directories)),
            Found::Untouchable(_) => {}
        }
    }

    pub(super) fn skip(&mut self, host: &str, reason: String) {
        let host = host.to_owned();
        self.report.skipped.push(SkippedHost { host, reason });
    }

    pub(super) fn extend(&mut self, other: Self) {
        self.edits.extend(other.edits);
        self.report.problem = self.report.problem.take().or(other.report.problem);
        self.report.skipped.extend(other.report.skipped);
        self.report.crio_registries.extend(other.report.crio_registries);
    }
}

/// Returns a new file with these lines, for which `n_directories` are created.
pub(super) fn new_file(lines: &str, n_directories: usize) -> String {
    format!("{BEGIN}{CREATED}{n_directories}\n{lines}{END}")
}

/// Inserts lines at the start of a line, or at the end of the text.
pub(super) fn insert(text: &str, at: usize, lines: &str) -> String {
    match text.split_at(at) {
        (before, after) if before.is_empty() || before == BYTE_ORDER_MARK || before.ends_with('\n') => {
            format!("{before}{BEGIN}\n{lines}{END}{after}")
        }
        (before, after) => format!("{before}\n{BEGIN}{ADDED_LINE_BREAK}\n{lines}{END}{after}"),
    }
}

fn without_block(text: &str) -> Option<Found> {
    let (before, rest) = text.split_once(BEGIN)?;
    let (note, rest) = rest.split_once('\n')?;
    let (_lines, after) = rest.split_once(END)?;
    let n_directories = note.strip_prefix(CREATED).and_then(|number| number.parse().ok());
    Some(match n_directories {
        Some(n_directories) if before.is_empty() && after.is_empty() => Found::Missing(n_directories),
        _ if note == ADDED_LINE_BREAK && after.is_empty() => Found::Text(before.strip_suffix('\n')?.to_owned()),
        _ => Found::Text(format!("{before}{after}")),
    })
}
