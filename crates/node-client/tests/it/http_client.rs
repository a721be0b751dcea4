//! Tests the HTTP client: its headers, mutual TLS, and the distinction between a slow node and one that is down.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, TryStreamExt};
use http::Method;
use node_client::{NodeCall, NodeClient, NodeManifest, NodeTransport, NodeUrl};
use oci::{Digest, ManifestReference, Repository};
use proto::node_http::{CacheIndex, Hops, NodeFailure, Notes, SOURCE_HEADER, Source, Warning};
use rustls::ClientConfig;
use testkit::Authority;
use testkit::ring_provider;
use testkit::scripted::{INDEX, MANIFEST, Reply, Server, hang, manifest, reply};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::Instant;
use upstream::liveness::CONNECTION_LOST_AFTER;
use upstream::{BodyStream, SilencePolicy, UpstreamError};

const BLOB: &[u8] = b"0123456789";
const QUIET: Duration = Duration::from_millis(50);
/// Long enough for a busy machine to respond, and short compared to a test.
const PING: Duration = Duration::from_millis(800);
/// Timeout for nodes that always respond, however busy the machine is.
const LONG_TIMEOUT: Duration = Duration::from_secs(20);

fn client() -> NodeClient {
    client_that_waits(PING)
}

fn client_that_waits(ping_deadline: Duration) -> NodeClient {
    let silence = SilencePolicy {
        quiet_after: QUIET,
        ping_deadline,
        progress_deadline: Duration::from_secs(20),
    };
    NodeClient::new(NodeTransport {
        silence,
        connect_timeout: Duration::from_secs(5),
        ..NodeTransport::default()
    })
}

fn url(server: &Server) -> NodeUrl {
    server.url().parse().unwrap()
}

fn repository() -> Repository {
    Repository::new("registry.corp:5000".parse().unwrap(), "team/app".parse().unwrap())
}

fn tag(tag: &str) -> ManifestReference {
    ManifestReference::Tag(tag.parse().unwrap())
}

fn call() -> NodeCall {
    NodeCall {
        hop: Hops::Peer,
        cache_index: Some(CacheIndex { epoch: 3, index: 17 }),
    }
}

/// Starts a node that responds to pings at once, and to other requests with `answer`.
async fn node(answer: impl Fn() -> Reply + Send + Sync + 'static) -> Server {
    Server::start(move |request| if request.path == "/v2/" { reply(200) } else { answer() }).await
}

