//! [`BackendClient`] over the network: cache nodes by [`NodeClient`], source registries by [`RegistryClient`].

mod node;
mod upstream;

use std::sync::Arc;
use std::time::Duration;

use ::upstream::{BlobPart, DelegatedAuthorizations, LargeFrames, MirrorPolicy, MirroredClient, RegistryClient};
use daemon::tls::{Protocol, Tls};
use distribution::{ManifestAnswer, ReferrersAnswer, TagList, Urgency};
use futures::FutureExt;
use futures::future::BoxFuture;
use http::{HeaderName, HeaderValue};
use node_client::{NodeClient, NodeTransport};
use oci::{Digest, ManifestReference, Repository};
use proto::access::{NODE_HEADER, SourceAuthorization, TierFacts};

use super::{
    Backend, BackendClient, BackendFuture, BlobRequest, BlobStat, Client, ClientAccess, ClientFallback, FailureReasons,
    ManifestRequest, OpenBlob, Ordinal, Part, ReferrersRequest, TagsRequest,
};
use crate::cache_nodes::CacheNodes;
use crate::failure::Failure;
use node::Node;

/// Maximum number of cache nodes between this proxy and a source: the one that gets the request, and the one that
/// fetches.
pub(crate) const NODES_TO_SOURCE: u32 = 2;

/// The clients of all backends.
pub(crate) struct NetworkBackends {
    cache_nodes: Arc<CacheNodes>,
    /// All cache nodes share it.
    client: NodeClient,
    /// Sends no credentials.
    registries: RegistryClient,
    registries_with_tokens: RegistryClient,
    mirrors: Arc<dyn MirrorPolicy>,
    large_frames: LargeFrames,
}

impl NetworkBackends {
    /// Creates the clients without connecting. `tls` has the client certificate and the CA for cache nodes with `https`
    /// URLs. Every request to a cache node carries `node_name`, the name of this Kubernetes node, in a header.
    /// `mirrors` builds the mirror policy from the client of the cache nodes.
    pub(crate) fn new(
        cache_nodes: Arc<CacheNodes>,
        tls: Option<&Tls>,
        node_name: Option<HeaderValue>,
        registries: RegistryClient,
        tokens: Arc<dyn DelegatedAuthorizations>,
        mirrors: impl FnOnce(NodeClient) -> Arc<dyn MirrorPolicy>,
    ) -> Self {
        let client = NodeClient::new(NodeTransport {
            tls: tls.map(|tls| tls.client_config(Protocol::Http1)),
            headers: node_name
                .map(|name| (HeaderName::from_static(NODE_HEADER), name))
                .into_iter()
                .collect(),
            ..NodeTransport::behind(registries.timeouts(), NODES_TO_SOURCE)
        });
        Self {
            cache_nodes,
            mirrors: mirrors(client.clone()),
            client,
            registries_with_tokens: registries.clone().with_delegated(tokens),
            registries,
            large_frames: LargeFrames::default(),
        }
    }

    /// Returns the client of the cache nodes.
    pub(crate) fn node_client(&self) -> &NodeClient {
        &self.client
    }

    fn registries(&self, access: &ClientAccess) -> &RegistryClient {
        match access {
            ClientAccess::OfNode => &self.registries_with_tokens,
            ClientAccess::OfLogin(_) => &self.registries,
        }
    }

    fn with_mirrors(&self, access: &ClientAccess) -> MirroredClient {
        self.registries(access).with_mirrors(Arc::clone(&self.mirrors))
    }

    /// Returns a cache node whose requests carry the urgency and the login of `client`.
    fn node_for(&self, node: Ordinal, client: &Client) -> Result<Node, Failure> {
        let mut node = self.node(node)?;
        if client.is_probe {
            node.client = node.client.with_urgency(Urgency::Probe);
        } else if client.fallback == ClientFallback::NextHostImmediately {
            node.client = node.client.with_urgency(Urgency::CachedOnly);
        }
        if let ClientAccess::OfLogin(login) = &client.access {
            node.client = node.client.with_login(login.as_ref());
        }
        Ok(node)
    }

