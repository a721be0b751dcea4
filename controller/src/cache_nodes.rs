//! The controller's requests to the cache nodes. A request goes to one node after the other until a node responds,
//! starting with the node that responded last.

pub(crate) mod bootstrap;
pub(crate) mod connections;
pub(crate) mod heartbeat;
mod image_watch;
pub(crate) mod offers;
pub(crate) mod proxy_states;
pub(crate) mod tag_rules;
pub(crate) mod zones;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use node_client::{ControlNode, ControlNodes, Failover};
use proto::extended::SetRecallsRequest;
use proto::v1::control_client::ControlClient;
use proto::v1::{
    Admission, AdmitRequest, ChangeDesiredRequest, GrantReply, GrantRequest, ListGrantsRequest, PlaceReply,
    PlaceRequest, RefreshRequest, RevokeRequest, SetSizeReply, SetSizeRequest,
};
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

use crate::state::GrantList;

pub(crate) use image_watch::follow_images;

/// Timeout of a call. Covers a leader election, after which a commit takes a second or two.
const CALL_DEADLINE: Duration = Duration::from_secs(10);
/// Maximum number of images that one call checks at their source registries. The node checks sixteen concurrently, and
/// has half a minute.
const REFRESH_IMAGES_MAX: usize = 64;
/// Timeout of a refresh. A node responds after half a minute at most, whatever the source registries do.
const REFRESH_DEADLINE: Duration = Duration::from_secs(40);
/// Maximum number of pages, of a thousand grants each. No cluster has that many pairs of namespace and private
/// repository.
const GRANT_PAGES_MAX: usize = 100;
/// Timeout per node when all nodes are called. A node waits two seconds for a leader before it keeps a request in
/// memory, and connecting takes at most two more.
const CALL_ALL_DEADLINE: Duration = Duration::from_secs(5);
/// Timeout of a grant request. The node tries several credentials in sequence, at a source registry that may be slow.
const GRANT_DEADLINE: Duration = Duration::from_secs(30);
/// Maximum time between sending the size to one node and to the next node. A healthy node responds sooner.
const SIZE_HEDGE_DELAY: Duration = Duration::from_millis(300);

/// Why a call to the cache nodes failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CacheNodesError {
    /// There are no nodes, or the client certificate does not exist yet.
    #[error("not connected to any cache node yet")]
    NotConnected,
    /// The error of the last node that was called.
    #[error("cache node {ordinal}: {message}")]
    Call {
        ordinal: u32,
        /// The message of the node, or of the connection to it.
        message: String,
    },
}

impl CacheNodesError {
    fn call(ordinal: u32, status: &Status) -> Self {
        let message = status.message().to_owned();
        Self::Call { ordinal, message }
    }
}

/// Calls the cache nodes. Clones share the connections.
#[derive(Clone)]
pub(crate) struct CacheNodes {
    pub(crate) nodes: ControlNodes,
    /// The ordinal of the node that responded last.
    preferred: Arc<AtomicU32>,
    /// Whether the nodes kept something in memory only, because there was no quorum.
    has_unrecorded: Arc<AtomicBool>,
}

impl CacheNodes {
    pub(crate) fn new(nodes: ControlNodes) -> Self {
        Self {
            nodes,
            preferred: Arc::default(),
            has_unrecorded: Arc::default(),
        }
    }

    /// Returns a client that calls these fake nodes in this order, without a network.
    #[cfg(test)]
    pub(crate) fn of_fakes(fakes: &[&testkit::fake_cache_node::FakeCacheNode]) -> Self {
        let channels = fakes.iter().map(|fake| fake.channel());
        Self::new(ControlNodes::with_channels(channels, connections::TIMEOUTS))
    }

    /// Sends the images that the cache should keep. All parts of a long list go to the same node.
    pub(crate) async fn change_desired(&self, parts: Vec<ChangeDesiredRequest>) -> Result<(), CacheNodesError> {
        let send = |mut client: ControlClient<Channel>| {
            let parts = parts.clone();
            async move {
                for part in parts {
                    client.change_desired(with_deadline(part)).await?;
                }
                Ok(())
            }
        };
        self.call(send).await
    }

