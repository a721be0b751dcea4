//! Asks the replica nodes of blobs to confirm their replicas.

use std::collections::{BTreeMap, BTreeSet};

use daemon::runtime::one_line;
use futures::future::join_all;
use meta::{ReadError, view};
use oci::Digest;
use proto::v1::ConfirmCopiesRequest;
use raft::MetaHandle;

use super::Placement;
use crate::peers::{Ordinal, Peers};

/// Returns the blobs for which every replica node, including this node, confirms its replica.
///
/// # Errors
/// [`ReadError`].
pub(crate) async fn confirmed_by_all_replica_nodes(
    metadata: &MetaHandle,
    peers: &Peers,
    digests: &[Digest],
) -> Result<BTreeSet<Digest>, ReadError> {
    let state = metadata.local();
    let collection = view::collection(&state)?.number;
    let Some(layout) = Placement::read(&state, metadata.member().node, peers.view().replicas_max())? else {
        return Ok(BTreeSet::new());
    };
    let blobs = digests
        .iter()
        .filter_map(|digest| Some((digest, layout.replica_nodes(digest)?)));
    let blobs: BTreeMap<&Digest, BTreeSet<Ordinal>> = blobs.collect();
    let questions = blobs
        .iter()
        .map(|(digest, replica_nodes)| (*digest, replica_nodes))
        .collect();
    let mut confirmed = ask_replica_nodes(peers, &layout, collection, questions).await;
    confirmed.retain(|digest, replica_nodes| blobs.get(digest) == Some(replica_nodes));
    Ok(confirmed.into_keys().collect())
}

/// Asks the given replica nodes of all blobs concurrently. Returns the nodes that confirmed each blob.
pub(super) async fn ask_replica_nodes(
    peers: &Peers,
    layout: &Placement,
    collection: u64,
    blobs: Vec<(&Digest, &BTreeSet<Ordinal>)>,
) -> BTreeMap<Digest, BTreeSet<Ordinal>> {
    let mut questions: BTreeMap<Ordinal, BTreeSet<&Digest>> = BTreeMap::new();
    for (digest, replica_nodes) in blobs {
        for holder in replica_nodes {
            questions.entry(*holder).or_default().insert(digest);
        }
    }
    let answers = questions.into_iter().map(|(holder, digests)| async move {
        let digests: Vec<&Digest> = digests.into_iter().collect();
        let confirmed = ask(peers, layout, collection, holder, &digests).await;
        let confirmed = digests
            .into_iter()
            .zip(confirmed)
            .filter(|(_, is_confirmed)| *is_confirmed);
        (holder, confirmed.map(|(digest, _)| digest.clone()).collect::<Vec<_>>())
    });
    let mut confirmed: BTreeMap<Digest, BTreeSet<Ordinal>> = BTreeMap::new();
    for (holder, digests) in join_all(answers).await {
        for digest in digests {
            confirmed.entry(digest).or_default().insert(holder);
        }
    }
    confirmed
}

/// Returns which replicas a node confirms; none if it does not respond, or runs an earlier version.
async fn ask(peers: &Peers, layout: &Placement, collection: u64, holder: Ordinal, digests: &[&Digest]) -> Vec<bool> {
    let Some(node) = layout.node_at(holder) else {
        return Vec::new();
    };
    let request = ConfirmCopiesRequest {
        cluster_id: layout.id().cluster.to_string(),
        layout_version: layout.id().version,
        node_id: node.get(),
        digests: digests.iter().map(ToString::to_string).collect(),
        collection,
    };
    let confirmed = peers.confirm_copies(holder, request).await;
    confirmed.unwrap_or_else(|error| {
        let error = one_line(&error);
        tracing::debug!(peer = holder, error, "peer did not confirm its replicas");
        Vec::new()
    })
}
