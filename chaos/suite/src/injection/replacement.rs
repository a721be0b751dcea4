//! Replaces the disks of nodes by empty ones: after a crash, or of all nodes that were told to stop at the same time.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use e2e::wait;
use tokio::time::Instant;

use super::{Evidence, Targets};
use crate::processes::LEAVE_DEADLINE;

/// Timeout for the copies of all images, on a busy machine.
const COPIES_DEADLINE: Duration = Duration::from_secs(60);

/// Kills nodes, replaces their disks by empty ones, and waits until the nodes are members again.
pub(super) fn wipe_disks(nodes: &[usize], deadline: Duration, targets: &mut Targets<'_, '_>) -> Result<Evidence> {
    let site = targets.site;
    let member = |node: &usize| site.nodes[*node].status().map(|status| status.node_id);
    let old = nodes.iter().map(member).collect::<Result<Vec<_>>>()?;
    for node in nodes {
        targets.processes.kill(*node)?;
    }
    targets.acknowledged.disk_lost();
    nodes
        .iter()
        .try_for_each(|node| start_with_empty_disk(*node, targets))?;
    let new = wait::until(deadline, "the nodes to join with their empty disks", || {
        // A survivor restarts to continue a cluster that has lost its quorum.
        targets.processes.restart_ended()?;
        let new = nodes.iter().map(member).collect::<Result<Vec<_>>>()?;
        Ok(new.iter().all(Option::is_some).then_some(new))
    })?;
    ensure!(
        new.iter().zip(&old).all(|(new, old)| new != old),
        "the disks were not empty"
    );
    Ok(format!("the disks were empty; members {old:?} became {new:?}"))
}

/// Tells all nodes to stop at the same time, and starts each with an empty disk when it has ended. Without the source
/// registry, the images only survive if the nodes stop in turn.
pub(super) fn replace_all(targets: &mut Targets<'_, '_>) -> Result<Evidence> {
    // A node without a volume is ready only with its replicas. Here a node may just have restarted with its old disk,
    // and be ready without them. Replicas of lost blobs stay missing, so the fault also begins after the deadline.
    let n_replicas = targets.site.nodes.len().min(3) as u32;
    let _timeout = wait::until(COPIES_DEADLINE, "all nodes to have their replicas", || {
        for node in &targets.site.nodes {
            let status = node.status()?;
            ensure!(status.copies_per_blob == Some(n_replicas) && !status.is_counting && status.copies.missing == 0);
        }
        Ok(Some(()))
    });
    wait::until(COPIES_DEADLINE, "an image with all its copies", || {
        Ok((!targets.acknowledged.copied().is_empty()).then_some(()))
    })?;
    let copied = targets.acknowledged.begin_replacement();
    let source = &targets.site.source;
    source.stop_with_mirror();
    let stopped = replace_as_they_stop(targets)?;
    targets.processes.wait_ready()?;
    wait::until(COPIES_DEADLINE, "all images to have their copies again", || {
        let lacking: Vec<u32> = copied.difference(&targets.acknowledged.copied()).copied().collect();
        ensure!(lacking.is_empty(), "app-{lacking:?} lack copies");
        Ok(Some(()))
    })?;
    targets.acknowledged.end_replacement();
    source.resume()?;
    let n_images = copied.len();
    Ok(format!(
        "{stopped}; {n_images} images were copied to empty disks without their source"
    ))
}

/// Returns when each node stopped.
fn replace_as_they_stop(targets: &mut Targets<'_, '_>) -> Result<Evidence> {
    let began = Instant::now();
    let mut running: Vec<usize> = (0..targets.site.nodes.len()).collect();
    for node in &running {
        targets.processes.node(*node)?.terminate()?;
    }
    let mut evidence = Vec::new();
    while !running.is_empty() {
        let stopped = wait::until(LEAVE_DEADLINE, "the next node to stop", || {
            targets.processes.restart_ended_except(&running)?;
            targets.processes.take_stopped(&running)
        })?;
        evidence.push(format!(
            "node {stopped} stopped after {:.1} s",
            began.elapsed().as_secs_f64()
        ));
        targets.acknowledged.disk_lost();
        start_with_empty_disk(stopped, targets)?;
        running.retain(|node| *node != stopped);
    }
    Ok(evidence.join(", "))
}

/// Starts a node that is down with an empty disk.
pub(super) fn start_with_empty_disk(node: usize, targets: &mut Targets<'_, '_>) -> Result<()> {
    let machine = &targets.site.nodes[node];
    machine.replace_disk()?;
    let left = std::fs::read_dir(&machine.data).context("list an empty disk")?;
    if let Some(left) = left.flatten().find(|entry| entry.file_name() != "lost+found") {
        bail!("{} is still on the disk", left.path().display());
    }
    targets.processes.start_node(node)
}