    /// Asks a cache node to check images at their source registries, in batches. If a node times out, no other node is
    /// called, because the first node may already have sent all requests to the registries.
    pub(crate) async fn refresh(&self, references: &[String], skip_never: bool) -> Result<(), CacheNodesError> {
        for part in references.chunks(REFRESH_IMAGES_MAX) {
            let send = |mut client: ControlClient<Channel>| {
                let mut request = Request::new(RefreshRequest {
                    references: part.to_vec(),
                    skip_never,
                });
                request.set_timeout(REFRESH_DEADLINE);
                async move { client.refresh(request).await.map(drop) }
            };
            self.call_unless(has_timed_out, send).await?;
        }
        Ok(())
    }

    /// Asks a cache node to try credentials at the source registry.
    pub(crate) async fn grant(&self, request: GrantRequest) -> Result<GrantReply, CacheNodesError> {
        let send = |mut client: ControlClient<Channel>| {
            let mut request = Request::new(request.clone());
            request.set_timeout(GRANT_DEADLINE);
            async move { client.grant(request).await.map(Response::into_inner) }
        };
        self.call(send).await
    }

    /// Lists all grants. Returns `None` if the nodes cannot list them yet, as during an upgrade.
    pub(crate) async fn list_grants(&self) -> Result<Option<GrantList>, CacheNodesError> {
        let send = |mut client: ControlClient<Channel>| async move {
            let mut list = GrantList::default();
            for _ in 0..GRANT_PAGES_MAX {
                let last = list.grants.last();
                let after = ListGrantsRequest {
                    after_repository: last.map(|last| last.repository.clone()).unwrap_or_default(),
                    after_namespace: last.map(|last| last.namespace.clone()).unwrap_or_default(),
                    without_majority: true,
                };
                let page = match client.list_grants(with_deadline(after)).await {
                    Err(status) if status.code() == Code::Unimplemented => return Ok(None),
                    page => page?.into_inner(),
                };
                list.grants.extend(page.grants);
                list.is_unconfirmed |= page.unconfirmed;
                if !page.more {
                    break;
                }
            }
            Ok(Some(list))
        };
        let list = self.call(send).await?;
        self.note_recorded(!list.as_ref().is_some_and(|list| list.is_unconfirmed));
        Ok(list)
    }

    /// Sets all recalls, and returns the resulting list as JSON.
    pub(crate) async fn set_recalls(
        &self,
        request: SetRecallsRequest,
    ) -> Result<proto::recall::Recorded, CacheNodesError> {
        let send = |node: ControlNode| {
            let request = with_deadline(request.clone());
            async move {
                match node.extended().set_recalls(request).await {
                    Err(status) if status.code() == Code::Unimplemented => {
                        Err(Status::unavailable("it runs an earlier version: complete the upgrade"))
                    }
                    reply => serde_json::from_str(&reply?.get_ref().json)
                        .map_err(|error| Status::internal(error.to_string())),
                }
            }
        };
        self.call_nodes(|status| status.code() == Code::FailedPrecondition, send)
            .await
    }

    /// Deletes a grant.
    pub(crate) async fn revoke(&self, namespace: &str, repository: &str) -> Result<(), CacheNodesError> {
        let send = |mut client: ControlClient<Channel>| {
            let (namespace, repository) = (namespace.to_owned(), repository.to_owned());
            let request = with_deadline(RevokeRequest { namespace, repository });
            async move { client.revoke(request).await.map(drop) }
        };
        self.call(send).await
    }

    /// Returns whether a namespace may use an image.
    pub(crate) async fn admit(&self, namespace: &str, image: &str) -> Result<Admission, CacheNodesError> {
        let send = |mut client: ControlClient<Channel>| {
            let references = vec![image.to_owned()];
            let request = with_deadline(AdmitRequest {
                namespace: namespace.to_owned(),
                references,
            });
            async move { client.admit(request).await.map(Response::into_inner) }
        };
        let reply = self.call(send).await?;
        Ok(reply.admissions().next().unwrap_or(Admission::Unspecified))
    }

