//! The identity with which a client sends requests to registries.

use std::fmt;
use std::sync::Arc;

use oci::Repository;

use crate::config::Credential;

/// The credentials that a client sends.
#[derive(Clone, Debug, Default)]
pub enum Identity {
    /// The configured ones, then the granted ones, else none.
    #[default]
    Known,
    /// None, to check what is public.
    Anonymous,
    /// Only this one.
    As(Arc<Credential>),
}

/// Additional credentials that may change while the client runs, looked up by repository.
pub trait GrantedCredentials: fmt::Debug + Send + Sync {
    /// Returns the credentials for `repository`, best first. Called for every request, so it must not wait.
    fn of(&self, repository: &Repository) -> Vec<Arc<Credential>>;

    /// Called when the source rejected one of them. This may be often.
    fn refused(&self, repository: &Repository, credential: &Credential);

    /// Called when the source served content without a credential. This may be often.
    fn public(&self, repository: &Repository);
}
