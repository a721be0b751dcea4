//! References to manifests and images.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::digest::{Digest, DigestError};
use crate::name::{NameError, RepositoryName, SourceHost, Tag};
use crate::repository::Repository;

/// The prefixes that skopeo, kubectl and browsers add to an image.
const SCHEMES: [&str; 4] = ["docker://", "docker-pullable://", "https://", "http://"];

/// The `<reference>` of a manifest path: a tag or a digest.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ManifestReference {
    /// A tag, which may point to another manifest later.
    Tag(Tag),
    /// A digest, whose content never changes.
    Digest(Digest),
}

/// An image reference as in a pod: `nginx`, `quay.io/a/b:1`, `host:5000/a@sha256:…`.
///
/// Docker's rules apply: without a host it means `docker.io`, a single component there means `library/`, and without
/// tag and digest it means `latest` (see [`ImageReference::manifest`]). Source: `distribution/reference`,
/// `ParseNormalizedNamed`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ImageReference {
    /// The repository of the image.
    pub repository: Repository,
    /// The tag, if the reference has one.
    pub tag: Option<Tag>,
    /// The digest, if the reference has one. It takes precedence over the tag.
    pub digest: Option<Digest>,
}

/// The reason why a string is not an image or manifest reference.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReferenceError {
    /// Host, repository or tag is malformed.
    #[error("invalid image reference {text:?}")]
    Name {
        /// The parsed text.
        text: String,
        /// The error of the invalid part.
        source: NameError,
    },
    /// The digest is malformed.
    #[error("invalid image reference {text:?}")]
    Digest {
        /// The parsed text.
        text: String,
        /// The error of the digest.
        source: DigestError,
    },
    /// The image is valid, but no path of the proxy can express it.
    #[error("image reference {text:?} cannot be rewritten: {reason}")]
    NotRewritable {
        /// The parsed text.
        text: String,
        /// The reason.
        reason: &'static str,
    },
}

impl ManifestReference {
    /// Returns the digest, if this is one.
    pub fn digest(&self) -> Option<&Digest> {
        match self {
            Self::Digest(digest) => Some(digest),
            Self::Tag(_) => None,
        }
    }

    /// Returns the tag, if this is one.
    pub fn tag(&self) -> Option<&Tag> {
        match self {
            Self::Tag(tag) => Some(tag),
            Self::Digest(_) => None,
        }
    }
}

impl FromStr for ManifestReference {
    type Err = ReferenceError;

    /// Text with a `:` is parsed as a digest. Tags cannot contain one, so a malformed digest is never mistaken for a
    /// tag.
    fn from_str(text: &str) -> Result<Self, ReferenceError> {
        if text.contains(':') {
            text.parse().map(Self::Digest).map_err(|source| ReferenceError::Digest {
                text: text.into(),
                source,
            })
        } else {
            text.parse().map(Self::Tag).map_err(|source| ReferenceError::Name {
                text: text.into(),
                source,
            })
        }
    }
}

impl fmt::Display for ManifestReference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tag(tag) => tag.fmt(f),
            Self::Digest(digest) => digest.fmt(f),
        }
    }
}

impl ImageReference {
    /// Returns the image of a repository by its tag alone, or by its digest alone.
    pub fn new(repository: Repository, manifest: ManifestReference) -> Self {
        let (tag, digest) = match manifest {
            ManifestReference::Tag(tag) => (Some(tag), None),
            ManifestReference::Digest(digest) => (None, Some(digest)),
        };
        Self {
            repository,
            tag,
            digest,
        }
    }

    /// Returns the image as the cache names it: by its digest alone if it has one, and otherwise by its tag.
    pub fn normalized(&self) -> Self {
        Self::new(self.repository.clone(), self.manifest())
    }

    /// Returns `text` without the parts that users often copy along with an image: surrounding spaces, `docker://`, a
    /// browser's `https://`.
    pub fn bare(text: &str) -> &str {
        let text = text.trim();
        let scheme = SCHEMES.iter().find(|scheme| {
            let begin = text.get(..scheme.len());
            begin.is_some_and(|begin| begin.eq_ignore_ascii_case(scheme))
        });
        scheme.map_or(text, |scheme| &text[scheme.len()..])
    }

    /// Returns the canonical form that cache nodes, webhook and controller use: `host/name@digest`, or else
    /// `host/name:tag`, completed by Docker's rules.
    pub fn canonical(&self) -> String {
        match self.manifest() {
            ManifestReference::Digest(digest) => format!("{}@{digest}", self.repository),
            ManifestReference::Tag(tag) => format!("{}:{tag}", self.repository),
        }
    }

    /// Returns the reference that a container runtime requests from the registry: the digest, else the tag, else
    /// `latest`.
    pub fn manifest(&self) -> ManifestReference {
        match (&self.digest, &self.tag) {
            (Some(digest), _) => ManifestReference::Digest(digest.clone()),
            (None, Some(tag)) => ManifestReference::Tag(tag.clone()),
            (None, None) => ManifestReference::Tag("latest".parse().expect("`latest` matches the tag grammar")),
        }
    }
}

fn split_host(name: &str) -> Result<(SourceHost, &str), NameError> {
    match name.split_once('/') {
        Some((first, rest)) if is_host(first) => {
            let host: SourceHost = first.parse()?;
            // Hosts are written in lower case, and `team/app` is on Docker Hub.
            let reason = "write a Docker Hub account in lower case, or a registry with its domain or port";
            if is_host(host.as_str()) {
                Ok((host, rest))
            } else {
                Err(NameError::new("source host", first, reason))
            }
        }
        _ => Ok((SourceHost::docker_hub(), name)),
    }
}

