//! The gRPC client to other cache nodes. It asks which blobs they have, and tells them which blobs to fetch.

use std::time::Duration;

use daemon::patience::lengthened;
use oci::{Digest, Repository};
use proto::v1::peer_client::PeerClient;
use proto::v1::{
    ChargeDownloadRequest, ConfirmCopiesRequest, ControllerHeardRequest, GetBootReply, GetBootRequest, GetLoadReply,
    GetLoadRequest, HeldReply, HeldRequest, KeepReply, KeepRequest, LayoutVersion, MayStopReply, MayStopRequest,
    RequestRoomRequest, SettleRequest, WantedBlob,
};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request};

use super::view::Ordinal;
use super::{PeerAddress, Peers};

/// The timeout of a request. A node responds once it has started what was requested.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);

/// The reason why a request to another cache node failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PeerError {
    #[error("peer {0} does not belong to the cluster")]
    UnknownPeer(Ordinal),
    /// It did not respond, or responded with an error.
    #[error("request to peer {ordinal}")]
    Request {
        ordinal: Ordinal,
        source: Box<tonic::Status>,
    },
}

impl PeerError {
    /// Whether the node runs an earlier version, which does not know the request.
    pub(crate) fn is_unimplemented(&self) -> bool {
        matches!(self, Self::Request { source, .. } if source.code() == Code::Unimplemented)
    }
}

/// Returns the gRPC port of a node, with the timeouts of its requests.
///
/// # Errors
/// If its URL is invalid.
pub(super) fn endpoint(address: &PeerAddress) -> Result<Endpoint, tonic::transport::Error> {
    // The connection decides whether to use TLS, whatever the scheme is.
    let endpoint = Endpoint::from_shared(format!("http://{}", address.grpc_address()))?;
    Ok(endpoint
        .connect_timeout(lengthened(CONNECT_TIMEOUT))
        .timeout(lengthened(REQUEST_TIMEOUT)))
}

impl Peers {
    /// Asks a node to store replicas of blobs that can be fetched through `repository`. The node responds once it has
    /// started.
    pub(crate) async fn keep(
        &self,
        ordinal: Ordinal,
        repository: &Repository,
        blobs: &[(Digest, Option<u64>)],
    ) -> Result<KeepReply, PeerError> {
        let mut client = self.grpc(ordinal)?;
        let wanted = |(digest, size_bytes): &(Digest, Option<u64>)| WantedBlob {
            digest: digest.to_string(),
            size_bytes: *size_bytes,
        };
        let request = KeepRequest {
            host: repository.host.to_string(),
            name: repository.name.to_string(),
            blobs: blobs.iter().map(wanted).collect(),
        };
        let reply = client.keep(Request::new(request)).await;
        reply
            .map(tonic::Response::into_inner)
            .map_err(|status| failed(ordinal, status))
    }

    /// Queries which blobs a node has. The results are in the order of the digests.
    pub(crate) async fn have_blobs(&self, ordinal: Ordinal, digests: &[Digest]) -> Result<Vec<bool>, PeerError> {
        Ok(self.held(ordinal, digests, HeldRequest::default()).await?.held)
    }

    /// Does the same as [`have_blobs`](Self::have_blobs) for a report: the node does not touch its disk, so it misses
    /// damage that it has not noticed yet.
    pub(crate) async fn list_blobs(&self, ordinal: Ordinal, digests: &[Digest]) -> Result<Vec<bool>, PeerError> {
        let options = HeldRequest {
            from_index: true,
            ..HeldRequest::default()
        };
        Ok(self.held(ordinal, digests, options).await?.held)
    }

    /// Does the same as [`have_blobs`](Self::have_blobs), and also queries how many bytes fit without an eviction.
    pub(crate) async fn blobs_and_spare_bytes(
        &self,
        ordinal: Ordinal,
        digests: &[Digest],
    ) -> Result<(Vec<bool>, Option<u64>), PeerError> {
        let options = HeldRequest {
            with_spare_bytes: true,
            ..HeldRequest::default()
        };
        let reply = self.held(ordinal, digests, options).await?;
        Ok((reply.held, reply.spare_bytes))
    }

    /// Queries a token that changes whenever a replica on the node may be gone. `None` from earlier versions, and while
    /// the node's disk does not respond.
    pub(crate) async fn copies_token(&self, ordinal: Ordinal) -> Result<Option<u64>, PeerError> {
        Ok(self.held(ordinal, &[], HeldRequest::default()).await?.copies_token)
    }

    /// Queries which blobs a node has, provided that it has applied the layout `applied`; otherwise it reports no
    /// blobs. The results are in the order of the digests.
    pub(crate) async fn have_blobs_under(
        &self,
        ordinal: Ordinal,
        digests: &[Digest],
        applied: LayoutVersion,
    ) -> Result<Vec<bool>, PeerError> {
        let options = HeldRequest {
            applied: Some(applied),
            ..HeldRequest::default()
        };
        Ok(self.held(ordinal, digests, options).await?.held)
    }

