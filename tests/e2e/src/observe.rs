//! Reads the status and the disks of a cluster's nodes.

use std::collections::BTreeSet;
use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use proto::report::{Image, ImagesReport, NodeStatus};
use rustix::fs::{FallocateFlags, fallocate, statvfs};
use serde::de::DeserializeOwned;

use crate::cluster::Cluster;
use crate::{http, wait};

/// Timeout for copies, which are made in the background; long enough for debug builds on a busy machine.
const BACKGROUND_DEADLINE: Duration = Duration::from_secs(90);

impl Cluster {
    /// Returns the status of a node.
    ///
    /// # Errors
    /// If it does not respond.
    pub fn node_status(&self, node: usize) -> Result<NodeStatus> {
        self.ask(node, "status")
    }

    /// Returns the index of the leader in [`Cluster::nodes`].
    ///
    /// # Errors
    /// If no running node knows a leader in time.
    pub fn leader(&self) -> Result<usize> {
        wait::until(BACKGROUND_DEADLINE, "a leader", || {
            let known = (0..self.nodes().len()).find_map(|node| self.node_status(node).ok()?.leader);
            Ok(self
                .nodes()
                .iter()
                .position(|node| node.id.is_some() && node.id == known))
        })
    }

    /// Waits until every node has applied all that is committed now. A node answers pulls from its own state, which may lag
    /// behind a command that has just succeeded.
    ///
    /// # Errors
    /// If a node does not respond, or it takes too long.
    pub fn wait_applied(&self) -> Result<()> {
        let applied = || -> Result<Vec<u64>> {
            let index = |node| Ok(self.node_status(node)?.applied_index);
            (0..self.nodes().len()).map(index).collect()
        };
        let committed = applied()?.into_iter().max();
        wait::until(BACKGROUND_DEADLINE, "all nodes to catch up", || {
            Ok((applied()?.into_iter().min() >= committed).then_some(()))
        })
    }

    /// Waits until every blob has all its copies and no node has a fill or an upload in progress.
    ///
    /// # Errors
    /// If a node does not respond, or it takes too long.
    pub fn wait_copies_made(&self) -> Result<()> {
        wait::until(BACKGROUND_DEADLINE, "every copy to be made", || {
            // Asked first: an image that becomes complete after the nodes have answered would still lack copies.
            let images = self.images()?;
            let complete = !images.is_empty() && images.iter().all(|image| image.complete);
            let mut has_blobs = false;
            for node in 0..self.nodes().len() {
                let status = self.node_status(node)?;
                if status.copies.missing > 0 || !status.fills.is_empty() {
                    bail!(
                        "node {node}: {} copies missing, {} fills",
                        status.copies.missing,
                        status.fills.len()
                    );
                }
                let store = status.object_store.as_ref();
                ensure!(store.is_none_or(|store| store.waiting == 0), "node {node} uploads");
                // Blobs in an object store need no copies.
                has_blobs |= status.copies.expected > 0 || store.is_some_and(|store| store.objects.count > 0);
            }
            Ok((has_blobs && complete).then_some(()))
        })
    }

    /// Waits until the cluster reports an image (`registry.test/library/app:1`) as complete.
    ///
    /// # Errors
    /// If it takes too long.
    pub fn wait_complete(&self, image: &str) -> Result<()> {
        wait::until(BACKGROUND_DEADLINE, image, || {
            Ok(self.is_complete(image)?.then_some(()))
        })
    }

    /// Waits until every node reports that a tag serves the complete image of this `digest`. [`Self::wait_complete`]
    /// does not wait for a tag that has moved, because its old image is complete.
    ///
    /// # Errors
    /// If a node does not respond, or it takes too long.
    pub fn wait_promoted(&self, tag: &str, digest: &str) -> Result<()> {
        let is_promoted = |known: &Image| {
            known.complete && known.digest == digest && format!("{}:{}", known.repository, known.tag) == tag
        };
        (0..self.nodes().len()).try_for_each(|node| {
            wait::until(BACKGROUND_DEADLINE, tag, || {
                let report: ImagesReport = self.ask(node, "images")?;
                Ok(report.images.iter().any(is_promoted).then_some(()))
            })
        })
    }

    /// Whether the cluster reports an image as complete.
    ///
    /// # Errors
    /// If no node responds.
    pub fn is_complete(&self, image: &str) -> Result<bool> {
        let images = self.images()?;
        Ok(images
            .iter()
            .any(|known| known.complete && format!("{}:{}", known.repository, known.tag) == image))
    }

    /// Returns the images of the node with the newest metadata.
    pub fn images(&self) -> Result<Vec<Image>> {
        let reports = (0..self.nodes().len()).filter_map(|node| self.ask::<ImagesReport>(node, "images").ok());
        let report = reports
            .max_by_key(|report| (report.epoch, report.applied_index))
            .context("no node responds")?;
        Ok(report.images)
    }

    fn ask<T: DeserializeOwned>(&self, node: usize, document: &str) -> Result<T> {
        let bytes = http::get_bytes(&format!("{}/{document}", self.nodes()[node].admin))?;
        serde_json::from_slice(&bytes).with_context(|| format!("parse a node's {document}"))
    }

