//! A simulated cache node: it has all images, has granted all namespaces access to theirs, and records when the
//! controller reports which nodes may have private images.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::Stream;
use proto::v1::control_server::Control;
use proto::v1::{
    Admission, AdmitReply, AdmitRequest, ChangeDesiredReply, ChangeDesiredRequest, GrantInfo, GrantOutcome, GrantReply,
    GrantRequest, ImageChanges, ImagePhase, ImageState, ListGrantsReply, ListGrantsRequest, ListNodesReply,
    ListNodesRequest, PlaceReply, PlaceRequest, RefreshReply, RefreshRequest, RevokeReply, RevokeRequest,
    SetBootstrapImagesReply, SetBootstrapImagesRequest, SetSizeReply, SetSizeRequest, WatchImagesRequest,
};
use tokio::sync::broadcast;
use tokio::time::Instant;
use tonic::{Request, Response, Status};

/// Maximum number of changes that the watcher has not read yet.
const CHANGES_MAX: usize = 10_000;
const GRANTS_PER_PAGE: usize = 1000;

/// A simulated cache node. Clones share its state.
#[derive(Clone)]
pub(crate) struct FakeCacheNode {
    state: Arc<Mutex<State>>,
    changes: broadcast::Sender<ImageState>,
}

struct State {
    images: BTreeMap<String, ImageState>,
    /// Repository and namespace of each grant.
    grants: Vec<(String, String)>,
    /// The private repositories that each node may use.
    places: BTreeMap<String, Vec<String>>,
    /// Whether the controller has reported the access of all nodes.
    knows_all_places: bool,
    /// Nodes that run pods of a repository for which the controller has not reported their access yet, and since when.
    awaited: BTreeMap<(String, String), Instant>,
    /// Delays of the reports since the last [`FakeCacheNode::take_waits`].
    waits: Vec<Duration>,
}

