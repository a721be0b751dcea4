//! Opens connections: DNS, address checks, TCP, proxy tunnel, TLS.
//!
//! The connector checks the addresses from DNS, and connects to exactly the checked addresses. So DNS rebinding does
//! not get around the check. If there is a proxy, it resolves the destination itself, and the connector can only check
//! the name or address literal.
//!
//! While DNS fails, the connector tries the last known addresses of hosts that prove their name by a certificate.

mod arrivals;
mod dialer;
mod error;
mod read_ahead;
mod resolver;
mod servers;
mod socks5;
mod stream;
mod tunnel;

use std::future::Future;
use std::net::{IpAddr, SocketAddr};
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::{Either, select};
use http::{HeaderValue, Uri};
use oci::SourceHost;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tower::Service;

use crate::address::AddressRules;
use crate::address::origin::Origin;
use crate::config::{Protocol, Proxy, ProxyRules, UpstreamConfig};
use crate::tls::{LazyTls, SystemRoots};
pub use arrivals::Arrivals;
use dialer::Remote;
pub use error::ConnectError;
pub(crate) use error::is_ca_as_server;
use read_ahead::ReadAhead;
pub use resolver::KnownAddresses;
use resolver::Resolver;
use servers::Servers;
use stream::Socket;
pub use stream::{Connection, ReadLimit};

/// How long to wait for DNS before an old address of a cache node is tried too. A cluster's DNS responds in a
/// millisecond. An old address may belong to another node by now, whose certificate is valid for all nodes. That is
/// harmless, because all nodes serve the same content.
const DNS_TIMEOUT_INTERNAL: Duration = Duration::from_millis(100);
/// TCP timeout for cache nodes. The kernel of a reachable machine accepts in a millisecond, however busy the cache node
/// is. Only the TLS handshake needs the process of the cache node.
const TCP_TIMEOUT_INTERNAL: Duration = Duration::from_millis(300);
/// How long to wait for DNS before an old address of a registry is tried too. Internet names may resolve slowly, and
/// the old address may no longer belong to the registry.
const DNS_TIMEOUT_SOURCES: Duration = Duration::from_secs(2);

/// Opens the connections of one client. Cheap to clone; clones share their settings and resolved names.
#[derive(Clone, Debug)]
pub struct Connector {
    /// Replaced completely when settings change; a connection keeps the settings from its start.
    shared: Arc<RwLock<Arc<Shared>>>,
    /// The timeout for DNS, TCP, proxy tunnel and TLS together.
    timeout: Duration,
    /// The source host of the requested images, if its TLS settings differ from those of other hosts on the same
    /// server.
    host: Option<SourceHost>,
    arrivals: Option<Arrivals>,
}

#[derive(Debug)]
struct Shared {
    allowed: Destinations,
    resolver: Resolver,
    /// How long to wait for DNS before a host's last known address is tried too; `None` if it never is.
    dns_timeout: Option<Duration>,
    proxies: ProxyRules,
    roots: Arc<SystemRoots>,
    default_tls: LazyTls,
    /// The name that the certificate of every server must have, instead of the host in its URL.
    server_name: Option<&'static str>,
    tcp_timeout: Duration,
    remote: Remote,
}

/// The allowed destinations of connections.
#[derive(Debug)]
enum Destinations {
    /// All, for kuik's own servers and its object store.
    All,
    /// Allowed addresses, and all configured servers with their settings.
    Guarded {
        configured: Servers,
        /// The API server's service. Registries must not resolve to it.
        api_server: Option<SocketAddr>,
    },
}

impl Connector {
    /// Creates a connector for source registries.
    pub(crate) fn guarded(config: &UpstreamConfig) -> Self {
        let shared = Shared::guarded(config, Resolver::default(), Arc::default());
        Self::new(shared, config.connect_timeout)
    }

    /// Creates a connector for an object store and the services that issue its credentials, which may have any address. It
    /// uses the system's CAs, and the proxies of `config`, except for metadata services and the Services of the cluster.
    pub fn to_object_store(config: &UpstreamConfig, timeout: Duration) -> Self {
        let shared = Shared {
            allowed: Destinations::All,
            proxies: config.proxies.for_object_store(config.api_server.is_some()),
            tcp_timeout: timeout,
            ..Shared::guarded(config, Resolver::default(), Arc::default())
        };
        Self::new(shared, timeout)
    }

