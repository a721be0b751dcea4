//! Peer exchange: this proxy gets large blobs from other proxies, and serves them from the runtime's content store.
//!
//! The proxies of one zone that download the same blob form a *swarm*, and each is a *member* of it. One cache node,
//! the *tracker*, tells each member where to read: at the cache node, or at another member, its *parent*. A *ticket* is
//! a random value that identifies one download, and that a child needs to read from it.
//!
//! Guarantees:
//! - A client gets a byte from a peer only after its chunk has matched the hash from a cache node.
//! - Peers that die, hang or lie delay a chunk by at most [`PEER_TIMEOUT`](proto::swarm::PEER_TIMEOUT) once the cache
//!   node has it. After two such timeouts, the rest of the blob comes from the cache nodes.
//! - No pull waits for the content store.
//! - The peer port serves only blobs that this proxy has offered, and only to whoever has their ticket.
//!
//! | module | job |
//! |---|---|
//! | [`member`] | reads and verifies the chunks of one download |
//! | [`reporter`] | tells a cache node how that download is going, and learns its parent and hashes |
//! | [`download`] | the state that both share |
//! | [`offers`] | the blobs that other proxies may read, and the peer port |
//! | [`content_store`] | the layout of containerd's files |
//! | [`health`] | counts the failures of parents, and pauses peer exchange behind a firewall |

mod content_store;
mod download;
mod health;
mod member;
mod offers;
mod reporter;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use daemon::runtime::one_line;
use daemon::shutdown::{Phase, Shutdown};
use daemon::task::TaskSet;
use daemon::tls::{Protocol, Tls};
use distribution::{Limits, Server, Source};
use http::HeaderValue;
use node_client::{NodeClient, SwarmClient};
use oci::Digest;
use proto::swarm::{BLOB_BYTES, Join, Ticket};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::backend_client::{Backend, BlobRequest, ClientAccess, OpenBlob, Ordinal};
use crate::cache_nodes::CacheNodes;
use crate::config::PeersConfig;
use crate::listener::BoundSocket;
use download::Download;
use health::Health;
pub(crate) use member::Member;
use offers::{Offer, Offers};
use reporter::Reporter;

/// Maximum number of connections to the peer port. Each carries one response, and few responses are sent at once.
const CONNECTIONS_MAX: usize = 64;

/// The state that all downloads share.
pub(crate) struct Swarms {
    /// The peer port; `None` if it could not be opened.
    address: Option<SocketAddr>,
    fan_out: u8,
    offers: Arc<Offers>,
    client: SwarmClient,
    health: Arc<Health>,
    cache_nodes: Arc<CacheNodes>,
    node_client: NodeClient,
    tasks: TaskSet,
}

/// A download that asks to join a swarm. It offers the blob to other proxies before it sends its request, because the
/// first child may connect before the cache node's response arrives.
pub(crate) struct Invitation {
    peers: Arc<Swarms>,
    join: Join,
    offer: Option<Offer>,
}

impl Swarms {
    /// Opens the peer port. If that fails, the proxy only receives: pulls must not depend on the port.
    pub(crate) fn start(
        config: PeersConfig,
        tls: &Tls,
        (cache_nodes, node_client): (Arc<CacheNodes>, NodeClient),
        (reuse_port, drain): (bool, Duration),
        shutdown: &Shutdown,
    ) -> Arc<Self> {
        let (serving, tasks) = (shutdown.tasks(Phase::Serve), shutdown.tasks(Phase::Work).clone());
        let offers = Offers::start(config.content_store, config.fan_out, &tasks);
        let listener = BoundSocket::bind(config.listen, reuse_port).and_then(BoundSocket::listen);
        let listener =
            listener.inspect_err(|error| tracing::warn!(error = one_line(error), "no peer port, only receiving"));
        let address = listener.ok().map(|listener| {
            let limits = Limits {
                connections_max: CONNECTIONS_MAX,
                grace: drain,
                ..Limits::default()
            };
            let server = Server::new(Arc::clone(&offers)).tls(tls.server_config(Protocol::Http1));
            serving.spawn_critical("peer port", server.limits(limits).run(listener, serving.stop_token()));
            config.advertised
        });
        Arc::new(Self {
            address,
            fan_out: config.fan_out,
            offers,
            client: SwarmClient::new(tls.client_config(Protocol::Http1)),
            health: Arc::new(Health::new()),
            cache_nodes,
            node_client,
            tasks,
        })
    }

    /// Whether this proxy can serve other proxies.
    pub(crate) fn can_serve(&self) -> bool {
        self.address.is_some() && self.offers.has_content_store()
    }

    /// Prepares the download of a blob; `None` while peer exchange is paused.
    pub(crate) fn invite(self: &Arc<Self>, digest: &Digest) -> Option<Invitation> {
        let ticket = Ticket::random().filter(|_| !self.health.is_paused(Instant::now()))?;
        let offer = self.can_serve().then(|| self.offers.offer(ticket, digest)).flatten();
        let join = Join {
            ticket,
            zone: self.cache_nodes.zone(),
            address: offer.as_ref().and(self.address),
            fan_out: self.fan_out,
        };
        let peers = Arc::clone(self);
        Some(Invitation { peers, join, offer })
    }
}

impl Invitation {
    /// Returns the header for the request to a cache node.
    pub(crate) fn header(&self) -> Option<HeaderValue> {
        HeaderValue::from_bytes(&serde_json::to_vec(&self.join).ok()?).ok()
    }

    /// Makes the download a member of the swarm, if `backend` is a cache node and the blob is large. That cache node
    /// becomes the tracker. If it fails, the remaining `nodes` take over in their order.
    pub(crate) fn accept(
        self,
        request: &BlobRequest,
        opened: &OpenBlob,
        (backend, nodes): (Backend, &[Ordinal]),
    ) -> Option<Member> {
        let size_bytes = opened.size.filter(|size| BLOB_BYTES.contains(size))?;
        let tracker = nodes.iter().position(|node| Backend::Node(*node) == backend)?;
        let (peers, is_stored) = (self.peers, opened.source == Source::Local);
        let download = watch::Sender::new(Download::new(
            size_bytes,
            opened.is_referral(),
            is_stored,
            Instant::now(),
        ));
        let reporter = Reporter {
            repository: request.repository.clone(),
            digest: request.digest.clone(),
            join: self.join,
            download: download.clone(),
            client: match &request.client.access {
                ClientAccess::OfNode => peers.node_client.clone(),
                ClientAccess::OfLogin(login) => peers.node_client.with_login(login.as_ref()),
            },
            trackers: [&nodes[tracker..], &nodes[..tracker]].concat(),
            cache_nodes: Arc::clone(&peers.cache_nodes),
        };
        let (reporting, stop) = (reporter.run(self.offer, size_bytes), peers.tasks.stop_token());
        peers.tasks.spawn_request(async move {
            stop.run_until_cancelled(reporting).await;
        });
        Some(Member::new(
            request.digest.clone(),
            download,
            peers.client.clone(),
            Arc::clone(&peers.health),
        ))
    }
}
