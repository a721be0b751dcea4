//! Faults of disks: power cuts that lose all data that was not synced, and disks without free space.

use std::fs::{File, OpenOptions};
use std::io::{ErrorKind, Write};
use std::path::PathBuf;

use anyhow::{Context, Result, bail, ensure};
use rustix::fs::{FallocateFlags, fallocate, statvfs};

use super::Evidence;
use crate::site::{NodeMachine, Site};

/// Content of a file that is written just before a power cut, and not synced.
const UNSYNCED: &[u8] = b"not synced";

/// Attempts to fill a disk. A node may free its ballast file at any moment.
const FILL_ATTEMPTS: usize = 5;

/// Larger than any rest that a full file system leaves.
const BLOCK_BYTES: usize = 1 << 20;

/// A node whose disk has no power.
pub(super) struct PowerCut {
    node: usize,
    unsynced: PathBuf,
}

/// Makes all disks lose what was not synced. The processes must be killed next, as they only get errors.
pub(super) fn cut_power(site: &Site, nodes: &[usize]) -> Result<Vec<PowerCut>> {
    let mut cuts = Vec::new();
    for node in nodes {
        let unsynced = site.nodes[*node].data.join("unsynced");
        std::fs::write(&unsynced, UNSYNCED).context("write a file")?;
        site.nodes[*node].disk().cut_power()?;
        cuts.push(PowerCut { node: *node, unsynced });
    }
    Ok(cuts)
}

/// Mounts the disks again and checks that the unsynced files are lost.
pub(super) fn return_power(site: &Site, cuts: Vec<PowerCut>) -> Result<Evidence> {
    for PowerCut { node, unsynced } in &cuts {
        site.nodes[*node].disk().return_power()?;
        // Its name may have been synced together with another file.
        let left = std::fs::read(unsynced).unwrap_or_default();
        ensure!(left.is_empty(), "node {node} lost no unsynced data");
        // Fails if the file is lost completely.
        let _ = std::fs::remove_file(unsynced);
    }
    Ok(format!("unsynced data of {} disks was lost", cuts.len()))
}

/// Fills a node's disk until a write fails.
pub(super) fn fill(node: &NodeMachine) -> Result<Evidence> {
    let path = filler(node);
    let file = OpenOptions::new().create(true).append(true).open(&path);
    let mut file = file.context("create a filler")?;
    for _ in 0..FILL_ATTEMPTS {
        let volume = statvfs(&node.data).context("measure a volume")?;
        let free = volume.f_bfree * volume.f_frsize;
        let end = file.metadata().context("measure a filler")?.len();
        // Fails if the node writes at the same time, or if only the file system's own reserve is left.
        let _ = fallocate(&file, FallocateFlags::empty(), end, free.max(1));
        match write_block(&mut file) {
            Err(error) if error.kind() == ErrorKind::StorageFull => return Ok(format!("a write failed: {error}")),
            result => result.context("write to a filler")?,
        }
    }
    bail!("the disk of {} does not become full", node.host.name)
}

/// Frees the space that [`fill`] took.
pub(super) fn empty(node: &NodeMachine) -> Result<()> {
    std::fs::remove_file(filler(node)).context("remove a filler")?;
    // A power cut would bring the filler back otherwise.
    let synced = File::open(&node.data).and_then(|directory| directory.sync_all());
    synced.context("sync the removal of a filler")
}

fn write_block(file: &mut File) -> std::io::Result<()> {
    file.write_all(&vec![1; BLOCK_BYTES])?;
    file.sync_data()
}

fn filler(node: &NodeMachine) -> PathBuf {
    node.data.join("filler")
}
