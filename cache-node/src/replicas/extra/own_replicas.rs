//! Confirms this node's replicas to other nodes, and deletes the replicas that this node need not have.
//!
//! A node must never delete a replica that it has just confirmed. So it confirms and deletes under one lock, and
//! rereads the layout each time. If a layout is applied between two such steps, the second step sees it.

use std::collections::BTreeSet;
use std::slice;
use std::sync::Arc;

use daemon::runtime::one_line;
use meta::{ReadError, view};
use oci::Digest;
use raft::MetaHandle;
use tokio::sync::Mutex;

use crate::blob_store::{BlobKey, BlobStore};
use crate::peers::Peers;
use crate::proposals::StoredReplicas;
use crate::replicas::delete::{self, BlobStatus, Evidence};
use crate::replicas::placement::{Confirmation, LayoutId, Placement};
use crate::worker::WorkerError;

/// The replicated state that this node has applied.
pub(super) trait AppliedState: Send + Sync + 'static {
    /// Returns what the state says about these blobs. `None` if it cannot be trusted.
    fn read(&self, digests: &[Digest]) -> Result<Option<Applied>, ReadError>;
}

/// The part of the replicated state that decides whether the replicas of some blobs are kept.
#[derive(Clone)]
pub(super) struct Applied {
    pub(super) placement: Placement,
    /// Number of the last GC run. A later GC run invalidates confirmations: the blob may have been deleted and cached
    /// again on other nodes.
    pub(super) collection: u64,
    pub(super) statuses: Vec<BlobStatus>,
}

/// The state of a member of the cluster.
struct MemberState {
    metadata: MetaHandle,
    peers: Peers,
}

/// Confirms and deletes replicas on this node.
pub(crate) struct OwnReplicas {
    state: Box<dyn AppliedState>,
    store: Arc<dyn BlobStore>,
    /// The replicas that may be deleted because nobody seems to need them.
    unneeded: Arc<dyn StoredReplicas>,
    /// The blobs whose replicas may be deleted, because their replica nodes are being asked for confirmation. The lock
    /// is held while the layout is read and replicas are confirmed or deleted under that layout.
    candidates: Mutex<BTreeSet<Digest>>,
}

impl AppliedState for MemberState {
    fn read(&self, digests: &[Digest]) -> Result<Option<Applied>, ReadError> {
        if self.metadata.status().borrow().state_differs {
            return Ok(None);
        }
        let state = self.metadata.local();
        let (node, replicas_max) = (self.metadata.member().node, self.peers.view().replicas_max());
        let Some(placement) = Placement::read(&state, node, replicas_max)? else {
            return Ok(None);
        };
        let statuses = digests.iter().map(|digest| BlobStatus::of(&state, digest));
        Ok(Some(Applied {
            placement,
            collection: view::collection(&state)?.number,
            statuses: statuses.collect::<Result<_, _>>()?,
        }))
    }
}

impl OwnReplicas {
    /// Confirms and deletes the replicas in `store` of the member with this `metadata`.
    pub(crate) fn new(
        metadata: MetaHandle,
        peers: Peers,
        store: Arc<dyn BlobStore>,
        unneeded: Arc<dyn StoredReplicas>,
    ) -> Self {
        Self::with_state(Box::new(MemberState { metadata, peers }), store, unneeded)
    }

    pub(super) fn with_state(
        state: Box<dyn AppliedState>,
        store: Arc<dyn BlobStore>,
        unneeded: Arc<dyn StoredReplicas>,
    ) -> Self {
        Self {
            state,
            store,
            unneeded,
            candidates: Mutex::default(),
        }
    }

    /// Returns for each blob whether this node has a replica and will keep it under this layout until the GC run after
    /// `collection`. In doubt, the answer is no.
    pub(crate) async fn confirm(&self, digests: &[Digest], layout: LayoutId, collection: u64) -> Vec<bool> {
        let _candidates = self.candidates.lock().await;
        let Applied {
            placement, statuses, ..
        } = match self.state.read(digests) {
            Ok(Some(applied)) if applied.collection == collection => applied,
            Ok(_) => return vec![false; digests.len()],
            Err(error) => {
                tracing::error!(error = one_line(&error), "replicated state unreadable");
                return vec![false; digests.len()];
            }
        };
        let mut confirmed = Vec::with_capacity(digests.len());
        for (digest, status) in digests.iter().zip(statuses) {
            let is_kept = status == BlobStatus::OnNodes && placement.confirms(digest, layout);
            confirmed.push(is_kept && self.is_readable(digest).await);
        }
        confirmed
    }

