//! Reads the two formats that have a `manifest.json`. In skopeo's directories, that file is the image's manifest. In
//! Docker's archives, it only lists files, so a manifest has to be built from them.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use oci::{Digest, ImageReference, MANIFEST_SIZE_BYTES_MAX, MediaType};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::files::Section;
use super::spool::{GZIP, ZSTD};
use super::{Archive, Folder, INDEX_BYTES_MAX, LISTED_MAX, Listed, digest_of_file, full_name};
use crate::error::{Result, TransferError, fail};
use crate::source::manifest_of;

/// Limits of the images that only one of Docker's lists has. For each of them, a configuration is hashed and a manifest is kept in memory.
const IMAGES_MAX: usize = 10_000;
const LAYERS_MAX: usize = 250_000;

/// The images of a folder's `index.json`, for a comparison with Docker's list.
#[derive(Default)]
struct Indexed {
    /// For each configuration: the manifests that have it, each with the position of its image.
    by_config: BTreeMap<Digest, Vec<(usize, Digest)>>,
    /// The positions of the images that Docker's list replaces.
    replaced: BTreeSet<usize>,
    /// The positions of the images whose manifest the archive lacks, by their names.
    missing: BTreeMap<String, usize>,
}

/// An entry of Docker's `manifest.json`. Old versions of Jib begin the keys with a small letter, which Docker accepts.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct DockerImage {
    #[serde(alias = "config")]
    pub(crate) config: String,
    #[serde(alias = "repoTags")]
    pub(crate) repo_tags: Option<Vec<String>>,
    #[serde(alias = "layers")]
    pub(crate) layers: Option<Vec<String>>,
}

#[derive(Deserialize)]
pub(super) struct Config {
    rootfs: RootFs,
}

#[derive(Deserialize)]
struct RootFs {
    /// The digests of the uncompressed layers.
    diff_ids: Option<Vec<Digest>>,
}

impl Archive {
    /// Adds to `images`, which are from the folder's `index.json`, what only its `manifest.json` has. Either list may be
    /// incomplete or wrong. An image keeps its original manifest if both lists agree on it. The paths that the list names
    /// are added to `used`.
    pub(super) fn add_docker_lists(
        &mut self,
        (folder, lists): (&Folder, &[&Section]),
        images: &mut Vec<Listed>,
        used: &mut BTreeSet<String>,
    ) -> Result<()> {
        if lists.is_empty() {
            return Ok(());
        }
        let mut indexed = self.indexed(images)?;
        for list in lists {
            let list = (*list).clone().read_all(INDEX_BYTES_MAX)?;
            self.add_list((folder, list), (images, &mut indexed), used)?;
            self.check_number(images)?;
        }
        let mut positions = 0..;
        images.retain(|_| {
            positions
                .next()
                .is_some_and(|position| !indexed.replaced.contains(&position))
        });
        Ok(())
    }

    fn add_list(
        &mut self,
        (folder, list): (&Folder, Bytes),
        (images, indexed): (&mut Vec<Listed>, &mut Indexed),
        used: &mut BTreeSet<String>,
    ) -> Result<()> {
        if list.trim_ascii_start().starts_with(b"{") {
            images.push(Listed::new(None, self.add_manifest(list)));
            return Ok(());
        }
        let entries: Option<Vec<DockerImage>> = serde_json::from_slice(&list).map_err(TransferError::new)?;
        let entries = entries.unwrap_or_default();
        let n_names = |entry: &DockerImage| entry.repo_tags.iter().flatten().count().max(1);
        let is_indexed = |entry: &DockerImage| {
            digest_of_file(&entry.config).is_some_and(|config| indexed.by_config.contains_key(&config))
        };
        let own = || entries.iter().filter(|entry| !is_indexed(entry));
        if entries.iter().map(n_names).sum::<usize>() > LISTED_MAX
            || own().map(n_names).sum::<usize>() > IMAGES_MAX
            || own().flat_map(|entry| &entry.layers).flatten().count() > LAYERS_MAX
        {
            return fail(format!("it lists more than {IMAGES_MAX} images or {LAYERS_MAX} layers"));
        }
        for entry in &entries {
            let paths = entry.layers.iter().flatten().chain([&entry.config]);
            used.extend(paths.map(|path| folder.path_of(path)));
            self.add_entry((folder, entry), images, indexed)?;
        }
        Ok(())
    }

    fn indexed(&mut self, images: &[Listed]) -> Result<Indexed> {
        let mut indexed = Indexed::default();
        for (position, image) in images.iter().enumerate() {
            let manifests = self.manifests_of(image)?;
            if manifests.first().is_some_and(|root| self.outline(root).is_none()) {
                indexed
                    .missing
                    .extend(image.name.as_ref().map(|name| (name.canonical(), position)));
            }
            for digest in manifests {
                if let Some(config) = self.outline(&digest).and_then(|outline| outline.config.clone()) {
                    indexed.by_config.entry(config).or_default().push((position, digest));
                }
            }
        }
        Ok(indexed)
    }

