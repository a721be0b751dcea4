//! Answers the read requests of the distribution protocol with [`Pull`]: turns names into repositories, and refusals
//! into error documents.
//!
//! Guarantees that no client gets a recalled digest, that no answer of a backend reaches the client as "too many
//! requests", and that only a mirror request for a private repository gets a challenge.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use distribution::{
    BlobAnswer, BlobQuery, BlobReader, BlobStream, ManifestAnswer, ManifestQuery, Notes, ReferrersAnswer,
    ReferrersQuery, Registry, RegistryError, RequestContext, TagList, TagsQuery, UnreadBlob, Urgency,
};
use futures::StreamExt;
use futures::stream;
use node_client::Offer;
use oci::{ByteRange, Digest, Repository, RepositoryName, SourceHost, only_host_and_port};
use proto::progress::Limit;
use proto::reason::Reason;
use tokio::time::Instant;

use crate::backend_client::{
    BackendClient, BlobRequest, BlobStat, Client, ClientAccess, ClientFallback, FailureReasons, ManifestRequest,
    ReferrersRequest, TagsRequest,
};
use crate::cluster_facts::ClusterFacts;
use crate::metrics::v1::{HttpEnd, HttpTotals};
use crate::mirror_mode::{self, MirrorMode};
use crate::pull::{Body, Pull};
use crate::refusal::Refusal;
use crate::running_pulls::{OpenRequest, RunningPulls};

/// The `Retry-After` of errors: long enough for a node to restart, short compared to a runtime's own back-off.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The registry that container runtimes call.
pub(crate) struct ProxyRegistry<S> {
    pub(crate) pull: Arc<Pull<S>>,
    pub(crate) totals: HttpTotals,
    pub(crate) running: RunningPulls,
    /// Returns whether the configuration or the cache nodes know a host: either a `host:port`, which a path may then
    /// write as `host-port`, or a host whose own name looks like `host-port`.
    pub(crate) knows_host: Box<dyn Fn(&SourceHost) -> bool + Send + Sync>,
    /// Whether there are cache nodes, which know the registries in pods.
    pub(crate) has_cache_nodes: bool,
    /// The hosts that the cache nodes know; refreshed if a path may name an unknown host.
    pub(crate) cluster_facts: Arc<ClusterFacts>,
    pub(crate) mirror: Arc<MirrorMode>,
    /// Whether clients pull rewritten names, which can look like the mirror requests of Docker.
    pub(crate) is_on_kubernetes: bool,
}

impl<S> ProxyRegistry<S> {
    /// Returns the repository that a request names, and what its client may and can do. `unknown` is the error for a
    /// mirror request that the runtime is to send to its next host.
    async fn resolve(
        &self,
        name: &RepositoryName,
        context: &RequestContext,
        unknown: RegistryError,
    ) -> Result<(Repository, Client), RegistryError> {
        let is_probe = context.urgency == Urgency::Probe;
        let (repository, login) = match (&context.ns, mirror_mode::from_crio_path(name)) {
            (Some(ns), _) => (Repository::from_mirror_path(name, ns), context.authorization.clone()),
            (None, Some(repository)) => (repository, None),
            (None, None) => {
                let repository = self.repository(name).await?;
                let fallback = if context.is_classic_docker
                    && !self.is_on_kubernetes
                    && mirror_mode::is_path_of_docker_mirror(name, &repository)
                {
                    self.next_host(&repository)
                } else {
                    ClientFallback::None
                };
                let access = ClientAccess::OfNode;
                return Ok((
                    repository,
                    Client {
                        fallback,
                        access,
                        is_probe,
                    },
                ));
            }
        };
        if !self.mirror.serves(&repository, &self.knows_host) {
            return Err(unknown);
        }
        let fallback = self.next_host(&repository);
        let access = ClientAccess::OfLogin(login);
        Ok((
            repository,
            Client {
                fallback,
                access,
                is_probe,
            },
        ))
    }

    fn check_recall(&self, digest: &Digest) -> Result<(), RegistryError> {
        self.pull
            .recalls
            .refusal(digest)
            .map_or(Ok(()), |why| Err(RegistryError::Denied { why }))
    }

