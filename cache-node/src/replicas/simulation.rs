//! Two nodes that lag, crash, propose replicas late, are away for a week and get old volumes back, while images come
//! and go: no deletion ever takes the last replica of a blob that a complete image needs.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use meta::{
    CollectGarbage, Command, CommitBlob, CompleteManifest, Family, Gen, MarkLost, MemoryState, Mutation, NodeId, view,
};
use oci::Digest;

use super::unneeded::UnneededReplicas;
use crate::blob_store::memory::MemoryBlobStore;
use crate::blob_store::suite::put;
use crate::blob_store::{BlobKey, BlobStore};
use crate::images::gc::fixture::{self, State, put_image, reference};
use crate::proposals::StoredReplicas;
use crate::replicas::delete::BlobStatus;

const SEED: u64 = 16;
/// Time that passes with each step.
const STEP: Duration = Duration::from_secs(1);
/// Images share some of their blobs.
const IMAGES: usize = 6;
const BLOBS: usize = 8;
/// The number of GC runs in a week.
const WEEK: u64 = 7 * 24 * 60;
/// Proposals in flight per node. More are lost.
const IN_FLIGHT_MAX: usize = 8;

struct Cluster {
    random: fastrand::Rng,
    state: State,
    nodes: [Node; 2],
    n_replicas: u64,
    n_gc_runs: u64,
    /// GC runs that a node misses when it is away.
    absence: u64,
    seen: Seen,
}

/// How often each event has happened, to prove that the run was demanding.
#[derive(Debug, Default)]
struct Seen {
    complete: u64,
    deletions: u64,
    crashes: u64,
    absences: u64,
    old_volumes: u64,
}

struct Node {
    id: NodeId,
    /// The state after the first `n_applied` entries of `log`.
    state: MemoryState,
    n_applied: usize,
    /// The state on its disk, with which it starts again, and the entries since.
    synced: MemoryState,
    log: VecDeque<Vec<Mutation>>,
    store: MemoryBlobStore,
    copies: UnneededReplicas,
    /// Proposals that may reach the leader at any time.
    in_flight: Vec<CommitBlob>,
    /// The blobs on an old snapshot of its volume.
    old_volume: Vec<(BlobKey, Bytes)>,
    /// The GC run at which it returns.
    away_until: u64,
}

fn blob(number: usize) -> Bytes {
    Bytes::from(format!("blob {}", number % BLOBS))
}

fn manifest(number: usize) -> Vec<u8> {
    fixture::manifest([&blob(number), &blob(number + 1)])
}

/// Leaves out the remembered requests, which are most of the state and which no node reads here.
fn without_requests(mutations: impl IntoIterator<Item = Mutation>) -> Vec<Mutation> {
    let is_request = |mutation: &Mutation| matches!(mutation.family, Family::Requests | Family::RequestRing);
    mutations.into_iter().filter(|mutation| !is_request(mutation)).collect()
}

impl Node {
    fn new(id: u64, state: &MemoryState) -> Self {
        let store = MemoryBlobStore::default();
        Self {
            id: NodeId::new(id),
            state: state.clone(),
            n_applied: 0,
            synced: state.clone(),
            log: VecDeque::new(),
            copies: UnneededReplicas::new(Arc::new(store.clone())),
            store,
            in_flight: Vec::new(),
            old_volume: Vec::new(),
            away_until: 0,
        }
    }

    fn apply_until(&mut self, end: usize) {
        for entry in self.log.range(self.n_applied..end) {
            self.state.apply_mutations(entry.clone());
        }
        self.n_applied = end;
    }

    fn sync(&mut self) {
        self.synced = self.state.clone();
        self.log.drain(..std::mem::take(&mut self.n_applied));
    }

    async fn has(&self, digest: &Digest) -> bool {
        self.store.find(digest).await.unwrap().is_some()
    }

    /// Proposes its replica of a blob, as `Proposals` does. The proposal stays in flight.
    async fn propose(&mut self, content: &Bytes, generation: Gen) {
        let collection = view::last_collection(&self.state).unwrap();
        let digest = Digest::sha256(content);
        if self.copies.claim(&digest).await && self.in_flight.len() < IN_FLIGHT_MAX {
            self.in_flight.push(CommitBlob {
                digest,
                size: content.len() as u64,
                generation,
                repository: reference(0).repository,
                collection,
            });
        }
    }

    /// Notes the replicas that its state does not need.
    async fn compare(&self) {
        for copy in self.store.list(None, usize::MAX).await.unwrap() {
            if BlobStatus::of(&self.state, &copy.key.digest).unwrap() == BlobStatus::Unknown {
                self.copies.note(copy);
            }
        }
    }

    /// Marks the noted replicas, which a node does only after a linearizable read.
    fn mark(&mut self) {
        self.apply_until(self.log.len());
        self.copies.mark(view::collection(&self.state).unwrap().number);
    }

    /// Returns how many replicas were deleted.
    async fn delete_due(&self) -> u64 {
        let mut n_deleted = 0;
        for (key, _) in self.copies.due(view::collection(&self.state).unwrap().number, false) {
            let state = || BlobStatus::of(&self.state, &key.digest);
            n_deleted += u64::from(self.copies.delete(&key, state).await.unwrap());
        }
        n_deleted
    }

    /// Starts again with the same disk, which may lack the last entries.
    fn restart(&mut self) {
        (self.state, self.n_applied) = (self.synced.clone(), 0);
        self.copies = UnneededReplicas::new(Arc::new(self.store.clone()));
    }

