//! The paths of mirror requests from clients that do not send `ns`: CRI-O, podman and Docker.

use crate::{Repository, RepositoryName, SourceHost};

/// The first component of the path of a mirror request from CRI-O, which does not send `ns`. The registry follows.
const CRIO_PREFIX: &str = "mirror.kuik.internal/";
/// Stands for the colon before a port in that path. No host name contains it.
const CRIO_PORT_SEPARATOR: &str = "__";

/// Returns the path at which the proxy is CRI-O's mirror of a registry.
pub fn crio_path(host: &SourceHost) -> String {
    format!("{CRIO_PREFIX}{}", host.as_str().replace(':', CRIO_PORT_SEPARATOR))
}

/// Returns the repository of a name below a [`crio_path`].
pub fn from_crio_path(name: &RepositoryName) -> Option<Repository> {
    let (host, name) = name.as_str().strip_prefix(CRIO_PREFIX)?.split_once('/')?;
    Some(Repository::new(
        host.replace(CRIO_PORT_SEPARATOR, ":").parse().ok()?,
        name.parse().ok()?,
    ))
}

/// Whether a path is what Docker sends to a mirror: the complete name at Docker Hub, without a registry.
pub fn is_path_of_docker_mirror(path: &RepositoryName, repository: &Repository) -> bool {
    *path == repository.name && path.as_str().contains('/')
}
