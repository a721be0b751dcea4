//! The shared port: checks each request of a client outside the cluster, and passes it to the registry API (ADR 49).
//!
//! A refusal causes no request to a source and no record.

mod downloads;

use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use distribution::{Body, Client, Protocol, RegistryError, RequestContext, Routes};
use futures::{StreamExt, TryStreamExt, stream};
use http::header::{AUTHORIZATION, IF_MATCH, IF_NONE_MATCH, IF_RANGE, RANGE};
use http::request::Parts;
use http::{HeaderName, Method, Response, StatusCode};
use http_body_util::BodyExt;
use hyper::body::{Body as _, Incoming};
use metrics::counter;
use oci::mirror_path::{from_crio_path, is_path_of_docker_mirror};
use oci::{Digest, Endpoint, Repository, RepositoryName};
use proto::access::NODE_HEADER;
use proto::node_http::{CAUSE_HEADER, CONTINUES_HEADER};
use proto::reason::Reason;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use upstream::ParentAccess;

use self::downloads::{Downloads, Ticket};
use super::registry::Registry;
use crate::access::read_access::ReadAccess;
use crate::access::share::Share;
use crate::error::{PullError, RequestedObject};
use crate::fill::Bandwidth;
use crate::pull::blobs::Blobs;
use crate::request::NEXT_HOST_TIMEOUT;
use crate::sources::Sources;

/// The registry API gets no other header, so no client can pass for a component of kuik.
/// The last one is from child caches, and only keeps a request from counting as a pull.
const HEADERS: [HeaderName; 5] = [
    RANGE,
    IF_RANGE,
    IF_MATCH,
    IF_NONE_MATCH,
    HeaderName::from_static(CONTINUES_HEADER),
];
/// The wait of a mirror request for a registry that is reachable. containerd 2.3 gives up after 30 s.
const SLOW_SOURCE_TIMEOUT: Duration = Duration::from_secs(25);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Under a limited rate, the responses take turns with pieces of this size, so that none seems to be silent.
const PIECE_BYTES: usize = 32 << 10;
const BURST: Duration = Duration::from_millis(100);

pub(crate) struct SharedPort {
    pub share: Arc<Share>,
    protocol: Protocol<Registry>,
    read_access: ReadAccess,
    blobs: Arc<Blobs>,
    sources: Arc<Sources>,
    downloads: Downloads,
    bandwidth: Arc<Bandwidth>,
}

impl SharedPort {
    pub(crate) fn new(share: Arc<Share>, registry: &Registry, read_access: ReadAccess, blobs: Arc<Blobs>) -> Self {
        Self {
            protocol: Protocol::new(Arc::new(registry.for_shared_port(Arc::clone(&share)))),
            share,
            read_access,
            blobs,
            sources: registry.sources(),
            downloads: Downloads::default(),
            bandwidth: Arc::new(Bandwidth::new(BURST)),
        }
    }

    async fn answer(&self, head: &Parts, client: Client) -> Result<Response<Body>, RegistryError> {
        let account = self.share.authenticate(head.headers.get(AUTHORIZATION))?;
        // The protocol answers an invalid target, or one without a name, by itself.
        let (endpoint, ns) = Endpoint::parse(head.uri.path(), head.uri.query()).unwrap_or((Endpoint::Base, None));
        let Some(name) = endpoint.name().filter(|_| head.method.is_safe()) else {
            return Ok(self.pass_on(head, client, account.as_ref()).await);
        };
        let repository = self.share.repository(name, ns.as_ref()).map_err(refusal)?;
        let child = ParentAccess::of_query(head.uri.query());
        self.authorize(&repository, account.as_ref(), child)?;
        let response = async {
            match &endpoint {
                Endpoint::Blob { digest, .. } if head.method == Method::GET => {
                    let _ticket = self.wait_for_turn(&repository, digest).await;
                    self.pass_on(head, client, account.as_ref())
                        .await
                        .map(|body| self.metered(body))
                }
                _ => self.pass_on(head, client, account.as_ref()).await,
            }
        };
        let context = RequestContext::of(head, ns, client);
        let response = if child.is_none() && has_next_host(&context, &endpoint, (name, &repository)) {
            tokio::select! {
                response = response => response,
                () = self.next_host_is_due(&repository) => return Err(RegistryError::unavailable("not cached yet, try the next host")),
            }
        } else {
            response.await
        };
        // The repository may have become private meanwhile.
        self.authorize(&repository, account.as_ref(), child)?;
        let cause = response
            .headers()
            .get(CAUSE_HEADER)
            .and_then(|cause| cause.to_str().ok());
        match response.status() {
            _ if cause.is_some_and(|cause| Reason::Recalled.is_in(cause)) => Ok(response),
            StatusCode::FORBIDDEN | StatusCode::NOT_FOUND if self.read_access.is_unknown(&repository) => {
                Err(private_or_absent(account.is_some()))
            }
            _ => Ok(response),
        }
    }

    /// Waits until a client is to try its next host. It may have none, and gains nothing from one if the registry is only
    /// slow. So the wait is short only if this node does not reach the registry.
    async fn next_host_is_due(&self, repository: &Repository) {
        let began_at = Instant::now();
        sleep(NEXT_HOST_TIMEOUT / 2).await;
        let is_reachable = timeout_at(began_at + NEXT_HOST_TIMEOUT, self.sources.is_reachable(repository)).await;
        let wait_max = if is_reachable == Ok(true) {
            SLOW_SOURCE_TIMEOUT
        } else {
            NEXT_HOST_TIMEOUT
        };
        sleep_until(began_at + wait_max).await;
    }