    /// Makes a connector for an object store use the system's current CAs for new connections (blocking).
    pub fn renew_roots(&self) {
        let old = self.shared();
        if let Some(roots) = old.roots.renewed() {
            let new = Shared {
                allowed: Destinations::All,
                resolver: old.resolver.clone(),
                proxies: old.proxies.clone(),
                roots: Arc::new(roots),
                default_tls: LazyTls::default(),
                ..*old
            };
            *self.shared.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(new);
        }
    }

    /// Returns `Proxy-Authorization` for a request to `uri`, if a proxy reads it.
    pub fn proxy_authorization_for(&self, uri: &Uri) -> Option<HeaderValue> {
        self.proxy_authorization(&Origin::of(uri)?)
    }

    /// Uses the settings of `config` and the system's current CAs for new connections (blocking). Does nothing if
    /// neither has changed.
    pub(crate) fn follow(&self, config: &UpstreamConfig, has_changed: bool) {
        let old = self.shared();
        let renewed = old.roots.renewed().map(Arc::new);
        if has_changed || renewed.is_some() {
            let roots = renewed.unwrap_or_else(|| Arc::clone(&old.roots));
            let new = Shared::guarded(config, old.resolver.clone(), roots);
            *self.shared.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(new);
        }
    }

    /// Returns a connector for images of `host`, if they need separate connections.
    pub(crate) fn separate_for(&self, host: &SourceHost) -> Option<Self> {
        let shared = self.shared();
        let Destinations::Guarded { configured, .. } = &shared.allowed else {
            return None;
        };
        configured.needs_own_connections(host).then(|| Self {
            host: Some(host.clone()),
            ..self.clone()
        })
    }

    /// Creates a connector for requests that any of kuik's own servers may answer. It allows any address, uses no
    /// proxy, and uses `tls`. `timeout` is for DNS, TCP and TLS together.
    pub fn between_components(tls: Option<Arc<ClientConfig>>, timeout: Duration) -> Self {
        Self::to_components(tls, timeout, Some(DNS_TIMEOUT_INTERNAL), None)
    }

    /// Creates a connector for servers of kuik that are known by their address, and prove only their role: their
    /// certificate must have the name `role`.
    pub fn to_role(tls: Option<Arc<ClientConfig>>, timeout: Duration, role: &'static str) -> Self {
        Self::to_components(tls, timeout, None, Some(role))
    }

    /// Creates a connector for requests that must reach one particular server of kuik. It never tries an old address,
    /// which may belong to another server by now: the certificates of all servers may be valid for the same name.
    pub fn to_one_component(tls: Arc<ClientConfig>, timeout: Duration) -> Self {
        Self::to_components(Some(tls), timeout, None, None)
    }

    fn to_components(
        tls: Option<Arc<ClientConfig>>,
        timeout: Duration,
        dns_timeout: Option<Duration>,
        server_name: Option<&'static str>,
    ) -> Self {
        let shared = Shared {
            allowed: Destinations::All,
            resolver: Resolver::default(),
            dns_timeout,
            proxies: ProxyRules::default(),
            roots: Arc::default(),
            default_tls: tls.map(LazyTls::ready).unwrap_or_default(),
            server_name,
            tcp_timeout: TCP_TIMEOUT_INTERNAL,
            remote: Remote::Component,
        };
        Self::new(shared, timeout)
    }

    /// Returns the last known addresses of all hosts.
    pub fn known_addresses(&self) -> KnownAddresses {
        self.shared().resolver.known()
    }

    /// Remembers addresses from an earlier process. They are tried while DNS fails.
    pub fn remember_addresses(&self, known: KnownAddresses) {
        self.shared().resolver.remember(known);
    }