    /// Fills a node's volume until `leave_bytes` are free. For a node with its own small disk.
    ///
    /// # Errors
    /// If the volume is smaller than that, or cannot be written.
    pub fn fill_disk(&self, node: usize, leave_bytes: u64) -> Result<()> {
        let data = &self.nodes()[node].data;
        // Truncates the filler of an earlier call.
        let filler = File::create(data.join("filler")).context("create a filler")?;
        let volume = statvfs(data).context("measure a volume")?;
        let free = volume.f_bavail * volume.f_frsize;
        let bytes = free
            .checked_sub(leave_bytes)
            .with_context(|| format!("only {free} bytes are free"))?;
        fallocate(&filler, FallocateFlags::empty(), 0, bytes).context("fill a volume")
    }

    /// Frees the space that [`Cluster::fill_disk`] took.
    ///
    /// # Errors
    /// If it took none.
    pub fn empty_disk(&self, node: usize) -> Result<()> {
        std::fs::remove_file(self.nodes()[node].data.join("filler")).context("remove a filler")
    }

    /// Returns the disk space of all files in a node's data directory, in bytes.
    pub fn disk_usage(&self, node: usize) -> u64 {
        bytes_below(&self.nodes()[node].data)
    }

    /// Whether a node has a ballast file, which reserves disk space.
    pub fn has_ballast(&self, node: usize) -> bool {
        self.nodes()[node].data.join("ballast").exists()
    }

    /// Flips one bit in the middle of every stored copy of a blob on one node, and returns the number of copies.
    ///
    /// # Errors
    /// If a file cannot be changed.
    pub fn flip_stored_bit(&self, node: usize, digest: &str) -> Result<usize> {
        let copies = self.stored_copies(node, digest)?;
        for path in &copies {
            flip_bit(path, |length| length / 2)?;
        }
        Ok(copies.len())
    }

    /// Returns the files in which a node stores a blob.
    ///
    /// # Errors
    /// If its data cannot be listed.
    pub fn stored_copies(&self, node: usize, digest: &str) -> Result<Vec<PathBuf>> {
        let encoded = digest.strip_prefix("sha256:").context("a sha256 digest")?;
        let mut copies = Vec::new();
        find_files(&self.nodes()[node].data, &|name| is_copy(name, encoded), &mut copies)?;
        Ok(copies)
    }
}

/// Flips one bit of a file, in the byte whose offset `choose` derives from the file's length. Returns that offset.
///
/// # Errors
/// If the file cannot be changed.
pub fn flip_bit(path: &Path, choose: impl FnOnce(u64) -> u64) -> Result<u64> {
    let flip = || -> std::io::Result<u64> {
        let file = OpenOptions::new().read(true).write(true).open(path)?;
        let (offset, mut byte) = (choose(file.metadata()?.len()), [0]);
        file.read_exact_at(&mut byte, offset)?;
        file.write_all_at(&[byte[0] ^ 1], offset)?;
        file.sync_data().map(|()| offset)
    };
    flip().with_context(|| format!("flip a bit of {}", path.display()))
}

/// Returns the files below a directory whose names match.
///
/// # Errors
/// If a directory cannot be listed.
pub fn files_below(directory: &Path, is_match: impl Fn(&str) -> bool) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    find_files(directory, &is_match, &mut files)?;
    files.sort();
    Ok(files)
}

/// Returns the digests of all blobs that are completely stored in a node's data directory.
///
/// # Errors
/// If it cannot be listed.
pub fn stored_blobs(data: &Path) -> Result<BTreeSet<String>> {
    let mut files = Vec::new();
    find_files(
        &data.join("store/blobs/sha256"),
        &|name| !name.ends_with(".sums"),
        &mut files,
    )?;
    let encoded = files.iter().filter_map(|path| path.file_stem()?.to_str());
    Ok(encoded.map(|encoded| format!("sha256:{encoded}")).collect())
}

/// Whether a file contains the blob: `HEX.GENERATION`. The file of its checksums ends in `.sums`.
fn is_copy(name: &str, encoded: &str) -> bool {
    name.starts_with(encoded) && !name.ends_with(".sums")
}

fn find_files(directory: &Path, is_match: &dyn Fn(&str) -> bool, found: &mut Vec<PathBuf>) -> Result<()> {
    for entry in std::fs::read_dir(directory).with_context(|| format!("list {}", directory.display()))? {
        let path = entry.context("list a directory")?.path();
        if path.is_dir() {
            find_files(&path, is_match, found)?;
        } else if path.file_name().and_then(|name| name.to_str()).is_some_and(is_match) {
            found.push(path);
        }
    }
    Ok(())
}

/// Returns the disk space of the files below a directory. The node may delete some at this moment.
fn bytes_below(directory: &Path) -> u64 {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let bytes = entries.map(|entry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => bytes_below(&entry.path()),
        metadata => metadata.map_or(0, |metadata| metadata.blocks() * 512),
    });
    bytes.sum()
}
