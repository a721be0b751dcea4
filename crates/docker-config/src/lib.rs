//! Credentials for registries, as docker and Kubernetes write them.
//!
//! [`read`] takes a docker `config.json`, the older `.dockercfg`, or a Kubernetes Secret that contains one of them, in
//! any of the forms in which such a file is stored. An entry that cannot be read does not affect the others and becomes
//! a [`Warning`]. [`fitting`] returns the entries for a repository, by the kubelet's rules.
//!
//! No message shows a secret. Errors and warnings name lines and registries, never a value. They name a key only if it
//! is recognisably a registry, since somebody may have written a password in place of a key.
//!
//! # Repositories below a path
//! The key `quay.io/team` applies to the repositories whose names begin with it. The kubelet compares text, so
//! `quay.io/teamwork/app` is one of them. That is right for the secrets of a pod ([`Borders::Text`]): its node would
//! use the same login, and the registry has to accept it for that very repository before access is granted. The
//! credentials of the cache itself are different: every namespace may use the images that they cover. People who write
//! `quay.io/team` do not mean to open the images of `teamwork`, so these paths end between path components
//! ([`Borders::Components`]).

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

/// The entries of a file, with warnings about the unusable ones.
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
/// Returns a [`ReadError`] if the file does not even show which registries it is for.
pub fn read(bytes: &[u8]) -> Result<DockerConfig, ReadError> {
    form::read(bytes)
}

#[cfg(test)]
mod tests;