impl FakeCacheNode {
    /// Creates a cache node with these grants: pairs of a repository and a namespace.
    pub(crate) fn new(mut grants: Vec<(String, String)>) -> Self {
        grants.sort_unstable();
        grants.dedup();
        let state = State {
            images: BTreeMap::new(),
            grants,
            places: BTreeMap::new(),
            knows_all_places: false,
            awaited: BTreeMap::new(),
            waits: Vec::new(),
        };
        Self {
            state: Arc::new(Mutex::new(state)),
            changes: broadcast::channel(CHANGES_MAX).0,
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn n_images(&self) -> usize {
        self.state().images.len()
    }

    pub(crate) fn knows_all_places(&self) -> bool {
        self.state().knows_all_places
    }

    /// Records that a pod with images of a private repository was scheduled on a node, whose kubelet now pulls them.
    pub(crate) fn scheduled(&self, node: String, repository: String) {
        let mut state = self.state();
        let placed = state.places.get(&node);
        if placed.is_none_or(|placed| !placed.contains(&repository)) {
            state.awaited.entry((node, repository)).or_insert_with(Instant::now);
        }
    }

    /// Records a pull of an image, which updates the time of its last check with the source.
    pub(crate) fn pulled(&self, reference: &str) {
        let mut state = self.state();
        if let Some(image) = state.images.get_mut(reference) {
            image.checked_at_ms = now_ms();
            image.seen_at_source_ms = image.checked_at_ms;
            // Fails while there is no watcher, which is until the controller is the leader.
            let _ = self.changes.send(image.clone());
        }
    }

    /// Returns how long nodes waited until their access was reported since the last call, and how many still wait.
    pub(crate) fn take_waits(&self) -> (Vec<Duration>, usize) {
        let mut state = self.state();
        (std::mem::take(&mut state.waits), state.awaited.len())
    }
}

fn now_ms() -> u64 {
    jiff::Timestamp::now().as_millisecond().unsigned_abs()
}

type Answer<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl Control for FakeCacheNode {
    type WatchImagesStream = Pin<Box<dyn Stream<Item = Result<ImageChanges, Status>> + Send>>;

    async fn change_desired(&self, request: Request<ChangeDesiredRequest>) -> Answer<ChangeDesiredReply> {
        let request = request.into_inner();
        let mut state = self.state();
        for image in request.put {
            let image_state = ImageState {
                reference: image.reference.clone(),
                digest: format!("sha256:{:064x}", 7),
                source_digest: format!("sha256:{:064x}", 7),
                copies: 3,
                copies_wanted: 3,
                checked_at_ms: now_ms(),
                completed_at_ms: now_ms(),
                phase: ImagePhase::Ready.into(),
                ..ImageState::default()
            };
            state.images.insert(image.reference, image_state.clone());
            let _ = self.changes.send(image_state);
        }
        for reference in &request.drop {
            state.images.remove(reference);
        }
        Ok(Response::new(ChangeDesiredReply {}))
    }

    async fn watch_images(&self, _: Request<WatchImagesRequest>) -> Answer<Self::WatchImagesStream> {
        let state = self.state();
        let changes = self.changes.subscribe();
        let first = ImageChanges {
            from_beginning: true,
            changed: state.images.values().cloned().collect(),
            synced: true,
            ..ImageChanges::default()
        };
        drop(state);
        let following = futures::stream::unfold(changes, async |mut changes| {
            let changed = changes
                .recv()
                .await
                .map_err(|error| Status::data_loss(error.to_string()));
            let message = changed.map(|state| ImageChanges {
                changed: vec![state],
                synced: true,
                ..ImageChanges::default()
            });
            Some((message, changes))
        });
        let first = futures::stream::once(async { Ok(first) });
        Ok(Response::new(Box::pin(futures::StreamExt::chain(first, following))))
    }

    async fn place(&self, request: Request<PlaceRequest>) -> Answer<PlaceReply> {
        let request = request.into_inner();
        let mut state = self.state();
        if request.replace {
            state.places.clear();
            state.knows_all_places = true;
        }
        for placement in request.placements {
            for repository in &placement.repositories {
                if let Some(since) = state.awaited.remove(&(placement.node.clone(), repository.clone())) {
                    state.waits.push(since.elapsed());
                }
            }
            let placed = state.places.entry(placement.node).or_default();
            if !request.add {
                placed.clear();
            }
            placed.extend(placement.repositories);
        }
        Ok(Response::new(PlaceReply::default()))
    }

    async fn list_grants(&self, request: Request<ListGrantsRequest>) -> Answer<ListGrantsReply> {
        let request = request.into_inner();
        let after = (request.after_repository, request.after_namespace);
        let state = self.state();
        let mut following = state.grants.iter().filter(|grant| **grant > after);
        let page = following.by_ref().take(GRANTS_PER_PAGE);
        let grants = page.map(|(repository, namespace)| GrantInfo {
            repository: repository.clone(),
            namespace: namespace.clone(),
            verified_at_ms: now_ms(),
            ..GrantInfo::default()
        });
        Ok(Response::new(ListGrantsReply {
            grants: grants.collect(),
            more: following.next().is_some(),
            ..ListGrantsReply::default()
        }))
    }

    async fn grant(&self, _: Request<GrantRequest>) -> Answer<GrantReply> {
        Ok(Response::new(GrantReply {
            outcome: GrantOutcome::Granted.into(),
            ..GrantReply::default()
        }))
    }

    async fn admit(&self, request: Request<AdmitRequest>) -> Answer<AdmitReply> {
        let references = request.into_inner().references;
        Ok(Response::new(AdmitReply {
            admissions: vec![Admission::Admitted.into(); references.len()],
            reasons: vec![String::new(); references.len()],
        }))
    }

    async fn revoke(&self, _: Request<RevokeRequest>) -> Answer<RevokeReply> {
        Ok(Response::new(RevokeReply {}))
    }

    async fn refresh(&self, _: Request<RefreshRequest>) -> Answer<RefreshReply> {
        Ok(Response::new(RefreshReply {}))
    }

    async fn list_nodes(&self, _: Request<ListNodesRequest>) -> Answer<ListNodesReply> {
        Err(Status::unimplemented("as before this call existed"))
    }

    async fn set_bootstrap_images(&self, _: Request<SetBootstrapImagesRequest>) -> Answer<SetBootstrapImagesReply> {
        Err(Status::unimplemented("as before this call existed"))
    }

    async fn set_size(&self, _: Request<SetSizeRequest>) -> Answer<SetSizeReply> {
        Err(Status::unimplemented("as before this call existed"))
    }
}
