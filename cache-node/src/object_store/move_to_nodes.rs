//! Completes the move of blobs back to the nodes: releases each object once all replica nodes confirm their replicas.

use std::sync::Arc;
use std::time::Duration;

use meta::{BlobHome, Command, OBJECTS_AT_ONCE_MAX, ObjectName, ReleaseObjects, view};
use oci::Digest;
use tokio::time::{Instant, sleep};

use super::{ObjectError, Objects};
use crate::replicas::extra::confirmed_by_all_replica_nodes;
use crate::worker::{Next, Worker, WorkerError};

/// Pause between the pages of a scan.
const PAGE_PAUSE: Duration = Duration::from_millis(20);

/// The worker that releases the objects while this node is the leader.
pub(super) struct MoveToNodes(pub(super) Arc<Objects>);

impl Worker for MoveToNodes {
    const NAME: &'static str = "move to nodes";
    /// The pause after a scan of all blobs lasts as long as the scan did, but at least this long.
    const INTERVAL: Duration = Duration::from_secs(2);

    async fn step(&mut self) -> Result<Next, WorkerError> {
        if !self.0.leads() {
            return Ok(Next::Standby);
        }
        let began_at = Instant::now();
        release_confirmed(&self.0).await?;
        Ok(Next::After(began_at.elapsed().max(Self::INTERVAL)))
    }
}

async fn release_confirmed(objects: &Objects) -> Result<(), ObjectError> {
    let (parts, mut after) = (&objects.parts, None);
    loop {
        let state = parts.metadata.local();
        let is_moving =
            view::object_store(&state)?.is_some_and(|store| store.home == BlobHome::Nodes && store.n_objects > 0);
        if !is_moving || !objects.leads() {
            return Ok(());
        }
        let page = view::list_blobs(&state, after.as_ref(), OBJECTS_AT_ONCE_MAX)?;
        let Some((last, _)) = page.last() else { return Ok(()) };
        after = Some(last.clone());
        let stored = page.into_iter().filter_map(|(digest, blob)| {
            let generation = blob.object?;
            Some(ObjectName { digest, generation })
        });
        let mut stored: Vec<ObjectName> = stored.collect();
        let digests: Vec<Digest> = stored.iter().map(|object| object.digest.clone()).collect();
        let confirmed = confirmed_by_all_replica_nodes(&parts.metadata, &parts.peers, &digests).await?;
        stored.retain(|object| confirmed.contains(&object.digest));
        if !stored.is_empty() {
            let command = Command::ReleaseObjects(ReleaseObjects { objects: stored });
            objects.write(command).await?;
        }
        sleep(PAGE_PAUSE).await;
    }
}