    fn add_entry(
        &mut self,
        (folder, entry): (&Folder, &DockerImage),
        images: &mut Vec<Listed>,
        indexed: &mut Indexed,
    ) -> Result<()> {
        let mut names = Vec::from_iter(entry.repo_tags.iter().flatten().map(|name| full_name(name)));
        let same_config = digest_of_file(&entry.config).and_then(|config| indexed.by_config.get(&config));
        let mut sound = Vec::new();
        for (position, manifest) in same_config.cloned().unwrap_or_default() {
            self.count_visits(1)?;
            if images[position].digest.as_ref().is_ok_and(|root| *root == manifest)
                && self.has_wrong_layers(&manifest, entry)
            {
                indexed.replaced.insert(position);
                names.extend(images[position].name.clone().map(Some));
            } else {
                sound.push(position);
            }
        }
        let Some(&first) = sound.first() else {
            let replaced = names
                .iter()
                .flatten()
                .filter_map(|name| indexed.missing.get(&name.canonical()));
            indexed.replaced.extend(replaced);
            let digest = self.make_manifest(folder, entry);
            names.resize(names.len().max(1), None);
            images.extend(names.into_iter().map(|name| Listed {
                has_new_digest: true,
                ..Listed::new(name, digest.clone())
            }));
            return Ok(());
        };
        let known = BTreeSet::from_iter(
            sound
                .iter()
                .filter_map(|at| images[*at].name.as_ref().map(ImageReference::canonical)),
        );
        for name in names
            .into_iter()
            .flatten()
            .filter(|name| !known.contains(&name.canonical()))
        {
            self.count_visits(images[first].attachments.len())?;
            if images[first].name.is_none() {
                indexed.replaced.insert(first);
            }
            images.push(Listed {
                name: Some(name),
                tag: None,
                ..images[first].clone()
            });
        }
        Ok(())
    }

    /// Whether a manifest has the layers of Docker's entry in another order, or only some of them. Docker 25.0.0 wrote such
    /// manifests.
    fn has_wrong_layers(&mut self, manifest: &Digest, entry: &DockerImage) -> bool {
        let listed: Option<Vec<Digest>> = entry.layers.iter().flatten().map(|path| digest_of_file(path)).collect();
        let (Some(listed), Some(outline)) = (listed, self.outline(manifest)) else {
            return false;
        };
        let all = BTreeSet::from_iter(&listed);
        outline.layers != listed && outline.layers.iter().all(|layer| all.contains(layer))
    }

    fn add_manifest(&mut self, bytes: Bytes) -> Result<Digest> {
        let digest = Digest::sha256(&bytes);
        self.count_manifest(bytes.len())?;
        self.manifests.insert(digest.clone(), manifest_of(bytes, &digest)?);
        Ok(digest)
    }

    /// Builds a manifest for an image, and returns its digest. The same image must always yield the same bytes, or
    /// loading the archive again would move the tag.
    fn make_manifest(&mut self, folder: &Folder, image: &DockerImage) -> Result<Digest> {
        let of_config = |error: TransferError| error.of(&image.config);
        // Only the digest in its name could show that a configuration belongs to this list, and not to an appended one.
        let n_files = self.files[folder.position]
            .open_all(&folder.path_of(&image.config))
            .map_err(of_config)?
            .len();
        if n_files > 1 && digest_of_file(&image.config).is_none() {
            return fail("the tar has several files of this name: load its archives separately").map_err(of_config);
        }
        let bytes = self
            .section(folder, &image.config)?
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
        if paths.len() != diff_ids.len() || digest_of_file(&image.config).is_some_and(|named| named != digest) {
            return fail("it is damaged").map_err(of_config);
        }
        let layers = paths
            .iter()
            .zip(diff_ids)
            .map(|(path, diff_id)| self.add_layer(folder, path, diff_id));
        let layers = layers.collect::<Result<Vec<_>>>()?;
        let config = self.add_blob((folder, &image.config), "config.v1+json", digest, bytes.len() as u64);
        let manifest =
            json!({"config": config, "layers": layers, "mediaType": MediaType::OCI_MANIFEST, "schemaVersion": 2});
        self.add_manifest(manifest.to_string().into())
    }

    /// Registers a layer, and returns its descriptor. The digest comes from the file's name or the image's
    /// configuration. It is not computed from the layer's bytes, because a damaged layer would then pass verification.
    fn add_layer(&mut self, folder: &Folder, path: &str, diff_id: Digest) -> Result<Value> {
        let mut section = self.section(folder, path)?;
        let (size_bytes, first) = (section.size_bytes(), section.next(4)?);
        let (kind, digest) = if first.starts_with(GZIP) {
            ("layer.v1.tar+gzip", digest_of_file(path))
        } else if first.starts_with(ZSTD) {
            ("layer.v1.tar+zstd", digest_of_file(path))
        } else {
            ("layer.v1.tar", Some(diff_id))
        };
        match digest {
            Some(digest) => Ok(self.add_blob((folder, path), kind, digest, size_bytes)),
            None => fail(format!(
                "{path} is compressed and has no digest: convert the archive with skopeo copy"
            )),
        }
    }

    fn add_blob(&mut self, (folder, path): (&Folder, &str), kind: &str, digest: Digest, size_bytes: u64) -> Value {
        self.blobs
            .insert((digest.clone(), folder.position), folder.path_of(path));
        json!({"digest": digest, "mediaType": format!("application/vnd.oci.image.{kind}"), "size": size_bytes})
    }

    fn section(&self, folder: &Folder, path: &str) -> Result<Section> {
        let missing = || {
            self.check_whole([&folder.position])
                .and(fail("it is not in the archive"))
        };
        let found = self.files[folder.position].open(&folder.path_of(path));
        found
            .and_then(|found| found.map_or_else(missing, Ok))
            .map_err(|error| error.of(path))
    }
}
