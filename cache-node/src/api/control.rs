//! The gRPC service for the controller and the webhook. The role in the client's certificate decides which calls it may
//! make.

mod access;
mod desired;
mod offers;
mod size;
mod tag_rules;
pub(crate) mod wire;
mod zones;

use std::sync::{Arc, OnceLock};

use daemon::runtime::one_line;
use futures::StreamExt;
use proto::access::Role;
use proto::v1 as pb;
use raft::MetaHandle;
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};

use super::Caller;
use super::reports::Reports;
use crate::access::admission::Admissions;
use crate::access::controller_heartbeat::ControllerHeartbeat;
use crate::access::grant_list::GrantList;
use crate::access::granting::{Granting, OfferedCredential};
use crate::access::provisional_node_access::ProvisionalNodeAccess;
use crate::access::role::role_of;
use crate::images::desired::status_log::{ImageStatusLog, WatchCursor};
use crate::images::gc::requests::GcRequests;
use crate::membership::restart_order::RestartOrder;
use crate::peers::{Peers, node_list};
use crate::pull::source_checks::SourceChecks;
use crate::pull::tags::Tags;
use crate::replicas::extra::ExtraReplicas;
use crate::zones::NodeZones;
use desired::Changes;
use wire::{REFERENCES_MAX, grant_status, parse_reference, parse_references, parse_repository};

/// Maximum number of watchers: the controller has two replicas, and people may watch, too.
const WATCHERS_MAX: usize = 32;

/// The parts of the node that the service uses.
pub(crate) struct ControlParts {
    pub(crate) metadata: MetaHandle,
    pub(crate) peers: Peers,
    pub(crate) status_log: Arc<ImageStatusLog>,
    pub(crate) tags: Arc<Tags>,
    pub(crate) source_checks: SourceChecks,
    pub(crate) admissions: Admissions,
    pub(crate) granting: Granting,
    pub(crate) grants: GrantList,
    pub(crate) controller_heartbeat: Arc<ControllerHeartbeat>,
    pub(crate) provisional_access: Arc<ProvisionalNodeAccess>,
    pub(crate) reports: Arc<Reports>,
    pub(crate) restart_order: Arc<RestartOrder>,
    pub(crate) gc_requests: GcRequests,
    pub(crate) extra_copies: Arc<ExtraReplicas>,
    pub(crate) zones: Arc<NodeZones>,
}

/// Serves the controller and the webhook.
pub(crate) struct ControlApi {
    parts: Arc<OnceLock<Arc<ControlParts>>>,
    /// Receives the number of cache nodes from the controller, until this node has joined the cluster.
    n_nodes: watch::Sender<Option<u32>>,
    /// Without TLS there are no roles, and every client may make every call.
    has_tls: bool,
    watchers: Arc<Semaphore>,
    /// Ends the watches at shutdown. The server would otherwise wait for them for ever.
    stop: CancellationToken,
}

impl ControlApi {
    /// Creates the service. It returns `UNAVAILABLE` until `parts` are set.
    pub(crate) fn new(
        parts: Arc<OnceLock<Arc<ControlParts>>>,
        n_nodes: watch::Sender<Option<u32>>,
        has_tls: bool,
        stop: CancellationToken,
    ) -> Self {
        Self {
            stop,
            parts,
            n_nodes,
            has_tls,
            watchers: Arc::new(Semaphore::new(WATCHERS_MAX)),
        }
    }

    fn parts<T>(&self, request: &Request<T>, allowed: &[Role]) -> Result<Arc<ControlParts>, Status> {
        if self.has_tls {
            check_role(request, allowed)?;
        }
        let parts = self.parts.get().cloned();
        parts.ok_or_else(|| Status::unavailable("not a member of a cluster yet"))
    }
}

/// Refuses a client whose certificate has none of the `allowed` roles.
pub(super) fn check_role<T>(request: &Request<T>, allowed: &[Role]) -> Result<(), Status> {
    let caller: Option<&Caller> = request.extensions().get();
    let certificate = caller.and_then(|caller| caller.certificate.as_ref());
    match certificate.and_then(|certificate| role_of(certificate)) {
        Some(role) if allowed.contains(&role) => Ok(()),
        _ => Err(Status::permission_denied(
            "the role in the client certificate may not call this",
        )),
    }
}

#[tonic::async_trait]
impl pb::control_server::Control for ControlApi {
    async fn change_desired(
        &self,
        request: Request<pb::ChangeDesiredRequest>,
    ) -> Result<Response<pb::ChangeDesiredReply>, Status> {
        let parts = self.parts(&request, &[Role::Controller])?;
        desired::change_all(&parts.metadata, request.into_inner()).await?;
        Ok(Response::new(pb::ChangeDesiredReply {}))
    }

    type WatchImagesStream = Changes;