    /// Returns a node. One that has left the cluster is [`Failure::Unreachable`].
    fn node(&self, node: Ordinal) -> Result<Node, Failure> {
        Ok(Node {
            client: self.client.clone(),
            url: self.cache_nodes.url(node).ok_or(Failure::Unreachable)?,
        })
    }
}

impl From<Part> for BlobPart {
    fn from(Part { start, end }: Part) -> Self {
        Self { start, end }
    }
}

impl BackendClient for NetworkBackends {
    fn manifest<'a>(&'a self, from: Backend, request: &'a ManifestRequest) -> BackendFuture<'a, ManifestAnswer> {
        match from {
            Backend::Node(node) => async move { self.node_for(node, &request.client)?.manifest(request).await }.boxed(),
            // A mirror's copy of a tag may be older than the one that this proxy has served from the cache.
            Backend::Upstream if request.cache_index.is_some() => {
                upstream::manifest(self.with_mirrors(&request.client.access).without_mirrors(), request).boxed()
            }
            Backend::Upstream => upstream::manifest(self.with_mirrors(&request.client.access), request).boxed(),
        }
    }

    fn blob<'a>(&'a self, from: Backend, request: &'a BlobRequest, part: Part) -> BackendFuture<'a, OpenBlob> {
        match from {
            Backend::Node(node) => async move {
                self.node_for(node, &request.client)?
                    .blob(request, part, &self.large_frames)
                    .await
            }
            .boxed(),
            Backend::Upstream => upstream::blob(
                self.with_mirrors(&request.client.access),
                request,
                part,
                &self.large_frames,
            )
            .boxed(),
        }
    }

    fn stat<'a>(&'a self, from: Backend, request: &'a BlobRequest) -> BackendFuture<'a, BlobStat> {
        match from {
            Backend::Node(node) => async move { self.node_for(node, &request.client)?.stat(request).await }.boxed(),
            Backend::Upstream => {
                async move { upstream::stat(&self.with_mirrors(&request.client.access), request).await }.boxed()
            }
        }
    }

    fn tags<'a>(&'a self, from: Backend, request: &'a TagsRequest) -> BackendFuture<'a, TagList> {
        match from {
            Backend::Node(node) => async move { self.node_for(node, &request.client)?.tags(request).await }.boxed(),
            Backend::Upstream => upstream::tags(self.registries(&request.client.access), request).boxed(),
        }
    }

    fn referrers<'a>(
        &'a self,
        from: Backend,
        request: &'a ReferrersRequest,
    ) -> BackendFuture<'a, Option<ReferrersAnswer>> {
        match from {
            Backend::Node(node) => {
                async move { self.node_for(node, &request.client)?.referrers(request).await }.boxed()
            }
            Backend::Upstream => upstream::referrers(self.registries(&request.client.access), request).boxed(),
        }
    }

    fn keep<'a>(
        &'a self,
        node: Ordinal,
        repository: &'a Repository,
        reference: &'a ManifestReference,
    ) -> BackendFuture<'a, ()> {
        async move { self.node(node)?.keep(repository, reference).await }.boxed()
    }

    fn note_wrong_bytes(&self, digest: &Digest) {
        self.with_mirrors(&ClientAccess::OfNode).note_wrong_bytes(digest);
    }

    fn trusts(&self, backend: Backend) -> bool {
        match backend {
            Backend::Node(node) => self.cache_nodes.is_authenticated(node),
            Backend::Upstream => false,
        }
    }

    fn facts(&self, node: Ordinal) -> BackendFuture<'_, TierFacts> {
        async move { self.node(node)?.facts().await }.boxed()
    }

    fn authorization<'a>(
        &'a self,
        node: Ordinal,
        repository: &'a Repository,
        deadline: Duration,
    ) -> BackendFuture<'a, SourceAuthorization> {
        async move { self.node(node)?.authorization(repository, deadline).await }.boxed()
    }

    fn failure_reasons(&self, repository: &Repository) -> FailureReasons {
        FailureReasons {
            nodes: self.client.failure_cause(repository),
            upstream: self.registries.last_failure(repository),
        }
    }

    fn ping(&self, node: Ordinal) -> BoxFuture<'_, bool> {
        async move {
            match self.node(node) {
                Ok(Node { client, url }) => client.ping(&url).await,
                Err(_) => false,
            }
        }
        .boxed()
    }
}
