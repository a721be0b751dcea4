//! A simulated cache node: it has all images, has granted all namespaces access to their images, and measures how long
//! Kubernetes nodes wait for access to private images.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use proto::v1::{ImagePhase, ImageState};
use testkit::fake_cache_node::{Behaviour, FakeCacheNode};
use tokio::time::Instant;

/// A simulated cache node. Clones share its state.
#[derive(Clone)]
pub(crate) struct CacheNode {
    pub(crate) fake: FakeCacheNode,
    waits: Arc<Mutex<Waits>>,
}

#[derive(Default)]
struct Waits {
    /// Since when each node waits for access to a repository.
    running: BTreeMap<(String, String), Instant>,
    /// The waits that ended since the last [`CacheNode::take_waits`].
    ended: Vec<Duration>,
}

impl CacheNode {
    /// Starts a cache node with these grants: pairs of a repository and a namespace.
    pub(crate) async fn start(grants: Vec<(String, String)>) -> Self {
        let fake = FakeCacheNode::start(Behaviour::AdmitsAll).await;
        fake.set_state_of_desired(ready);
        for (repository, namespace) in grants {
            fake.add_grant(repository, namespace);
        }
        let waits = Arc::default();
        let observed = Arc::clone(&waits);
        fake.on_placement(move |placement| {
            let mut waits = lock(&observed);
            for repository in &placement.repositories {
                let since = waits.running.remove(&(placement.node.clone(), repository.clone()));
                waits.ended.extend(since.map(|since| since.elapsed()));
            }
        });
        Self { fake, waits }
    }

    pub(crate) fn n_images(&self) -> usize {
        self.fake.received(|received| received.desired.len())
    }

    /// Returns whether the controller has reported the access of all nodes.
    pub(crate) fn knows_all_node_access(&self) -> bool {
        self.fake.received(|received| received.n_complete_node_access > 0)
    }

    /// Records that a pod with images of a private repository was scheduled on a node, whose kubelet now pulls them.
    pub(crate) fn scheduled(&self, node: String, repository: String) {
        self.fake.received(|received| {
            let access = received.node_access.get(&node);
            if access.is_none_or(|access| !access.contains(&repository)) {
                let mut waits = lock(&self.waits);
                waits.running.entry((node, repository)).or_insert_with(Instant::now);
            }
        });
    }

    /// Records a pull of an image, which updates the time of its last check with the source.
    pub(crate) fn pulled(&self, reference: &str) {
        if let Some(mut image) = self.fake.image(reference) {
            image.checked_at_ms = now_ms();
            image.seen_at_source_ms = image.checked_at_ms;
            self.fake.set_state(image);
        }
    }

    /// Returns how long nodes waited until their access was reported since the last call, and how long others have waited so far.
    pub(crate) fn take_waits(&self) -> Vec<Duration> {
        let mut waits = lock(&self.waits);
        let mut all = std::mem::take(&mut waits.ended);
        all.extend(waits.running.values().map(|since| since.elapsed()));
        all
    }
}

fn lock(waits: &Mutex<Waits>) -> MutexGuard<'_, Waits> {
    waits.lock().unwrap_or_else(PoisonError::into_inner)
}

fn ready(reference: &str) -> ImageState {
    ImageState {
        reference: reference.to_owned(),
        digest: format!("sha256:{:064x}", 7),
        source_digest: format!("sha256:{:064x}", 7),
        copies: 3,
        copies_wanted: 3,
        checked_at_ms: now_ms(),
        completed_at_ms: now_ms(),
        phase: ImagePhase::Ready.into(),
        ..ImageState::default()
    }
}

fn now_ms() -> u64 {
    jiff::Timestamp::now().as_millisecond().unsigned_abs()
}