    /// Returns for each blob whether a node that is being decommissioned may rely on this node's replica. `without_it`
    /// is the first layout without that node. The answer is no until this node has applied that layout and the blob's
    /// record.
    pub(crate) async fn replace(&self, digests: &[Digest], without_it: LayoutId) -> Vec<bool> {
        let candidates = self.candidates.lock().await;
        let statuses = match self.state.read(digests) {
            Ok(Some(applied)) if applied.placement.replaces(without_it) => applied.statuses,
            Ok(_) => return vec![false; digests.len()],
            Err(error) => {
                tracing::error!(error = one_line(&error), "replicated state unreadable");
                return vec![false; digests.len()];
            }
        };
        let mut are_kept = Vec::with_capacity(digests.len());
        for (digest, status) in digests.iter().zip(statuses) {
            are_kept
                .push(status == BlobStatus::OnNodes && !candidates.contains(digest) && self.is_readable(digest).await);
        }
        are_kept
    }

    /// Sets the blobs whose replicas may be deleted. Must be called before the replica nodes are asked for
    /// confirmation, and again with an empty set after the deletions.
    pub(super) async fn set_candidates(&self, digests: BTreeSet<Digest>) {
        *self.candidates.lock().await = digests;
    }

    /// Deletes a candidate's replica if the confirmation, which the replica nodes gave after GC run `collection`, is
    /// still valid. Returns whether the replica was deleted.
    ///
    /// # Errors
    /// [`WorkerError`]. The replica may have been deleted anyway.
    pub(super) async fn delete(
        &self,
        copy: &BlobKey,
        confirmation: &Confirmation,
        collection: u64,
    ) -> Result<bool, WorkerError> {
        let candidates = self.candidates.lock().await;
        let Some(applied) = self.state.read(slice::from_ref(&copy.digest))? else {
            return Ok(false);
        };
        let is_confirmed = applied.collection == collection && applied.placement.may_delete(&copy.digest, confirmation);
        if !is_confirmed || !candidates.contains(&copy.digest) {
            return Ok(false);
        }
        Ok(delete::delete(&*self.store, copy, applied.statuses[0], Evidence::ReplicaNodesConfirmed).await?)
    }

    /// Deletes a replica if its blob is in the object store and needs no replicas. Such a replica is never confirmed to
    /// another node. Returns whether it was deleted.
    ///
    /// # Errors
    /// [`WorkerError`]. The replica may have been deleted anyway.
    pub(crate) async fn evict(&self, copy: &BlobKey) -> Result<bool, WorkerError> {
        let _candidates = self.candidates.lock().await;
        let Some(applied) = self.state.read(slice::from_ref(&copy.digest))? else {
            return Ok(false);
        };
        Ok(delete::delete(&*self.store, copy, applied.statuses[0], Evidence::ObjectConfirmed).await?)
    }

