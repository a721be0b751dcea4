//! The gRPC service for recalls, the history of pulls and the states of the proxies. [`change`] records recalls, and
//! [`inspect`] says what they affect.

mod change;
mod inspect;

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use proto::access::Role;
use proto::extended::extended_server::Extended;
use proto::extended::{Document, InspectRecallsRequest, ListProxiesRequest, ListPullsRequest, SetRecallsRequest};
use serde::Serialize;
use tonic::{Request, Response, Status};

use super::control::check_role;
use crate::pull::blobs::Blobs;
use crate::pull_log::{PullLog, Search};
use crate::recalls::Recalls;
use crate::sources::Sources;

/// Returns `UNAVAILABLE` until its parts are set.
pub(crate) struct ExtendedApi {
    pub parts: Arc<OnceLock<ExtendedParts>>,
    /// Whether the roles of the clients are checked.
    pub enforce: bool,
}

pub(crate) struct ExtendedParts {
    pub recalls: Arc<Recalls>,
    pub pulls: Arc<PullLog>,
    pub sources: Arc<Sources>,
    pub blobs: Arc<Blobs>,
}

impl ExtendedApi {
    fn parts<T>(&self, request: &Request<T>, allowed: &[Role]) -> Result<&ExtendedParts, Status> {
        if self.enforce {
            check_role(request, allowed)?;
        }
        self.parts.get().ok_or_else(super::peer::no_member)
    }
}

#[tonic::async_trait]
impl Extended for ExtendedApi {
    async fn set_recalls(&self, request: Request<SetRecallsRequest>) -> Result<Response<Document>, Status> {
        let parts = self.parts(&request, &[Role::CacheNode, Role::Controller])?;
        Ok(document(
            &change::set(&parts.recalls, &parts.sources, request.into_inner()).await?,
        ))
    }

    async fn inspect_recalls(&self, request: Request<InspectRecallsRequest>) -> Result<Response<Document>, Status> {
        let parts = self.parts(&request, &[Role::CacheNode])?;
        Ok(document(
            &inspect::inspect(&parts.recalls, &parts.sources, request.into_inner().images).await?,
        ))
    }

    async fn list_pulls(&self, request: Request<ListPullsRequest>) -> Result<Response<Document>, Status> {
        let parts = self.parts(&request, &[Role::CacheNode])?;
        let ListPullsRequest {
            query, limit, digests, ..
        } = request.into_inner();
        let search = Search {
            query,
            digests: digests.into_iter().collect(),
            limit: usize::try_from(limit).unwrap_or(usize::MAX),
        };
        Ok(document(
            &parts
                .pulls
                .report(search, Some)
                .await
                .map_err(|error| Status::unavailable(error.to_string()))?,
        ))
    }

    async fn list_proxies(&self, request: Request<ListProxiesRequest>) -> Result<Response<Document>, Status> {
        let parts = self.parts(&request, &[Role::Controller])?;
        let nodes = BTreeSet::from_iter(request.into_inner().nodes);
        Ok(document(
            &parts
                .recalls
                .proxies
                .progress(parts.blobs.fills(), |node, _| nodes.contains(node)),
        ))
    }
}

fn document(content: &impl Serialize) -> Response<Document> {
    let mut document = Document::default();
    document.json = serde_json::json!(content).to_string();
    Response::new(document)
}
