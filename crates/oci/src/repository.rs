//! A repository with its registry, and its form in request paths.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::dashed::only_host_and_port;
use crate::name::{NameError, RepositoryName, SourceHost};

/// A repository of a source registry, printed as `docker.io/library/nginx`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Repository {
    /// The registry of the repository.
    pub host: SourceHost,
    /// The name within the registry.
    pub name: RepositoryName,
}

impl Repository {
    /// Creates a repository. A one-component name on Docker Hub gets the prefix `library/`.
    pub fn new(host: SourceHost, name: RepositoryName) -> Self {
        if host.is_docker_hub() && name.components().nth(1).is_none() {
            let official = format!("library/{name}");
            if let Ok(name) = official.parse() {
                return Self { host, name };
            }
        }
        Self { host, name }
    }

    /// Returns the repository of a `/v2/<name>/…` path.
    ///
    /// With `ns` (containerd's mirror parameter) the complete path is the name. Without `ns`, the first component is
    /// the host if it contains a `.` or is `localhost`; any other path belongs to Docker Hub. A path cannot contain
    /// `:`, so ports are written as `host-port`, as in kuik v1. Such a component means `host:port` in two cases: if
    /// `known_host` returns true for that host and port, or if the component
    /// [can mean nothing else](only_host_and_port) and `known_host` returns false for a host of that literal name.
    ///
    /// # Errors
    /// [`NameError`] if the first component looks like a host but is not one.
    pub fn from_path(
        name: &RepositoryName,
        ns: Option<&SourceHost>,
        known_host: impl Fn(&SourceHost) -> bool,
    ) -> Result<Self, NameError> {
        if let Some(ns) = ns {
            return Ok(Self::new(ns.clone(), name.clone()));
        }
        let Some((first, rest)) = name.as_str().split_once('/') else {
            return Ok(Self::new(SourceHost::docker_hub(), name.clone()));
        };
        let is_known_host = || first.parse().is_ok_and(|host| known_host(&host));
        let unambiguous = || only_host_and_port(first).filter(|_| !is_known_host());
        if let Some(host) = Self::host_with_port(name).filter(&known_host).or_else(unambiguous) {
            return Ok(Self::new(host, rest.parse()?));
        }
        if first.contains('.') || first == "localhost" {
            return Ok(Self::new(first.parse()?, rest.parse()?));
        }
        Ok(Self::new(SourceHost::docker_hub(), name.clone()))
    }

    /// Returns the repository of a path with `ns`, as a container runtime sends it.
    ///
    /// Like [`Repository::from_path`], but a first component that equals `ns` is not part of the name: a runtime sends
    /// that component if a mirror is configured as `…/v2/docker.io` with `override_path`. A repository whose name
    /// really starts with the name of its own registry is misread. So do not use this function for requests of kuik's
    /// own components, which send only the name.
    pub fn from_mirror_path(name: &RepositoryName, ns: &SourceHost) -> Self {
        let is_ns = |first: &str| {
            let host = first.parse::<SourceHost>();
            host.is_ok_and(|host| host == *ns) || Self::host_with_port(name).as_ref() == Some(ns)
        };
        let after_ns = match name.as_str().split_once('/') {
            Some((first, rest)) if is_ns(first) => rest.parse().ok(),
            _ => None,
        };
        Self::new(ns.clone(), after_ns.unwrap_or_else(|| name.clone()))
    }

    /// Returns the host with a port that a `/v2/<name>/…` path may mean: `reg.io:5000` for `reg.io-5000/a/b`. `None` if
    /// there is no such valid host.
    pub fn host_with_port(name: &RepositoryName) -> Option<SourceHost> {
        let (first, _rest) = name.as_str().split_once('/')?;
        let (host, port) = first.rsplit_once('-')?;
        format!("{host}:{port}").parse().ok()
    }
}

impl FromStr for Repository {
    type Err = NameError;

    /// Parses the format of [`Display`](fmt::Display). The host is always the part before the first slash.
    fn from_str(text: &str) -> Result<Self, NameError> {
        let (host, name) = text.split_once('/').unwrap_or((text, ""));
        Ok(Self {
            host: host.parse()?,
            name: name.parse()?,
        })
    }
}

