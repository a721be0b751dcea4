//! The HTTP client to other cache nodes: manifests and blobs. A node that does not respond counts as down.

use daemon::runtime::one_line;
use http::Method;
use meta::{Visibility, view};
use node_client::{NodeBlob, NodeCall, NodeClient, is_node_down};
use oci::{Digest, ManifestReference, RawManifest, Repository};
use proto::node_http::{NodeFailure, Notes};
use upstream::{BlobPart, UpstreamError};

use super::{Ordinal, Peers};
use crate::error::PullError;
use crate::request::{Hops, RequestScope, Urgency};

/// Both methods return [`PullError::Unavailable`] if the node cannot answer but another node may. Every other error
/// comes from the source registry, and would be the same from any node.
impl Peers {
    /// Fetches a manifest and verifies it.
    pub(crate) async fn manifest(
        &self,
        peer: Ordinal,
        repository: &Repository,
        reference: &ManifestReference,
        request: RequestScope,
    ) -> Result<(RawManifest, Notes), PullError> {
        let view = self.view();
        let address = view.peer(peer).ok_or_else(|| unknown(peer))?;
        let call = NodeCall {
            hop: Hops::Peer,
            cache_index: request.cache_index,
        };
        let http = self.http_for(repository, request.urgency());
        let manifest = http.manifest(&address.registry, Method::GET, repository, reference, &call);
        let manifest = manifest.await.map_err(|error| self.failed(peer, error))?;
        let raw = RawManifest::verified(manifest.bytes, manifest.media_type, &manifest.digest)
            .map_err(|error| PullError::unavailable(one_line(&error)))?;
        if reference.digest().is_none_or(|digest| digest == raw.digest()) {
            Ok((raw, manifest.notes))
        } else {
            let why = format!("node {peer} sent {} for {reference}", raw.digest());
            Err(PullError::unavailable(why))
        }
    }

    /// Opens a part of a blob.
    pub(crate) async fn blob(
        &self,
        peer: Ordinal,
        (repository, digest): (&Repository, &Digest),
        part: BlobPart,
        (hop, urgency): (Hops, Urgency),
    ) -> Result<NodeBlob, PullError> {
        let view = self.view();
        let address = view.peer(peer).ok_or_else(|| unknown(peer))?;
        let call = NodeCall { hop, cache_index: None };
        let http = self.http_for(repository, urgency);
        let blob = http.get_blob(&address.registry, repository, digest, part, &call);
        blob.await.map_err(|error| self.failed(peer, error))
    }

    /// This node has checked its client only if it knows that `repository` is private. Its state may lag, so all other
    /// requests are marked as having no login.
    fn http_for(&self, repository: &Repository, urgency: Urgency) -> NodeClient {
        let http = match urgency {
            Urgency::Needed | Urgency::Resumed => self.http.clone(),
            Urgency::Fresher | Urgency::Background | Urgency::CachedOnly | Urgency::Probe => {
                self.http.with_urgency(urgency)
            }
        };
        match view::visibility(&self.metadata.local(), repository) {
            Ok(Some(Visibility::Private { .. })) => http,
            _ => http.with_login(None),
        }
    }

    fn failed(&self, peer: Ordinal, error: UpstreamError) -> PullError {
        if is_node_down(&error) {
            self.view().mark_down(peer, &error.explanation());
        }
        match error {
            UpstreamError::NotFound { .. }
            | UpstreamError::Denied { .. }
            | UpstreamError::Node {
                failure: NodeFailure::SourceTimedOut | NodeFailure::SourceRateLimited | NodeFailure::LastSeenMissing,
                ..
            } => error.into(),
            other => PullError::unavailable(other.explanation()),
        }
    }
}

fn unknown(peer: Ordinal) -> PullError {
    PullError::unavailable(format!("peer {peer} does not belong to the cluster"))
}
