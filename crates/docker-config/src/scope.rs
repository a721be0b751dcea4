//! The scope of an entry: one or more registries, or the repositories below a path in them.
//!
//! The rules are those of the Kubernetes documentation of images, "Interpretation of config.json", and of the kubelet.

use std::borrow::Cow;
use std::fmt;

use oci::SourceHost;

/// The registries and repositories to which a key applies. The order is by specificity: greater scopes are more
/// specific.
///
/// The parser ignores `https://`, `/v1/` and `/v2/`, which docker writes, and port 443. All names of Docker Hub are
/// equivalent. A `*` matches any characters within one label of the host: `*.azurecr.io` matches `team.azurecr.io`.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Scope {
    /// In lower case, with the port. A string instead of a `SourceHost`, since it may be a pattern.
    host: String,
    /// The path as written, without a leading slash. A trailing slash is kept.
    path: String,
}

/// The positions in a repository name where the path of a scope may end. The crate's documentation gives the reasons.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Borders {
    /// Only between path components: `team` matches `team/app`, not `teamwork/app`.
    Components,
    /// Anywhere, as in the kubelet.
    Text,
}

impl Scope {
    /// Parses a key; `None` if it does not name a registry or repository.
    pub fn parse(key: &str) -> Option<Self> {
        let key = without_scheme(key.trim());
        let key = key.split(['?', '#']).next().unwrap_or_default();
        let (authority, path) = key.split_once('/').unwrap_or((key, ""));
        // Drops `user:password@`, which does not belong in a key.
        let host = authority.rsplit_once('@').map_or(authority, |(_, host)| host);
        // A pattern is valid if replacing its wildcards gives a valid host.
        let example: SourceHost = ["x", "1"]
            .iter()
            .find_map(|filling| host.replace('*', filling).parse().ok())?;
        let host = if host.contains('*') {
            host.trim_end_matches(":443").to_ascii_lowercase()
        } else {
            canonical(&example).into_owned()
        };
        let path = match path {
            "v1" | "v2" => "",
            _ => ["v1/", "v2/"]
                .iter()
                .find_map(|version| path.strip_prefix(version))
                .unwrap_or(path),
        };
        let path = path.trim_start_matches('/');
        path.bytes().all(is_in_names).then(|| Self {
            host,
            path: path.to_owned(),
        })
    }

    /// Creates the scope of the repositories of `host` below `path`, or of all of them if `path` is empty.
    pub fn new(host: &SourceHost, path: &str) -> Self {
        Self {
            host: canonical(host).into_owned(),
            path: path.trim_matches('/').to_owned(),
        }
    }

    /// Returns true if this scope includes the repository `name` of `host`.
    pub fn is_for(&self, host: &SourceHost, name: &str, borders: Borders) -> bool {
        self.is_for_host(&canonical(host)) && self.includes_name(name, borders)
    }

    /// Returns the scope as text for messages; `None` if its host is a single word, which may be a misplaced secret.
    pub fn shown(&self) -> Option<String> {
        let is_registry = self.host.contains(['.', ':']) || self.host == "localhost";
        is_registry.then(|| match self.path.trim_end_matches('/') {
            "" => self.host.clone(),
            path => format!("{}/{path}", self.host),
        })
    }

    /// Returns true if this scope names the same host as `host`, but with another port.
    pub fn differs_by_port(&self, host: &SourceHost) -> bool {
        let host = canonical(host);
        let ((own, own_port), (other, other_port)) = (split_port(&self.host), split_port(&host));
        own == other && own_port != other_port
    }

    fn is_for_host(&self, host: &str) -> bool {
        if !self.host.contains('*') {
            return self.host == host;
        }
        let ((pattern, pattern_port), (name, port)) = (split_port(&self.host), split_port(host));
        let (patterns, labels) = (pattern.split('.'), name.split('.'));
        pattern_port == port
            && patterns.clone().count() == labels.clone().count()
            && patterns.zip(labels).all(|(pattern, label)| is_match(pattern, label))
    }

    fn includes_name(&self, name: &str, borders: Borders) -> bool {
        let path = self.path.trim_end_matches('/');
        let ends_anywhere = borders == Borders::Text && !self.path.ends_with('/');
        name.strip_prefix(path)
            .is_some_and(|rest| path.is_empty() || ends_anywhere || rest.is_empty() || rest.starts_with('/'))
    }
}

fn without_scheme(key: &str) -> &str {
    match key.split_once("://") {
        Some((scheme, rest)) if ["http", "https"].iter().any(|known| scheme.eq_ignore_ascii_case(known)) => rest,
        _ => key,
    }
}

/// Returns the canonical name of a host, which is the same for all its spellings.
fn canonical(host: &SourceHost) -> Cow<'_, str> {
    match host.as_str().strip_suffix(":443") {
        None => host.as_str().into(),
        Some(bare) => match bare.parse::<SourceHost>() {
            Ok(parsed) => parsed.as_str().to_owned().into(),
            Err(_) => bare.into(),
        },
    }
}

