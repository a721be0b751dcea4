//! The indexes and manifests of an archive. Pure.

use std::collections::BTreeMap;

use bytes::Bytes;
use oci::{Descriptor, Manifest, MediaType};
use serde_json::json;

use crate::archive::{ATTACHMENT, DOCKER_INDEX, DockerImage, INDEX, INDEX_BYTES_MAX, NAMES, blob_path};
use crate::error::{Result, fail};
use crate::image::Image;

const IMAGE_CONFIGS: [&str; 2] = [
    "application/vnd.oci.image.config.v1+json",
    "application/vnd.docker.container.image.v1+json",
];

/// Returns the path and the content of each index and manifest. The index comes first, so that a truncated tar still
/// names its images.
pub(super) fn of(images: &[Image]) -> Result<Vec<(String, Bytes)>> {
    let mut entries = Vec::new();
    for image in images {
        entries.push(entry(image, &NAMES));
        entries.extend(
            image
                .attachments
                .iter()
                .map(|attachment| entry(attachment, &[ATTACHMENT])),
        );
    }
    let index = json!({"schemaVersion": 2, "mediaType": MediaType::OCI_INDEX, "manifests": entries}).to_string();
    if index.len() > INDEX_BYTES_MAX {
        return fail("kuik load could not read an index of so many images: split them into several archives");
    }
    let for_docker = json!(Vec::from_iter(images.iter().filter_map(docker_image))).to_string();
    let manifests = images
        .iter()
        .flat_map(Image::with_attachments)
        .flat_map(|image| &image.manifests);
    let manifests: BTreeMap<_, _> = manifests
        .map(|raw| (blob_path(raw.digest()), raw.bytes().clone()))
        .collect();
    let indexes = [
        (INDEX.to_owned(), index.into()),
        (DOCKER_INDEX.to_owned(), for_docker.into()),
    ];
    Ok(indexes.into_iter().chain(manifests).collect())
}

fn entry(image: &Image, keys: &[&str]) -> Descriptor {
    Descriptor {
        annotations: keys
            .iter()
            .map(|key| ((*key).to_owned(), image.name.canonical()))
            .collect(),
        ..image.manifests[0].descriptor()
    }
}

/// Returns the image's entry for `manifest.json`, the only index that Docker's classic image store reads. An entry has
/// a single platform: linux/amd64, or else the first one. Returns `None` for an artifact, or if a layer is missing.
fn docker_image(image: &Image) -> Option<DockerImage> {
    let usual = image
        .platforms
        .iter()
        .find(|(platform, _)| platform.to_string() == "linux/amd64");
    let digest = usual
        .or(image.platforms.first())
        .map_or(image.digest(), |(_, digest)| digest);
    let Manifest::Image(manifest) = image
        .manifests
        .iter()
        .find(|raw| raw.digest() == digest)?
        .parse()
        .ok()?
    else {
        return None;
    };
    let is_whole = manifest
        .layers
        .iter()
        .all(|layer| image.blobs.contains_key(&layer.digest));
    (is_whole && IMAGE_CONFIGS.contains(&manifest.config.media_type.as_str())).then(|| DockerImage {
        config: blob_path(&manifest.config.digest),
        repo_tags: image.name.tag.as_ref().map(|_| vec![image.name.canonical()]),
        layers: Some(manifest.layers.iter().map(|layer| blob_path(&layer.digest)).collect()),
    })
}
