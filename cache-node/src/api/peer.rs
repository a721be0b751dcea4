//! The gRPC service for other cache nodes: blobs, the controller's heartbeat, finalizing an upgrade, and restarts.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use daemon::runtime::one_line;
use meta::FeatureLevel;
use oci::{Digest, Repository};
use proto::v1::peer_server::Peer;
use proto::v1::{
    ChangeImagesReply, ChangeImagesRequest, ChangeObjectStoreReply, ChangeObjectStoreRequest, ChargeDownloadReply,
    ChargeDownloadRequest, CheckImagesReply, CheckImagesRequest, ConfirmCopiesReply, ConfirmCopiesRequest,
    ControllerHeardReply, ControllerHeardRequest, GetBootReply, GetBootRequest, GetLoadReply, GetLoadRequest,
    HeldReply, HeldRequest, KeepReply, KeepRequest, MayStopReply, MayStopRequest, RequestRoomReply, RequestRoomRequest,
    SettleReply, SettleRequest, WantedBlob,
};
use tonic::{Request, Response, Status};

use super::control::ControlParts;
use super::control::wire::parse_references;
use super::{object_store, pin_and_remove};
use crate::images::gc::requests::EvictionRequest;
use crate::membership::feature_level::{self, NotRaised};
use crate::membership::restart_order::{Answer, Boot, Question};
use crate::pull::blobs::{Blobs, FetchOutcome};
use crate::pull::source_checks;
use crate::replicas::extra::OwnReplicas;
use crate::replicas::placement::LayoutId;
use crate::sources::downloads::Portion;

/// Maximum number of blobs in one request. An image has some 130 layers at most.
const BLOBS_MAX: usize = 2048;

/// Serves other cache nodes.
pub(crate) struct PeerApi {
    blobs: Arc<OnceLock<Arc<Blobs>>>,
    copies: Arc<OnceLock<Arc<OwnReplicas>>>,
    control: Arc<OnceLock<Arc<ControlParts>>>,
}

impl PeerApi {
    /// Creates the service. It returns `UNAVAILABLE` until the parts are set.
    pub(crate) fn new(
        blobs: Arc<OnceLock<Arc<Blobs>>>,
        copies: Arc<OnceLock<Arc<OwnReplicas>>>,
        control: Arc<OnceLock<Arc<ControlParts>>>,
    ) -> Self {
        Self { blobs, copies, control }
    }

    fn blobs(&self) -> Result<&Arc<Blobs>, Status> {
        self.blobs.get().ok_or_else(no_member)
    }

    fn copies(&self) -> Result<&Arc<OwnReplicas>, Status> {
        self.copies.get().ok_or_else(no_member)
    }
}

#[tonic::async_trait]
impl Peer for PeerApi {
    async fn keep(&self, request: Request<KeepRequest>) -> Result<Response<KeepReply>, Status> {
        let blobs = self.blobs()?;
        let request = request.into_inner();
        if request.blobs.len() > BLOBS_MAX {
            return Err(Status::invalid_argument(format!("more than {BLOBS_MAX} blobs")));
        }
        let repository = repository(&request)?;
        let mut reply = KeepReply::default();
        for blob in &request.blobs {
            let digest = digest(blob)?;
            match blobs.fetch_if_missing(&repository, &digest, blob.size_bytes).await {
                FetchOutcome::Stored => reply.held += 1,
                FetchOutcome::Filling => reply.filling += 1,
                FetchOutcome::NoRoom => reply.no_room += 1,
                FetchOutcome::RateLimited => {}
            }
        }
        Ok(Response::new(reply))
    }

