//! Gives the files of an image the paths of their URLs, for the servers that only know files.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use super::TAG;
use crate::image::{Image, REPOSITORY};

/// Creates links below `root` to the image's files in the `storage` of docker-registry.
pub(super) fn link(image: &Image, storage: &Path, root: &Path) -> Result<()> {
    for (kind, name, digest) in [
        ("blobs", image.layers[0].digest.as_str(), &image.layers[0].digest),
        ("blobs", image.layers[1].digest.as_str(), &image.layers[1].digest),
        ("manifests", image.manifest.as_str(), &image.manifest),
        ("manifests", TAG, &image.manifest),
    ] {
        let folder = root.join("v2").join(REPOSITORY).join(kind);
        std::fs::create_dir_all(&folder).context("create a directory for the image's files")?;
        symlink(stored(storage, digest), folder.join(name)).context("link the image's files")?;
    }
    Ok(())
}

/// Returns the path of a blob in the storage of docker-registry.
fn stored(storage: &Path, digest: &oci::Digest) -> PathBuf {
    let encoded = digest.encoded();
    storage
        .join("docker/registry/v2/blobs/sha256")
        .join(&encoded[..2])
        .join(encoded)
        .join("data")
}