    /// Returns the same connector with another timeout.
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self {
            timeout,
            ..self.clone()
        }
    }

    /// Returns the same connector, whose connections report to `arrivals`.
    #[must_use]
    pub fn reporting_to(self, arrivals: &Arrivals) -> Self {
        let arrivals = Some(arrivals.clone());
        Self { arrivals, ..self }
    }

    fn new(shared: Shared, timeout: Duration) -> Self {
        Self {
            shared: Arc::new(RwLock::new(Arc::new(shared))),
            timeout,
            host: None,
            arrivals: None,
        }
    }

    fn shared(&self) -> Arc<Shared> {
        Arc::clone(&self.shared.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Returns `Proxy-Authorization` for requests to `origin` that a proxy reads (only plain `http`).
    pub(crate) fn proxy_authorization(&self, origin: &Origin) -> Option<HeaderValue> {
        let shared = self.shared();
        let proxy = shared.proxies.proxy_for(origin).filter(|_| !origin.is_https())?;
        match &proxy.protocol {
            Protocol::Http(authorization) => authorization.clone(),
            Protocol::Socks5(_) => None,
        }
    }
}

/// A server to connect to.
struct Destination<'a> {
    uri: &'a Uri,
    origin: &'a Origin,
    tls: &'a LazyTls,
    /// Set when the server has accepted a TCP connection.
    accepts: &'a AtomicBool,
}

impl Shared {
    fn guarded(config: &UpstreamConfig, resolver: Resolver, roots: Arc<SystemRoots>) -> Self {
        Self {
            allowed: Destinations::Guarded {
                configured: Servers::of(&config.hosts),
                api_server: config.api_server,
            },
            resolver,
            dns_timeout: Some(DNS_TIMEOUT_SOURCES),
            proxies: config.proxies.clone(),
            roots,
            default_tls: LazyTls::default(),
            server_name: None,
            tcp_timeout: config.connect_timeout,
            remote: Remote::External,
        }
    }

    /// Connects to `uri`. `host` is the source host of the requested images, if it has separate TLS settings.
    async fn connect(
        &self,
        uri: Uri,
        host: Option<&SourceHost>,
        accepts: &AtomicBool,
    ) -> Result<Connection, ConnectError> {
        let origin = &Origin::of(&uri).ok_or(ConnectError::Destination)?;
        let to = Destination {
            uri: &uri,
            origin,
            tls: self.tls_for(origin, host),
            accepts,
        };
        match self.proxies.proxy_for(origin) {
            Some(proxy) => self.connect_through(proxy, &to).await,
            None => self.connect_directly(&to).await,
        }
    }

    /// Connects to the current address of a host. If DNS fails or is slow, also tries its last known address: that
    /// server must prove its name by its certificate, and a wrong old address does not delay the new address.
    async fn connect_directly(&self, to: &Destination<'_>) -> Result<Connection, ConnectError> {
        let Destination { uri, origin, tls, .. } = to;
        if let Some(rules) = self.address_rules(origin) {
            rules.check_unresolved(origin.host())?;
        }
        let lookup = self.resolver.look_up(uri.host().unwrap_or_default());
        let current = async { self.connect_to(&lookup.answer().await?, to).await };
        let has_verified_name = origin.is_https() && tls.checks_names();
        let Some(dns_timeout) = self.dns_timeout.filter(|_| has_verified_name) else {
            return current.await;
        };
        let last_known = async {
            let addresses = lookup.last(dns_timeout).await?;
            self.connect_to(&addresses, to).await.ok()
        };
        match select(pin!(current), pin!(last_known)).await {
            Either::Left((Ok(connection), _)) | Either::Right((Some(connection), _)) => Ok(connection),
            Either::Left((Err(error), last_known)) => last_known.await.ok_or(error),
            Either::Right((None, current)) => current.await,
        }
    }

    async fn connect_to(&self, addresses: &[IpAddr], to: &Destination<'_>) -> Result<Connection, ConnectError> {
        let addresses = match self.address_rules(to.origin) {
            Some(rules) => rules.allowed(to.origin.host(), addresses)?,
            None => addresses.to_vec(),
        };
        let tcp = dialer::dial(to.uri.clone(), addresses, self.tcp_timeout, self.remote).await?;
        to.accepts.store(true, Ordering::Relaxed);
        self.secure(Socket::Left(tcp), to).await
    }