fn is_in_names(byte: u8) -> bool {
    byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"._-/".contains(&byte)
}

fn split_port(host: &str) -> (&str, Option<&str>) {
    match host.rsplit_once(':') {
        Some((name, port)) => (name, Some(port)),
        None => (host, None),
    }
}

/// Returns true if a label matches a pattern. Never backtracks, so that no pattern is slow.
fn is_match(pattern: &str, label: &str) -> bool {
    let mut pieces = pattern.split('*');
    let first = pieces.next().unwrap_or_default();
    let Some(mut rest) = label.strip_prefix(first) else {
        return false;
    };
    let Some(last) = pieces.next_back() else {
        return rest.is_empty();
    };
    for piece in pieces {
        match rest.find(piece) {
            Some(at) => rest = &rest[at + piece.len()..],
            None => return false,
        }
    }
    rest.ends_with(last)
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.shown().as_deref().unwrap_or("a host without a domain"))
    }
}

impl fmt::Debug for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matches(key: &str, repository: &str, borders: Borders) -> bool {
        let (host, name) = repository.split_once('/').unwrap();
        let host: SourceHost = host.parse().unwrap();
        Scope::parse(key).is_some_and(|scope| scope.is_for(&host, name, borders))
    }

    #[test]
    fn key_matches_its_host_in_every_spelling() {
        for key in [
            "quay.io",
            "QUAY.io",
            " quay.io/",
            "quay.io:443",
            "https://quay.io",
            "HTTP://quay.io/",
            "https://quay.io/v1/",
            "https://quay.io/v2",
            "https://quay.io/v2/org",
            "https://quay.io/v2/?ns=x",
            "https://user:password@quay.io/v1/",
            "quay.io/org/",
        ] {
            for repository in ["quay.io/org/app", "quay.io:443/org/app"] {
                assert!(matches(key, repository, Borders::Components), "{key} {repository}");
            }
            assert!(!matches(key, "ghcr.io/org/app", Borders::Text), "{key}");
            assert!(!matches(key, "quay.io:5000/org/app", Borders::Text), "{key}");
        }
    }

    #[test]
    fn all_names_of_docker_hub_match() {
        for key in [
            "docker.io",
            "docker.io:443",
            "https://index.docker.io/v1/",
            "registry-1.docker.io:443",
        ] {
            for host in ["docker.io", "docker.io:443", "index.docker.io:443"] {
                assert!(
                    matches(key, &format!("{host}/library/nginx"), Borders::Text),
                    "{key} {host}"
                );
            }
        }
    }

    #[test]
    fn star_matches_characters_of_one_label() {
        let table = [
            ("*.kubernetes.io", "abc.kubernetes.io", true),
            ("*.kubernetes.io", "kubernetes.io", false),
            ("*.kubernetes.io", "abc.def.kubernetes.io", false),
            ("*.*.kubernetes.io", "abc.def.kubernetes.io", true),
            ("prefix.*.io", "prefix.kubernetes.io", true),
            ("*-good.kubernetes.io", "prefix-good.kubernetes.io", true),
            ("*-good.kubernetes.io", "prefix-bad.kubernetes.io", false),
            ("a*b*c.io", "abc.io", true),
            ("a*b*c.io", "a1b2b3c.io", true),
            ("a*a.io", "a.io", false),
            ("*.corp:5000", "registry.corp:5000", true),
            ("*.corp:5000", "registry.corp", false),
            ("*.corp:443", "registry.corp", true),
            ("10.*.0.1:5000", "10.2.0.1:5000", true),
        ];
        for (key, host, expected) in table {
            assert_eq!(
                matches(key, &format!("{host}/app"), Borders::Text),
                expected,
                "{key} {host}"
            );
        }
    }

    #[test]
    fn path_matches_components_or_text() {
        let table = [
            ("quay.io/team", "quay.io/team", true, true),
            ("quay.io/team", "quay.io/team/app", true, true),
            ("quay.io/team", "quay.io/teamwork/app", false, true),
            ("quay.io/team/", "quay.io/teamwork/app", false, false),
            ("quay.io/team", "quay.io/other/team", false, false),
            ("https://quay.io/v2/team/", "quay.io/team/app", true, true),
        ];
        for (key, repository, components, text) in table {
            assert_eq!(
                matches(key, repository, Borders::Components),
                components,
                "{key} {repository}"
            );
            assert_eq!(matches(key, repository, Borders::Text), text, "{key} {repository}");
        }
    }

    #[test]
    fn keys_that_do_not_name_a_registry_are_rejected() {
        for key in [
            "",
            "/",
            "not a host",
            "https://",
            "my_registry.corp",
            "quay.io/Team",
            "quay.io:99999",
            "alice:s3/cret@quay.io",
            "ftp://quay.io",
        ] {
            assert!(Scope::parse(key).is_none(), "{key}");
        }
    }

    #[test]
    fn pattern_with_many_stars_matches_fast() {
        let pattern = "*a".repeat(10_000);
        assert!(!is_match(&format!("{pattern}b"), &"a".repeat(63)));
    }
}
