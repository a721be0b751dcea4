//! The responses of the fake cache node.

use futures::stream::{self, BoxStream, StreamExt};
use proto::extended::extended_server::Extended;
use proto::extended::{Document, ListProxiesRequest};
use proto::progress::Progress;
use proto::v1::control_server::Control;
use proto::v1::{
    Admission, AdmitReply, AdmitRequest, ChangeDesiredReply, ChangeDesiredRequest, GetTagRulesRequest, GrantOutcome,
    GrantReply, GrantRequest, ImageChanges, ListGrantsReply, ListGrantsRequest, ListNodesReply, ListNodesRequest,
    OfferImagesReply, OfferImagesRequest, PlaceReply, PlaceRequest, RefreshReply, RefreshRequest, RepositoryRules,
    RevokeReply, RevokeRequest, SetBootstrapImagesReply, SetBootstrapImagesRequest, SetSizeReply, SetSizeRequest,
    SetTagRulesReply, SetTagRulesRequest, SetZonesReply, SetZonesRequest, WatchImagesRequest,
};
use tokio::sync::broadcast;
use tokio::time::sleep;
use tokio_stream::wrappers::BroadcastStream;
use tonic::{Request, Response, Status};

use super::{Behaviour, CHANGES_MAX, FakeCacheNode, WHY_NOT_READY};

const GRANTS_PER_PAGE: usize = 1000;

type Reply<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl Extended for FakeCacheNode {
    async fn list_proxies(&self, request: Request<ListProxiesRequest>) -> Reply<Document> {
        let (nodes, state) = (request.into_inner().nodes.into_iter(), self.state());
        let states = nodes.filter_map(|node| Some((node.clone(), state.state_of_proxies.as_ref()?(&node)?)));
        let (mut progress, mut document) = (Progress::default(), Document::default());
        progress.proxies = states.collect();
        document.json = serde_json::to_string(&progress).unwrap();
        Ok(Response::new(document))
    }
}

#[tonic::async_trait]
impl Control for FakeCacheNode {
    type WatchImagesStream = BoxStream<'static, Result<ImageChanges, Status>>;

    async fn change_desired(&self, request: Request<ChangeDesiredRequest>) -> Reply<ChangeDesiredReply> {
        let (request, mut state) = (request.into_inner(), self.state());
        if request.replace {
            state.received.desired.clear();
        }
        for reference in &request.drop {
            state.received.desired.remove(reference);
            if state.state_of_desired.is_some() {
                state.images.remove(reference);
            }
        }
        for image in request.put {
            if let Some(state_of) = state.state_of_desired {
                state.set_image(state_of(&image.reference));
            }
            state.received.desired.insert(image.reference, image.retain);
        }
        if !request.platforms.is_empty() {
            state.received.platforms = request.platforms;
        }
        Ok(Response::new(ChangeDesiredReply {}))
    }

    async fn watch_images(&self, _: Request<WatchImagesRequest>) -> Reply<Self::WatchImagesStream> {
        let message = |from_beginning, changed| ImageChanges {
            from_beginning,
            changed,
            synced: true,
            ..ImageChanges::default()
        };
        let mut state = self.state();
        let all = message(true, state.images.values().cloned().collect());
        let changes = state.changes.get_or_insert_with(|| broadcast::Sender::new(CHANGES_MAX));
        let later = BroadcastStream::new(changes.subscribe()).map(move |image| match image {
            Ok(image) => Ok(message(false, vec![image])),
            Err(lagged) => Err(Status::data_loss(lagged.to_string())),
        });
        Ok(Response::new(stream::iter([Ok(all)]).chain(later).boxed()))
    }

    async fn refresh(&self, request: Request<RefreshRequest>) -> Reply<RefreshReply> {
        self.state().received.refreshed.push(request.into_inner().references);
        sleep(self.delay).await;
        Ok(Response::new(RefreshReply {}))
    }

    async fn admit(&self, request: Request<AdmitRequest>) -> Reply<AdmitReply> {
        let (request, behaviour) = (request.into_inner(), self.behaviour());
        let references = &request.references;
        if references.is_empty() {
            self.state().received.n_probes += 1;
        } else {
            self.state().received.admit_requests.push(request.clone());
        }
        let for_all = |admission: Admission| vec![admission.into(); references.len()];
        let unless_private = |reference: &String| {
            if reference.contains("private") {
                i32::from(Admission::NoGrant)
            } else {
                i32::from(Admission::Admitted)
            }
        };
        let mut reasons = Vec::new();
        let admissions = match behaviour {
            Behaviour::AdmitsAll => for_all(Admission::Admitted),
            Behaviour::Answers => references.iter().map(unless_private).collect(),
            Behaviour::NotReady if references.is_empty() => return Err(Status::unavailable(WHY_NOT_READY)),
            Behaviour::NotReady => {
                reasons = vec![WHY_NOT_READY.to_owned(); references.len()];
                for_all(Admission::NotReady)
            }
            Behaviour::SourceUnreachable => for_all(Admission::SourceUnreachable),
            Behaviour::Miscounts => vec![Admission::Admitted.into()],
            Behaviour::Refuses => return Err(Status::unavailable("told to refuse")),
            Behaviour::Hangs => std::future::pending().await,
        };
        Ok(Response::new(AdmitReply {
            admissions,
            reasons,
            ..AdmitReply::default()
        }))
    }