    async fn connect_through(&self, proxy: &Proxy, to: &Destination<'_>) -> Result<Connection, ConnectError> {
        let origin = to.origin;
        if let Some(rules) = self.address_rules(origin) {
            rules.check_unresolved(origin.host())?;
        }
        let connected = self.connect_to_proxy(&proxy.server).await;
        let mut socket = connected.map_err(|error| error.at_proxy(proxy))?;
        let tunnel = match &proxy.protocol {
            Protocol::Http(_) if !origin.is_https() => return Ok(Connection::plain(socket, true)),
            Protocol::Http(authorization) => {
                tunnel::open(&mut socket, &origin.authority(), authorization.as_ref()).await
            }
            Protocol::Socks5(login) => socks5::open(&mut socket, origin, login.as_ref()).await,
        };
        tunnel.map_err(|source| ConnectError::tunnel(proxy, source))?;
        self.secure(socket, to).await
    }

    /// Connects to a proxy. If it uses TLS, its certificate must be signed by one of the system's CAs.
    async fn connect_to_proxy(&self, server: &Origin) -> Result<Socket, ConnectError> {
        let uri: Uri = format!("{server}/").parse().map_err(|_| ConnectError::Destination)?;
        let addresses = self.resolver.look_up(server.host()).answer().await?;
        let tcp = dialer::dial(uri, addresses.to_vec(), self.tcp_timeout, self.remote).await?;
        if !server.is_https() {
            return Ok(Socket::Left(tcp));
        }
        let tls = self.default_tls.get(&self.roots).await;
        let tls = tls.map_err(|error| ConnectError::Settings(Box::new(error)))?;
        let name = ServerName::try_from(server.host().to_owned()).map_err(|_| ConnectError::Destination)?;
        let stream = TlsConnector::from(tls).connect(name, ReadAhead::new(tcp)).await;
        stream
            .map(|stream| Socket::Right(Box::new(stream)))
            .map_err(ConnectError::Handshake)
    }

    async fn secure(&self, socket: Socket, to: &Destination<'_>) -> Result<Connection, ConnectError> {
        if !to.origin.is_https() {
            return Ok(Connection::plain(socket, false));
        }
        let tls = to.tls.get(&self.roots).await;
        let tls = tls.map_err(|error| ConnectError::Settings(Box::new(error)))?;
        let name = self.server_name.unwrap_or(to.origin.host());
        let name = ServerName::try_from(name.to_owned()).map_err(|_| ConnectError::Destination)?;
        let stream = TlsConnector::from(tls)
            .connect(name, ReadAhead::new(socket))
            .await
            .map_err(|source| ConnectError::handshake(source, to.tls.missing_cas()))?;
        Ok(Connection::tls(stream))
    }

    /// Returns the forbidden addresses for a server; `None` if it may have any address.
    fn address_rules(&self, origin: &Origin) -> Option<AddressRules> {
        match &self.allowed {
            Destinations::Guarded { configured, .. } if configured.contain(origin) => None,
            Destinations::Guarded { api_server, .. } => {
                let api_server = api_server.filter(|server| server.port() == origin.port());
                Some(AddressRules {
                    api_server: api_server.map(|server| server.ip()),
                })
            }
            Destinations::All => None,
        }
    }

    fn tls_for(&self, origin: &Origin, host: Option<&SourceHost>) -> &LazyTls {
        let configured = match &self.allowed {
            Destinations::Guarded { configured, .. } => configured.tls(origin, host),
            Destinations::All => None,
        };
        configured.unwrap_or(&self.default_tls)
    }
}

impl Service<Uri> for Connector {
    type Response = Connection;
    type Error = ConnectError;
    type Future = Pin<Box<dyn Future<Output = Result<Connection, ConnectError>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), ConnectError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let (shared, limit, host) = (self.shared(), self.timeout, self.host.clone());
        let signal = self
            .arrivals
            .as_ref()
            .and_then(|arrivals| Some(arrivals.signal(&Origin::of(&uri)?)));
        Box::pin(async move {
            let accepts = AtomicBool::new(false);
            match timeout(limit, shared.connect(uri, host.as_ref(), &accepts)).await {
                Ok(Err(error)) if error.is_tcp_timeout() => Err(ConnectError::Timeout(shared.tcp_timeout)),
                Ok(connected) => connected.map(|connection| connection.signalling(signal)),
                Err(_) if accepts.load(Ordering::Relaxed) => Err(ConnectError::Silent(limit)),
                Err(_) => Err(ConnectError::Timeout(limit)),
            }
        })
    }
}

#[cfg(test)]
mod tests;