    async fn watch_images(
        &self,
        request: Request<pb::WatchImagesRequest>,
    ) -> Result<Response<Self::WatchImagesStream>, Status> {
        let parts = self.parts(&request, &[Role::Controller])?;
        let permit = Arc::clone(&self.watchers).try_acquire_owned();
        let permit = permit.map_err(|_| Status::resource_exhausted("too many watchers"))?;
        let cursor = WatchCursor::from(&request.into_inner().resume);
        let changes = desired::changes(Arc::clone(&parts.status_log), cursor, permit);
        let stopped = self.stop.clone().cancelled_owned();
        Ok(Response::new(changes.take_until(stopped).boxed()))
    }

    async fn refresh(&self, request: Request<pb::RefreshRequest>) -> Result<Response<pb::RefreshReply>, Status> {
        let parts = self.parts(&request, &[Role::Controller])?;
        desired::refresh(&parts, request.get_ref()).await?;
        Ok(Response::new(pb::RefreshReply {}))
    }

    async fn admit(&self, request: Request<pb::AdmitRequest>) -> Result<Response<pb::AdmitReply>, Status> {
        let count = request.get_ref().references.len();
        let parts = match self.parts(&request, &[Role::Controller, Role::Webhook]) {
            Ok(parts) => parts,
            // A request without images has no place for `NotReady` in its reply, so it gets the error status.
            Err(status) if status.code() == tonic::Code::Unavailable && count > 0 => {
                let admissions = vec![pb::Admission::NotReady.into(); count.min(REFERENCES_MAX)];
                return Ok(Response::new(pb::AdmitReply {
                    admissions,
                    ..pb::AdmitReply::default()
                }));
            }
            Err(status) => return Err(status),
        };
        let for_webhook = check_role(&request, &[Role::Webhook]).is_ok();
        let request = request.into_inner();
        let references = parse_references(&request.references)?;
        let admissions = parts
            .admissions
            .admit(&request.namespace, &references, for_webhook)
            .await;
        let admissions = admissions.map_err(|error| Status::internal(one_line(&error)))?;
        let reason = |(image, admission): (&oci::ImageReference, _)| {
            parts
                .admissions
                .reason(&request.namespace, &image.repository, admission)
        };
        let reasons = references.iter().zip(admissions.iter().copied()).map(reason).collect();
        let mut reply = access::admit_reply(&admissions, reasons);
        tag_rules::add_frozen(&parts.metadata.local(), (&request.references, &references), &mut reply)?;
        Ok(Response::new(reply))
    }

    async fn grant(&self, request: Request<pb::GrantRequest>) -> Result<Response<pb::GrantReply>, Status> {
        let parts = self.parts(&request, &[Role::Controller])?;
        let request = request.into_inner();
        let image = parse_reference(&request.reference)?;
        let credentials = request.credentials.into_iter().map(access::offered_credential);
        let credentials: Vec<OfferedCredential> = credentials.collect();
        let outcome = parts.granting.grant(&request.namespace, &image, &credentials).await;
        Ok(Response::new(access::grant_reply(outcome.map_err(grant_status)?)))
    }

    async fn revoke(&self, request: Request<pb::RevokeRequest>) -> Result<Response<pb::RevokeReply>, Status> {
        let parts = self.parts(&request, &[Role::Controller])?;
        let request = request.into_inner();
        let repository = match request.repository.as_str() {
            "" => None,
            text => Some(parse_repository(text)?),
        };
        let revoked = parts.granting.revoke(&request.namespace, repository.as_ref()).await;
        revoked.map_err(grant_status)?;
        Ok(Response::new(pb::RevokeReply {}))
    }

    async fn list_grants(
        &self,
        request: Request<pb::ListGrantsRequest>,
    ) -> Result<Response<pb::ListGrantsReply>, Status> {
        let parts = self.parts(&request, &[Role::Controller])?;
        let request = request.into_inner();
        let after = match request.after_repository.as_str() {
            "" => None,
            text => Some((parse_repository(text)?, request.after_namespace)),
        };
        let after = after
            .as_ref()
            .map(|(repository, namespace)| (repository, namespace.as_str()));
        let page = parts
            .grants
            .page(after, request.without_majority)
            .await
            .map_err(grant_status)?;
        Ok(Response::new(access::list_grants_reply(page)))
    }

    async fn place(&self, request: Request<pb::PlaceRequest>) -> Result<Response<pb::PlaceReply>, Status> {
        let parts = self.parts(&request, &[Role::Controller])?;
        let reply = access::place(&parts.metadata, &parts.provisional_access, request.into_inner()).await?;
        parts.controller_heartbeat.receive();
        Ok(Response::new(reply))
    }

    async fn list_nodes(&self, request: Request<pb::ListNodesRequest>) -> Result<Response<pb::ListNodesReply>, Status> {
        let parts = self.parts(&request, &[Role::Controller, Role::Webhook])?;
        let list = node_list(&parts.metadata).map_err(|error| Status::internal(one_line(&error)))?;
        let raft = parts.metadata.status().borrow().clone();
        let warning = parts.gc_requests.irreplaceable().and_then(|images| images.warning());
        Ok(Response::new(pb::ListNodesReply {
            has_quorum: Some(raft.has_quorum),
            failure_tolerance: Some(parts.reports.failure_tolerance(&raft)),
            missing_copies: parts.reports.missing_copies(),
            bad_copies: parts.reports.bad_copies(),
            shortage: parts.reports.shortage().map(Into::into),
            scrub: parts.reports.scrub_progress(),
            kept_removed_images: parts.gc_requests.n_kept_longer(),
            object_store_problem: parts.reports.store_problem().unwrap_or_default(),
            images_with_bad_objects: parts.reports.images_with_bad_objects(),
            only_copies_warning: warning.unwrap_or_default().to_owned(),
            evicted_only_copies: parts.gc_requests.evicted_only_copies(),
            ..list.into()
        }))
    }

