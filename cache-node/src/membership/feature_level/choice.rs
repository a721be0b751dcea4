//! Selects the feature level that all nodes support, and the commands that raise the cluster's level to it.

use std::collections::BTreeMap;

use meta::{Command, FeatureLevel, NodeId, NodeRecord, RegisterNode, SetFeatureLevel};

/// A node that may still be in use does not support the new level.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("node {node} at {address} supports only feature level {level}: start the new version there first")]
pub(crate) struct TooOld {
    node: NodeId,
    address: String,
    level: FeatureLevel,
}

/// Returns the highest level that this binary and the nodes at all addresses support, if it is above the cluster's
/// level.
///
/// Node records are never removed, so an address whose disk was replaced has one record per disk. Only the record with
/// the highest level counts.
pub(super) fn supported_by_all(cluster: FeatureLevel, nodes: &[(NodeId, NodeRecord)]) -> Option<FeatureLevel> {
    let mut by_address: BTreeMap<&str, FeatureLevel> = BTreeMap::new();
    for (_, node) in nodes {
        let level = by_address.entry(&node.addresses.grpc).or_insert(node.feature_level);
        *level = node.feature_level.max(*level);
    }
    let common = by_address.into_values().min()?.min(FeatureLevel::SUPPORTED);
    (common > cluster).then_some(common)
}

/// Returns the next command on the way to `level`. `match_index` returns the last log index that a node has replicated.
///
/// The state machine checks that all nodes that ever existed support a new level. So a node that was decommissioned or
/// replaced is registered again, unchanged except for the level. A node counts as replaced if another node with the
/// same address has replicated more of the log.
///
/// # Errors
/// [`TooOld`] for a node that may still be in use.
pub(super) fn next_command(
    level: FeatureLevel,
    nodes: &[(NodeId, NodeRecord)],
    has_left: impl Fn(NodeId) -> bool,
    match_index: impl Fn(NodeId) -> Option<u64>,
) -> Result<Command, TooOld> {
    let Some((id, old)) = nodes.iter().find(|(_, node)| node.feature_level < level) else {
        return Ok(Command::SetFeatureLevel(SetFeatureLevel { level }));
    };
    // If the old disk is put back, it replicates the log again, and its replacement does not.
    let is_replaced = nodes
        .iter()
        .any(|(other, node)| node.addresses.grpc == old.addresses.grpc && match_index(*other) > match_index(*id));
    if !is_replaced && !has_left(*id) {
        return Err(TooOld {
            node: *id,
            address: old.addresses.grpc.clone(),
            level: old.feature_level,
        });
    }
    Ok(Command::RegisterNode(RegisterNode {
        nonce: old.nonce,
        addresses: old.addresses.clone(),
        zone: old.zone.clone(),
        feature_level: level,
    }))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use meta::{Addresses, JoinNonce};

    use super::*;

    /// Returns nodes with the given addresses and levels, numbered from 1.
    fn nodes(of: &[(&str, u32)]) -> Vec<(NodeId, NodeRecord)> {
        let node = |(number, (address, level)): (u64, &(&str, u32))| {
            let record = NodeRecord {
                nonce: JoinNonce::new(number.into()),
                addresses: Addresses {
                    grpc: (*address).to_owned(),
                    ..Addresses::default()
                },
                zone: String::new(),
                feature_level: FeatureLevel::new(*level),
                boot_count: 1,
                last_log: None,
                abandoned_below: 0,
            };
            (NodeId::new(number), record)
        };
        (1..).zip(of).map(node).collect()
    }

    #[test]
    fn level_rises_to_what_all_nodes_support_and_never_falls() {
        let supported = FeatureLevel::SUPPORTED.get();
        for (cluster, of, expected) in [
            (1, vec![], None),
            (1, vec![("a", 1), ("b", supported)], None),
            (1, vec![("a", supported), ("b", supported)], Some(supported)),
            (1, vec![("a", supported + 5)], Some(supported)),
            (supported, vec![("a", supported)], None),
            // The disk of `a` was replaced.
            (1, vec![("a", 1), ("b", 2), ("a", 2)], Some(2)),
            (1, vec![("a", 1), ("b", 1), ("a", 2)], None),
        ] {
            let level = supported_by_all(FeatureLevel::new(cluster), &nodes(&of));
            assert_eq!(level.map(FeatureLevel::get), expected, "{cluster} {of:?}");
        }
    }

    #[test]
    fn only_a_replaced_node_is_registered_with_the_new_level() {
        enum Next {
            Raise,
            Register(u128),
            TooOld(u64),
        }
        for (of, match_index, expected) in [
            (vec![("a", 2), ("b", 2)], vec![Some(9), Some(9)], Next::Raise),
            (vec![("a", 2), ("b", 1)], vec![Some(9), Some(9)], Next::TooOld(2)),
            (vec![("a", 2), ("b", 1)], vec![Some(9), None], Next::TooOld(2)),
            (
                vec![("a", 1), ("b", 2), ("a", 2)],
                vec![None, Some(9), Some(9)],
                Next::Register(1),
            ),
            (
                vec![("a", 1), ("b", 2), ("a", 2)],
                vec![Some(4), Some(9), Some(8)],
                Next::Register(1),
            ),
            // The old disk is back, and the new one was removed.
            (
                vec![("a", 1), ("b", 2), ("a", 2)],
                vec![Some(9), Some(9), Some(8)],
                Next::TooOld(1),
            ),
            (
                vec![("a", 1), ("b", 2), ("a", 2)],
                vec![None, Some(9), None],
                Next::TooOld(1),
            ),
            // An empty disk was in use for a moment, with the old binary.
            (
                vec![("a", 2), ("b", 2), ("a", 1)],
                vec![Some(9), Some(9), None],
                Next::Register(3),
            ),
        ] {
            let nodes = nodes(&of);
            let at = |id: NodeId| match_index[usize::try_from(id.get()).unwrap() - 1];
            let command = next_command(FeatureLevel::new(2), &nodes, |_| false, at);
            let is_right = match (&command, expected) {
                (Ok(Command::SetFeatureLevel(set)), Next::Raise) => set.level.get() == 2,
                (Ok(Command::RegisterNode(node)), Next::Register(nonce)) => {
                    node.nonce == JoinNonce::new(nonce) && node.feature_level.get() == 2
                }
                (Err(old), Next::TooOld(id)) => old.node == NodeId::new(id),
                _ => false,
            };
            assert!(is_right, "{of:?} {match_index:?}: {command:?}");
        }
    }

    #[test]
    fn node_that_left_does_not_hold_up_the_level() {
        let nodes = nodes(&[("a", 2), ("b", 1)]);
        let next = |left: u64| next_command(FeatureLevel::new(2), &nodes, |id| id.get() == left, |_| None);
        assert_matches!(next(2), Ok(Command::RegisterNode(_)));
        assert!(next(1).is_err());
    }
}