    /// Sends the node access: which Kubernetes nodes run pods of private repositories. Returns whether a quorum has
    /// recorded it. Without a quorum, each cache node that responds keeps it in memory.
    pub(crate) async fn set_node_access(&self, mut request: PlaceRequest) -> Result<bool, CacheNodesError> {
        request.without_majority = true;
        let send = |mut client: ControlClient<Channel>| {
            let request = with_deadline(request.clone());
            async move { client.place(request).await.map(Response::into_inner) }
        };
        let first = self.call(send).await?;
        let is_recorded = !first.in_memory || self.call_all(send).await;
        self.note_recorded(is_recorded);
        Ok(is_recorded)
    }

    /// Sends a request to every node, because without a quorum each node keeps it only in its own memory. Returns
    /// whether any node could record it with a quorum.
    async fn call_all<F>(&self, send: impl Fn(ControlClient<Channel>) -> F) -> bool
    where
        F: Future<Output = Result<PlaceReply, Status>>,
    {
        let nodes = self.nodes.current().into_iter();
        let replies = nodes.map(|node| tokio::time::timeout(CALL_ALL_DEADLINE, send(node.client)));
        let replies = futures::future::join_all(replies).await;
        replies.into_iter().flatten().flatten().any(|reply| !reply.in_memory)
    }

    /// Sends the size to every node, including nodes that have not joined the cluster. A slow node delays the call to
    /// the next node only by the hedge delay. Returns the replies of all nodes that accepted the size, and fails if
    /// none did.
    pub(crate) async fn set_size(&self, request: &SetSizeRequest) -> Result<Vec<SetSizeReply>, CacheNodesError> {
        let send = |mut node: ControlNode| async move {
            (node.ordinal, node.client.set_size(with_deadline(request.clone())).await)
        };
        let mut calls = Failover::new(self.in_order().into_iter().map(send), Some(SIZE_HEDGE_DELAY));
        let (mut replies, mut last) = (Vec::new(), CacheNodesError::NotConnected);
        while let Some((ordinal, result)) = calls.next().await {
            match result {
                Ok(reply) => {
                    if replies.is_empty() {
                        self.preferred.store(ordinal, Ordering::Relaxed);
                    }
                    replies.push(reply.into_inner());
                }
                Err(status) => last = CacheNodesError::call(ordinal, &status),
            }
        }
        if replies.is_empty() { Err(last) } else { Ok(replies) }
    }

    fn note_recorded(&self, is_recorded: bool) {
        if !is_recorded && !self.has_unrecorded.swap(true, Ordering::Relaxed) {
            tracing::warn!("cache has no quorum, node access kept in memory");
        }
    }

    /// Returns whether anything that was sent since the last call of this method was not recorded by a quorum.
    pub(crate) fn take_unrecorded(&self) -> bool {
        self.has_unrecorded.swap(false, Ordering::Relaxed)
    }

    async fn call<T, F>(&self, send: impl Fn(ControlClient<Channel>) -> F) -> Result<T, CacheNodesError>
    where
        F: Future<Output = Result<T, Status>>,
    {
        self.call_unless(|_| false, send).await
    }

    /// Calls the next node after a failure, unless the failure is final.
    async fn call_unless<T, F>(
        &self,
        is_final: fn(&Status) -> bool,
        send: impl Fn(ControlClient<Channel>) -> F,
    ) -> Result<T, CacheNodesError>
    where
        F: Future<Output = Result<T, Status>>,
    {
        self.call_nodes(is_final, |node| send(node.client)).await
    }

    async fn call_nodes<T, F>(
        &self,
        is_final: fn(&Status) -> bool,
        send: impl Fn(ControlNode) -> F,
    ) -> Result<T, CacheNodesError>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let send = &send;
        let call = |node: ControlNode| async move { (node.ordinal, send(node).await) };
        let mut calls = Failover::new(self.in_order().into_iter().map(call), None);
        let mut last = CacheNodesError::NotConnected;
        while let Some((ordinal, result)) = calls.next().await {
            match result {
                Ok(reply) => {
                    self.preferred.store(ordinal, Ordering::Relaxed);
                    return Ok(reply);
                }
                Err(status) if is_final(&status) => return Err(CacheNodesError::call(ordinal, &status)),
                Err(status) => last = CacheNodesError::call(ordinal, &status),
            }
        }
        Err(last)
    }

    /// Returns every node once, starting with the node that responded last.
    fn in_order(&self) -> Vec<ControlNode> {
        let mut nodes = self.nodes.current();
        let preferred = self.preferred.load(Ordering::Relaxed);
        let first = nodes.iter().position(|node| node.ordinal == preferred);
        nodes.rotate_left(first.unwrap_or(0));
        nodes
    }
}