    fn next_host(&self, repository: &Repository) -> ClientFallback {
        if self.pull.breakers.slow_sources.contains(repository, Instant::now()) {
            ClientFallback::NextHostImmediately
        } else {
            ClientFallback::NextHost
        }
    }

    async fn repository(&self, name: &RepositoryName) -> Result<Repository, RegistryError> {
        if let Some(host) = Repository::host_with_port(name).filter(|host| !(self.knows_host)(host))
            && !self.can_read(name).await
        {
            // The first part of the path may be a host with a port, or a namespace on Docker Hub. A wrong guess would
            // return another registry's bytes under this name.
            return Err(RegistryError::Unavailable {
                why: format!(
                    "cannot tell whether {host} is a registry, because no cache node responds: write docker.io/… if it is not"
                ),
                retry_after: Some(RETRY_AFTER),
            });
        }
        Repository::from_path(name, None, &self.knows_host)
            .map_err(|error| RegistryError::NameInvalid { why: error.to_string() })
    }

    /// Returns whether a path that begins like an unknown host with a port can be interpreted unambiguously.
    async fn can_read(&self, name: &RepositoryName) -> bool {
        let is_plain = name.components().next().and_then(only_host_and_port).is_some();
        if (is_plain && self.cluster_facts.are_all_nodes_down())
            || self.cluster_facts.refresh().await
            || !self.has_cache_nodes
        {
            return true;
        }
        if is_plain {
            // The path can hardly mean anything else, so it is not refused if the cache nodes are up but do not answer.
            self.cluster_facts.first_query().await;
        }
        is_plain
    }
}

impl<S: BackendClient> ProxyRegistry<S> {
    async fn open(&self, request: BlobRequest, query: &BlobQuery) -> Result<(BlobStat, Box<dyn BlobReader>), Refusal> {
        if query.head {
            let stat = self.pull.stat(&request).await?;
            return Ok((stat, Box::new(UnreadBlob)));
        }
        let (pull, repository) = (Arc::clone(&self.pull), request.repository.clone());
        let open = self.running.blob(&repository, &request.digest);
        let (stat, body) = self.pull.blob(request, query.range).await?;
        let reader = BodyReader {
            body,
            pull,
            repository,
            open,
        };
        Ok((stat, Box::new(reader)))
    }
}

impl<S: BackendClient> Registry for ProxyRegistry<S> {
    async fn manifest(&self, query: ManifestQuery) -> Result<ManifestAnswer, RegistryError> {
        query
            .reference
            .digest()
            .map_or(Ok(()), |digest| self.check_recall(digest))?;
        let (repository, client) = self
            .resolve(&query.name, &query.context, RegistryError::ManifestUnknown)
            .await?;
        let open = self.running.manifest(&repository, &query.reference);
        let request = ManifestRequest {
            repository: repository.clone(),
            client,
            reference: query.reference.clone(),
            head: query.head,
            continues_pull: query.context.continues_pull,
            cache_index: None,
        };
        let result = self.pull.manifest(request).await;
        let result = result.map_err(|refusal| error(&self.pull, refusal, &repository, RegistryError::ManifestUnknown));
        let result = result.and_then(|answer| self.check_recall(&answer.digest).map(|()| answer));
        let result = result.inspect(|answer| open.found(&query.reference, answer));
        let end = |answer: &ManifestAnswer| HttpEnd::found(answer.notes.source, false);
        self.totals
            .count(&repository.host, result.as_ref().map_or_else(HttpEnd::refused, end));
        result
    }

