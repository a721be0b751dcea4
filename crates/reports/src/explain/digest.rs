//! Explains a digest without an image name.

use oci::{Digest, ImageReference, Repository};
use proto::report::Image;

use super::PlatformFilter;
use super::{Explanation, explain_known};
use crate::cached_images::CachedImages;
use crate::cluster::Cluster;
use crate::error::ReportError;
use crate::images::{self, IMAGES_MAX};

/// Nodes look a digest up in all repositories, so the name in the request does not matter.
const ANY_REPOSITORY: &str = "docker.io/library/any";

/// Why a short digest matches no image.
#[derive(Debug, thiserror::Error)]
pub enum FindError {
    #[error(transparent)]
    Ask(#[from] ReportError),
    #[error("no digest in kuik images starts with {0}: write the complete digest, or name the image")]
    None(String),
    #[error("several digests start with {prefix}: {}; write more of it", digests.join(", "))]
    Several { prefix: String, digests: Vec<String> },
}

/// Explains the image in `kuik images` that has `digest`, or the bare digest if there is no such image.
pub async fn explain(
    cluster: &Cluster,
    objects: Option<&CachedImages>,
    digest: &Digest,
    platform: &PlatformFilter,
) -> Result<Explanation, ReportError> {
    let images = images::list(cluster, objects, IMAGES_MAX).await?;
    if let Some(image) = images.known().find(|image| image.digest == digest.as_str())
        && let Some(image) = reference(image)
    {
        return super::explain(cluster, objects, image, platform).await;
    }
    let repository: Repository = ANY_REPOSITORY.parse().expect("a constant that a test parses");
    let image = ImageReference {
        repository,
        tag: None,
        digest: Some(digest.clone()),
    };
    let mut explained = explain_known(cluster, None, &image, platform).await?;
    explained.image = digest.to_string();
    if !explained.is_known() {
        "the cache does not know an image with this digest; the digest of a layer and the image ID that docker shows name \
         none: name the image instead"
            .clone_into(&mut explained.reason);
    }
    Ok(explained)
}

/// Returns the image in `kuik images` whose digest starts with `prefix`.
pub async fn find(
    cluster: &Cluster,
    objects: Option<&CachedImages>,
    prefix: &str,
) -> Result<ImageReference, FindError> {
    let images = images::list(cluster, objects, IMAGES_MAX).await?;
    choose(images.known(), prefix)
}

/// Returns the one image whose digest starts with `prefix`. Several tags may have that digest.
pub fn choose<'image>(images: impl Iterator<Item = &'image Image>, prefix: &str) -> Result<ImageReference, FindError> {
    let matches = images.filter(|image| image.digest.starts_with(prefix));
    let mut matches: Vec<&Image> = matches.collect();
    matches.sort_by(|one, other| one.digest.cmp(&other.digest));
    matches.dedup_by(|one, other| one.digest == other.digest);
    match matches.as_slice() {
        [image] => reference(image).ok_or_else(|| FindError::None(prefix.to_owned())),
        [] => Err(FindError::None(prefix.to_owned())),
        several => Err(FindError::Several {
            prefix: prefix.to_owned(),
            digests: several.iter().map(|image| image.digest.clone()).collect(),
        }),
    }
}

/// Returns the name of an image in the nodes' list.
fn reference(image: &Image) -> Option<ImageReference> {
    let tag = image.tag.parse().ok();
    Some(ImageReference {
        repository: image.repository.parse().ok()?,
        digest: if tag.is_none() {
            Some(image.digest.parse().ok()?)
        } else {
            None
        },
        tag,
    })
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn image(tag: &str, digest: &str) -> Image {
        Image {
            repository: "docker.io/library/nginx".to_owned(),
            tag: tag.to_owned(),
            digest: digest.to_owned(),
            ..Image::default()
        }
    }

    #[test]
    fn short_digest_must_match_exactly_one_image() {
        let images = [
            image("1", "sha256:aab"),
            image("2", "sha256:aab"),
            image("3", "sha256:aac"),
        ];
        let chosen = |prefix: &str| choose(images.iter(), prefix).map(|image| image.to_string());
        assert_eq!(chosen("sha256:aab").unwrap(), "docker.io/library/nginx:1");
        assert_matches!(chosen("sha256:aa"), Err(FindError::Several { digests, .. }) if digests.len() == 2);
        assert!(chosen("sha256:ab").unwrap_err().to_string().contains("name the image"));
        assert!(ANY_REPOSITORY.parse::<Repository>().is_ok());
    }
}
