//! Credentials for source registries, in the form of Docker's `config.json`.
//!
//! The crate `docker-config` parses them and matches them with repositories. A path matches only complete components of
//! a name, since every client of the cache can read what these credentials cover. Credential helpers are programs on
//! someone's own computer, and are not run.
//!
//! The file may be missing, damaged or replaced at any time, for example by Kubernetes when its Secret changes: see
//! [`Credentials::load`].

mod file;

use std::fmt;
use std::path::Path;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use docker_config::{Borders, Entry, Scope};
use oci::{Repository, SourceHost};

use crate::config::credential_state::CredentialStates;
pub use docker_config::{Credential, ReadError as CredentialsError};
use file::{FileContent, Problem};

/// The credentials and the repositories they are for. Clones share them, and see reloads.
#[derive(Clone, Default)]
pub struct Credentials {
    state: Arc<RwLock<State>>,
    file: Option<Arc<Path>>,
}

#[derive(Default)]
struct State {
    /// Sorted, with the most specific first.
    entries: Vec<Entry>,
    /// The file's content when it was last read.
    content: Option<FileContent>,
    /// The problems found in the file.
    problems: Vec<Problem>,
    /// Which of the credentials registries have rejected.
    credential_states: Arc<CredentialStates>,
}

impl Credentials {
    /// Parses a Docker `config.json`, or any other form that `docker-config` supports. Skips invalid entries.
    ///
    /// # Errors
    /// [`CredentialsError`], which contains no secret.
    pub fn from_docker_config(json: &[u8]) -> Result<Self, CredentialsError> {
        let credentials = Self::default();
        credentials.write().entries = docker_config::read(json)?.entries;
        Ok(credentials)
    }

    /// Adds a credential for the repositories of `host` below `prefix` (empty: all of them).
    pub fn add(&mut self, host: SourceHost, prefix: &str, credential: Credential) {
        let entry = Entry::new(Scope::new(&host, prefix), credential);
        let entries = &mut self.write().entries;
        let position = entries.partition_point(|known| known.scope > entry.scope);
        entries.insert(position, entry);
    }

    /// Returns the entries for this repository, the most specific first.
    pub(crate) fn find(&self, host: &SourceHost, name: &str) -> Vec<Entry> {
        let state = self.read();
        let matching = docker_config::fitting(&state.entries, host, name, Borders::Components);
        matching.cloned().collect()
    }

    /// Returns which of these credentials registries have rejected. Reset when the content of the file changes.
    pub(crate) fn credential_states(&self) -> Arc<CredentialStates> {
        Arc::clone(&self.read().credential_states)
    }

    /// Returns true if there is a credential for this repository.
    pub fn covers(&self, repository: &Repository) -> bool {
        !self.find(&repository.host, repository.name.as_str()).is_empty()
    }

    /// Explains, for the log of a denied request, why the file has no credential for this repository. `None` if it has
    /// one, or if there is no file. Contains no secret.
    pub(crate) fn why_none(&self, repository: &Repository) -> Option<String> {
        let file = self.file.as_ref().filter(|_| !self.covers(repository))?;
        let problem = self.problem_of(&repository.host, repository.name.as_str());
        let why = problem.map(|problem| format!(": {problem}")).unwrap_or_default();
        Some(format!("no credentials for {} in {file:?}{why}", repository.host))
    }

    /// Returns the problem in the file that explains why this repository has no credential, if there is such a problem.
    /// Contains no secret.
    pub(crate) fn problem_of(&self, host: &SourceHost, name: &str) -> Option<String> {
        if !self.find(host, name).is_empty() {
            return None;
        }
        let state = self.read();
        let mut problems = state.problems.iter();
        let problem = problems.find(|problem| problem.is_about(host, name));
        let other_port = || {
            let mut entries = state.entries.iter();
            let other = entries.find(|entry| entry.scope.differs_by_port(host))?;
            Some(format!("{} is for another port; use {host}", other.scope.shown()?))
        };
        problem.map(ToString::to_string).or_else(other_port)
    }

    /// Returns the current problems with the file, one line each. Contains no secret.
    pub fn problems(&self) -> Vec<String> {
        let Some(file) = &self.file else { return Vec::new() };
        let state = self.read();
        state
            .problems
            .iter()
            .map(|problem| format!("credentials_file {file:?}: {problem}"))
            .collect()
    }

    fn read(&self) -> RwLockReadGuard<'_, State> {
        self.state.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, State> {
        self.state.write().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials")
            .field("file", &self.file)
            .field("entries", &self.read().entries)
            .finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn credentials(json: &str) -> Credentials {
        Credentials::from_docker_config(json.as_bytes()).unwrap()
    }

    fn credential(credentials: &Credentials, host: &str, name: &str) -> Option<Credential> {
        let entries = credentials.find(&host.parse().unwrap(), name);
        entries.first().map(|entry| Credential::clone(&entry.credential))
    }

    fn basic(username: &str, password: &str) -> Option<Credential> {
        Some(Credential::Basic {
            username: username.into(),
            password: password.into(),
        })
    }

    #[test]
    fn the_longest_prefix_of_complete_components_wins() {
        let json = r#"{"auths": {
            "quay.io": {"username": "all", "password": "1"},
            "quay.io/org": {"username": "org", "password": "2"},
            "quay.io/org/team": {"username": "team", "password": "3"}}}"#;
        let mut added = Credentials::default();
        for (prefix, username, password) in [("org/", "org", "2"), ("", "all", "1"), ("org/team", "team", "3")] {
            added.add("quay.io".parse().unwrap(), prefix, basic(username, password).unwrap());
        }
        for credentials in [credentials(json), added] {
            assert_eq!(credential(&credentials, "quay.io", "other/app"), basic("all", "1"));
            assert_eq!(credential(&credentials, "quay.io", "organic/app"), basic("all", "1"));
            assert_eq!(credential(&credentials, "quay.io", "org/app"), basic("org", "2"));
            assert_eq!(credential(&credentials, "quay.io", "org/team"), basic("team", "3"));
            assert_eq!(credential(&credentials, "ghcr.io", "org/team"), None);
        }
    }

    #[test]
    fn an_invalid_entry_does_not_affect_the_others() {
        let json = r#"{"auths": {"quay.io": {"auth": "xxx"}, "*.azurecr.io": {"auth": "dTpw"}, "not a host": 5}}"#;
        let credentials = credentials(json);
        assert_eq!(credential(&credentials, "team.azurecr.io", "a"), basic("u", "p"));
        assert_eq!(credential(&credentials, "quay.io", "a"), None);
        assert!(Credentials::from_docker_config(b"nonsense").is_err());
    }
}
