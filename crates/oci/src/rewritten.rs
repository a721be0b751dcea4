//! Converts image references in pods: rewrites them to the proxy on the node, and back.
//!
//! `reg.io:5000/a/b:1` becomes `localhost:7439/reg.io-5000/a/b:1`: the original image after the proxy's address, with
//! `-` instead of the `:` before the registry's port, since a path cannot contain a `:`. This is the format of
//! kube-image-keeper v1. `team-5000/a` on Docker Hub becomes `localhost:7439/docker.io/team-5000/a`, since a proxy that
//! knows a registry `team:5000` would look for the image there. Images whose path would still mean another image are
//! rejected.

mod origin;

use std::net::IpAddr;

use crate::name::{RepositoryName, SourceHost};
use crate::reference::{ImageReference, ReferenceError};
use crate::repository::Repository;

pub use origin::{Origin, became};

/// Maximum length of a name with its registry, without tag and digest, that all container runtimes in use accept (until
/// 2023 `distribution/reference` included the registry in this limit).
const NAME_BYTES_MAX: usize = 255;

/// Returns the reference with which a container runtime requests `image` from the proxy on `port`.
///
/// If `image` is already rewritten, for any port, only the port changes. So rewriting is idempotent.
///
/// # Errors
/// [`ReferenceError`] if `image` is malformed, and [`ReferenceError::NotRewritable`] if no path can express it: an IPv6
/// registry, or a name that becomes too long.
pub fn rewrite(image: &str, port: u16) -> Result<String, ReferenceError> {
    let stripped = strip(image);
    let image = stripped.unwrap_or(image);
    let repository = image.parse::<ImageReference>()?.repository;
    let not_rewritable = |reason| ReferenceError::NotRewritable {
        text: image.into(),
        reason,
    };
    let name_ends = name_end(image);
    let mut path = path_of(&image[..name_ends], &repository.host);
    if stripped.is_none() && repository.host.is_docker_hub() && originals(&path).len() > 1 {
        path = format!("{}/{path}", repository.host);
    }
    if !means(&path, &repository) {
        return Err(not_rewritable("the path would mean another image"));
    }
    let name = format!("localhost:{port}/{path}");
    if name.len() > NAME_BYTES_MAX {
        return Err(not_rewritable("the name would exceed 255 bytes"));
    }
    Ok(name + &image[name_ends..])
}

/// Returns the part after `localhost:<port>/`, if `image` starts with it in the form that [`rewrite`] uses.
///
/// A registry `host:port` has the form `host-port` there; [`originals`] returns its possible meanings.
pub fn strip(image: &str) -> Option<&str> {
    let (_port, rest) = split(image).filter(|_| image.starts_with("localhost:"))?;
    Some(rest)
}

/// Returns the port and the part after it, if `image` names a registry on the node itself by address and port.
///
/// A container runtime reaches the same registry at `localhost:7439/`, `127.0.0.1:7439/`, `[::1]:7439/` or
/// `localhost:07439/`, so all forms must have the same result.
pub fn split(image: &str) -> Option<(u16, &str)> {
    let (registry, rest) = image.split_once('/')?;
    let (host, port) = registry.rsplit_once(':')?;
    let digits = port.bytes().all(|b| b.is_ascii_digit());
    let port = port.parse().ok().filter(|_| digits && is_on_node(host))?;
    Some((port, rest))
}

/// Returns true if this is an address with which a node reaches itself.
pub fn is_on_node(host: &str) -> bool {
    let bare = host.trim_start_matches('[').trim_end_matches(']');
    let address = bare.parse::<IpAddr>().map(|address| address.to_canonical());
    let own = address.is_ok_and(|address| address.is_loopback() || address.is_unspecified());
    own || host.eq_ignore_ascii_case("localhost")
}

/// Returns all possible originals of a stripped image: `reg.io-5000/a` means `reg.io:5000/a`, or itself.
///
/// The most likely original is first: few host names really end in a dash and a number.
pub fn originals(stripped: &str) -> Vec<String> {
    let with_port = stripped.split_once('/').and_then(|(first, rest)| {
        let (host, port) = first.rsplit_once('-')?;
        let with_port = format!("{host}:{port}");
        with_port.parse::<SourceHost>().ok()?;
        Some(format!("{with_port}/{rest}"))
    });
    with_port.into_iter().chain([stripped.to_owned()]).collect()
}

/// Returns the offset at which the tag or digest of a valid reference starts.
pub fn name_end(image: &str) -> usize {
    let named = image.find('@').unwrap_or(image.len());
    let after_slash = image[..named].rfind('/').map_or(0, |slash| slash + 1);
    image[after_slash..named]
        .find(':')
        .map_or(named, |colon| after_slash + colon)
}

fn path_of(name: &str, host: &SourceHost) -> String {
    match name.split_once('/') {
        // Paths are lower case, and hosts ignore letter case.
        Some((first, rest)) if first.parse::<SourceHost>().is_ok_and(|written| written == *host) => {
            format!("{}/{rest}", first.to_ascii_lowercase().replace(':', "-"))
        }
        _ => name.to_owned(),
    }
}

fn means(path: &str, repository: &Repository) -> bool {
    let Ok(path) = path.parse::<RepositoryName>() else {
        return false;
    };
    let known = |host: &SourceHost| *host == repository.host;
    Repository::from_path(&path, None, known).is_ok_and(|meant| meant == *repository)
}

#[cfg(test)]
mod tests;