    /// Grants with the first credential, unless the tag ends in `typo`.
    async fn grant(&self, request: Request<GrantRequest>) -> Reply<GrantReply> {
        let (request, mut state) = (request.into_inner(), self.state());
        state.received.grants.push(request.clone());
        let mut reply = GrantReply::default();
        let (repository, tag) = request.reference.rsplit_once(':').unwrap();
        if tag.ends_with("typo") {
            reply.set_outcome(GrantOutcome::Refused);
            reply.error = "the source has no such image".to_owned();
        } else {
            reply.set_outcome(GrantOutcome::Granted);
            reply.origin.clone_from(&request.credentials[0].origin);
            state.add_grant(repository.to_owned(), request.namespace, reply.origin.clone());
        }
        Ok(Response::new(reply))
    }

    async fn revoke(&self, _: Request<RevokeRequest>) -> Reply<RevokeReply> {
        Ok(Response::new(RevokeReply {}))
    }

    async fn list_grants(&self, request: Request<ListGrantsRequest>) -> Reply<ListGrantsReply> {
        let (request, state) = (request.into_inner(), self.state());
        let after = (request.after_repository, request.after_namespace);
        let mut following = state.received.grants_in_cache.iter().filter(|(key, _)| **key > after);
        let page = following.by_ref().take(GRANTS_PER_PAGE);
        Ok(Response::new(ListGrantsReply {
            grants: page.map(|(_, grant)| grant.clone()).collect(),
            more: following.next().is_some(),
            unconfirmed: false,
        }))
    }

    async fn place(&self, request: Request<PlaceRequest>) -> Reply<PlaceReply> {
        let request = request.into_inner();
        assert!(request.without_majority);
        if self.state().lacks_quorum {
            sleep(self.delay).await;
            self.state().received.n_in_memory += 1;
            return Ok(Response::new(PlaceReply { in_memory: true }));
        }
        let mut state = self.state();
        if request.replace {
            state.received.n_complete_node_access += 1;
            state.received.node_access.clear();
        }
        for placement in request.placements {
            if let Some(observe) = &state.on_placement {
                observe(&placement);
            }
            let repositories = state.received.node_access.entry(placement.node).or_default();
            if !request.add {
                repositories.clear();
            }
            repositories.extend(placement.repositories);
        }
        Ok(Response::new(PlaceReply::default()))
    }

    async fn list_nodes(&self, _: Request<ListNodesRequest>) -> Reply<ListNodesReply> {
        self.state().list.clone().map(Response::new).ok_or_else(unsupported)
    }

    async fn set_bootstrap_images(
        &self,
        request: Request<SetBootstrapImagesRequest>,
    ) -> Reply<SetBootstrapImagesReply> {
        self.state().received.bootstrap_images = request.into_inner().references;
        Ok(Response::new(SetBootstrapImagesReply {}))
    }

    async fn set_zones(&self, _: Request<SetZonesRequest>) -> Reply<SetZonesReply> {
        Ok(Response::new(SetZonesReply {}))
    }

    async fn set_tag_rules(&self, _: Request<SetTagRulesRequest>) -> Reply<SetTagRulesReply> {
        Ok(Response::new(SetTagRulesReply {}))
    }

    async fn get_tag_rules(&self, _: Request<GetTagRulesRequest>) -> Reply<RepositoryRules> {
        Err(unsupported())
    }

    /// The registries have all images. A node that needs room takes the first image that has not expired.
    async fn offer_images(&self, request: Request<OfferImagesRequest>) -> Reply<OfferImagesReply> {
        let (expired, unused): (Vec<_>, Vec<_>) =
            request.into_inner().images.into_iter().partition(|image| image.expired);
        let n_evicted = usize::from(self.state().needs_room == Some(true));
        Ok(Response::new(OfferImagesReply {
            expire: expired.into_iter().map(|image| image.reference).collect(),
            evict: unused
                .into_iter()
                .take(n_evicted)
                .map(|image| image.reference)
                .collect(),
        }))
    }

    async fn set_size(&self, request: Request<SetSizeRequest>) -> Reply<SetSizeReply> {
        sleep(self.delay).await;
        let mut state = self.state();
        if state.rejects_sizes {
            return Err(unsupported());
        }
        state.received.sizes.push(request.into_inner());
        Ok(Response::new(SetSizeReply {
            needs_room: state.needs_room,
            blob_bytes: 0,
        }))
    }
}

fn unsupported() -> Status {
    Status::unimplemented("the node runs a release without this call")
}
