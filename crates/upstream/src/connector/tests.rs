//! Tests DNS failures and hosts that have moved, with a scripted resolver and real connections.

#![allow(clippy::disallowed_methods, reason = "tests")]

use std::assert_matches;
use std::io;
use std::net::Ipv4Addr;
use std::sync::{Mutex, mpsc};

use daemon::tls::ring_provider;
use futures::FutureExt;
use futures::future::join;
use rcgen::{CertifiedKey, generate_simple_self_signed};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{RootCertStore, ServerConfig};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio_rustls::TlsAcceptor;

use super::*;

const TIMEOUT: Duration = Duration::from_secs(20);
const NAME: &str = "node-0.kuik.test";
const CURRENT_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 1));
const OLD_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 2));

/// A server with a certificate for [`NAME`].
struct Identity {
    tls: TlsAcceptor,
    certificate: CertificateDer<'static>,
}

/// A connector with a scripted resolver: each DNS query takes the next answer, and waits until there is one.
struct Fixture {
    connector: Connector,
    answers: mpsc::Sender<io::Result<Vec<IpAddr>>>,
}

impl Identity {
    fn new() -> Self {
        let CertifiedKey { cert, signing_key } = generate_simple_self_signed([NAME.to_owned()]).unwrap();
        let key = PrivateKeyDer::try_from(signing_key.serialize_der()).unwrap();
        let builder = ServerConfig::builder_with_provider(Arc::new(ring_provider()));
        let builder = builder.with_safe_default_protocol_versions().unwrap();
        let config = builder.with_no_client_auth();
        let config = config.with_single_cert(vec![cert.der().clone()], key).unwrap();
        Self {
            tls: TlsAcceptor::from(Arc::new(config)),
            certificate: cert.der().clone(),
        }
    }

    /// Accepts connections at [`CURRENT_ADDRESS`] and returns the port.
    async fn listen(&self) -> u16 {
        let listener = TcpListener::bind((CURRENT_ADDRESS, 0)).await.unwrap();
        let (port, tls) = (listener.local_addr().unwrap().port(), self.tls.clone());
        tokio::spawn(async move {
            loop {
                let (tcp, _) = listener.accept().await.unwrap();
                // A client may hang up because another connection was faster.
                let _ = tls.accept(tcp).await;
            }
        });
        port
    }
}

impl Fixture {
    /// Creates a connector that trusts `identity`, and tries old addresses as soon as DNS does not respond immediately.
    fn new(identity: &Identity, allowed: Destinations) -> Self {
        let (answers, script) = mpsc::channel();
        let script = Mutex::new(script);
        let resolve = move |_: &str| {
            let next = script.lock().unwrap().recv();
            next.unwrap_or_else(|_over| Err(io::Error::other("the test is over")))
        };
        let mut roots = RootCertStore::empty();
        roots.add(identity.certificate.clone()).unwrap();
        let builder = ClientConfig::builder_with_provider(Arc::new(ring_provider()));
        let builder = builder.with_safe_default_protocol_versions().unwrap();
        let tls = builder.with_root_certificates(roots).with_no_client_auth();
        let shared = Shared {
            allowed,
            resolver: Resolver::new(resolve),
            dns_timeout: Some(Duration::ZERO),
            proxies: ProxyRules::default(),
            roots: Arc::default(),
            default_tls: LazyTls::ready(Arc::new(tls)),
            tcp_timeout: TIMEOUT,
            remote: Remote::External,
            server_name: None,
        };
        let connector = Connector::new(shared, TIMEOUT);
        Self { connector, answers }
    }

    fn answer(&self, address: IpAddr) {
        self.answers.send(Ok(vec![address])).unwrap();
    }

    fn fail(&self) {
        self.answers
            .send(Err(io::Error::other("no name server responds")))
            .unwrap();
    }

    /// Makes the connector remember an address without a connection.
    async fn remember(&self, address: IpAddr) {
        self.answer(address);
        let lookup = self.connector.shared().resolver.look_up(NAME);
        assert_eq!(&*lookup.answer().await.unwrap(), [address]);
    }

    async fn connect(&self, scheme: &str, port: u16) -> Result<Connection, ConnectError> {
        let uri = format!("{scheme}://{NAME}:{port}/").parse().unwrap();
        self.connector.clone().call(uri).await
    }
}

