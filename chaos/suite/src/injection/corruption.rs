//! Flipped bits at rest, and in the responses of the object store.
//!
//! No corruption outlasts its fault. Otherwise later faults would meet a cluster with fewer replicas than the checks assume.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use e2e::{files_below, flip_bit, wait};
use fastrand::Rng;
use meta::placement;

use super::{Evidence, Targets, replacement};
use crate::configuration::SOURCE_HOST;
use crate::site::{NodeMachine, Site};
use crate::source::Published;

const N_FLIPPED_BLOBS: usize = 3;
/// Timeout for a node to have a file, or to notice that a pulled blob is corrupt.
const DEADLINE: Duration = Duration::from_secs(40);
/// How long a node with a corrupt database gets to rejoin by itself.
const REJOIN_DEADLINE: Duration = Duration::from_secs(8);

/// Blobs with a flipped bit: each image, its file, and the corrupt content.
pub(super) struct FlippedBlobs(Vec<(Arc<Published>, PathBuf, Vec<u8>)>);

/// A node that has restarted with a flipped bit in its log or its state.
pub(super) struct FlippedDatabase {
    node: usize,
    old_id: Option<u64>,
    flipped: String,
}

impl FlippedBlobs {
    /// Chooses blobs that have all their replicas, and that the proxy requests from this node first.
    pub(super) fn begin(node: usize, targets: &mut Targets<'_, '_>) -> Result<Self> {
        let site = targets.site;
        let is_first = |blob: &&String| {
            let key = placement::digest_key(&blob.parse().expect("it was a digest"));
            placement::rank(0..site.nodes.len() as u32, &key)[0] as usize == node
        };
        let mut candidates = wait::until(DEADLINE, "a blob with all its replicas", || {
            let (copied, mut found) = (targets.acknowledged.copied(), Vec::new());
            let images = site.source.images().clone();
            for image in images.iter().rev().filter(|image| copied.contains(&image.number)) {
                if let Some(blob) = image
                    .blobs
                    .iter()
                    .find(is_first)
                    .filter(|_| found.len() < N_FLIPPED_BLOBS)
                {
                    let files = blob_files(&site.nodes[node], blob)?;
                    // The last one gets the flipped bit in its checksums.
                    let wants_sums = found.len() + 1 == N_FLIPPED_BLOBS;
                    let file = files
                        .into_iter()
                        .find(|file| file.extension().is_some_and(|end| end == "sums") == wants_sums);
                    found.extend(file.map(|file| (Arc::clone(image), file, Vec::new())));
                }
            }
            if found.is_empty() {
                targets.clients.pull_now(&site.source.publish_for_one_pull())?;
            }
            Ok((!found.is_empty()).then_some(found))
        })?;
        for (_, file, content) in &mut candidates {
            *content = fs::read(&*file).context("read a blob")?;
            let offset = flip_bit(file, |length| targets.random.u64(..length))?;
            content[offset as usize] ^= 1;
        }
        let flipped = Self(candidates);
        flipped
            .0
            .iter()
            .try_for_each(|(image, ..)| targets.clients.pull_now(image))?;
        Ok(flipped)
    }

    /// Pulls the images until the node has discarded each corrupt file.
    pub(super) fn end(self, targets: &Targets<'_, '_>) -> Result<Evidence> {
        for (image, file, corrupt) in &self.0 {
            wait::until(DEADLINE, &format!("the node to discard {}", file.display()), || {
                if fs::read(file).is_ok_and(|content| content == *corrupt) {
                    return targets.clients.pull_now(image).map(|()| None);
                }
                Ok(Some(()))
            })?;
        }
        Ok(format!("the node discarded {} files with a flipped bit", self.0.len()))
    }
}

impl FlippedDatabase {
    pub(super) fn begin(node: usize, targets: &mut Targets<'_, '_>) -> Result<Self> {
        let machine = &targets.site.nodes[node];
        let old_id = machine.status()?.node_id;
        targets.processes.kill(node)?;
        let database = machine.data.join(if targets.random.bool() { "log" } else { "state" });
        let has_data = |name: &str| name.ends_with(".sst") || name.ends_with(".log") || name.starts_with("MANIFEST-");
        let file = choose_file(&database, has_data, &mut targets.random)?;
        let offset = flip_bit(&file, |length| targets.random.u64(..length))?;
        targets.processes.start_node(node)?;
        let flipped = format!("byte {offset} of {}", file.strip_prefix(&machine.data)?.display());
        Ok(Self { node, old_id, flipped })
    }

