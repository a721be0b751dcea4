//! An image on the command line: an image name, a digest, or the URL of a manifest.

use std::str::FromStr;

use oci::{Digest, Endpoint, EndpointError, ImageReference, ReferenceError, Repository};

/// Minimum length of a short digest; `kuik images` shows twelve characters.
const DIGEST_LETTERS_MIN: usize = 6;
/// Length of a complete digest, without its algorithm.
const DIGEST_LETTERS: usize = 64;

/// An image, or the digest of a manifest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ImageArgument {
    /// An image by its name, written as such or as the URL of its manifest.
    Image(ImageReference),
    /// A digest alone.
    Digest(Digest),
    /// The first characters of a digest, as `kuik` prints it: `sha256:0123456789ab`.
    ShortDigest(String),
}

/// Why an argument names no image.
#[derive(Debug, thiserror::Error)]
enum ArgumentError {
    #[error(transparent)]
    Image(#[from] ReferenceError),
    #[error("invalid registry URL")]
    Url(#[from] EndpointError),
    #[error("not the URL of a manifest, which ends in /manifests/ and a tag or digest")]
    NoManifest,
}

impl FromStr for ImageArgument {
    /// The message with its causes, which clap would not print.
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        parse(text).map_err(|error| daemon::runtime::one_line(&error))
    }
}

/// Parses an image that must have a name.
///
/// # Errors
/// The message with its causes, which clap would not print.
pub fn parse_name(text: &str) -> Result<ImageReference, String> {
    if text.trim().contains([',', '\n']) {
        return Err("give each image as an argument of its own".to_owned());
    }
    match text.strip_prefix("oci://").unwrap_or(text).parse()? {
        ImageArgument::Image(image) => Ok(image),
        ImageArgument::Digest(_) | ImageArgument::ShortDigest(_) => {
            Err("a digest alone is not enough: write NAME:TAG or NAME@DIGEST".to_owned())
        }
    }
}

fn parse(text: &str) -> Result<ImageArgument, ArgumentError> {
    let text = ImageReference::bare(text);
    if let Some(digest) = digest(text.trim_start_matches('@')) {
        return Ok(digest);
    }
    let url = text.split_once("/v2/").filter(|(host, _)| !host.contains('/'));
    match url.map(|(host, path)| of_url(host, path)) {
        // `v2` may also be part of a repository's name.
        None | Some(Err(ArgumentError::Url(EndpointError::Unknown(_)))) => Ok(ImageArgument::Image(text.parse()?)),
        Some(argument) => argument,
    }
}

/// Parses a digest, with its algorithm or without.
fn digest(text: &str) -> Option<ImageArgument> {
    let letters = text.strip_prefix("sha256:");
    let is_hex = |text: &str| text.bytes().all(|letter| letter.is_ascii_hexdigit());
    let encoded = letters.unwrap_or(text).to_ascii_lowercase();
    match (letters, encoded.len()) {
        (_, DIGEST_LETTERS) if is_hex(&encoded) => format!("sha256:{encoded}").parse().ok().map(ImageArgument::Digest),
        (Some(_), DIGEST_LETTERS_MIN..DIGEST_LETTERS) if is_hex(&encoded) => {
            Some(ImageArgument::ShortDigest(format!("sha256:{encoded}")))
        }
        _ => None,
    }
}

/// Returns the image whose manifest is at `https://HOST/v2/PATH`.
fn of_url(host: &str, path: &str) -> Result<ImageArgument, ArgumentError> {
    let (path, query) = path.split_once('?').unwrap_or((path, ""));
    let (endpoint, ns) = Endpoint::parse(&format!("/v2/{path}"), Some(query))?;
    let Endpoint::Manifest { name, reference } = endpoint else {
        return Err(ArgumentError::NoManifest);
    };
    let repository = match ns {
        Some(ns) => Repository::from_mirror_path(&name, &ns),
        None => Repository::new(host.parse().map_err(EndpointError::Name)?, name),
    };
    Ok(ImageArgument::Image(ImageReference {
        repository,
        tag: reference.tag().cloned(),
        digest: reference.digest().cloned(),
    }))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn image_names_and_manifest_urls_are_parsed() {
        let digest = Digest::sha256(b"x");
        let by_digest = format!("docker.io/library/nginx@{digest}");
        for (written, meant) in [
            ("nginx:1.27", "docker.io/library/nginx:1.27"),
            (" docker://quay.io/a/b:1\n", "quay.io/a/b:1"),
            (format!("nginx@{digest}").as_str(), by_digest.as_str()),
            (format!("docker-pullable://nginx@{digest}").as_str(), by_digest.as_str()),
            ("https://quay.io/v2/a/b/manifests/1", "quay.io/a/b:1"),
            ("reg.test:5000/v2/a/manifests/latest", "reg.test:5000/a:latest"),
            (
                format!("https://registry-1.docker.io/v2/library/nginx/manifests/{digest}").as_str(),
                by_digest.as_str(),
            ),
            (
                "http://localhost:7439/v2/library/nginx/manifests/1?ns=docker.io",
                "docker.io/library/nginx:1",
            ),
            (
                "http://localhost:7439/v2/docker.io/library/nginx/manifests/1?ns=docker.io",
                "docker.io/library/nginx:1",
            ),
            ("quay.io/team/v2/app:1", "quay.io/team/v2/app:1"),
            ("quay.io/v2/app:1", "quay.io/v2/app:1"),
            ("quay.io/v2/team/app:1", "quay.io/v2/team/app:1"),
        ] {
            let ImageArgument::Image(image) = written.parse().unwrap() else {
                panic!("{written} is no image")
            };
            assert_eq!(image.canonical(), meant, "{written}");
        }
    }

    #[test]
    fn complete_and_short_digests_are_parsed() {
        let digest = Digest::sha256(b"x");
        for written in [digest.to_string(), digest.encoded().to_owned(), format!("@{digest}")] {
            assert_eq!(
                written.parse::<ImageArgument>().unwrap(),
                ImageArgument::Digest(digest.clone())
            );
        }
        let short = &digest.as_str()[..19];
        assert_eq!(
            short.parse::<ImageArgument>().unwrap(),
            ImageArgument::ShortDigest(short.to_owned())
        );
        assert_matches!("cafe".parse::<ImageArgument>(), Ok(ImageArgument::Image(_)));
    }

    #[test]
    fn urls_of_blobs_and_tag_lists_are_rejected() {
        let digest = Digest::sha256(b"x");
        for url in [
            format!("https://quay.io/v2/a/b/blobs/{digest}"),
            "https://quay.io/v2/a/b/tags/list".to_owned(),
        ] {
            let error = url.parse::<ImageArgument>().unwrap_err();
            assert!(error.contains("/manifests/"), "{error}");
        }
    }
}
