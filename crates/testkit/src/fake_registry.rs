//! A source registry, in the process of the test, that misbehaves on demand and records its requests.
//!
//! It answers through `distribution`, like every server here. Faults distort the finished response, so a fault means
//! the same for manifests and blobs, complete ones and ranges.

mod auth;
mod connections;
mod fault;
mod flow;
mod library;
mod limits;
mod paging;
mod requests;
mod routes;

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use oci::{Digest, SourceHost, Tag};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio_rustls::rustls::ServerConfig;

pub use auth::Auth;
pub use connections::ConnectHang;
pub use fault::{Fault, FaultHandle, On, Stage};
pub use limits::Limits;
pub use requests::{Route, Seen};

use crate::image::Image;
use crate::port::free_port;
use auth::Authenticator;
use connections::{BoundListener, Gate};
use fault::FaultPlan;
use flow::RateLimit;
use library::Library;
use limits::Counts;
use requests::RequestLog;

/// The state that all connections of a fake registry share.
struct Shared {
    library: Arc<Library>,
    protocol: distribution::Protocol<Library>,
    faults: FaultPlan,
    requests: RequestLog,
    authenticator: Authenticator,
    rate: RateLimit,
    counts: Mutex<Counts>,
    gate: Gate,
    cdn: Option<IpAddr>,
    token_pages: bool,
    tls: Option<Arc<ServerConfig>>,
}

impl Shared {
    fn counts(&self) -> MutexGuard<'_, Counts> {
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The settings of a fake registry, before it starts.
#[derive(Default)]
pub struct Builder {
    address: Option<SocketAddr>,
    auth: Auth,
    cdn: Option<IpAddr>,
    token_pages: bool,
    tls: Option<Arc<ServerConfig>>,
}

impl Builder {
    /// Listens on this address instead of on a free port of 127.0.0.1.
    pub fn address(mut self, address: SocketAddr) -> Self {
        self.address = Some(address);
        self
    }

    /// Requires credentials.
    pub fn auth(mut self, auth: Auth) -> Self {
        self.auth = auth;
        self
    }

    /// Redirects blob requests (307) to a second port, which rejects requests with an `Authorization` header, as object
    /// stores do.
    pub fn redirect_blobs(self) -> Self {
        self.redirect_blobs_to(Ipv4Addr::LOCALHOST.into())
    }

    /// Like [`Self::redirect_blobs`], but to this address. Clients in Go keep their credentials if only the port changes.
    pub fn redirect_blobs_to(mut self, ip: IpAddr) -> Self {
        self.cdn = Some(ip);
        self
    }

    /// Identifies pages of tags by opaque tokens, and rejects `last=`.
    pub fn token_pages(mut self) -> Self {
        self.token_pages = true;
        self
    }

    /// Serves over TLS.
    pub fn tls(mut self, config: Arc<ServerConfig>) -> Self {
        self.tls = Some(config);
        self
    }

    /// Starts the registry, without any images.
    ///
    /// # Errors
    /// Fails if the address cannot be bound.
    pub async fn start(self) -> io::Result<FakeRegistry> {
        let library = Arc::<Library>::default();
        let shared = Arc::new(Shared {
            protocol: distribution::Protocol::new(Arc::clone(&library)),
            library,
            faults: FaultPlan::default(),
            requests: RequestLog::default(),
            authenticator: Authenticator::new(self.auth),
            rate: RateLimit::default(),
            counts: Mutex::default(),
            gate: Gate::default(),
            cdn: self.cdn,
            token_pages: self.token_pages,
            tls: self.tls,
        });
        let free = || (Ipv4Addr::LOCALHOST, free_port()).into();
        let listener = TcpListener::bind(self.address.unwrap_or_else(free)).await?;
        let mut registry = FakeRegistry {
            address: listener.local_addr()?,
            content_address: None,
            shared,
            running: JoinSet::new(),
        };
        registry.run(listener).await?;
        Ok(registry)
    }
}

/// A running fake registry. Dropping it closes all its connections.
pub struct FakeRegistry {
    address: SocketAddr,
    content_address: Option<SocketAddr>,
    shared: Arc<Shared>,
    running: JoinSet<()>,
}

/// Starts a fake registry that serves these images on `address`.
///
/// # Errors
/// Fails if the address cannot be bound.
pub async fn serve(address: SocketAddr, images: &[Image]) -> io::Result<FakeRegistry> {
    let registry = FakeRegistry::builder().address(address).start().await?;
    images.iter().for_each(|image| registry.push(image));
    Ok(registry)
}

impl FakeRegistry {
    /// Starts a registry without images or faults, on a free port of 127.0.0.1.
    pub async fn start() -> Self {
        Self::builder().start().await.expect("a free port")
    }