/// Starts a node that responds to pings at once, and to other requests with `answer`, which may wait for the second
/// ping.
async fn node_pinged_twice(answer: impl Fn(BoxFuture<'static, ()>) -> Reply + Send + Sync + 'static) -> Server {
    let pings = Arc::new(Semaphore::new(0));
    Server::start(move |request| {
        if request.path == "/v2/" {
            pings.add_permits(1);
            return reply(200);
        }
        let pings = Arc::clone(&pings);
        answer(async move { pings.acquire_many(2).await.unwrap().forget() }.boxed())
    })
    .await
}

async fn fetch(node: &Server, offset: u64) -> Result<Vec<u8>, UpstreamError> {
    fetch_with(&client(), node, offset).await
}

async fn fetch_with(client: &NodeClient, node: &Server, offset: u64) -> Result<Vec<u8>, UpstreamError> {
    let digest = Digest::sha256(BLOB);
    let found = client
        .get_blob(&url(node), &repository(), &digest, offset, &call())
        .await?;
    let chunks: Vec<Bytes> = found.blob.stream.try_collect().await?;
    Ok(chunks.concat())
}

#[tokio::test]
async fn headers_between_components_are_sent_and_parsed() {
    let node = node(|| {
        manifest()
            .header("x-cache-index", "3:18")
            .header("x-kuik-fresh-for", "750")
            .header("x-kuik-source", "peer")
            .header("warning", r#"110 - "Response is Stale""#)
    })
    .await;
    let found = client()
        .manifest(&url(&node), Method::GET, &repository(), &tag("v1"), &call())
        .await
        .unwrap();
    assert_eq!(
        (found.bytes.as_ref(), found.digest, found.media_type.as_str()),
        (MANIFEST, Digest::sha256(MANIFEST), INDEX)
    );
    let notes = Notes {
        cache_index: Some(CacheIndex { epoch: 3, index: 18 }),
        warning: Some(Warning::Stale),
        source: Some(Source::Peer),
        fresh_for: Some(Duration::from_millis(750)),
    };
    assert_eq!(found.notes, notes);
    let request = &node.requests()[0];
    assert_eq!(request.path, "/v2/team/app/manifests/v1?ns=registry%2Ecorp%3A5000");
    assert_eq!(
        (request.header("x-kuik-hop"), request.header("x-cache-index")),
        (Some("2"), Some("3:17"))
    );
}

#[tokio::test]
async fn a_head_request_returns_size_and_digest_without_bytes() {
    let node = node(manifest).await;
    let found = client()
        .manifest(&url(&node), Method::HEAD, &repository(), &tag("v1"), &call())
        .await
        .unwrap();
    assert_eq!((found.size_bytes, found.bytes.len()), (Some(MANIFEST.len() as u64), 0));
    assert_eq!(found.notes.warning, None);
}

#[tokio::test]
async fn a_blob_is_resumed_on_another_node() {
    let node = node(|| reply(206).header("content-range", "bytes 6-9/10").body(&BLOB[6..])).await;
    assert_eq!(fetch(&node, 6).await.unwrap(), &BLOB[6..]);
    assert_eq!(node.requests()[0].header("range"), Some("bytes=6-"));
}

#[tokio::test]
async fn the_client_waits_for_a_slow_node_that_responds_to_pings() {
    let client = client_that_waits(LONG_TIMEOUT);
    let slow_headers = node_pinged_twice(|pinged| reply(200).body(BLOB).hold(pinged)).await;
    assert_eq!(fetch_with(&client, &slow_headers, 0).await.unwrap(), BLOB);
    let slow_body = node_pinged_twice(|pinged| reply(200).body(&BLOB[..5]).then_hold(pinged).body(&BLOB[5..])).await;
    assert_eq!(fetch_with(&client, &slow_body, 0).await.unwrap(), BLOB);
}

#[tokio::test]
async fn a_silent_connection_is_given_up_only_if_the_node_has_the_blob() {
    let stalled = async |source: &'static str| {
        let begun = move || reply(200).header(SOURCE_HEADER, source).body(&BLOB[..5]);
        let node = node(move || begun().then_wait(CONNECTION_LOST_AFTER + PING * 3).body(&BLOB[5..])).await;
        fetch_with(&client_that_waits(LONG_TIMEOUT), &node, 0).await
    };
    let (stored, fetched) = tokio::join!(stalled("local"), stalled("upstream"));
    assert_eq!(fetched.unwrap(), BLOB);
    // With this failure, the caller continues at another node.
    assert_matches!(
        stored,
        Err(UpstreamError::Node {
            failure: NodeFailure::Unavailable,
            ..
        })
    );
}

#[tokio::test]
async fn a_node_that_does_not_respond_to_pings_times_out_quickly() {
    let frozen = Server::start(|request| match &*request.path {
        path if path.contains("/blobs/") && request.header("range").is_some() => reply(206)
            .header("content-range", "bytes 1-9/10")
            .body(&BLOB[1..3])
            .then_wait(Duration::from_secs(60)),
        _ => hang(),
    })
    .await;
    for offset in [0, 1] {
        let started = Instant::now();
        let error = fetch(&frozen, offset).await.unwrap_err();
        assert_matches!(error, UpstreamError::Unavailable { .. });
        assert!(started.elapsed() < Duration::from_secs(10));
    }
}

#[tokio::test]
async fn a_node_that_sends_on_another_connection_is_up_without_answering_pings() {
    let node = Server::start(|request| match request.header("range") {
        _ if request.path == "/v2/" => hang(),
        Some(_) => reply(206)
            .header("content-range", "bytes 6-9/10")
            .body(&BLOB[6..])
            .after(PING * 2),
        None => (0..40).fold(reply(200), |reply, _| reply.body(BLOB).then_wait(PING / 16)),
    })
    .await;
    let client = client();
    let (waiting, flowing) = tokio::join!(fetch_with(&client, &node, 6), fetch_with(&client, &node, 0));
    assert_eq!(waiting.unwrap(), &BLOB[6..]);
    assert_eq!(flowing.unwrap(), BLOB.repeat(40));
    assert!(!client.ping(&url(&node)).await, "now it sends nothing");
}

#[tokio::test]
async fn waiting_requests_share_one_ping() {
    let node = node(manifest).await;
    let client = client_that_waits(LONG_TIMEOUT);
    let url = url(&node);
    let verdicts = futures::future::join_all((0..25).map(|_| client.ping(&url))).await;
    assert_eq!(verdicts, [true; 25]);
    assert_eq!(node.requests().len(), 1);
}

#[tokio::test]
async fn a_node_that_ends_one_response_early_is_not_down() {
    let node = node(|| reply(200).body(BLOB).then_wait(QUIET).then_break()).await;
    let error = fetch_with(&client_that_waits(LONG_TIMEOUT), &node, 0)
        .await
        .unwrap_err();
    assert!(!node_client::is_node_down(&error), "{error}");
}

#[tokio::test]
async fn a_node_that_is_down_is_unavailable_at_once() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let down: NodeUrl = format!("http://{}", listener.local_addr().unwrap()).parse().unwrap();
    drop(listener);
    assert!(!client().ping(&down).await);
    let error = client()
        .head_blob(&down, &repository(), &Digest::sha256(BLOB), &call())
        .await
        .unwrap_err();
    assert_matches!(error, UpstreamError::Unavailable { .. });
}

