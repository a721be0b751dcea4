//! Asks the disks and the object store for the blobs of a load. A record alone does not show that a blob still exists.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use daemon::backoff::Backoff;
use futures::future::join_all;
use futures::{StreamExt, TryStreamExt, stream};
use meta::{ObjectName, ReadError, view};
use oci::{Digest, Repository};
use proto::units::size;
use retention::{Blob, BlobState};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};

use super::{LoadError, Loads};
use crate::blob_store::disk::{Thresholds, Volume};
use crate::peers::Ordinal;

/// Blobs in one request to a node.
const PAGE: usize = 1000;
/// A silent object store costs most images only one timeout.
const OBJECTS_AT_ONCE: usize = 32;
const OBJECT_TIMEOUT: Duration = Duration::from_secs(5);
const POLL: Backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(500));
/// Replicas get this long, which covers their pause for pulls, and also the time of a transfer at the slowest rate.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(90);
const BYTES_PER_SECOND_MIN: u64 = 2_000_000;

/// The disks of the nodes that have answered.
pub(super) struct Disks(BTreeMap<Ordinal, Disk>);

#[derive(Default)]
struct Disk {
    blobs: BTreeSet<Digest>,
    spare_bytes: Option<u64>,
}

impl Disks {
    pub(super) fn has(&self, digest: &Digest) -> bool {
        self.0.values().any(|disk| disk.blobs.contains(digest))
    }

    /// Returns those of the `nodes` that have answered, and lack a blob.
    fn lacking(&self, nodes: &[Ordinal], digest: &Digest) -> Vec<Ordinal> {
        let lacks = |node: &Ordinal| self.0.get(node).is_some_and(|disk| !disk.blobs.contains(digest));
        nodes.iter().copied().filter(lacks).collect()
    }

    fn is_replicated(&self, nodes: &[Ordinal], digest: &Digest) -> bool {
        let n_answered = nodes.iter().filter(|node| self.0.contains_key(node)).count();
        2 * n_answered > nodes.len() && self.lacking(nodes, digest).is_empty()
    }
}

impl Loads {
    pub(super) async fn disks(&self, blobs: &BTreeMap<Digest, u64>) -> Disks {
        let (view, digests) = (self.peers.view(), Vec::from_iter(blobs.keys().cloned()));
        let mut nodes: Vec<Ordinal> = view.others().map(|peer| peer.ordinal).collect();
        nodes.retain(|node| view.is_up(*node));
        nodes.push(view.own());
        let disks = join_all(nodes.into_iter().map(|node| self.disk(node, &digests))).await;
        Disks(disks.into_iter().flatten().collect())
    }

    async fn disk(&self, node: Ordinal, digests: &[Digest]) -> Option<(Ordinal, Disk)> {
        let mut disk = Disk::default();
        for page in digests.chunks(PAGE) {
            let held;
            (held, disk.spare_bytes) = if node == self.peers.view().own() {
                (self.blobs.are_stored(page).await?, self.blobs.spare_bytes().await)
            } else {
                self.peers.blobs_and_spare_bytes(node, page).await.ok()?
            };
            let stored = page.iter().zip(held).filter(|(_, is_held)| *is_held);
            disk.blobs.extend(stored.map(|(digest, _)| digest.clone()));
        }
        Some((node, disk))
    }

    /// Returns [`Self::has_object`] for each blob, in their order.
    pub(super) async fn objects(&self, blobs: &BTreeMap<Digest, u64>) -> Result<Vec<Option<bool>>, ReadError> {
        let answers = Vec::from_iter(blobs.keys().map(|digest| self.has_object(digest)));
        stream::iter(answers).buffered(OBJECTS_AT_ONCE).try_collect().await
    }

    /// Whether the recorded object of a blob exists; `None` if no object is recorded, or the object store does not answer.
    pub(super) async fn has_object(&self, digest: &Digest) -> Result<Option<bool>, ReadError> {
        let record = view::blob(&self.metadata.local(), digest)?;
        let recorded = record.and_then(|record| Some((record.object?, record.size)));
        let (Some(bucket), Some((generation, size_bytes))) = (&self.bucket, recorded) else {
            return Ok(None);
        };
        let digest = digest.clone();
        let object = ObjectName { digest, generation };
        match timeout(OBJECT_TIMEOUT, bucket.size(&bucket.layout.blob(&object))).await {
            Ok(Ok(Some(found))) if found == size_bytes => return Ok(Some(!bucket.health.is_bad(&object))),
            Ok(Ok(Some(_))) => bucket.health.note_bad(&object),
            Ok(Ok(None)) => bucket.health.note_missing(&object),
            Ok(Err(_)) | Err(_) => return Ok(None),
        }
        Ok(Some(false))
    }