    /// Whether the disk has the blob's file, with its full length and its checksums. Also claims the replica, so that
    /// it is not deleted as unneeded.
    async fn is_readable(&self, digest: &Digest) -> bool {
        if !self.unneeded.claim(digest).await {
            return false;
        }
        match self.store.find(digest).await {
            Ok(Some(copy)) => self.store.open(&copy.key).await.is_ok(),
            Ok(None) | Err(_) => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex as SyncMutex;

    use bytes::Bytes;

    use super::*;
    use crate::blob_store::memory::MemoryBlobStore;
    use crate::blob_store::suite::{key_of, put};
    use crate::replicas::placement::tests::placement_of;
    use crate::replicas::unneeded::UnneededReplicas;

    const CONTENT: &[u8] = b"blob";

    /// The state that a node has applied. It has only one blob.
    #[derive(Clone)]
    struct State(Arc<SyncMutex<Applied>>);

    impl AppliedState for State {
        fn read(&self, digests: &[Digest]) -> Result<Option<Applied>, ReadError> {
            let mut applied = self.0.lock().unwrap().clone();
            applied.statuses.truncate(digests.len());
            Ok(Some(applied))
        }
    }

    struct Node {
        copies: OwnReplicas,
        store: MemoryBlobStore,
        state: State,
        key: BlobKey,
    }

    impl Node {
        /// Node 1 has a replica of the blob. `layout` lists the nodes by ordinal, from 0.
        async fn with_replica(layout: &[u64]) -> Self {
            let (store, key) = (MemoryBlobStore::default(), key_of(CONTENT, 1));
            put(&store, &key, &Bytes::from_static(CONTENT)).await;
            let placement = placement_of(1, 1, 1, layout);
            let state = State(Arc::new(SyncMutex::new(Applied {
                placement,
                collection: 1,
                statuses: vec![BlobStatus::OnNodes],
            })));
            Self {
                copies: OwnReplicas::with_state(
                    Box::new(state.clone()),
                    Arc::new(store.clone()),
                    Arc::new(UnneededReplicas::new(Arc::new(store.clone()))),
                ),
                store,
                state,
                key,
            }
        }

        fn change(&self, change: impl FnOnce(&mut Applied)) {
            change(&mut self.state.0.lock().unwrap());
        }

        fn layout(&self) -> LayoutId {
            self.state.0.lock().unwrap().placement.id()
        }

        async fn confirms(&self) -> bool {
            let confirmed = self.copies.confirm(slice::from_ref(&self.key.digest), self.layout(), 1);
            confirmed.await == [true]
        }

        /// Returns the confirmation of all other nodes.
        fn confirmation(&self) -> Confirmation {
            Confirmation {
                layout: self.layout(),
                replica_nodes: (0..9).collect(),
            }
        }

        async fn deletes(&self, confirmation: &Confirmation) -> bool {
            self.copies.set_candidates([self.key.digest.clone()].into()).await;
            let is_deleted = self.copies.delete(&self.key, confirmation, 1).await.unwrap();
            let is_stored = self.store.stat(&self.key).await.unwrap().is_some();
            assert_eq!(is_stored, !is_deleted);
            self.copies.set_candidates(BTreeSet::new()).await;
            is_deleted
        }

        /// Whether a node that is being decommissioned may rely on the replica. `version` is the layout without that
        /// node.
        async fn replaces(&self, version: u64) -> bool {
            let cluster = self.layout().cluster;
            let digests = slice::from_ref(&self.key.digest);
            self.copies.replace(digests, LayoutId { cluster, version }).await == [true]
        }
    }

    /// Two layouts of nodes 1 and 2. The only replica node is node 1 in the first layout, and node 2 in the second.
    fn layouts() -> [[u64; 2]; 2] {
        let (ours, theirs) = ([1, 2], [2, 1]);
        let is_extra = |layout: &[u64]| placement_of(1, 1, 1, layout).is_extra(&Digest::sha256(CONTENT));
        if !is_extra(&ours) {
            [ours, theirs]
        } else {
            [theirs, ours]
        }
    }

    #[tokio::test]
    async fn node_confirms_and_keeps_its_own_copy_and_deletes_an_extra_one() {
        let [holder, extra] = layouts();
        let node = Node::with_replica(&holder).await;
        assert!(node.confirms().await && !node.deletes(&node.confirmation()).await);
        let node = Node::with_replica(&extra).await;
        assert!(!node.confirms().await && node.deletes(&node.confirmation()).await);
    }

    #[tokio::test]
    async fn confirmations_are_void_after_a_change_of_the_layout() {
        let [_, extra] = layouts();
        let node = Node::with_replica(&extra).await;
        let confirmation = node.confirmation();
        node.change(|applied| applied.placement = placement_of(1, 1, 2, &extra));
        assert!(!node.deletes(&confirmation).await);
        assert!(node.deletes(&node.confirmation()).await);
    }

    #[tokio::test]
    async fn leaving_node_may_count_on_a_copy_once_the_layout_without_it_is_applied() {
        let [_, extra] = layouts();
        let node = Node::with_replica(&extra).await;
        let before = node.confirmation();
        assert!(!node.replaces(2).await);
        for version in [2, 3] {
            node.change(|applied| applied.placement = placement_of(1, 1, version, &extra));
            assert!(node.replaces(2).await, "layout {version}");
            assert!(!node.deletes(&before).await);
        }
        node.change(|applied| applied.placement = placement_of(1, 1, 3, &[2]));
        assert!(!node.replaces(2).await, "it leaves too");
    }

    #[tokio::test]
    async fn leaving_node_does_not_count_on_a_copy_that_may_be_deleted() {
        let node = Node::with_replica(&layouts()[1]).await;
        assert!(node.replaces(1).await);
        node.copies.set_candidates([node.key.digest.clone()].into()).await;
        assert!(!node.replaces(1).await);
        node.copies.set_candidates(BTreeSet::new()).await;
        assert!(node.replaces(1).await);
        let is_deleted = node.copies.delete(&node.key, &node.confirmation(), 1).await.unwrap();
        assert!(!is_deleted, "it is no candidate any more");
    }

    #[tokio::test]
    async fn replicas_of_unrecorded_blobs_are_neither_confirmed_nor_deleted() {
        for layout in layouts() {
            let node = Node::with_replica(&layout).await;
            node.change(|applied| applied.statuses = vec![BlobStatus::Missing]);
            assert!(!node.confirms().await && !node.deletes(&node.confirmation()).await);
            assert!(!node.replaces(1).await);
        }
    }

    #[tokio::test]
    async fn confirmations_are_void_after_another_collection() {
        let [holder, extra] = layouts();
        for layout in [holder, extra] {
            let node = Node::with_replica(&layout).await;
            node.change(|applied| applied.collection = 2);
            assert!(!node.confirms().await && !node.deletes(&node.confirmation()).await);
        }
    }

    #[tokio::test]
    async fn missing_copy_is_not_confirmed() {
        let node = Node::with_replica(&layouts()[0]).await;
        node.store.delete(&node.key).await.unwrap();
        assert!(!node.confirms().await);
    }
}
