//! Which copies of a page are deleted, and what is recorded.

use bytes::Bytes;
use meta::Family;
use oci::Digest;

use meta::ReadError;

use super::own_replicas::{Applied, AppliedState};
use super::*;
use crate::blob_store::memory::MemoryBlobStore;
use crate::blob_store::suite::{key_of, put};
use crate::peers::test_view;
use crate::replicas::placement::tests::placement_of;
use crate::replicas::unneeded::UnneededReplicas;

const SIZE_BYTES: u64 = 4;
/// Longer than it takes until another node replaces one that does not respond.
const GONE_AFTER: Duration = Duration::from_secs(15 * 60);

/// Node 1 of five, in slot 0, with this many extra copies.
async fn extra_copies(n_replicas: usize) -> (ExtraReplicas, MemoryBlobStore, Placement) {
    let (copies, store) = (ExtraReplicas::default(), MemoryBlobStore::default());
    let placement = placement_of(1, 3, 1, &[1, 2, 3, 4, 5]);
    let names = (0..).map(u32::to_be_bytes);
    let extra = names.filter(|name| placement.is_extra(&Digest::sha256(name)));
    for (name, stored_at_ms) in extra.take(n_replicas).zip(1..) {
        let copy = put(&store, &key_of(&name, 1), &Bytes::copy_from_slice(&name)).await;
        copies.note(copy, stored_at_ms);
    }
    (copies, store, placement)
}

/// The state of a node whose disk fails when it reads about one blob.
struct Failing {
    placement: Placement,
    digest: Digest,
}

impl AppliedState for Failing {
    fn read(&self, digests: &[Digest]) -> Result<Option<Applied>, ReadError> {
        if digests.contains(&self.digest) {
            return Err(ReadError::Storage {
                family: Family::Blobs,
                source: "disk failed".into(),
            });
        }
        Ok(Some(Applied {
            placement: self.placement.clone(),
            collection: 1,
            statuses: vec![crate::replicas::delete::BlobStatus::OnNodes; digests.len()],
        }))
    }
}

#[tokio::test(start_paused = true)]
async fn copy_stays_while_this_node_replaces_a_replica_node() {
    let (copies, store, placement) = extra_copies(1).await;
    let (peers, page) = (test_view(0, 5), copies.lock().next_page(PAGE));
    let candidates = copies.candidates(page.clone(), &placement, &peers, &store).await;
    let candidates = candidates.unwrap();
    assert_eq!(candidates.len(), 1);
    for holder in &candidates[0].replica_nodes {
        peers.mark_down(*holder, "no response");
    }
    tokio::time::advance(GONE_AFTER).await;
    let candidates = copies.candidates(page, &placement, &peers, &store).await.unwrap();
    assert!(candidates.is_empty());
    assert_eq!(copies.lock().total_bytes(), SIZE_BYTES, "it may go when they are back");
}

#[tokio::test]
async fn replicas_whose_file_is_gone_are_forgotten() {
    let (copies, store, placement) = extra_copies(2).await;
    let page = copies.lock().next_page(PAGE);
    store.delete(&page[0].0.key).await.unwrap();
    let candidates = copies.candidates(page, &placement, &test_view(0, 5), &store).await;
    assert_eq!(candidates.unwrap().len(), 1);
    assert_eq!(copies.lock().total_bytes(), SIZE_BYTES);
}

#[tokio::test]
async fn scan_is_requested_when_no_extra_copy_is_known() {
    let (copies, ..) = extra_copies(1).await;
    copies.search_if_empty();
    assert!(!copies.needs_scan());
    let copies = ExtraReplicas::default();
    copies.search_if_empty();
    assert!(copies.needs_scan() && !copies.needs_scan());
}

#[tokio::test]
async fn replicas_deleted_before_a_disk_error_are_recorded() {
    let (copies, store, placement) = extra_copies(3).await;
    let page = copies.lock().next_page(PAGE);
    let digest = page[1].0.key.digest.clone();
    let candidates = copies.candidates(page, &placement, &test_view(0, 5), &store).await;
    let confirmed = candidates.unwrap().into_iter().map(|candidate| {
        let confirmation = Confirmation {
            layout: placement.id(),
            replica_nodes: candidate.replica_nodes.clone(),
        };
        (candidate, confirmation)
    });
    let confirmed: Vec<_> = confirmed.collect();
    let unneeded = Arc::new(UnneededReplicas::new(Arc::new(store.clone())));
    let own_replicas = OwnReplicas::with_state(
        Box::new(Failing { placement, digest }),
        Arc::new(store.clone()),
        unneeded,
    );
    let digests = confirmed.iter().map(|(copy, _)| copy.position.key.digest.clone());
    own_replicas.set_candidates(digests.collect()).await;
    copies.set_needs_removals(true);
    assert!(copies.delete(&confirmed, &own_replicas, 1, u64::MAX).await.is_err());
    assert!(copies.has_reclaimed_space());
    assert!(!copies.needs_removals(), "there may be more extra copies");
    let deleted = copies.deleted_since_last_scan();
    assert_eq!((deleted.count, deleted.bytes), (1, SIZE_BYTES));
}