    async fn held(&self, ordinal: Ordinal, digests: &[Digest], options: HeldRequest) -> Result<HeldReply, PeerError> {
        let mut client = self.grpc(ordinal)?;
        let request = HeldRequest {
            digests: digests.iter().map(Digest::to_string).collect(),
            ..options
        };
        let reply = client.held(Request::new(request)).await;
        let reply = reply.map_err(|status| failed(ordinal, status))?.into_inner();
        let held = one_per_digest(ordinal, reply.held, digests.len())?;
        Ok(HeldReply { held, ..reply })
    }

    /// Queries which replicas a node has and keeps. The results are in the order of the digests.
    pub(crate) async fn confirm_copies(
        &self,
        ordinal: Ordinal,
        request: ConfirmCopiesRequest,
    ) -> Result<Vec<bool>, PeerError> {
        let (mut client, n_digests) = (self.grpc(ordinal)?, request.digests.len());
        let reply = client.confirm_copies(Request::new(request)).await;
        let confirmed = reply.map_err(|status| failed(ordinal, status))?.into_inner().confirmed;
        one_per_digest(ordinal, confirmed, n_digests)
    }

    /// Forwards a heartbeat of the controller to a node.
    pub(crate) async fn forward_controller_heartbeat(&self, ordinal: Ordinal) -> Result<(), PeerError> {
        let mut client = self.grpc(ordinal)?;
        let reply = client.controller_heard(Request::new(ControllerHeardRequest {})).await;
        reply.map(|_| ()).map_err(|status| failed(ordinal, status))
    }

    /// Asks the leader whether this node may stop.
    pub(crate) async fn may_stop(&self, leader: Ordinal, request: MayStopRequest) -> Result<MayStopReply, PeerError> {
        let reply = self.grpc(leader)?.may_stop(Request::new(request)).await;
        let reply = reply.map_err(|status| failed(leader, status))?;
        Ok(reply.into_inner())
    }

    /// Queries the current boot of a node: its node id, its boot count, and whether it is ready.
    pub(crate) async fn get_boot(&self, ordinal: Ordinal) -> Result<GetBootReply, PeerError> {
        let reply = self.grpc(ordinal)?.get_boot(Request::new(GetBootRequest {})).await;
        let reply = reply.map_err(|status| failed(ordinal, status))?;
        Ok(reply.into_inner())
    }

    /// Queries how busy a node is.
    pub(crate) async fn get_load(&self, ordinal: Ordinal) -> Result<GetLoadReply, PeerError> {
        let reply = self.grpc(ordinal)?.get_load(Request::new(GetLoadRequest {})).await;
        let reply = reply.map_err(|status| failed(ordinal, status))?;
        Ok(reply.into_inner())
    }

    /// Asks the leader to end the rollback window of an upgrade.
    pub(crate) async fn finalize_upgrade(&self, leader: Ordinal) -> Result<(), PeerError> {
        let reply = self.grpc(leader)?.settle(Request::new(SettleRequest {})).await;
        reply.map(drop).map_err(|status| failed(leader, status))
    }

    /// Asks the leader to evict unused images to free space on this node. Returns `false` if the leader postpones that.
    pub(crate) async fn request_room(&self, leader: Ordinal, request: RequestRoomRequest) -> Result<bool, PeerError> {
        let reply = self.grpc(leader)?.request_room(Request::new(request)).await;
        let reply = reply.map_err(|status| failed(leader, status))?;
        Ok(!reply.into_inner().is_postponed)
    }

    /// Asks a node to charge its download of `digest` to a request for `body_bytes` of `size_bytes`. Returns `false` if
    /// the node has made no such download, or has charged it to an earlier request.
    pub(crate) async fn charge_download(
        &self,
        ordinal: Ordinal,
        digest: &Digest,
        body_bytes: Option<u64>,
        size_bytes: u64,
    ) -> Result<bool, PeerError> {
        let request = ChargeDownloadRequest {
            digest: digest.to_string(),
            body_bytes,
            size_bytes,
        };
        let reply = self.grpc(ordinal)?.charge_download(Request::new(request)).await;
        let reply = reply.map_err(|status| failed(ordinal, status))?;
        Ok(reply.into_inner().is_charged)
    }

    fn grpc(&self, ordinal: Ordinal) -> Result<PeerClient<Channel>, PeerError> {
        let view = self.view();
        let peer = view.peer(ordinal).ok_or(PeerError::UnknownPeer(ordinal))?;
        let client = peer.client.get_or_init(|| PeerClient::new((self.connect)(&peer.grpc)));
        Ok(client.clone())
    }
}

fn one_per_digest(ordinal: Ordinal, results: Vec<bool>, n_digests: usize) -> Result<Vec<bool>, PeerError> {
    if results.len() != n_digests {
        let why = format!("{} results for {n_digests} digests", results.len());
        return Err(failed(ordinal, tonic::Status::internal(why)));
    }
    Ok(results)
}

fn failed(ordinal: Ordinal, status: tonic::Status) -> PeerError {
    PeerError::Request {
        ordinal,
        source: Box::new(status),
    }
}
