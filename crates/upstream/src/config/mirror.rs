//! The address of a mirror: another registry, or another prefix, that has the images of a source registry.

use oci::{Repository, RepositoryName, SourceHost};

use super::hosts::without_default_port;
use super::{BaseUrl, BaseUrlError, ParentAccess};

/// Maximum number of mirrors of one source registry. A request that fails everywhere waits for each of them.
pub(super) const MIRRORS_MAX: usize = 8;
/// The first segments of the paths at which Nexus and Artifactory have their APIs.
const API_PATHS: [&str; 2] = ["repository", "artifactory"];

/// A mirror of a source registry. It is a registry of its own: its TLS settings, credentials and failures are those of
/// its `host`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mirror {
    pub(crate) host: SourceHost,
    /// The address of its API, without a prefix for names.
    pub(crate) url: BaseUrl,
    /// The text before the source's name of a repository, with its final slash; often empty.
    name_prefix: String,
    /// The source registry. A mirror of several registries needs it, in the parameter `ns`.
    pub(crate) source: SourceHost,
    /// For a mirror of a prefix: the start of the source's names, which `name_prefix` replaces. For a mirror of one
    /// repository, both are whole names.
    source_prefix: Option<String>,
    /// Set if this is the parent cache: what it may deliver.
    pub(crate) parent: Option<ParentAccess>,
}

impl Mirror {
    /// Reads the address of a mirror of `source`, as containerd does: the default scheme is `https`, and `/v2` is
    /// appended to a path without it. But a path of one segment is a project, as in `https://harbor.corp/hub`.
    ///
    /// A mirror of a prefix is written as `docker.io/bitnami/*=docker.io/bitnamilegacy/*`, and a mirror of one
    /// repository as `docker.io/team/app=ghcr.io/team/app`.
    ///
    /// # Errors
    /// [`BaseUrlError`].
    pub fn parse(text: &str, source: &SourceHost) -> Result<Self, BaseUrlError> {
        let error = |reason| BaseUrlError::new(text, reason);
        if text.contains('*') || (text.contains('=') && !text.contains('?')) {
            let form = "moved images are written as THIS_REGISTRY/PREFIX/*=REGISTRY/OTHER_PREFIX/*, or as THIS_REGISTRY/NAME=REGISTRY/OTHER_NAME";
            return Self::of_prefix(text, source).ok_or_else(|| error(form));
        }
        let trimmed = text.trim().trim_end_matches('/');
        let (scheme, rest) = trimmed.split_once("://").unwrap_or(("https", trimmed));
        let url = match rest.split_once('/') {
            Some((authority, project)) if !project.contains('/') && !matches!(project, "v1" | "v2") => {
                format!("{scheme}://{authority}/v2/{project}")
            }
            _ => format!("{scheme}://{rest}"),
        };
        let url: BaseUrl = url.parse().map_err(|invalid: BaseUrlError| error(invalid.reason))?;
        let (url, name_prefix) = url.split_name_prefix();
        if format!("{name_prefix}name").parse::<RepositoryName>().is_err() {
            return Err(error("the project is not a valid part of a repository name"));
        }
        let authority = url.origin().authority();
        let default_port = if url.origin().is_https() { ":443" } else { ":80" };
        let host = authority.strip_suffix(default_port).unwrap_or(&authority).parse();
        let host = host.map_err(|_| error("its host is not a valid registry host"))?;
        if host == without_default_port(source) {
            return Err(error(
                "a registry cannot be its own mirror; set its url to this address instead",
            ));
        }
        Ok(Self {
            host,
            url,
            name_prefix,
            source: source.clone(),
            source_prefix: None,
            parent: None,
        })
    }

    pub(super) fn of_parent(url: &str, source: &SourceHost) -> Option<Self> {
        let mirror = Self::parse(url, source).ok()?;
        let parent = Some(ParentAccess::Public);
        (mirror.name_prefix.is_empty() && !mirror.is_of_prefix()).then_some(Self { parent, ..mirror })
    }

    fn of_prefix(text: &str, source: &SourceHost) -> Option<Self> {
        let (from, to) = text.split_once('=')?;
        let parse = if text.contains('*') { parse_prefix } else { parse_name };
        let (from, to) = (parse(from)?, parse(to)?);
        if from == to || from.0 != without_default_port(source) {
            return None;
        }
        let (host, name_prefix) = to;
        Some(Self {
            url: BaseUrl::default_of(&host),
            host,
            name_prefix,
            source: source.clone(),
            source_prefix: Some(from.1),
            parent: None,
        })
    }

    /// Returns the other meaning of an address with a longer path and no `/v2`. For Artifact Registry and GitLab, that
    /// path begins the names of the repositories.
    pub(super) fn parse_as_project(text: &str, source: &SourceHost) -> Option<Self> {
        let text = text.trim().trim_end_matches('/');
        let (scheme, rest) = text.split_once("://").unwrap_or(("https", text));
        let (authority, path) = rest.split_once('/')?;
        let (first, _) = path.split_once('/')?;
        if API_PATHS.contains(&first) || path.split('/').any(|segment| matches!(segment, "v2" | "*")) {
            return None;
        }
        Self::parse(&format!("{scheme}://{authority}/v2/{path}"), source).ok()
    }

    /// Whether this is a mirror of a prefix. Its registry is reached like a source registry, and not at `url`.
    pub(crate) fn is_of_prefix(&self) -> bool {
        self.source_prefix.is_some()
    }