impl fmt::Display for Repository {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.host, self.name)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const NAME: &str = "[a-z0-9]{1,5}((\\.|_|__|-{1,3})[a-z0-9]{1,4}){0,2}(/[a-z0-9]{1,5}){0,4}";

    fn from_path(name: &str, ns: Option<&str>) -> String {
        let known = ["registry.corp:5000", "localhost:5000", "registry.dc:1", "old.corp-5000"];
        let known = |host: &SourceHost| known.contains(&host.as_str());
        let ns = ns.map(|ns| ns.parse().unwrap());
        Repository::from_path(&name.parse().unwrap(), ns.as_ref(), known)
            .unwrap()
            .to_string()
    }

    #[test]
    fn paths_are_converted_to_the_expected_repositories() {
        let table = [
            ("nginx", None, "docker.io/library/nginx"),
            ("grafana/grafana", None, "docker.io/grafana/grafana"),
            ("docker.io/nginx", None, "docker.io/library/nginx"),
            ("docker.io/library/nginx", None, "docker.io/library/nginx"),
            ("quay.io/a/b", None, "quay.io/a/b"),
            ("localhost/a", None, "localhost/a"),
            ("registry.corp-5000/a/b", None, "registry.corp:5000/a/b"),
            ("localhost-5000/a", None, "localhost:5000/a"),
            ("other.corp-5000/a", None, "other.corp:5000/a"),
            ("old.corp-5000/a", None, "old.corp-5000/a"),
            ("registry.dc-1/a", None, "registry.dc:1/a"),
            ("registry.dc-2/a", None, "registry.dc-2/a"),
            ("team-5000/a", None, "docker.io/team-5000/a"),
            ("library/nginx", Some("docker.io"), "docker.io/library/nginx"),
            ("quay.io/a", Some("mirror.example:443"), "mirror.example:443/quay.io/a"),
        ];
        for (path, ns, expected) in table {
            assert_eq!(from_path(path, ns), expected, "{path} {ns:?}");
        }
    }

    #[test]
    fn the_path_of_a_mirror_may_start_with_the_host() {
        let table = [
            ("docker.io/library/nginx", "docker.io", "docker.io/library/nginx"),
            ("docker.io/nginx", "docker.io", "docker.io/library/nginx"),
            ("registry.corp-5000/a/b", "registry.corp:5000", "registry.corp:5000/a/b"),
            ("library/nginx", "docker.io", "docker.io/library/nginx"),
            ("quay.io/a", "mirror.example", "mirror.example/quay.io/a"),
            ("quay.io", "quay.io", "quay.io/quay.io"),
        ];
        for (path, ns, expected) in table {
            let meant = Repository::from_mirror_path(&path.parse().unwrap(), &ns.parse().unwrap());
            assert_eq!(meant.to_string(), expected, "{path} {ns}");
        }
    }

    #[test]
    fn displayed_repositories_are_parsed_back_with_any_host() {
        for text in [
            "docker.io/library/nginx",
            "registry/team/app",
            "localhost:5000/a",
            "[::1]:5000/a/b",
        ] {
            assert_eq!(text.parse::<Repository>().unwrap().to_string(), text);
        }
        for bad in ["", "docker.io", "docker.io/", "/a", "a b/c"] {
            assert!(bad.parse::<Repository>().is_err(), "{bad}");
        }
    }

    /// Generates hosts, including names of Docker Hub, ports, addresses, and hosts that do not look like one.
    fn hosts() -> impl Strategy<Value = SourceHost> {
        let special = [
            "docker.io",
            "index.docker.io",
            "registry-1.docker.io",
            "localhost",
            "localhost:5000",
            "10.0.0.1:5000",
            "[::1]",
            "[fd00::2]:5000",
        ];
        let text = prop_oneof![
            1 => proptest::sample::select(special.to_vec()).prop_map(str::to_owned),
            2 => "[a-z][a-z0-9]{0,4}(-[a-z0-9]{1,4})?(\\.[a-z]{1,4}){0,2}(:[1-9][0-9]{0,3})?",
        ];
        text.prop_map(|text| text.parse().unwrap())
    }

    fn repositories() -> impl Strategy<Value = Repository> {
        (hosts(), NAME).prop_map(|(host, name)| Repository::new(host, name.parse().unwrap()))
    }

    /// Returns true if this host is recognized as the first component of a path, without knowing its port.
    fn is_written_in_paths(host: &SourceHost) -> bool {
        !host.as_str().starts_with('[') && (host.as_str().contains(['.', ':']) || host.as_str() == "localhost")
    }

    proptest! {
        #[test]
        fn displayed_repositories_are_parsed_back(repository in repositories()) {
            prop_assert_eq!(repository.to_string().parse::<Repository>().unwrap(), repository.clone());
            let json = serde_json::to_string(&repository).unwrap();
            prop_assert_eq!(serde_json::from_str::<Repository>(&json).unwrap(), repository);
        }

        #[test]
        fn names_on_docker_hub_get_two_components_and_others_stay(host in hosts(), name in NAME) {
            let name: RepositoryName = name.parse().unwrap();
            let repository = Repository::new(host.clone(), name.clone());
            let official = host.is_docker_hub() && !name.as_str().contains('/');
            let expected = if official { format!("library/{name}") } else { name.to_string() };
            prop_assert_eq!(repository.name.as_str(), expected);
            prop_assert_eq!(Repository::new(repository.host.clone(), repository.name.clone()), repository);
        }

        #[test]
        fn a_path_with_a_known_host_and_port_is_a_repository_there(
            host in hosts().prop_filter("not written in paths", is_written_in_paths), name in NAME,
        ) {
            let path = format!("{}/{name}", host.as_str().replace(':', "-")).parse().unwrap();
            let meant = Repository::from_path(&path, None, |known| *known == host).unwrap();
            prop_assert_eq!(meant, Repository::new(host, name.parse().unwrap()));
        }

        #[test]
        fn any_path_is_a_repository_unless_it_starts_like_a_host(path in NAME, ns in hosts(), knows in any::<bool>()) {
            let path: RepositoryName = path.parse().unwrap();
            let with_ns = Repository::from_path(&path, Some(&ns), |_| knows).unwrap();
            prop_assert_eq!(with_ns, Repository::new(ns, path.clone()));
            match Repository::from_path(&path, None, |_| knows) {
                Ok(meant) => prop_assert_eq!(Repository::new(meant.host.clone(), meant.name.clone()), meant),
                Err(_) => prop_assert!(path.components().next().unwrap().contains('.'), "{}", path),
            }
        }

        #[test]
        fn an_invalid_character_is_rejected_at_any_position(
            repository in repositories(), at in any::<proptest::sample::Index>(),
            stray in proptest::sample::select(" @?#%\\\n\0\"é".chars().collect::<Vec<_>>()),
        ) {
            let mut text = repository.to_string();
            text.insert(at.index(text.len() + 1), stray);
            prop_assert!(text.parse::<Repository>().is_err(), "{:?}", text);
        }

        #[test]
        fn hosts_ignore_letter_case_and_upper_case_names_are_rejected(host in hosts(), name in "[a-z]{1,5}(/[a-z0-9]{1,5}){0,3}") {
            let text = format!("{host}/{name}");
            let upper_case_host = format!("{}/{name}", host.as_str().to_uppercase());
            prop_assert_eq!(upper_case_host.parse::<Repository>().unwrap().to_string(), text);
            let upper_case_name = format!("{host}/{}", name.to_uppercase());
            prop_assert!(upper_case_name.parse::<Repository>().is_err(), "{}", upper_case_name);
        }

        #[test]
        fn the_parser_does_not_panic_and_its_result_is_stable(
            text in prop_oneof!["\\PC{0,80}", "[a-zA-Z0-9.:_-]{1,8}/[a-z0-9._/-]{1,9}"],
        ) {
            if let Ok(repository) = text.parse::<Repository>() {
                prop_assert_eq!(repository.name.as_str(), text.split_once('/').unwrap().1);
                prop_assert_eq!(repository.to_string().parse::<Repository>().unwrap(), repository);
            }
        }
    }
}