#[tokio::test]
async fn failures_of_a_node_are_classified() {
    for (status, expected) in [(404, "not found"), (503, "failed with status 503"), (403, "denied")] {
        let node = node(move || reply(status)).await;
        let error = fetch(&node, 0).await.unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    }
}

#[tokio::test]
async fn a_nodes_failure_arrives_as_itself() {
    let fails = |status, failure: Option<&'static str>| async move {
        let node = node(move || match failure {
            Some(failure) => reply(status)
                .header("x-kuik-failure", failure)
                .header("x-kuik-cause", "why"),
            None => reply(status).header("x-kuik-cause", "why"),
        })
        .await;
        match fetch(&node, 0).await {
            Err(UpstreamError::Node { failure, .. }) => failure,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(fails(503, Some("source-failed")).await, NodeFailure::SourceFailed);
    assert_eq!(fails(500, Some("source-timed-out")).await, NodeFailure::SourceTimedOut);
    // Older nodes say it by status alone.
    assert_eq!(fails(504, None).await, NodeFailure::SourceTimedOut);
    assert_eq!(fails(503, None).await, NodeFailure::Unavailable);
}

/// Returns a client with a certificate of the CA, and a node that requires one.
async fn client_and_node(ca: &Authority, connect_timeout: Duration) -> (NodeClient, Server) {
    let node = Server::start_tls(ca.server("127.0.0.1", true), |_| manifest()).await;
    let (chain, key) = ca.leaf("proxy");
    let builder = ClientConfig::builder_with_provider(Arc::new(ring_provider()));
    let builder = builder
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(ca.roots());
    let tls = Some(Arc::new(builder.with_client_auth_cert(chain, key).unwrap()));
    let silence = SilencePolicy {
        ping_deadline: LONG_TIMEOUT,
        ..SilencePolicy::default()
    };
    let transport = NodeTransport {
        tls,
        connect_timeout,
        silence,
        ..NodeTransport::default()
    };
    (NodeClient::new(transport), node)
}

async fn manifest_of(client: &NodeClient, node: &NodeUrl) -> Result<NodeManifest, UpstreamError> {
    let (repository, tag, call) = (repository(), tag("v1"), NodeCall::default());
    client.manifest(node, Method::GET, &repository, &tag, &call).await
}

#[tokio::test]
async fn cache_nodes_authenticate_with_client_certificates() {
    let (client, node) = client_and_node(&Authority::new(), LONG_TIMEOUT).await;
    let url = node.url().parse().unwrap();
    assert!(client.ping(&url).await);
    assert_eq!(manifest_of(&client, &url).await.unwrap().bytes, MANIFEST);
}

#[tokio::test]
async fn a_node_too_busy_for_a_quick_handshake_is_not_down() {
    let connect_timeout = Duration::from_millis(100);
    let (client, node) = client_and_node(&Authority::new(), connect_timeout).await;
    let busy = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("https://{}", busy.local_addr().unwrap()).parse().unwrap();
    tokio::spawn(async move {
        loop {
            let (mut client, _) = busy.accept().await.unwrap();
            let address = node.address;
            tokio::spawn(async move {
                tokio::time::sleep(5 * connect_timeout).await;
                let mut node = TcpStream::connect(address).await.unwrap();
                copy_bidirectional(&mut client, &mut node).await.ok();
            });
        }
    });
    let error = manifest_of(&client, &url).await.unwrap_err();
    assert!(!node_client::is_node_down(&error), "{error}");
    assert!(client.ping(&url).await);
}

#[tokio::test]
async fn only_four_connections_get_large_frames_even_if_they_are_idle() {
    const SMALL_BYTES: usize = 32 << 10;
    let node = node(|| reply(200).body(vec![0; 16 << 20])).await;
    let client = NodeClient::new(NodeTransport {
        connect_timeout: LONG_TIMEOUT,
        ..NodeTransport::default()
    });
    let has_large_frame = async |body: &mut BodyStream| {
        let mut n_bytes = 0;
        while n_bytes < 2 << 20 {
            match body.try_next().await.unwrap().unwrap().len() {
                length if length > SMALL_BYTES => return true,
                length => n_bytes += length,
            }
        }
        false
    };
    let (large_frames, mut bodies) = (upstream::LargeFrames::default(), Vec::new());
    for n in 0..5 {
        let found = client
            .get_blob(&url(&node), &repository(), &Digest::sha256(BLOB), 0, &call())
            .await;
        bodies.push(large_frames.limit(found.unwrap().blob.stream));
        assert_eq!(has_large_frame(&mut bodies[n]).await, n < 4, "body {n}");
    }
    while bodies[0].try_next().await.unwrap().is_some() {}
    bodies.remove(0);
    assert!(!has_large_frame(&mut bodies[3]).await);
    // An unfinished body closes its connection.
    bodies.remove(0);
    assert!(has_large_frame(&mut bodies[2]).await);
}
