//! Reads the two formats that have a `manifest.json`. In skopeo's directories, that file is the image's manifest. In
//! Docker's archives, it only lists files, so a manifest has to be built from them.

use bytes::Bytes;
use oci::{Digest, MANIFEST_SIZE_BYTES_MAX, MediaType};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::files::Section;
use super::spool::{GZIP, ZSTD};
use super::{Archive, Listed, full_name};
use crate::error::{Result, TransferError, fail};
use crate::source::manifest_of;

/// Limits of one archive. For each image, a configuration is hashed and a manifest is kept in memory.
const IMAGES_MAX: usize = 10_000;
const LAYERS_MAX: usize = 250_000;

/// An entry of Docker's `manifest.json`.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct DockerImage {
    pub(crate) config: String,
    pub(crate) repo_tags: Option<Vec<String>>,
    pub(crate) layers: Option<Vec<String>>,
}

#[derive(Deserialize)]
struct Config {
    rootfs: RootFs,
}

#[derive(Deserialize)]
struct RootFs {
    /// The digests of the uncompressed layers.
    diff_ids: Option<Vec<Digest>>,
}

impl Archive {
    pub(super) fn add_docker_index(&mut self, index: Bytes) -> Result<()> {
        if index.trim_ascii_start().starts_with(b"{") {
            let digest = self.add_manifest(index);
            self.listed.push(Listed::new(None, digest));
            return Ok(());
        }
        let images: Vec<DockerImage> = serde_json::from_slice(&index).map_err(TransferError::new)?;
        let n_names: usize = images
            .iter()
            .map(|image| image.repo_tags.iter().flatten().count().max(1))
            .sum();
        if n_names > IMAGES_MAX || images.iter().flat_map(|image| &image.layers).flatten().count() > LAYERS_MAX {
            return fail(format!("it lists more than {IMAGES_MAX} images or {LAYERS_MAX} layers"));
        }
        for image in images {
            let digest = self.make_manifest(&image);
            let mut names = Vec::from_iter(image.repo_tags.iter().flatten().map(|name| full_name(name)));
            names.resize(names.len().max(1), None);
            self.listed.extend(names.into_iter().map(|name| Listed {
                has_new_digest: true,
                ..Listed::new(name, digest.clone())
            }));
        }
        Ok(())
    }

    fn add_manifest(&mut self, bytes: Bytes) -> Result<Digest> {
        let digest = Digest::sha256(&bytes);
        self.manifests.insert(digest.clone(), manifest_of(bytes, &digest)?);
        Ok(digest)
    }

    /// Builds a manifest for an image, and returns its digest. The same image must always yield the same bytes, or
    /// loading the archive again would move the tag.
    fn make_manifest(&mut self, image: &DockerImage) -> Result<Digest> {
        let of_config = |error: TransferError| error.of(&image.config);
        let bytes = self
            .section(&image.config)?
            .read_all(MANIFEST_SIZE_BYTES_MAX)
            .map_err(of_config)?;
        let config: Config = serde_json::from_slice(&bytes)
            .map_err(TransferError::new)
            .map_err(of_config)?;
        let (paths, diff_ids) = (
            image.layers.as_deref().unwrap_or_default(),
            config.rootfs.diff_ids.unwrap_or_default(),
        );
        let digest = Digest::sha256(&bytes);
        if paths.len() != diff_ids.len() || digest_in(&image.config).is_some_and(|named| named != digest) {
            return fail("it is damaged").map_err(of_config);
        }
        let layers = paths
            .iter()
            .zip(diff_ids)
            .map(|(path, diff_id)| self.add_layer(path, diff_id));
        let layers = layers.collect::<Result<Vec<_>>>()?;
        let config = self.add_blob(&image.config, "config.v1+json", digest, bytes.len() as u64);
        let manifest =
            json!({"config": config, "layers": layers, "mediaType": MediaType::OCI_MANIFEST, "schemaVersion": 2});
        self.add_manifest(manifest.to_string().into())
    }

    /// Registers a layer, and returns its descriptor. The digest comes from the file's name or the image's
    /// configuration. It is not computed from the layer's bytes, because a damaged layer would then pass verification.
    fn add_layer(&mut self, path: &str, diff_id: Digest) -> Result<Value> {
        let mut section = self.section(path)?;
        let (size_bytes, first) = (section.size_bytes(), section.next(4)?);
        let (kind, digest) = if first.starts_with(GZIP) {
            ("layer.v1.tar+gzip", digest_in(path))
        } else if first.starts_with(ZSTD) {
            ("layer.v1.tar+zstd", digest_in(path))
        } else {
            ("layer.v1.tar", Some(diff_id))
        };
        match digest {
            Some(digest) => Ok(self.add_blob(path, kind, digest, size_bytes)),
            None => fail(format!(
                "{path} is compressed and has no digest: convert the archive with skopeo copy"
            )),
        }
    }

    fn add_blob(&mut self, path: &str, kind: &str, digest: Digest, size_bytes: u64) -> Value {
        self.paths.insert(digest.clone(), path.to_owned());
        json!({"digest": digest, "mediaType": format!("application/vnd.oci.image.{kind}"), "size": size_bytes})
    }

    fn section(&self, path: &str) -> Result<Section> {
        let missing = || self.files.check_whole().and(fail("it is not in the archive"));
        self.files
            .open(path)?
            .map_or_else(missing, Ok)
            .map_err(|error| error.of(path))
    }
}

/// Returns the digest after which a file is named.
fn digest_in(path: &str) -> Option<Digest> {
    let stem = path.rsplit(['/', ':']).next()?.split('.').next()?;
    format!("sha256:{stem}").parse().ok()
}