    async fn blob(&self, query: BlobQuery) -> Result<BlobAnswer, RegistryError> {
        self.check_recall(&query.digest)?;
        let (repository, mut client) = self
            .resolve(&query.name, &query.context, RegistryError::BlobUnknown)
            .await?;
        if query.digest.verifier().is_err() {
            return Err(RegistryError::Unsupported {
                what: "a digest that is neither sha256 nor sha512",
            });
        }
        // A request without `ns` may come from CRI-O or Docker. They fetch blobs only from the host that sent the
        // manifest, so they have no next host.
        if query.context.ns.is_none() {
            client.fallback = ClientFallback::None;
        }
        let request = BlobRequest {
            repository: repository.clone(),
            client,
            digest: query.digest.clone(),
            is_resumed: false,
            offer: Offer::default(),
        };
        let (partial, digest) = (query.range.is_some(), query.digest.clone());
        let result = self.open(request, &query).await;
        let result = result.map_err(|refusal| error(&self.pull, refusal, &repository, RegistryError::BlobUnknown));
        let end = |(stat, _): &(BlobStat, _)| HttpEnd::found(Some(stat.source), partial);
        self.totals
            .count(&repository.host, result.as_ref().map_or_else(HttpEnd::refused, end));
        let (stat, reader) = result?;
        Ok(BlobAnswer {
            digest,
            size: stat.size,
            notes: Notes::from_source(stat.source),
            reader,
        })
    }

    async fn tags(&self, query: TagsQuery) -> Result<TagList, RegistryError> {
        let (repository, client) = self
            .resolve(&query.name, &query.context, RegistryError::NameUnknown)
            .await?;
        let request = TagsRequest {
            repository: repository.clone(),
            client,
            limit: query.limit,
            last: query.last,
        };
        let result = self.pull.tags(&request).await;
        result.map_err(|refusal| error(&self.pull, refusal, &repository, RegistryError::NameUnknown))
    }

    async fn referrers(&self, query: ReferrersQuery) -> Result<ReferrersAnswer, RegistryError> {
        let (repository, client) = self
            .resolve(&query.name, &query.context, RegistryError::NameUnknown)
            .await?;
        let request = ReferrersRequest {
            repository: repository.clone(),
            client,
            digest: query.digest,
            artifact_type: query.artifact_type,
            last: query.last,
        };
        let result = self.pull.referrers(&request).await;
        let unknown = RegistryError::NameUnknown;
        let result = result.map_err(|refusal| error(&self.pull, refusal, &repository, unknown))?;
        result.ok_or(RegistryError::NoReferrersApi)
    }
}

struct BodyReader<S: BackendClient> {
    body: Body<S>,
    pull: Arc<Pull<S>>,
    repository: Repository,
    open: Option<OpenRequest>,
}

impl<S: BackendClient> BodyReader<S> {
    async fn next(&mut self) -> Result<Option<Bytes>, Refusal> {
        let Some(open) = &mut self.open else {
            return self.body.next().await;
        };
        let limit = if self.body.is_download() {
            Limit::Registry
        } else {
            Limit::Cache
        };
        open.waits_for(limit, self.body.is_direct());
        let bytes = self.body.next().await?;
        open.sent(bytes.as_ref().map_or(0, Bytes::len));
        Ok(bytes)
    }
}

impl<S: BackendClient> BlobReader for BodyReader<S> {
    fn read(mut self: Box<Self>, range: Option<ByteRange>) -> BlobStream {
        self.body.select(range);
        let next = |mut reader: Box<Self>| async move {
            match reader.next().await {
                Ok(bytes) => Ok(bytes.map(|bytes| (bytes, reader))),
                Err(refusal) => Err(io::Error::other(error(
                    &reader.pull,
                    refusal,
                    &reader.repository,
                    RegistryError::BlobUnknown,
                ))),
            }
        };
        stream::try_unfold(self, next).boxed()
    }
}

/// Returns the error for the client after a refusal, for a request in `repository`.
fn error<S: BackendClient>(
    pull: &Pull<S>,
    refusal: Refusal,
    repository: &Repository,
    unknown: RegistryError,
) -> RegistryError {
    let why = || why(refusal, &repository.host, &pull.backends.failure_reasons(repository));
    match refusal {
        Refusal::NotFound => unknown,
        Refusal::Denied => RegistryError::Denied { why: why() },
        Refusal::Recalled => RegistryError::Denied {
            why: why_recalled(pull, repository),
        },
        Refusal::LoginNeeded => RegistryError::LoginNeeded,
        Refusal::Unavailable => RegistryError::Unavailable {
            why: why(),
            retry_after: Some(RETRY_AFTER),
        },
        Refusal::TimedOut => RegistryError::Timeout { why: why() },
    }
}