/// Returns true if the part before the first slash of an image is its registry.
pub(crate) fn is_host(first: &str) -> bool {
    first.contains(['.', ':']) || first == "localhost" || first.bytes().any(|b| b.is_ascii_uppercase())
}

impl FromStr for ImageReference {
    type Err = ReferenceError;

    fn from_str(text: &str) -> Result<Self, ReferenceError> {
        let in_name = |source| ReferenceError::Name {
            text: text.into(),
            source,
        };
        let (named, digest) = match text.split_once('@') {
            Some((named, digest)) => {
                let digest = digest.parse().map_err(|source| ReferenceError::Digest {
                    text: text.into(),
                    source,
                })?;
                (named, Some(digest))
            }
            None => (text, None),
        };
        let after_slash = named.rfind('/').map_or(0, |slash| slash + 1);
        let (name, tag) = match named[after_slash..].rfind(':') {
            Some(colon) => (&named[..after_slash + colon], Some(&named[after_slash + colon + 1..])),
            None => (named, None),
        };
        let tag = tag.map(str::parse).transpose().map_err(in_name)?;
        let (host, name) = split_host(name).map_err(in_name)?;
        let name: RepositoryName = name.parse().map_err(in_name)?;
        Ok(Self {
            repository: Repository::new(host, name),
            tag,
            digest,
        })
    }
}

impl TryFrom<String> for ImageReference {
    type Error = ReferenceError;

    fn try_from(text: String) -> Result<Self, ReferenceError> {
        text.parse()
    }
}

impl From<ImageReference> for String {
    fn from(reference: ImageReference) -> Self {
        reference.to_string()
    }
}

impl fmt::Display for ImageReference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.repository.fmt(f)?;
        if let Some(tag) = &self.tag {
            write!(f, ":{tag}")?;
        }
        if let Some(digest) = &self.digest {
            write!(f, "@{digest}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn missing_parts_are_completed_by_dockers_rules() {
        let digest = Digest::sha256(b"x");
        let table = [
            ("nginx".to_owned(), "docker.io/library/nginx".to_owned()),
            ("nginx:1.27".into(), "docker.io/library/nginx:1.27".into()),
            ("grafana/grafana".into(), "docker.io/grafana/grafana".into()),
            ("localhost/a".into(), "localhost/a".into()),
            ("Registry:443/a".into(), "registry:443/a".into()),
            ("localhost:5000/a:b".into(), "localhost:5000/a:b".into()),
            ("[::1]:5000/a:b".into(), "[::1]:5000/a:b".into()),
            ("index.docker.io/nginx".into(), "docker.io/library/nginx".into()),
            (format!("quay.io/a/b:1@{digest}"), format!("quay.io/a/b:1@{digest}")),
        ];
        for (text, expected) in table {
            assert_eq!(text.parse::<ImageReference>().unwrap().to_string(), expected, "{text}");
        }
    }

    #[test]
    fn the_manifest_is_the_digest_else_the_tag_else_latest() {
        let digest = Digest::sha256(b"x");
        let manifest = |text: &str| text.parse::<ImageReference>().unwrap().manifest().to_string();
        assert_eq!(manifest(&format!("a:1@{digest}")), digest.to_string());
        assert_eq!(manifest("a:1"), "1");
        assert_eq!(manifest("a"), "latest");
    }

    #[test]
    fn canonical_references_have_host_name_and_manifest() {
        let digest = Digest::sha256(b"x");
        let canonical = |text: &str| text.parse::<ImageReference>().unwrap().canonical();
        assert_eq!(canonical("nginx"), "docker.io/library/nginx:latest");
        assert_eq!(canonical("reg.io:5000/a:1"), "reg.io:5000/a:1");
        assert_eq!(
            canonical(&format!("quay.io/a:1@{digest}")),
            format!("quay.io/a@{digest}")
        );
    }

    #[test]
    fn a_malformed_digest_is_not_a_tag() {
        assert_matches!(
            "sha256:bad".parse::<ManifestReference>(),
            Err(ReferenceError::Digest { .. })
        );
    }

    #[test]
    fn malformed_images_are_rejected() {
        for bad in [
            "",
            ":",
            "a:",
            "a@",
            "a@sha256:0",
            "A/b/C",
            "Team/app",
            "a b",
            "http://a/b",
            "a//b",
            "quay.io/",
        ] {
            assert!(bad.parse::<ImageReference>().is_err(), "{bad}");
        }
    }

    proptest! {
        #[test]
        fn displayed_references_are_parsed_back(text in "([a-z]{1,5}(\\.[a-z]{1,3}|:[1-9][0-9]{0,3})/)?[a-z]{1,6}(/[a-z]{1,6}){0,3}(:[a-zA-Z0-9_]{1,9})?") {
            let parsed: ImageReference = text.parse().unwrap();
            prop_assert_eq!(parsed.to_string().parse::<ImageReference>().unwrap(), parsed);
        }

        #[test]
        fn the_parsers_do_not_panic_on_any_text(text in "\\PC{0,80}") {
            let _ = text.parse::<ImageReference>();
            let _ = text.parse::<ManifestReference>();
        }
    }
}
