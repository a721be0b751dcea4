//! The list of the cache nodes in this node's replicated state, for the other components and for this node itself.

use std::collections::BTreeSet;

use meta::{Addresses, NodeId, Read, ReadError, view};
use proto::node_list::{ListedNode, NodeList};
use raft::MetaHandle;

use super::Ordinal;

/// Returns the nodes that have an ordinal in the layout, at their recorded addresses.
///
/// # Errors
/// [`ReadError`].
pub(crate) fn node_list(metadata: &MetaHandle) -> Result<NodeList, ReadError> {
    // Read before the state, so that the list is never older than it claims.
    let log_index = *metadata.applied().borrow();
    list(&metadata.local(), log_index)
}

/// Returns the nodes that are being decommissioned and have not stopped yet. Other nodes still copy blobs from them.
///
/// # Errors
/// [`ReadError`].
pub(super) fn leaving_nodes(metadata: &MetaHandle) -> Result<Vec<ListedNode>, ReadError> {
    let members = metadata.status().borrow().members.keys().copied().collect();
    leaving(&metadata.local(), &members)
}

/// Returns all nodes that may have blobs: the nodes in the layout, and the nodes that are being decommissioned.
///
/// # Errors
/// [`ReadError`].
pub(crate) fn nodes_with_blobs(metadata: &MetaHandle) -> Result<BTreeSet<Ordinal>, ReadError> {
    let nodes = node_list(metadata)?.nodes.into_iter().chain(leaving_nodes(metadata)?);
    Ok(nodes.map(|node| node.ordinal).collect())
}

fn list(state: &impl Read, log_index: u64) -> Result<NodeList, ReadError> {
    let layout = view::layout(state)?;
    let mut nodes = Vec::new();
    for (ordinal, id) in &layout.slots {
        if let Some(node) = view::node(state, *id)? {
            nodes.push(listed(*ordinal, &node.addresses));
        }
    }
    let left: BTreeSet<u32> = layout.left.into_values().collect();
    Ok(NodeList {
        epoch: view::cluster(state)?.map_or(0, |cluster| cluster.epoch),
        log_index,
        nodes,
        left: left
            .into_iter()
            .filter(|ordinal| !layout.slots.contains_key(ordinal))
            .collect(),
        zones: layout.zones,
    })
}

fn leaving(state: &impl Read, members: &BTreeSet<NodeId>) -> Result<Vec<ListedNode>, ReadError> {
    let layout = view::layout(state)?;
    let mut nodes = Vec::new();
    for (id, ordinal) in &layout.left {
        if members.contains(id)
            && !layout.slots.contains_key(ordinal)
            && let Some(node) = view::node(state, *id)?
        {
            nodes.push(listed(*ordinal, &node.addresses));
        }
    }
    Ok(nodes)
}

/// Returns the URLs of a node. Its gRPC address is recorded without a scheme, and uses the scheme of its registry URL.
fn listed(ordinal: u32, addresses: &Addresses) -> ListedNode {
    let scheme = addresses
        .registry
        .split_once("://")
        .map_or("http", |(scheme, _)| scheme);
    ListedNode {
        ordinal,
        registry: addresses.registry.clone(),
        grpc: format!("{scheme}://{}", addresses.grpc),
        admin: Some(addresses.admin.clone()).filter(|admin| !admin.is_empty()),
    }
}

#[cfg(test)]
mod tests {
    use meta::{
        ClusterId, Command, Envelope, FeatureLevel, InitCluster, JoinNonce, MemoryState, RegisterNode, RemoveNodes,
        RequestId, SetLayout, StorageId, apply,
    };

    use super::*;

    fn state(commands: impl IntoIterator<Item = Command>) -> MemoryState {
        let mut state = MemoryState::new();
        for (sequence, command) in (1..).zip(commands) {
            let envelope = Envelope {
                request: RequestId { client: 1, sequence },
                now_ms: 1,
                command,
            };
            let (outcome, mutations) = apply(&state, &envelope).unwrap();
            outcome.accepted().unwrap();
            state.apply_mutations(mutations);
        }
        state
    }

    fn register(n: u32) -> Command {
        Command::RegisterNode(RegisterNode {
            nonce: JoinNonce::new(u128::from(n)),
            addresses: Addresses {
                registry: format!("https://node-{n}:5000"),
                grpc: format!("node-{n}:5001"),
                admin: String::new(),
            },
            zone: String::new(),
            feature_level: FeatureLevel::SUPPORTED,
        })
    }

    fn init() -> Command {
        Command::InitCluster(InitCluster {
            cluster_id: ClusterId::new(1),
            epoch: 7,
            storage_id: StorageId::new(1),
            feature_level: FeatureLevel::SUPPORTED,
        })
    }

    #[test]
    fn removed_nodes_are_leaving_until_they_are_no_members_any_more() {
        let layout = Command::SetLayout(SetLayout {
            expected_version: 0,
            slots: (0..3).map(|slot| (slot, NodeId::new(u64::from(slot) + 1))).collect(),
        });
        let remove = Command::RemoveNodes(RemoveNodes {
            nodes: [(NodeId::new(2), 1), (NodeId::new(3), 2)].into(),
        });
        let state = state([init(), register(0), register(1), register(2), layout, remove]);
        let listed = list(&state, 9).unwrap();
        assert_eq!((listed.nodes.len(), listed.left), (1, vec![1, 2]));
        let leaving = leaving(&state, &[1, 3].map(NodeId::new).into()).unwrap();
        let ordinals: Vec<_> = leaving.iter().map(|node| node.ordinal).collect();
        assert_eq!(ordinals, [2], "node 2 has stopped");
    }

    #[test]
    fn nodes_with_a_slot_are_listed_with_the_urls_of_their_ports() {
        let layout = Command::SetLayout(SetLayout {
            expected_version: 0,
            slots: [(2, NodeId::FIRST)].into(),
        });
        let listed = list(&state([init(), register(5), register(6), layout]), 9).unwrap();
        assert_eq!((listed.epoch, listed.log_index), (7, 9));
        let node = ListedNode {
            ordinal: 2,
            registry: "https://node-5:5000".to_owned(),
            grpc: "https://node-5:5001".to_owned(),
            admin: None,
        };
        assert_eq!(listed.nodes, [node]);
    }
}