    /// Returns a builder, for a registry with settings.
    pub fn builder() -> Builder {
        Builder::default()
    }

    /// Returns the address on which the registry listens. It stays the same while the registry is stopped.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the address to which it redirects requests for blobs, if it does.
    pub fn content_address(&self) -> Option<SocketAddr> {
        self.content_address
    }

    /// Returns the base URL, without a trailing slash.
    pub fn url(&self) -> String {
        auth::base_url(self.shared.tls.is_some(), self.address)
    }

    /// Returns the name of this registry as a source host.
    pub fn host(&self) -> SourceHost {
        self.address.to_string().parse().expect("an address is a source host")
    }

    /// Adds an image and points its tag to it.
    pub fn push(&self, image: &Image) {
        self.shared.library.push(image);
    }

    /// Creates a tag of a manifest that was pushed, or moves an existing tag to it.
    pub fn tag(&self, repository: &str, tag: &str, digest: &Digest) {
        let (repository, tag): (_, Tag) = (
            repository.parse().expect("a repository name"),
            tag.parse().expect("a tag"),
        );
        self.shared.library.tag(repository, tag, digest.clone());
    }

    /// Deletes a repository with its tags, manifests and blobs.
    pub fn remove(&self, repository: &str) {
        self.shared
            .library
            .remove(&repository.parse().expect("a repository name"));
    }

    /// Adds a fault for the requests that match `on`, until the handle lifts it. The newest matching fault applies.
    pub fn fault(&self, on: On, fault: Fault) -> FaultHandle {
        self.shared.faults.add(on, fault)
    }

    /// Refuses ranges with an end, so that each download has one connection, and its bytes can be counted exactly.
    pub fn refuse_parallel_ranges(&self) {
        self.fault(On::blobs().ranges(), Fault::Status(501));
    }

    /// Lifts all faults.
    pub fn lift_all(&self) {
        self.shared.faults.lift_all();
    }

    /// Limits the rate at which all connections together send. `None` removes the limit.
    pub fn limit_rate(&self, bytes_per_second: Option<u64>) {
        self.shared.rate.set(bytes_per_second);
    }

    /// Replaces the limits, and starts their counts anew.
    pub fn set_limits(&self, limits: Limits) {
        *self.shared.counts() = Counts {
            limits,
            ..Counts::default()
        };
    }

    /// Returns the number of pulls that the current limits have counted.
    pub fn n_pulls(&self) -> usize {
        self.shared.counts().n_pulls
    }

    /// Returns the number of requests that the current limits have refused.
    pub fn n_refusals(&self) -> usize {
        self.shared.counts().n_refusals
    }

    /// Makes new connections time out until the handle is lifted, as if a firewall dropped the packets.
    pub async fn hang_connects(&self) -> ConnectHang {
        self.shared.gate.close(self.address).await
    }

    /// Returns the requests so far, oldest first.
    pub fn requests(&self) -> Vec<Seen> {
        self.shared.requests.all()
    }

    /// Returns the number of requests so far that match `on`.
    pub fn count(&self, on: &On) -> usize {
        self.shared
            .requests
            .all()
            .iter()
            .filter(|request| on.fits(request))
            .count()
    }

    /// Returns how many bytes of this blob have been sent so far, over all requests.
    pub fn bytes_sent(&self, digest: &Digest) -> u64 {
        self.shared.requests.sent(digest).load(Relaxed)
    }

    /// Clears the recorded requests and the counts of bytes.
    pub fn forget_requests(&self) {
        self.shared.requests.forget();
    }

    /// Stops listening and closes every connection, as a crash would. Images, faults and counts stay.
    pub async fn stop(&mut self) {
        self.running.shutdown().await;
    }

    /// Listens again on the same port.
    ///
    /// # Errors
    /// Fails if another program uses the port by now.
    pub async fn restart(&mut self) -> io::Result<()> {
        self.stop().await;
        self.run(TcpListener::bind(self.address).await?).await
    }

    async fn run(&mut self, listener: TcpListener) -> io::Result<()> {
        let content = if let Some(ip) = self.shared.cdn {
            Some(TcpListener::bind((ip, 0)).await?)
        } else {
            None
        };
        let content_address = content.as_ref().map(TcpListener::local_addr).transpose()?;
        self.content_address = content_address;
        let main = BoundListener {
            shared: Arc::clone(&self.shared),
            listener,
            content_address,
            is_content: false,
        };
        self.running.spawn(main.accept_all());
        if let Some(listener) = content {
            let content = BoundListener {
                shared: Arc::clone(&self.shared),
                listener,
                content_address,
                is_content: true,
            };
            self.running.spawn(content.accept_all());
        }
        Ok(())
    }
}