/// Returns the cache node's explanation. A header has brought it in ASCII, so the proxy's own list is preferred.
fn why_recalled<S: BackendClient>(pull: &Pull<S>, repository: &Repository) -> String {
    let cause = pull.backends.failure_reasons(repository).nodes;
    let Some(cause) = cause.filter(|cause| Reason::Recalled.is_in(cause)) else {
        return format!(
            "the image is recalled {}: kuik recall --list has the reason",
            Reason::Recalled
        );
    };
    let own = cause
        .split(' ')
        .find_map(|word| pull.recalls.refusal(&word.parse().ok()?));
    own.unwrap_or_else(|| cause.to_string())
}

/// Explains which backend refused or failed, and why.
fn why(refusal: Refusal, host: &SourceHost, reasons: &FailureReasons) -> String {
    let FailureReasons { nodes, upstream } = reasons;
    // The cache nodes' reason comes first: they have the credentials, and rules of their own.
    if refusal == Refusal::Denied {
        return match nodes.as_ref().or(upstream.as_ref()) {
            Some(known) if Reason::NoCredentials.is_in(known) => format!(
                "{known}. Log in to {host}, not to kuik, and name Docker's config.json as credentials_file in kuik's \
                 settings, or on Kubernetes use a pull secret; kuik explain says how"
            ),
            Some(known) => known.to_string(),
            None => format!("{host} refuses access"),
        };
    }
    if let Some(offline) = nodes.as_ref().filter(|why| Reason::Offline.is_in(why)) {
        return offline.to_string();
    }
    // The proxy's own request then times out while it waits for the limit to end.
    if let (Some(limited), None) = (nodes.as_ref().filter(|why| Reason::RateLimited.is_in(why)), upstream) {
        return format!("no cache node can serve it, and {limited}");
    }
    let of_nodes = match nodes {
        Some(nodes) if Some(nodes) != upstream.as_ref() => format!(" ({nodes})"),
        _ => String::new(),
    };
    let of_upstream = match (upstream, refusal) {
        (Some(upstream), _) => upstream.to_string(),
        (None, Refusal::TimedOut) => format!("{host} does not respond"),
        (None, _) => format!("{host} is unreachable or fails"),
    };
    format!("no cache node can serve it{of_nodes}, and {of_upstream}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_names_the_backend_that_refused_and_its_reason() {
        let host = "reg.test".parse().unwrap();
        let text = |refusal, nodes: Option<&str>, upstream: Option<&str>| {
            let reasons = FailureReasons {
                nodes: nodes.map(Arc::from),
                upstream: upstream.map(Arc::from),
            };
            why(refusal, &host, &reasons)
        };
        assert!(text(Refusal::Denied, Some("no [NoCredentials]"), None).contains("credentials_file"));
        let table = [
            (Refusal::Denied, None, None, "reg.test refuses access"),
            (Refusal::Denied, None, Some("b"), "b"),
            (Refusal::Denied, Some("a"), Some("b"), "a"),
            (
                Refusal::Unavailable,
                None,
                None,
                "no cache node can serve it, and reg.test is unreachable or fails",
            ),
            (
                Refusal::TimedOut,
                None,
                None,
                "no cache node can serve it, and reg.test does not respond",
            ),
            (
                Refusal::TimedOut,
                Some("a [RateLimited]"),
                None,
                "no cache node can serve it, and a [RateLimited]",
            ),
            (
                Refusal::Unavailable,
                Some("a"),
                Some("a"),
                "no cache node can serve it, and a",
            ),
            (
                Refusal::TimedOut,
                Some("a"),
                Some("b"),
                "no cache node can serve it (a), and b",
            ),
        ];
        for (refusal, nodes, upstream, expected) in table {
            assert_eq!(text(refusal, nodes, upstream), expected);
        }
    }
}