    fn authorize(
        &self,
        repository: &Repository,
        account: Option<&String>,
        child: Option<ParentAccess>,
    ) -> Result<(), RegistryError> {
        let Some(named) = self.read_access.accounts_of(repository).map_err(refusal)? else {
            return Ok(());
        };
        match account {
            Some(account) if named.contains(account) => match child {
                Some(ParentAccess::Public) => Err(RegistryError::Denied {
                    why: "the repository is private, and the child cache has no grant or access rule for it".to_owned(),
                }),
                Some(ParentAccess::Private) | None => Ok(()),
            },
            _ => Err(private_or_absent(account.is_some())),
        }
    }

    /// Counts the bytes of a blob, and limits their rate.
    fn metered(&self, body: Body) -> Body {
        let (size_bytes, sent_bytes) = (
            body.size_hint().exact(),
            counter!("kube_image_keeper_node_shared_sent_bytes_total"),
        );
        let chunks = body
            .into_data_stream()
            .inspect_ok(move |chunk| sent_bytes.increment(chunk.len() as u64));
        let Some(rate) = self.share.settings.bytes_per_second.and_then(NonZeroU64::new) else {
            return Body::stream(chunks.boxed(), size_bytes);
        };
        let bandwidth = Arc::clone(&self.bandwidth);
        let paced = chunks
            .map_ok(|chunk| stream::iter(pieces(chunk).map(Ok)))
            .try_flatten()
            .and_then(move |piece| {
                let bandwidth = Arc::clone(&bandwidth);
                async move {
                    bandwidth.pass(piece.len() as u64, rate, || false).await;
                    Ok(piece)
                }
            });
        Body::stream(paced.boxed(), size_bytes)
    }

    /// Returns `None` if the request starts no fill. The server's limit of silence ends the wait.
    async fn wait_for_turn(&self, repository: &Repository, digest: &Digest) -> Option<Ticket> {
        let is_filling = |repository: &Repository, digest: &Digest| self.blobs.is_filling(repository, digest);
        while !is_filling(repository, digest) {
            let may_use_copy = self.blobs.may_use_copy(repository, digest);
            if may_use_copy && self.blobs.find(digest).await.is_some() {
                break;
            }
            let is_cached = may_use_copy && matches!(self.blobs.known_size(digest).await, Ok(Some(_)));
            let origin = (!is_cached).then(|| repository.host.clone());
            if let Some(ticket) = self.downloads.try_start((repository, digest), origin, is_filling) {
                return Some(ticket);
            }
            sleep(POLL_INTERVAL).await;
        }
        None
    }

    /// Names the client for the history of pulls, in the header with which a proxy names its node.
    async fn pass_on(&self, head: &Parts, client: Client, account: Option<&String>) -> Response<Body> {
        let allowed = head.headers.iter().filter(|(name, _)| HEADERS.contains(name));
        let mut head = head.clone();
        head.headers = allowed.map(|(name, value)| (name.clone(), value.clone())).collect();
        let address = || {
            Some(format!(
                "address/{}",
                head.extensions.get::<SocketAddr>()?.ip().to_canonical()
            ))
        };
        let name = account.map(|account| format!("account/{account}")).or_else(address);
        let name = name.and_then(|name| name.try_into().ok());
        head.headers
            .extend(name.map(|name| (HeaderName::from_static(NODE_HEADER), name)));
        Box::pin(self.protocol.answer(&head, client)).await
    }
}

impl Routes for SharedPort {
    fn claims(&self, _: &Parts) -> bool {
        true
    }

    async fn handle(&self, head: Parts, _: Incoming, client: Client) -> Response<Body> {
        let response = self.answer(&head, client).await;
        let response = response.unwrap_or_else(|error| self.protocol.refuse(&head, &error));
        let status = response.status().as_str().to_owned();
        counter!("kube_image_keeper_node_shared_requests_total", "status" => status).increment(1);
        response
    }
}

/// Whether the client may turn to another host after an error. containerd does so for every request, while Docker and podman take
/// the blobs from the host that has sent the manifest.
fn has_next_host(
    context: &RequestContext,
    endpoint: &Endpoint,
    (name, repository): (&RepositoryName, &Repository),
) -> bool {
    let is_mirror_path =
        from_crio_path(name).is_some() || (context.is_classic_docker && is_path_of_docker_mirror(name, repository));
    context.ns.is_some() || (is_mirror_path && matches!(endpoint, Endpoint::Manifest { .. }))
}

fn pieces(mut chunk: Bytes) -> impl Iterator<Item = Bytes> {
    std::iter::from_fn(move || (!chunk.is_empty()).then(|| chunk.split_to(chunk.len().min(PIECE_BYTES))))
}

fn refusal(error: PullError) -> RegistryError {
    error.into_registry_error(RequestedObject::Repository)
}

/// One answer for both cases, so that nobody learns which private images exist.
fn private_or_absent(has_account: bool) -> RegistryError {
    let why = "the image does not exist, or it is private and no access rule of this cache names your account";
    if has_account {
        RegistryError::Denied { why: why.to_owned() }
    } else {
        RegistryError::Unauthorized { why: why.to_owned() }
    }
}
