//! Finds a blob in containerd's content store. The layout is private to containerd, so only this module knows it, and
//! if containerd changes it, pulls only become slower. All functions block.
//!
//! A blob grows in `ingest/*/data`, beside a file `ref` that ends with its digest. It is then renamed to
//! `blobs/<algorithm>/<encoded>`. An open file survives that, and the deletion of an unpacked layer.

use std::fs::{self, File};
use std::path::Path;

use oci::Digest;

/// Maximum number of unfinished downloads that are looked at. containerd deletes abandoned ones after a day.
const INGESTS_MAX: usize = 1024;

/// Whether the directory is a content store that this process may read.
pub(super) fn is_readable(root: &Path) -> bool {
    fs::read_dir(root.join("blobs")).is_ok()
}

/// Opens the file of a blob, which may still be growing.
pub(super) fn open(root: &Path, digest: &Digest) -> Option<File> {
    let (algorithm, encoded) = digest.as_str().split_once(':')?;
    let complete = File::open(root.join("blobs").join(algorithm).join(encoded));
    complete.ok().or_else(|| open_growing(root, digest))
}

/// Opens the file of an unfinished download. An abandoned download may have the same digest, so this takes the file
/// that was written last.
fn open_growing(root: &Path, digest: &Digest) -> Option<File> {
    let ingests = fs::read_dir(root.join("ingest"))
        .ok()?
        .take(INGESTS_MAX)
        .flatten()
        .map(|entry| entry.path());
    let has_digest =
        |ingest: &Path| fs::read_to_string(ingest.join("ref")).is_ok_and(|name| name.ends_with(digest.as_str()));
    let files = ingests
        .filter(|ingest| has_digest(ingest))
        .filter_map(|ingest| File::open(ingest.join("data")).ok());
    files.max_by_key(|file| file.metadata().and_then(|metadata| metadata.modified()).ok())
}
