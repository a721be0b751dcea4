//! Private images: which pods and nodes may pull them from the cache, and the credentials for their source registries.
//!
//! A namespace that has shown working credentials for a repository has a *grant* for it. The credentials are in the
//! replicated state, encrypted with a key that is not in that state. [`admission`] admits pods whose namespace has a
//! grant. [`read_access`] serves a private repository to the nodes that run such pods, and to mirror requests with the
//! login of a grant.
//!
//! The [`rules`] of the configuration make repositories private too, and admit namespaces without a grant. For the
//! registry of a cloud, [`cloud_tokens`] has the credentials.

mod accounts;
pub(crate) mod admission;
pub(crate) mod cloud_tokens;
mod config;
pub(crate) mod controller_heartbeat;
mod encryption;
pub(crate) mod grant_list;
pub(crate) mod granting;
pub(crate) mod hosts;
mod key_rotation;
pub(crate) mod keys;
mod logins;
pub(crate) mod privacy;
pub(crate) mod provisional_node_access;
pub(crate) mod read_access;
pub(crate) mod role;
pub(crate) mod rules;
pub(crate) mod share;
pub(crate) mod source_credentials;
pub(crate) mod stored_credentials;

pub(crate) use config::AccessConfig;
pub(crate) use key_rotation::start as start_key_rotation;