#[tokio::test]
async fn the_last_known_address_is_used_while_dns_fails() {
    let node = Identity::new();
    let (port, fixture) = (node.listen().await, Fixture::new(&node, Destinations::All));
    fixture.answer(CURRENT_ADDRESS);
    fixture.connect("https", port).await.unwrap();
    fixture.fail();
    fixture.connect("https", port).await.unwrap();
    // Now DNS does not respond at all. A connector with another timeout remembers the same addresses.
    let patient = fixture.connector.with_timeout(2 * TIMEOUT);
    for mut connector in [fixture.connector.clone(), patient] {
        let uri = format!("https://{NAME}:{port}/").parse().unwrap();
        connector.call(uri).await.unwrap();
    }
}

#[tokio::test]
async fn addresses_of_an_earlier_process_are_used_while_dns_fails() {
    let node = Identity::new();
    let (port, earlier) = (node.listen().await, Fixture::new(&node, Destinations::All));
    earlier.remember(CURRENT_ADDRESS).await;
    let fixture = Fixture::new(&node, Destinations::All);
    fixture
        .connector
        .remember_addresses(earlier.connector.known_addresses());
    fixture.fail();
    fixture.connect("https", port).await.unwrap();
    // An address that this process has resolved is newer.
    fixture
        .connector
        .remember_addresses([(NAME.to_owned(), vec![OLD_ADDRESS])].into());
    fixture.fail();
    fixture.connect("https", port).await.unwrap();
}

/// A busy node gets more time for its TLS handshake; a node that is down does not.
#[tokio::test]
async fn the_tcp_timeout_is_shorter_than_the_timeout_for_all_steps() {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind((CURRENT_ADDRESS, 0).into()).unwrap();
    let full = socket.listen(0).unwrap();
    let (address, mut fillers) = (full.local_addr().unwrap(), Vec::new());
    while let Ok(filler) = timeout(TCP_TIMEOUT_INTERNAL, TcpStream::connect(address)).await {
        fillers.push(filler.unwrap());
    }
    let uri = format!("https://{address}/").parse().unwrap();
    let error = Connector::between_components(None, TIMEOUT)
        .call(uri)
        .await
        .unwrap_err();
    assert_matches!(error, ConnectError::Timeout(TCP_TIMEOUT_INTERNAL));
}

#[tokio::test]
async fn a_node_that_moved_is_found_although_another_has_its_old_address() {
    let (node, other) = (Identity::new(), Identity::new());
    let port = node.listen().await;
    let old = TcpListener::bind((OLD_ADDRESS, port)).await.unwrap();
    for is_silent in [true, false] {
        let fixture = Fixture::new(&node, Destinations::All);
        fixture.remember(OLD_ADDRESS).await;
        let resolver = async {
            let (tcp, _) = old.accept().await.unwrap();
            if is_silent {
                fixture.answer(CURRENT_ADDRESS);
                return Some(tcp);
            }
            assert!(other.tls.accept(tcp).await.is_err());
            fixture.answer(CURRENT_ADDRESS);
            None
        };
        let (connected, _kept_open) = join(fixture.connect("https", port), resolver).await;
        connected.unwrap();
    }
}

#[tokio::test]
async fn an_old_address_is_not_used_without_tls() {
    let node = Identity::new();
    let (port, fixture) = (node.listen().await, Fixture::new(&node, Destinations::All));
    fixture.remember(CURRENT_ADDRESS).await;
    fixture.fail();
    let error = fixture.connect("http", port).await.unwrap_err();
    assert_matches!(error, ConnectError::Name(_));
}

#[tokio::test]
async fn a_remembered_address_stays_forbidden() {
    let node = Identity::new();
    let listener = TcpListener::bind((CURRENT_ADDRESS, 0)).await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let guarded = Destinations::Guarded {
        configured: Servers::default(),
        api_server: None,
    };
    let fixture = Fixture::new(&node, guarded);
    fixture.answer(CURRENT_ADDRESS);
    let error = fixture.connect("https", port).await.unwrap_err();
    assert_matches!(error, ConnectError::Forbidden(_));
    fixture.fail();
    let error = fixture.connect("https", port).await.unwrap_err();
    assert_matches!(error, ConnectError::Name(_));
    assert!(listener.accept().now_or_never().is_none(), "no connection was opened");
}