    async fn held(&self, request: Request<HeldRequest>) -> Result<Response<HeldReply>, Status> {
        let request = request.into_inner();
        let digests = parse_digests(&request.digests)?;
        if let Some(applied) = request.applied {
            let layout = layout_id(&applied.cluster_id, applied.version)?;
            let held = self.copies()?.replace(&digests, layout).await;
            return Ok(Response::new(HeldReply {
                held,
                ..HeldReply::default()
            }));
        }
        let blobs = self.blobs()?;
        // Read the token before checking the replicas, so that the caller sees it change if a replica disappears
        // meanwhile.
        let copies_token = blobs.copies_token();
        let held = if request.from_index {
            Some(blobs.are_indexed(&digests).await)
        } else {
            blobs.are_stored(&digests).await
        };
        let held = held.ok_or_else(|| Status::unavailable("disk does not respond"))?;
        let spare_bytes = if request.with_spare_bytes {
            blobs.spare_bytes().await
        } else {
            None
        };
        Ok(Response::new(HeldReply {
            held,
            copies_token,
            spare_bytes,
        }))
    }

    async fn confirm_copies(
        &self,
        request: Request<ConfirmCopiesRequest>,
    ) -> Result<Response<ConfirmCopiesReply>, Status> {
        let copies = self.copies()?;
        let control = self.control.get().ok_or_else(no_member)?;
        let request = request.into_inner();
        let digests = parse_digests(&request.digests)?;
        let layout = layout_id(&request.cluster_id, request.layout_version)?;
        if request.node_id != control.metadata.member().node.get() {
            return Err(Status::failed_precondition("another node is at this address now"));
        }
        let confirmed = copies.confirm(&digests, layout, request.collection).await;
        Ok(Response::new(ConfirmCopiesReply { confirmed }))
    }

    async fn charge_download(
        &self,
        request: Request<ChargeDownloadRequest>,
    ) -> Result<Response<ChargeDownloadReply>, Status> {
        let request = request.into_inner();
        let digest = request.digest.parse();
        let digest: Digest = digest.map_err(|error| Status::invalid_argument(one_line(&error)))?;
        let portion = Portion {
            body_bytes: request.body_bytes,
            size_bytes: request.size_bytes,
        };
        let is_charged = self.blobs()?.charge_download(&digest, portion);
        Ok(Response::new(ChargeDownloadReply { is_charged }))
    }

    async fn get_load(&self, _: Request<GetLoadRequest>) -> Result<Response<GetLoadReply>, Status> {
        let control = self.control.get().ok_or_else(no_member)?;
        Ok(Response::new(control.reports.load()))
    }

    async fn controller_heard(
        &self,
        _: Request<ControllerHeardRequest>,
    ) -> Result<Response<ControllerHeardReply>, Status> {
        if let Some(parts) = self.control.get() {
            parts.controller_heartbeat.record();
        }
        Ok(Response::new(ControllerHeardReply {}))
    }

    async fn settle(&self, _: Request<SettleRequest>) -> Result<Response<SettleReply>, Status> {
        let parts = self.control.get().ok_or_else(no_member)?;
        let level = FeatureLevel::SUPPORTED;
        feature_level::raise(&parts.metadata, level).await.map_err(not_raised)?;
        let feature_level = level.get();
        Ok(Response::new(SettleReply { feature_level }))
    }

    async fn may_stop(&self, request: Request<MayStopRequest>) -> Result<Response<MayStopReply>, Status> {
        let parts = self.control.get().ok_or_else(no_member)?;
        let request = request.into_inner();
        let question = Question {
            ordinal: request.ordinal,
            boot: Boot {
                node_id: request.node_id,
                count: request.boot_count,
            },
            keeps_disk: request.keeps_disk,
            waited: Duration::from_millis(request.waited_ms),
        };
        let answer = parts.restart_order.answer(&question).await;
        let answer = answer.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(Response::new(match answer {
            Answer::Go => MayStopReply {
                may_stop: true,
                waits_for: Vec::new(),
            },
            Answer::Wait(waits_for) => MayStopReply {
                may_stop: false,
                waits_for,
            },
        }))
    }