fn with_deadline<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(CALL_DEADLINE);
    request
}

/// Whether the call timed out, on either end.
fn has_timed_out(status: &Status) -> bool {
    matches!(status.code(), Code::Cancelled | Code::DeadlineExceeded)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use proto::v1::Placement;
    use testkit::fake_cache_node::FakeCacheNode;

    use super::*;

    fn images(count: usize) -> Vec<String> {
        (0..count).map(|n| format!("h.io/app:{n}")).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn large_repository_is_refreshed_in_several_calls() {
        let node = FakeCacheNode::answering_after(Duration::from_secs(29));
        let cache_nodes = CacheNodes::of_fakes(&[&node]);
        cache_nodes.refresh(&images(1001), false).await.unwrap();
        let parts = node.refreshed();
        assert!(parts.iter().all(|part| part.len() <= 100), "{}", parts.len());
        assert_eq!(parts.concat(), images(1001));
    }

    #[tokio::test(start_paused = true)]
    async fn refresh_that_timed_out_is_not_repeated_at_another_node() {
        let (hangs, other) = (FakeCacheNode::answering_after(Duration::MAX), FakeCacheNode::default());
        let cache_nodes = CacheNodes::of_fakes(&[&hangs, &other]);
        let began = tokio::time::Instant::now();
        let error = cache_nodes.refresh(&images(1), false).await.unwrap_err();
        assert_matches!(error, CacheNodesError::Call { ordinal: 0, .. });
        assert_eq!((hangs.refreshed().len(), other.refreshed().len()), (1, 0));
        assert!(began.elapsed() < Duration::from_secs(60));
    }

    #[tokio::test(start_paused = true)]
    async fn node_access_is_sent_to_every_node_without_a_quorum() {
        let nodes = [
            FakeCacheNode::unreachable(),
            FakeCacheNode::without_quorum(),
            FakeCacheNode::without_quorum(),
        ];
        let cache_nodes = CacheNodes::of_fakes(&[&nodes[0], &nodes[1], &nodes[2]]);
        let request = PlaceRequest {
            placements: vec![Placement::default()],
            ..PlaceRequest::default()
        };
        assert!(!cache_nodes.set_node_access(request).await.unwrap());
        assert!(
            nodes[1..]
                .iter()
                .all(|node| node.received(|received| received.n_in_memory > 0))
        );
        assert!(cache_nodes.take_unrecorded() && !cache_nodes.take_unrecorded());
        // One node is still connected to the rest of the cluster, and has only lost its connection to the first node.
        let (alone, with_others) = (FakeCacheNode::without_quorum(), FakeCacheNode::default());
        let cache_nodes = CacheNodes::of_fakes(&[&alone, &with_others]);
        assert!(cache_nodes.set_node_access(PlaceRequest::default()).await.unwrap());
        assert!(!cache_nodes.take_unrecorded());
    }

    #[tokio::test(start_paused = true)]
    async fn unreachable_node_is_skipped() {
        let (unreachable, other) = (FakeCacheNode::unreachable(), FakeCacheNode::default());
        let cache_nodes = CacheNodes::of_fakes(&[&unreachable, &other]);
        cache_nodes.refresh(&images(1), false).await.unwrap();
        assert_eq!(other.refreshed(), [images(1)]);
    }

    #[tokio::test(start_paused = true)]
    async fn node_that_responded_last_is_called_first() {
        let nodes = [
            FakeCacheNode::unreachable(),
            FakeCacheNode::default(),
            FakeCacheNode::default(),
        ];
        let cache_nodes = CacheNodes::of_fakes(&[&nodes[0], &nodes[1], &nodes[2]]);
        let order = || Vec::from_iter(cache_nodes.in_order().iter().map(|node| node.ordinal));
        assert_eq!(order(), [0, 1, 2]);
        cache_nodes.refresh(&images(1), false).await.unwrap();
        assert_eq!(order(), [1, 2, 0]);
        let error = CacheNodes::of_fakes(&[]).refresh(&images(1), false).await.unwrap_err();
        assert_matches!(error, CacheNodesError::NotConnected);
    }
}