    /// Refuses blobs for which a replica node would have to evict images.
    pub(super) async fn check_space(&self, blobs: &BTreeMap<Digest, u64>, disks: &Disks) -> Result<(), LoadError> {
        if self.are_disks_a_cache()? {
            return Ok(());
        }
        // The last disk is the one that all nodes share. It gets every replica.
        let nodes: Vec<Ordinal> = disks.0.keys().copied().collect();
        let spare_bytes = disks
            .0
            .values()
            .map(|disk| disk.spare_bytes)
            .chain([self.shared_spare_bytes().await]);
        let room = |spare_bytes: Option<u64>| {
            let mut disk = retention::Disk::default();
            disk.free_bytes = spare_bytes.unwrap_or(u64::MAX);
            disk
        };
        let needed = |(digest, size_bytes): (&Digest, &u64)| {
            let lacking = disks.lacking(&self.peers.view().current_replicas(digest), digest);
            let own = (0..nodes.len()).filter(|disk| lacking.contains(&nodes[*disk]));
            let all = own.flat_map(|disk| [disk, nodes.len()]).collect();
            Blob::new(digest.clone(), *size_bytes, BlobState::Absent, all)
        };
        let shortage = retention::shortage(
            &Vec::from_iter(spare_bytes.map(room)),
            &Vec::from_iter(blobs.iter().map(needed)),
        );
        match shortage.into_iter().zip((0..=nodes.len()).map(Reverse)).max() {
            Some((0, _)) | None => Ok(()),
            Some((n_bytes, Reverse(disk))) => Err(lacks_space(nodes.get(disk), n_bytes)),
        }
    }

    /// Returns how many bytes fit on the disk of this machine before images are evicted, if the nodes may share it.
    async fn shared_spare_bytes(&self) -> Option<u64> {
        let (path, own) = (self.shared_volume.clone()?, self.store.space().await.ok()?);
        let volume = spawn_blocking(move || Volume::measure(&path)).await.ok()?.ok()?;
        let reserve_bytes = Thresholds::of(own.total_bytes).low_bytes;
        Some(volume.free_bytes.saturating_sub(reserve_bytes + reserve_bytes / 2))
    }

    /// A plan reserves nothing, so pulls or other loads may have taken the space for a blob since.
    pub(super) async fn check_own_space(&self, digest: &Digest, size_bytes: u64) -> Result<(), LoadError> {
        let n_bytes = size_bytes.saturating_sub(self.blobs.spare_bytes().await.unwrap_or(u64::MAX));
        if n_bytes == 0 || self.are_disks_a_cache()? || self.blobs.is_readable(digest).await {
            return Ok(());
        }
        Err(lacks_space(Some(&self.peers.view().own()), n_bytes))
    }

    /// Waits until each blob has an object, or is on all its replica nodes that are up, which must be a majority.
    pub(super) async fn replicate(
        &self,
        repository: &Repository,
        mut blobs: BTreeMap<Digest, u64>,
    ) -> Result<(), LoadError> {
        let n_bytes = blobs.values().copied().fold(0, u64::saturating_add);
        let time_max = REPLICATION_TIMEOUT + Duration::from_secs(n_bytes / BYTES_PER_SECOND_MIN);
        let (began_at, mut pause) = (Instant::now(), Duration::ZERO);
        loop {
            let disks = self.disks(&blobs).await;
            let objects = self.objects(&blobs).await?;
            for ((digest, size_bytes), has_object) in std::mem::take(&mut blobs).into_iter().zip(objects) {
                if !self.replicate_blob((repository, &digest), &disks, has_object).await? {
                    blobs.insert(digest, size_bytes);
                }
            }
            let Some(digest) = blobs.keys().next() else {
                return Ok(());
            };
            if began_at.elapsed() > time_max {
                return Err(LoadError::Refused(format!(
                    "blob {digest} has reached neither its replica nodes nor an object store: see kuik status, and load it again"
                )));
            }
            pause = POLL.next(pause);
            sleep(pause).await;
        }
    }

    /// Asks for the missing replicas. Returns whether the blob is safe.
    async fn replicate_blob(
        &self,
        (repository, digest): (&Repository, &Digest),
        disks: &Disks,
        has_object: Option<bool>,
    ) -> Result<bool, LoadError> {
        if has_object == Some(true) {
            return Ok(true);
        }
        let Some(record) = view::blob(&self.metadata.local(), digest)?.filter(|_| disks.has(digest)) else {
            return Err(LoadError::Unavailable(format!(
                "no cache node that answers has blob {digest}"
            )));
        };
        // A disk may drop the replica of a blob with a recorded object at any time.
        if has_object == Some(false) {
            return Ok(false);
        }
        let view = self.peers.view();
        let nodes = view.current_replicas(digest);
        for node in disks.lacking(&nodes, digest) {
            if node == view.own() {
                self.blobs.fetch_if_missing(repository, digest, Some(record.size)).await;
            } else {
                // The next round asks again.
                self.peers
                    .keep(node, repository, &[(digest.clone(), Some(record.size))])
                    .await
                    .ok();
            }
        }
        Ok(disks.is_replicated(&nodes, digest))
    }
}

/// Without a `node`, the disk that all nodes share lacks the space.
fn lacks_space(node: Option<&Ordinal>, n_bytes: u64) -> LoadError {
    let disk = node.map_or("the disk that the cache nodes share".to_owned(), |node| {
        format!("cache node {node}")
    });
    LoadError::Refused(format!(
        "{disk} lacks {} for it, and a load evicts nothing: enlarge the cache, or use kuik remove and kuik gc",
        size(n_bytes)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blob_is_replicated_once_a_majority_has_answered_and_none_of_them_lacks_it() {
        let digest = Digest::sha256(b"layer");
        let is_replicated = |answers: &[bool]| {
            let disk = |has: &bool| Disk {
                blobs: has.then(|| digest.clone()).into_iter().collect(),
                spare_bytes: None,
            };
            Disks((0..).zip(answers.iter().map(disk)).collect()).is_replicated(&[0, 1, 2], &digest)
        };
        assert!(is_replicated(&[true, true]) && is_replicated(&[true, true, true, false]));
        assert!(!is_replicated(&[true]) && !is_replicated(&[true, true, false]));
    }
}