    async fn request_room(&self, request: Request<RequestRoomRequest>) -> Result<Response<RequestRoomReply>, Status> {
        let parts = self.control.get().ok_or_else(no_member)?;
        let request = request.into_inner();
        let room = EvictionRequest {
            missing_bytes: request.missing_bytes,
            blob_bytes: request.blob_bytes,
            spare_bytes: request.spare_bytes.unwrap_or(u64::MAX),
            free_bytes: request.free_bytes,
            total_bytes: request.total_bytes,
            overdrawn_bytes: request.overdrawn_bytes,
            counts_alone: request.counts_alone,
        };
        let is_postponed = !parts.gc_requests.note_short(request.ordinal, room, request.is_idle);
        Ok(Response::new(RequestRoomReply { is_postponed }))
    }

    async fn change_images(
        &self,
        request: Request<ChangeImagesRequest>,
    ) -> Result<Response<ChangeImagesReply>, Status> {
        let parts = self.control.get().ok_or_else(no_member)?;
        let reply = pin_and_remove::change(parts, request.get_ref()).await?;
        Ok(Response::new(reply))
    }

    async fn check_images(&self, request: Request<CheckImagesRequest>) -> Result<Response<CheckImagesReply>, Status> {
        let parts = self.control.get().ok_or_else(no_member)?;
        if !parts.metadata.status().borrow().is_leader() {
            return Err(Status::unavailable("not the leader"));
        }
        let images = parse_references(&request.get_ref().images)?;
        if images.len() > source_checks::IMAGES_MAX {
            return Err(Status::invalid_argument("too many images"));
        }
        let checks = parts.source_checks.check_for_user(images).await;
        let checks = checks.map_err(|error| Status::internal(error.to_string()))?;
        let checks = checks.into_iter().map(Into::into).collect();
        Ok(Response::new(CheckImagesReply { checks }))
    }

    async fn change_object_store(
        &self,
        request: Request<ChangeObjectStoreRequest>,
    ) -> Result<Response<ChangeObjectStoreReply>, Status> {
        let parts = self.control.get().ok_or_else(no_member)?;
        object_store::change(parts, request.get_ref()).await.map(Response::new)
    }

    async fn get_boot(&self, _: Request<GetBootRequest>) -> Result<Response<GetBootReply>, Status> {
        let Some(parts) = self.control.get() else {
            return Ok(Response::new(GetBootReply::default()));
        };
        let boot = parts.restart_order.own_boot();
        Ok(Response::new(GetBootReply {
            node_id: boot.node_id,
            boot_count: boot.count,
            is_ready: parts.restart_order.is_ready(),
            could_lead: parts.restart_order.could_lead(),
        }))
    }
}

pub(super) fn no_member() -> Status {
    Status::unavailable("not a member of a cluster yet")
}

fn not_raised(error: NotRaised) -> Status {
    match error {
        NotRaised::TooOld(_) => Status::failed_precondition(one_line(&error)),
        _ => Status::unavailable(one_line(&error)),
    }
}

fn repository(request: &KeepRequest) -> Result<Repository, Status> {
    let invalid = |error: oci::NameError| Status::invalid_argument(error.to_string());
    let host = request.host.parse().map_err(invalid)?;
    let name = request.name.parse().map_err(invalid)?;
    Ok(Repository::new(host, name))
}

fn layout_id(cluster: &str, version: u64) -> Result<LayoutId, Status> {
    let cluster = cluster.parse();
    let cluster = cluster.map_err(|_| Status::invalid_argument("invalid cluster id"))?;
    Ok(LayoutId { cluster, version })
}

fn digest(blob: &WantedBlob) -> Result<Digest, Status> {
    parse_digest(&blob.digest)
}

fn parse_digests(texts: &[String]) -> Result<Vec<Digest>, Status> {
    if texts.len() > BLOBS_MAX {
        return Err(Status::invalid_argument(format!("more than {BLOBS_MAX} blobs")));
    }
    texts.iter().map(|text| parse_digest(text)).collect()
}

fn parse_digest(text: &str) -> Result<Digest, Status> {
    text.parse()
        .map_err(|error: oci::DigestError| Status::invalid_argument(error.to_string()))
}