    /// Restarts with the blobs of the old volume. The current volume becomes the old volume for next time.
    async fn swap_volume(&mut self) {
        let present = std::mem::take(&mut self.store);
        for (key, content) in std::mem::take(&mut self.old_volume) {
            put(&self.store, &key, &content).await;
        }
        for content in (0..BLOBS).map(blob) {
            let copy = present.find(&Digest::sha256(&content)).await.unwrap();
            self.old_volume.extend(copy.map(|copy| (copy.key, content)));
        }
        // The node joins as a new member, long after the deadline of these proposals.
        self.in_flight.clear();
        self.restart();
    }
}

impl Cluster {
    fn new(absence: u64) -> Self {
        let state = State::new();
        Self {
            random: fastrand::Rng::with_seed(SEED),
            nodes: [1, 2].map(|id| Node::new(id, &state.records)),
            state,
            n_replicas: 0,
            n_gc_runs: 0,
            absence,
            seen: Seen::default(),
        }
    }

    fn write(&mut self, command: Command) {
        let mutations = without_requests(self.state.apply(command));
        self.nodes
            .iter_mut()
            .for_each(|node| node.log.push_back(mutations.clone()));
    }

    async fn step(&mut self) {
        tokio::time::advance(STEP).await;
        let (image, content) = (self.random.usize(..IMAGES), blob(self.random.usize(..BLOBS)));
        let number = self.random.usize(..2);
        let node = &mut self.nodes[number];
        match self.random.usize(..1000) {
            0..50 => self.write(put_image(image, manifest(image))),
            50..150 => self.write(Command::CompleteManifest(CompleteManifest {
                digest: Digest::sha256(&manifest(image)),
                children: Vec::new(),
            })),
            150..230 => self.collect(image),
            230..450 if node.in_flight.is_empty() => {}
            230..450 => {
                let commit = node.in_flight.swap_remove(self.random.usize(..node.in_flight.len()));
                self.write(Command::CommitBlob(commit));
            }
            _ if node.away_until > self.n_gc_runs => {}
            450..650 => self.store_copy(number, &content).await,
            650..820 => node.apply_until(self.random.usize(node.n_applied..=node.log.len())),
            820..965 => {
                node.compare().await;
                if self.random.bool() {
                    node.mark();
                }
                self.seen.deletions += node.delete_due().await;
            }
            965..987 => node.sync(),
            987..997 => {
                node.restart();
                self.seen.crashes += 1;
            }
            _ => self.restore_old_volume(number).await,
        }
    }

    async fn store_copy(&mut self, node: usize, content: &Bytes) {
        self.n_replicas += 1;
        let node = &mut self.nodes[node];
        let generation = Gen {
            epoch: 1,
            node: node.id,
            boot_count: 1,
            counter: self.n_replicas,
        };
        let digest = Digest::sha256(content);
        if !node.has(&digest).await {
            put(&node.store, &BlobKey { digest, generation }, content).await;
        }
        node.propose(content, generation).await;
    }

    fn collect(&mut self, removed: usize) {
        self.write(Command::CollectGarbage(CollectGarbage {
            elapsed_s: 60,
            images: self.state.unused(removed).into_iter().collect(),
            delayed_through_s: None,
        }));
        self.n_gc_runs += 1;
        // A third of the time, one node is cut off. It keeps its marks and its state.
        if self.n_gc_runs % (3 * self.absence) == self.absence {
            self.nodes[self.random.usize(..2)].away_until = self.n_gc_runs + self.absence;
            self.seen.absences += 1;
        }
    }

    /// The last replicas of some blobs may disappear with the newer volume. That is a lost disk, not a deletion, so the
    /// blobs are recorded as lost immediately. Real nodes do that some time later, and only for desired images.
    async fn restore_old_volume(&mut self, node: usize) {
        self.nodes[node].swap_volume().await;
        self.seen.old_volumes += 1;
        for (key, _) in self.nodes[node].old_volume.clone() {
            let digest = key.digest;
            let record = view::blob(&self.state.records, &digest).unwrap();
            if let Some(generation) = record.and_then(|record| record.present())
                && !self.has(&digest).await
            {
                self.write(Command::MarkLost(MarkLost { digest, generation }));
            }
        }
    }

    async fn has(&self, digest: &Digest) -> bool {
        self.nodes[0].has(digest).await || self.nodes[1].has(digest).await
    }

    async fn check(&mut self, manifests: &[Digest]) {
        for digest in manifests {
            let record = view::manifest(&self.state.records, digest).unwrap();
            let Some(record) = record.filter(|record| record.is_complete()) else {
                continue;
            };
            self.seen.complete += 1;
            for needed in record.required_blobs(digest) {
                assert!(
                    self.has(needed).await,
                    "collection {}: no node has a blob of a complete image",
                    self.n_gc_runs
                );
            }
        }
    }
}

async fn simulate(n_gc_runs: u64, absence: u64) {
    let mut cluster = Cluster::new(absence);
    let manifests: Vec<Digest> = (0..IMAGES).map(|number| Digest::sha256(&manifest(number))).collect();
    while cluster.n_gc_runs < n_gc_runs {
        cluster.step().await;
        cluster.check(&manifests).await;
    }
    let seen = cluster.seen;
    println!("seed {SEED}, {n_gc_runs} collections: {seen:?}");
    assert!(seen.complete > n_gc_runs && seen.deletions > n_gc_runs / 20, "{seen:?}");
    assert!(seen.crashes.min(seen.absences).min(seen.old_volumes) >= 3, "{seen:?}");
}

#[tokio::test(start_paused = true)]
async fn complete_image_never_loses_its_last_copy() {
    simulate(3000, 100).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "long: 150 s"]
async fn complete_image_never_loses_its_last_copy_in_100_000_collections() {
    simulate(100_000, WEEK).await;
}
