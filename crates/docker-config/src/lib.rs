//! Credentials for registries, as docker and Kubernetes write them.
//!
//! [`read`] takes a docker `config.json`, the older `.dockercfg`, or a Kubernetes Secret that contains either file, in
//! any of the forms in which such a file is stored. An unreadable entry becomes a [`Warning`] and does not affect the
//! other entries. [`fitting`] returns the entries for a repository, by the kubelet's rules.
//!
//! No message shows a secret. Errors and warnings name lines and registries, never a value. They name a key only if it
//! is recognisably a registry, since somebody may have written a password in place of a key.
//!
//! # Repositories below a path
//! The key `quay.io/team` applies to the repositories whose names begin with it. The kubelet compares plain text, so
//! the key also matches `quay.io/teamwork/app`. That is right for the secrets of a pod ([`Borders::Text`]): the pod's
//! node would use the same login, and the registry has to accept the login for that very repository before access is
//! granted. The credentials of the cache itself are different: every namespace may use the images that they cover.
//! People who write `quay.io/team` do not mean to expose the images of `teamwork`, so these keys match only whole path
//! components ([`Borders::Components`]).

mod credential;
mod entry;
mod error;
mod form;
mod manifest;
mod object;
mod scope;
mod text;

pub use credential::Credential;
pub use entry::{Entry, fitting};
pub use error::{Kind, Problem, ReadError, Warning};
pub use scope::{Borders, Scope};

/// The entries of a file, with warnings about unusable entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DockerConfig {
    /// Entries with credentials, the most specific first.
    pub entries: Vec<Entry>,
    /// Entries without usable credentials, in the order of the file.
    pub warnings: Vec<Warning>,
}

/// Reads credentials in any of the forms that this crate supports.
///
/// # Errors
/// Returns a [`ReadError`] if the file is unusable as a whole, so that not even its registries are known.
pub fn read(bytes: &[u8]) -> Result<DockerConfig, ReadError> {
    form::read(bytes)
}

#[cfg(test)]
mod tests;