    async fn set_bootstrap_images(
        &self,
        request: Request<pb::SetBootstrapImagesRequest>,
    ) -> Result<Response<pb::SetBootstrapImagesReply>, Status> {
        let parts = self.parts(&request, &[Role::Controller])?;
        desired::set_bootstrap_images(&parts.metadata, &request.into_inner().references).await?;
        Ok(Response::new(pb::SetBootstrapImagesReply {}))
    }

    async fn set_zones(&self, request: Request<pb::SetZonesRequest>) -> Result<Response<pb::SetZonesReply>, Status> {
        let parts = self.parts(&request, &[Role::Controller])?;
        let request = request.into_inner();
        parts.zones.replace(request.nodes.into_iter().collect());
        zones::record(&parts.metadata, request.cache_nodes.into_iter().collect()).await?;
        Ok(Response::new(pb::SetZonesReply {}))
    }

    async fn set_tag_rules(
        &self,
        request: Request<pb::SetTagRulesRequest>,
    ) -> Result<Response<pb::SetTagRulesReply>, Status> {
        let parts = self.parts(&request, &[Role::Controller])?;
        tag_rules::set(&parts.metadata, request.into_inner()).await?;
        Ok(Response::new(pb::SetTagRulesReply {}))
    }

    async fn get_tag_rules(
        &self,
        request: Request<pb::GetTagRulesRequest>,
    ) -> Result<Response<pb::RepositoryRules>, Status> {
        let parts = self.parts(&request, &[Role::Controller])?;
        let rules = tag_rules::get(&parts.metadata, request.into_inner().repository).await?;
        Ok(Response::new(rules))
    }

    async fn offer_images(
        &self,
        request: Request<pb::OfferImagesRequest>,
    ) -> Result<Response<pb::OfferImagesReply>, Status> {
        let parts = self.parts(&request, &[Role::Controller])?;
        Ok(Response::new(offers::exchange(&parts, request.into_inner())?))
    }

    async fn set_size(&self, request: Request<pb::SetSizeRequest>) -> Result<Response<pb::SetSizeReply>, Status> {
        let parts = match self.parts(&request, &[Role::Controller]) {
            Err(status) if status.code() == tonic::Code::Unavailable => {
                let n_nodes = Some(request.get_ref().replicas).filter(|replicas| *replicas > 0);
                self.n_nodes.send_replace(n_nodes);
                // Fail anyway, so that the controller retries: the cluster itself must record the number, too.
                return Err(status);
            }
            parts => parts?,
        };
        let mut request = request.into_inner();
        // Lost volumes are reported even if the number of nodes cannot be recorded, for example without a quorum.
        if let Some(lost) = request.lost_volumes.take() {
            parts.reports.receive_lost_volumes(lost.volumes);
        }
        size::set(&parts.metadata, &parts.peers, &request).await?;
        Ok(Response::new(pb::SetSizeReply {
            needs_room: Some(parts.extra_copies.needs_removals()),
            blob_bytes: parts.extra_copies.blob_bytes(),
        }))
    }
}

#[cfg(test)]
mod tests {
    use pb::control_server::Control as _;

    use super::*;

    #[tokio::test]
    async fn node_without_a_cluster_learns_how_many_nodes_there_should_be() {
        let n_nodes = watch::Sender::default();
        let api = ControlApi::new(Arc::default(), n_nodes.clone(), false, CancellationToken::new());
        for (replicas, expected) in [(3, Some(3)), (0, None)] {
            let request = pb::SetSizeRequest {
                replicas,
                ..pb::SetSizeRequest::default()
            };
            // The controller repeats it for the cluster.
            let status = api.set_size(Request::new(request)).await.unwrap_err();
            assert_eq!(status.code(), tonic::Code::Unavailable);
            assert_eq!(*n_nodes.borrow(), expected);
        }
    }

    #[tokio::test]
    async fn admit_is_not_ready_until_the_node_joins_a_cluster() {
        let api = ControlApi::new(
            Arc::default(),
            watch::Sender::default(),
            false,
            CancellationToken::new(),
        );
        let admit = async |references: &[&str]| {
            let request = pb::AdmitRequest {
                references: references.iter().map(|&text| text.to_owned()).collect(),
                ..pb::AdmitRequest::default()
            };
            api.admit(Request::new(request)).await.map(Response::into_inner)
        };
        let admissions = admit(&["nginx", "redis"]).await.unwrap().admissions;
        assert_eq!(admissions, [pb::Admission::NotReady as i32; 2]);
        assert_eq!(admit(&[]).await.unwrap_err().code(), tonic::Code::Unavailable);
    }
}
