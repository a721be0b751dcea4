//! Creates the cluster, and raises its feature level.

use super::transaction::Transaction;
use super::{Refusal, links, too_old};
use crate::command::{InitCluster, SetFeatureLevel};
use crate::feature_level::FeatureLevel;
use crate::id::{NodeId, RepositoryId};
use crate::outcome::{Outcome, Rejected};
use crate::read::Read;
use crate::record::ClusterRecord;
use crate::view;

pub(super) fn init<R: Read>(tx: &mut Transaction<R>, command: &InitCluster) -> Result<Outcome, Refusal> {
    if let Ok(cluster) = tx.cluster() {
        if (cluster.cluster_id, cluster.epoch) == (command.cluster_id, command.epoch) {
            return Ok(Outcome::Initialized);
        }
        let (cluster_id, epoch) = (cluster.cluster_id, cluster.epoch);
        if !begins_epoch(cluster, command) {
            return Err(Rejected::AlreadyInitialized { cluster_id, epoch }.into());
        }
        check_supported(command.feature_level)?;
        let cluster = tx.cluster_mut()?;
        cluster.cluster_id = command.cluster_id;
        cluster.epoch = command.epoch;
        raise(tx, command.feature_level)?;
        return Ok(Outcome::Initialized);
    }
    check_supported(command.feature_level)?;
    tx.found_cluster(ClusterRecord {
        cluster_id: command.cluster_id,
        epoch: command.epoch,
        storage_id: command.storage_id,
        feature_level: command.feature_level,
        logical_now_ms: tx.now_ms(),
        next_node_id: NodeId::FIRST,
        next_repository_id: RepositoryId::FIRST,
        serving_changes: 0,
        requests_remembered: 0,
        object_store: None,
        proofs_since_ms: None,
        saves: None,
    });
    Ok(Outcome::Initialized)
}

/// Whether the command begins a new epoch of an existing cluster.
fn begins_epoch(cluster: &ClusterRecord, command: &InitCluster) -> bool {
    command.feature_level >= FeatureLevel::RECOVERY.max(cluster.feature_level)
        && command.storage_id == cluster.storage_id
        && command.epoch > cluster.epoch
}

fn check_supported(level: FeatureLevel) -> Result<(), Refusal> {
    if level > FeatureLevel::SUPPORTED {
        Err(too_old(level))
    } else {
        Ok(())
    }
}

pub(super) fn set_feature_level<R: Read>(
    tx: &mut Transaction<R>,
    command: &SetFeatureLevel,
) -> Result<Outcome, Refusal> {
    let level = command.level;
    let current = tx.cluster()?.feature_level;
    if level < current {
        return Err(Rejected::FeatureLevelLowered { current }.into());
    }
    let nodes = view::nodes(tx)?;
    let too_old_node = nodes.iter().find(|(_, node)| node.feature_level < level);
    if too_old_node.is_some() || (nodes.is_empty() && level > current) {
        let node = too_old_node.map(|(id, _)| *id);
        return Err(Rejected::NodeTooOld { node, level }.into());
    }
    // Every registered node supports the level, so a node that does not support it is no longer a member.
    check_supported(level)?;
    raise(tx, level)?;
    Ok(Outcome::FeatureLevelSet)
}

fn raise<R: Read>(tx: &mut Transaction<R>, level: FeatureLevel) -> Result<(), Refusal> {
    let before = std::mem::replace(&mut tx.cluster_mut()?.feature_level, level);
    if before < FeatureLevel::PROOFS {
        links::require_proofs_if_any_is_private(tx)?;
    }
    Ok(())
}
