//! Converts an image reference that goes through the proxy back to the original reference.

use std::net::SocketAddr;

use oci::{ImageReference, Repository, RepositoryName, SourceHost};

/// The proxy's port in the image names of rewritten pods, and the default port of `kuik up`.
const PROXY_PORT_DEFAULT: u16 = 7439;
/// The loopback addresses in image references.
const LOOPBACK_NAMES: [&str; 3] = ["localhost", "127.0.0.1", "[::1]"];

/// Removes an address of the `proxy` from the start of `image`, if there is one.
pub fn without_proxy(image: ImageReference, proxy: &[SocketAddr]) -> ImageReference {
    if !is_proxy(&image.repository.host, proxy) {
        return image;
    }
    match of_path(&image.repository.name) {
        Some(repository) => ImageReference { repository, ..image },
        None => image,
    }
}

/// Returns the image that the proxy serves at the path `image`, if it is another one: `reg.io-5000/a` means
/// `reg.io:5000/a` there.
pub fn from_proxy_path(image: &ImageReference) -> Option<ImageReference> {
    let path = image.repository.to_string().parse().ok()?;
    let repository = of_path(&path).filter(|repository| *repository != image.repository)?;
    Some(ImageReference {
        repository,
        ..image.clone()
    })
}

fn of_path(path: &RepositoryName) -> Option<Repository> {
    // Only the nodes know which hosts have a port. A host name with a dot rarely ends in a hyphen and a number.
    let with_port = |host: &SourceHost| host.host().contains('.') || host.host() == "localhost";
    Repository::from_path(path, None, with_port).ok()
}

fn is_proxy(host: &SourceHost, proxy: &[SocketAddr]) -> bool {
    let port = |port| port == PROXY_PORT_DEFAULT || proxy.iter().any(|address| address.port() == port);
    LOOPBACK_NAMES.contains(&host.host()) && host.port().is_some_and(port)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proxy_path_without_the_proxys_address_is_parsed() {
        let parsed = |image: &str| from_proxy_path(&image.parse().unwrap()).map(|image| image.to_string());
        assert_eq!(
            parsed("reg.io-5000/team/app:1").as_deref(),
            Some("reg.io:5000/team/app:1")
        );
        for unchanged in ["reg.io/team/app", "reg.io:5000/team/app", "nginx", "team-5000/app"] {
            assert_eq!(parsed(unchanged), None, "{unchanged}");
        }
    }

    #[test]
    fn default_port_is_accepted_if_the_proxy_has_another_one() {
        let proxy = ["127.0.0.1:40000".parse().unwrap()];
        for name in ["localhost:7439/quay.io/a/b:1", "localhost:40000/quay.io/a/b:1"] {
            assert_eq!(
                without_proxy(name.parse().unwrap(), &proxy).canonical(),
                "quay.io/a/b:1"
            );
        }
    }

    #[test]
    fn address_of_the_proxy_is_removed() {
        let table = [
            ("nginx:1.27", "docker.io/library/nginx:1.27"),
            ("localhost:7439/quay.io/a/b:1", "quay.io/a/b:1"),
            (
                "127.0.0.1:7439/docker.io/library/nginx",
                "docker.io/library/nginx:latest",
            ),
            ("localhost:7439/nginx", "docker.io/library/nginx:latest"),
            ("localhost:7439/reg.io-5000/a:1", "reg.io:5000/a:1"),
            ("localhost:7439/team-5000/a:1", "docker.io/team-5000/a:1"),
            ("localhost:5000/a:1", "localhost:5000/a:1"),
            ("reg.io:7439/a:1", "reg.io:7439/a:1"),
        ];
        for (name, expected) in table {
            let image = without_proxy(name.parse().unwrap(), &[]);
            assert_eq!(image.canonical(), expected, "{name}");
        }
    }
}
