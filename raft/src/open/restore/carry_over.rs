//! Adapts a backup that replaces the state. The images come from the backup, while the object store, the cluster size,
//! the grants, the recalls and the logical time keep their current values.

use std::io;

use meta::{
    BlobHome, BlobRecord, BlobState, ClusterRecord, DesiredRecord, Entry, Family, Gen, LayoutRecord, Mutation,
    ObjectStoreRecord, Read, StoreClaim, view,
};

use super::{BATCH_LEN, commit, other};
use crate::state::rocks::{LatestReader, RocksState};
use crate::state::store::StateStore;

/// Changes the unpacked `backup` so that it fits the `present` state of its node, if the node has a state.
pub(super) fn keep(backup: &RocksState, present: Option<&LatestReader>) -> io::Result<()> {
    let cluster_of = |state: &LatestReader| view::cluster(state).map_err(other)?.ok_or_else(|| other("no cluster"));
    let old = cluster_of(&backup.latest())?;
    let now = present.map_or_else(|| Ok(old.clone()), cluster_of)?;
    // The nodes claim their ordinals again, and garbage is found by listing the object store.
    clear(backup, Family::Layout)?;
    clear(backup, Family::LooseObjects)?;
    if let Some(present) = present {
        commit(
            backup,
            meta::merge::carry_recalls(&backup.latest(), present).map_err(other)?,
        )?;
        copy(present, backup, Family::BootstrapBlobs)?;
        rewrite(present, backup, Family::Layout, |(key, value)| {
            let LayoutRecord { size, .. } = minicbor::decode(&value).map_err(other)?;
            let layout = LayoutRecord {
                size,
                ..LayoutRecord::default()
            };
            Ok(put(Family::Layout, (key, encoded(&layout))))
        })?;
        // As in a merge, only a cluster that has never had a grant takes the grants of the backup.
        if now.proofs_since_ms.is_some() || !view::list_grants(present, None, 1).map_err(other)?.is_empty() {
            for family in [Family::Grants, Family::Credentials, Family::NodeAccess] {
                copy(present, backup, family)?;
            }
            add(present, backup, Family::Visibilities)?;
        }
    }
    // The controllers may have no CachedImage for a pin of the backup.
    rewrite(&backup.latest(), backup, Family::Desired, |(key, value)| {
        let mut desired: DesiredRecord = minicbor::decode(&value).map_err(other)?;
        desired.is_inherited = desired.retain;
        Ok(put(Family::Desired, (key, encoded(&desired))))
    })?;
    let has_store = now.object_store.is_some_and(|store| store.home != BlobHome::Nodes);
    let (n_objects, object_bytes) = convert_blobs(backup, present, has_store)?;
    let cluster = ClusterRecord {
        // The other nodes only follow an epoch of their own cluster.
        storage_id: now.storage_id,
        epoch: old.epoch.max(now.epoch),
        next_node_id: old.next_node_id.max(now.next_node_id),
        logical_now_ms: now.logical_now_ms,
        serving_changes: old.serving_changes.max(now.serving_changes),
        object_store: now.object_store.map(|store| ObjectStoreRecord {
            n_objects,
            object_bytes,
            // The right to take over the object store's lease from another cluster applied only when the backup was
            // made.
            claim: match (store.claim, present) {
                (StoreClaim::Founded | StoreClaim::TakeOver, None) => StoreClaim::Wanted,
                (claim, _) => claim,
            },
            ..store
        }),
        proofs_since_ms: now.proofs_since_ms.or(old.proofs_since_ms),
        saves: now.saves,
        ..old
    };
    commit(backup, vec![put(Family::Cluster, (Vec::new(), encoded(&cluster)))])
}

/// Forgets the replicas of each blob, and takes its object from the current state. Returns the number and the total
/// size of the objects.
fn convert_blobs(backup: &RocksState, present: Option<&LatestReader>, has_store: bool) -> io::Result<(u64, u64)> {
    let (mut n_objects, mut object_bytes, generation) = (0, 0, Gen::NO_COPY);
    rewrite(&backup.latest(), backup, Family::Blobs, |(key, value)| {
        let decoded = |bytes: Vec<u8>| minicbor::decode::<BlobRecord>(&bytes).map_err(other);
        let now = present.map(|present| present.get(Family::Blobs, &key)).transpose();
        let now = now.map_err(other)?.flatten().map(decoded).transpose()?;
        let mut blob = decoded(value)?;
        match now.filter(|now| now.present().is_some()) {
            Some(now) => blob = now,
            None if has_store || present.is_none() => {}
            None => (blob.object, blob.object_sums) = (None, None),
        }
        blob.state = match blob.state {
            BlobState::Present { .. } => BlobState::Present { generation },
            BlobState::Lost { .. } => BlobState::Lost { generation },
        };
        if blob.object.is_some() {
            (n_objects, object_bytes) = (n_objects + 1, object_bytes + blob.size);
        }
        Ok(put(Family::Blobs, (key, encoded(&blob))))
    })?;
    Ok((n_objects, object_bytes))
}

fn copy(from: &LatestReader, to: &RocksState, family: Family) -> io::Result<()> {
    clear(to, family)?;
    add(from, to, family)
}

fn add(from: &LatestReader, to: &RocksState, family: Family) -> io::Result<()> {
    rewrite(from, to, family, |entry| Ok(put(family, entry)))
}

fn clear(state: &RocksState, family: Family) -> io::Result<()> {
    rewrite(&state.latest(), state, family, |(key, _)| {
        Ok(Mutation {
            family,
            key,
            value: None,
        })
    })
}

/// Makes one change of `to` for each record of a family in `from`.
fn rewrite(
    from: &LatestReader,
    to: &RocksState,
    family: Family,
    mut change: impl FnMut(Entry) -> io::Result<Mutation>,
) -> io::Result<()> {
    let mut after = None;
    loop {
        let page = from.scan(family, b"", after.as_deref(), BATCH_LEN).map_err(other)?;
        let Some((last, _)) = page.last() else { return Ok(()) };
        after = Some(last.clone());
        commit(to, page.into_iter().map(&mut change).collect::<Result<_, _>>()?)?;
    }
}

fn put(family: Family, (key, value): Entry) -> Mutation {
    let value = Some(value);
    Mutation { family, key, value }
}

fn encoded(record: &impl minicbor::Encode<()>) -> Vec<u8> {
    minicbor::to_vec(record).expect("writing to memory never fails")
}