    /// Returns the mirror's own name for a repository of the source; `None` if it has another prefix, or would be too long.
    pub(crate) fn repository(&self, at_source: &Repository) -> Option<Repository> {
        let prefix = self.source_prefix.as_deref().unwrap_or_default();
        let rest = at_source.name.as_str().strip_prefix(prefix)?;
        let is_whole_name = !prefix.is_empty() && !prefix.ends_with('/');
        if is_whole_name && !rest.is_empty() {
            return None;
        }
        let name = format!("{}{rest}", self.name_prefix).parse().ok()?;
        Some(Repository::new(self.host.clone(), name))
    }
}

/// Splits `HOST/PREFIX/*` or `HOST/*` into the host, and the prefix with its final slash.
fn parse_prefix(text: &str) -> Option<(SourceHost, String)> {
    let (host, prefix) = text.trim().strip_suffix('*')?.split_once('/')?;
    let ends_segment = prefix.is_empty() || prefix.ends_with('/');
    if !host.contains(['.', ':']) || !ends_segment || format!("{prefix}name").parse::<RepositoryName>().is_err() {
        return None;
    }
    Some((without_default_port(&host.parse().ok()?), prefix.to_owned()))
}

/// Splits `HOST/NAME` into the host and the name.
fn parse_name(text: &str) -> Option<(SourceHost, String)> {
    let (host, _) = text.trim().split_once('/')?;
    let repository: Repository = text.trim().parse().ok().filter(|_| host.contains(['.', ':']))?;
    Some((without_default_port(&repository.host), repository.name.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Mirror, BaseUrlError> {
        Mirror::parse(text, &"source.test".parse().unwrap())
    }

    #[test]
    fn addresses_for_containerd_and_projects_are_understood() {
        let app = "source.test/team/app".parse().unwrap();
        // The address; then the API, and the repository there.
        for (text, api, repository) in [
            ("m.test", "https://m.test:443/v2/", "m.test/team/app"),
            ("http://m.test/v2/", "http://m.test:80/v2/", "m.test/team/app"),
            ("m.test:5000/hub", "https://m.test:5000/v2/", "m.test:5000/hub/team/app"),
            ("https://m.test/hub/", "https://m.test:443/v2/", "m.test/hub/team/app"),
            ("https://m.test/v2/a/b", "https://m.test:443/v2/", "m.test/a/b/team/app"),
            ("https://m.test/a/b", "https://m.test:443/a/b/v2/", "m.test/team/app"),
            ("https://m.test/a/v2", "https://m.test:443/a/v2/", "m.test/team/app"),
        ] {
            let mirror = parse(text).unwrap();
            assert_eq!(mirror.url.to_string(), api, "{text}");
            assert_eq!(mirror.repository(&app).unwrap().to_string(), repository, "{text}");
        }
    }

    #[test]
    fn an_invalid_address_is_rejected_with_a_reason_and_without_its_password() {
        for (text, reason) in [
            ("", "not a URL"),
            ("ftp://m.test", "must start with http"),
            ("https://user:secret@m.test", "credentials"),
            ("user:secret@m.test/hub", "credentials"),
            ("https://m.test/Hub", "project"),
            ("https://m.test/hub?x=1", "query"),
            ("https://source.test/backup", "its own mirror"),
            ("m.test/old/*", "PREFIX/*="),
            ("team/*=m.test/old/*", "PREFIX/*="),
            ("other.test/team/*=m.test/old/*", "PREFIX/*="),
            ("source.test/team/app=m.test/old/*", "NAME="),
            ("source.test/team/app=team/app", "NAME="),
            ("source.test/team/*=old/*", "PREFIX/*="),
            ("source.test/team*=m.test/old*", "PREFIX/*="),
            ("source.test/team/*=source.test/team/*", "PREFIX/*="),
            ("source.test/team/*=user:secret@m.test/*", "PREFIX/*="),
        ] {
            let error = parse(text).unwrap_err().to_string();
            assert!(error.contains(reason) && !error.contains("secret"), "{text}: {error}");
        }
    }

    #[test]
    fn mirror_of_a_prefix_renames_only_the_repositories_below_it() {
        let mirror = parse("source.test/team/* = source.test/old/*").unwrap();
        let at = |name: &str| Some(mirror.repository(&name.parse().unwrap())?.to_string());
        assert_eq!(at("source.test/team/a/b").unwrap(), "source.test/old/a/b");
        assert_eq!([at("source.test/team"), at("source.test/teams/a")], [None, None]);
    }

    #[test]
    fn mirror_of_one_repository_renames_no_other() {
        let mirror = parse("source.test/a/b=new.test/c/d").unwrap();
        let at = |name: &str| Some(mirror.repository(&name.parse().unwrap())?.to_string());
        assert_eq!(at("source.test/a/b").unwrap(), "new.test/c/d");
        assert_eq!([at("source.test/a/bc"), at("source.test/a/b/c")], [None, None]);
    }

    #[test]
    fn only_an_ambiguous_path_has_a_second_meaning() {
        let other = |text| Mirror::parse_as_project(text, &"source.test".parse().unwrap());
        assert_eq!(other("m.test/a/b/"), parse("m.test/v2/a/b").ok());
        for text in [
            "m.test",
            "m.test/a",
            "m.test/a/v2",
            "m.test/v2/a/b",
            "m.test/repository/a",
            "source.test/a/*=m.test/*",
        ] {
            assert_eq!(other(text), None, "{text}");
        }
    }
}
