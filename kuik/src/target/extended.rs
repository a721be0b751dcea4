//! Calls the gRPC service `Extended` of the cache nodes, through tunnels. Its reports have the private names too.

use std::time::Duration;

use daemon::runtime::{Failure, one_line};
use futures::future::join_all;
use proto::extended::extended_client::ExtendedClient;
use proto::extended::{Document, InspectRecallsRequest, ListPullsRequest, SetRecallsRequest};
use proto::recall::{DOCUMENT_BYTES_MAX, IMAGES_MAX, Inspection};
use reports::pulls::Pulls;
use serde::de::{DeserializeOwned, IgnoredAny};
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

use super::query::RunningCluster;
use super::{node_command, tunnels};
use crate::args::ClusterArguments;

/// Timeout of a call. A node may have to ask registries for many tags.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for a node's history of pulls. The other nodes' histories are of use without it.
const PULLS_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of tags in one call, so that it ends in time even if their registry is silent.
const TAGS_PER_CALL: usize = 64;

type Client = ExtendedClient<Channel>;

/// The cache nodes, a node that responds first.
pub(crate) struct Extended(Vec<(String, Client)>);

impl Extended {
    pub(crate) async fn open(running: &RunningCluster, arguments: &ClusterArguments) -> Result<Self, Failure> {
        let first = node_command::any_node(running).await?;
        let mut nodes = running.nodes().list().await.map_err(Failure::failed)?;
        nodes.sort_by_key(|node| node.name != first);
        let client = |name: &String| ExtendedClient::new(tunnels::channel(arguments.clone(), name.clone()));
        let nodes = nodes.into_iter().map(|node| {
            let client = client(&node.name).max_decoding_message_size(4 * DOCUMENT_BYTES_MAX);
            (node.name, client)
        });
        Ok(Self(nodes.collect()))
    }

    /// Describes the images with these names, or else all recalls.
    pub(crate) async fn inspect(&self, names: &[String]) -> Result<Inspection, Failure> {
        let has_tags = names.iter().any(|name| !name.contains("sha256:"));
        let mut parts = names.chunks(if has_tags { TAGS_PER_CALL } else { IMAGES_MAX });
        let mut inspection = self.inspect_part(parts.next().unwrap_or_default()).await?;
        for part in parts {
            inspection.subjects.extend(self.inspect_part(part).await?.subjects);
        }
        Ok(inspection)
    }

    async fn inspect_part(&self, names: &[String]) -> Result<Inspection, Failure> {
        let mut request = InspectRecallsRequest::default();
        request.images = names.to_vec();
        self.call_any(async |mut node| node.inspect_recalls(request.clone()).await)
            .await
    }

    pub(crate) async fn set_recalls(&self, request: SetRecallsRequest) -> Result<(), Failure> {
        let list = self.call_any::<IgnoredAny>(async |mut node| node.set_recalls(request.clone()).await);
        list.await.map(drop)
    }

    /// Returns the pulls of all nodes; `None` if no node has answered.
    pub(crate) async fn pulls(&self, query: &str, digests: Vec<String>, limit: usize) -> Option<Pulls> {
        let mut request = ListPullsRequest::default();
        (request.query, request.digests) = (query.to_owned(), digests);
        request.limit = u32::try_from(limit).unwrap_or(u32::MAX);
        let ask = async |(name, node): &(String, Client)| {
            let reply = timeout(PULLS_TIMEOUT, node.clone().list_pulls(request.clone())).await;
            (name.clone(), reply.ok().and_then(|reply| parse(&reply.ok()?).ok()))
        };
        let pulls = Pulls::of(join_all(self.0.iter().map(ask)).await, limit);
        (pulls.unreachable.len() < self.0.len()).then_some(pulls)
    }

    /// Calls one node after the other, until a node answers or refuses.
    async fn call_any<T: DeserializeOwned>(
        &self,
        call: impl AsyncFn(Client) -> Result<Response<Document>, Status>,
    ) -> Result<T, Failure> {
        let mut first_error = None;
        for (name, node) in &self.0 {
            let reply = timeout(CALL_TIMEOUT, call(node.clone())).await;
            let status = match reply.unwrap_or_else(|_| Err(Status::unavailable("it does not answer"))) {
                Ok(reply) => return parse(&reply).map_err(Failure::failed),
                Err(status) => status,
            };
            let why = match status.code() {
                Code::FailedPrecondition | Code::InvalidArgument => return Err(Failure::failed(status.message())),
                Code::Unimplemented => "it runs an earlier version".to_owned(),
                _ => std::error::Error::source(&status).map_or_else(|| status.message().to_owned(), one_line),
            };
            first_error.get_or_insert(format!("{name}: {why}"));
        }
        Err(Failure::failed(first_error.unwrap_or_default()))
    }
}

fn parse<T: DeserializeOwned>(reply: &Response<Document>) -> serde_json::Result<T> {
    serde_json::from_str(&reply.get_ref().json)
}