    /// Replaces the disk as the runbook says, unless the node has given up its databases by itself. Fails if the node
    /// stays down.
    pub(super) fn end(self, targets: &mut Targets<'_, '_>) -> Result<Evidence> {
        let Self { node, old_id, flipped } = self;
        let (machine, mut runs) = (&targets.site.nodes[node], false);
        let rejoined = wait::until(REJOIN_DEADLINE, "a new id", || {
            targets.processes.restart_ended()?;
            let id = machine.status().ok().and_then(|status| status.node_id);
            runs = id.is_some();
            Ok(id.filter(|_| id != old_id))
        });
        if let Ok(id) = rejoined {
            return Ok(format!("{flipped}; the node rejoined as member {id}"));
        }
        if !runs {
            let ready = targets.processes.wait_ready();
            ready.with_context(|| format!("node {node} stayed down with a flipped bit in {flipped}"))?;
        }
        targets.processes.kill(node)?;
        targets.acknowledged.disk_lost();
        replacement::start_with_empty_disk(node, targets)?;
        Ok(format!("{flipped}; the node was running, and got a new disk"))
    }
}

/// Flips a bit in the newest snapshot of each node but one. The next snapshot replaces it within seconds.
pub(super) fn flip_snapshots(spared: usize, targets: &mut Targets<'_, '_>) -> Result<Evidence> {
    let others = targets
        .site
        .nodes
        .iter()
        .enumerate()
        .filter(|(node, _)| *node != spared);
    for (_, machine) in others {
        // The node may delete the snapshot meanwhile.
        wait::until(DEADLINE, "a snapshot", || {
            let file = choose_file(
                &machine.data.join("snap"),
                |name| name.ends_with(".sst"),
                &mut targets.random,
            )?;
            // The state may have a hard link to the file.
            let copy = machine.data.join("flipped");
            fs::copy(&file, &copy)?;
            flip_bit(&copy, |length| targets.random.u64(..length))?;
            Ok(Some(fs::rename(copy, file)?))
        })?;
    }
    Ok("the other nodes had a snapshot with a flipped bit".to_owned())
}

/// Lets the object store lie, and pulls an image that is only there.
pub(super) fn read_from_lying_store(targets: &Targets<'_, '_>) -> Result<()> {
    let (site, image) = (targets.site, targets.newest);
    let store = site.store.as_ref().context("the fault needs --object-store")?;
    wait::until(DEADLINE, "an upload", || {
        let name = format!("{SOURCE_HOST}/{}", image.name);
        let mut images = site.nodes[0].images()?.images.into_iter();
        Ok(images.find(|listed| listed.name() == name && listed.in_store))
    })?;
    delete_replicas(site, &image.blobs)?;
    store.set_lying(true);
    targets.clients.pull_now(image)
}

/// Deletes the files of blobs on all nodes, so that they must come from the object store.
pub(crate) fn delete_replicas(site: &Site, blobs: &[String]) -> Result<()> {
    for node in &site.nodes {
        for blob in blobs {
            // The node may delete a file at the same time.
            blob_files(node, blob)?
                .iter()
                .for_each(|file| drop(fs::remove_file(file)));
        }
    }
    Ok(())
}

/// Returns the files with a blob and with its checksums.
fn blob_files(node: &NodeMachine, digest: &str) -> Result<Vec<PathBuf>> {
    let encoded = digest.trim_start_matches("sha256:");
    files_below(&node.data.join("store/blobs"), |name| name.starts_with(encoded))
}

fn choose_file(directory: &Path, is_match: impl Fn(&str) -> bool, random: &mut Rng) -> Result<PathBuf> {
    let mut files = files_below(directory, is_match)?;
    files.retain(|file| file.metadata().is_ok_and(|found| found.len() > 0));
    ensure!(!files.is_empty(), "{} has no such file", directory.display());
    Ok(files.swap_remove(random.usize(..files.len())))
}
