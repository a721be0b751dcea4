//! The credentials file: read at the start, and again whenever the client reloads its settings.
//!
//! A cache needs no credentials to serve cached images. So a problem with the file never prevents a start, and a later
//! problem never removes a credential; only removing its entry does.

use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;
use std::sync::{Arc, RwLock};

use docker_config::{Borders, DockerConfig, Entry, Scope, Warning};
use oci::SourceHost;

use super::{Credentials, State};

/// Maximum number of entries that are reported one by one.
const PROBLEMS_MAX: usize = 20;

/// The bytes of the file, or why it is unreadable.
pub(super) type FileContent = Result<Vec<u8>, String>;

/// A problem with the file, for its owner. Contains no secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Problem {
    /// The complete file is unreadable.
    Unreadable(String),
    /// The file has no entries.
    Empty,
    /// An entry is invalid.
    Entry {
        warning: Warning,
        /// The entry's old credential stays in use.
        has_old: bool,
    },
    /// The number of further problems.
    More(usize),
}

impl Credentials {
    /// Reads a file (blocking).
    ///
    /// A missing or damaged file gives no credentials until it is repaired; the problem is logged and listed in
    /// [`Credentials::problems`].
    pub fn load(file: &Path) -> Self {
        Self::default().with_file(file)
    }

    /// Reads another file (blocking) instead of the current one, as if the content had been replaced: an unreadable
    /// entry in it does not remove the current credential.
    pub(crate) fn with_file(&self, file: &Path) -> Self {
        let entries = self.read().entries.clone();
        let credentials = Self {
            state: Arc::new(RwLock::new(State {
                entries,
                ..State::default()
            })),
            file: Some(file.into()),
        };
        credentials.reload();
        credentials
    }

    /// If the credentials came from a file, reads it again (blocking), and logs its problems once per change.
    ///
    /// If the file is invalid, the old credentials stay. If only an entry is invalid, its old credential stays.
    pub(crate) fn reload(&self) {
        let Some(file) = &self.file else { return };
        let content = daemon::reload::read(file).map_err(|error| error.to_string());
        if self.read().content.as_ref() == Some(&content) {
            return;
        }
        let mut state = self.write();
        let is_first = state.content.is_none();
        let has_changed = state.apply(content);
        let (problems, n_entries) = (state.problems.clone(), state.entries.len());
        drop(state);
        for problem in &problems {
            problem.log(file, n_entries);
        }
        if has_changed && !is_first {
            tracing::info!(?file, n_entries, "registry credentials reloaded");
        }
    }
}

impl State {
    /// Applies the file's current content. Returns true if the credentials in use have changed.
    fn apply(&mut self, content: FileContent) -> bool {
        let config = match &content {
            Ok(bytes) => docker_config::read(bytes).map_err(|error| error.to_string()),
            Err(error) => Err(error.clone()),
        };
        self.content = Some(content);
        match config {
            Ok(config) => {
                self.credential_states = Arc::default();
                let (entries, problems) = merge(&self.entries, config);
                self.problems = problems;
                let has_changed = self.entries != entries;
                self.entries = entries;
                has_changed
            }
            Err(why) => {
                self.problems = vec![Problem::Unreadable(why)];
                false
            }
        }
    }
}

/// Returns the new entries, and the old ones whose key is still there but whose new credential is invalid.
fn merge(old: &[Entry], config: DockerConfig) -> (Vec<Entry>, Vec<Problem>) {
    let DockerConfig { mut entries, warnings } = config;
    if entries.is_empty() && warnings.is_empty() {
        return (entries, vec![Problem::Empty]);
    }
    let new: BTreeSet<Scope> = entries.iter().map(|entry| entry.scope.clone()).collect();
    let invalid: BTreeSet<&Scope> = warnings
        .iter()
        .filter_map(|warning| warning.scope.as_ref())
        .filter(|scope| !new.contains(*scope))
        .collect();
    let old_entries: Vec<Entry> = old
        .iter()
        .filter(|entry| invalid.contains(&entry.scope))
        .cloned()
        .collect();
    let n_further = warnings.len().saturating_sub(PROBLEMS_MAX);
    let entry_problem = |warning: &Warning| Problem::Entry {
        warning: warning.clone(),
        has_old: old_entries
            .iter()
            .any(|entry| Some(&entry.scope) == warning.scope.as_ref()),
    };
    let mut problems: Vec<Problem> = warnings.iter().take(PROBLEMS_MAX).map(entry_problem).collect();
    if n_further > 0 {
        problems.push(Problem::More(n_further));
    }
    entries.extend(old_entries);
    entries.sort_by(|one, other| other.scope.cmp(&one.scope));
    (entries, problems)
}

impl Problem {
    /// Returns true if it explains why there is no credential for a repository.
    pub(super) fn is_about(&self, host: &SourceHost, name: &str) -> bool {
        match self {
            Self::Unreadable(_) | Self::Empty => true,
            Self::Entry { warning, .. } => {
                let scope = warning.scope.as_ref();
                scope.is_some_and(|scope| scope.is_for(host, name, Borders::Components))
            }
            Self::More(_) => false,
        }
    }

    fn log(&self, file: &Path, n_entries: usize) {
        match self {
            Self::Unreadable(why) if n_entries == 0 => {
                tracing::warn!(?file, why, "registry credentials unreadable, none in use");
            }
            Self::Unreadable(why) => {
                tracing::warn!(?file, why, "registry credentials reload failed, old ones stay in use")
            }
            Self::Empty => tracing::warn!(?file, "registry credentials file contains no registry"),
            Self::Entry { warning, has_old: true } => {
                tracing::warn!(?file, why = %warning, "registry credential invalid, old one stays in use");
            }
            Self::Entry { warning, .. } => tracing::warn!(?file, why = %warning, "registry credential invalid"),
            Self::More(n_entries) => tracing::warn!(?file, n_entries, "more registry credentials invalid"),
        }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreadable(why) => f.write_str(why),
            Self::Empty => f.write_str("it contains no registry"),
            Self::Entry { warning, .. } => fmt::Display::fmt(warning, f),
            Self::More(n_entries) => write!(f, "{n_entries} more entries are invalid"),
        }
    }
}

#[cfg(test)]
mod tests;
