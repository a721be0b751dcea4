//! Errors of failed requests, and retries.

use std::assert_matches;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::net::{TcpSocket, TcpStream};
use tokio::time::timeout;
use upstream::{Phase, RawUpstreamConfig, RegistryClient, UpstreamError};

use crate::support::{INDEX, MANIFEST, Server, client, manifest, reply, repository, tag};

#[tokio::test]
async fn failures_are_classified_by_how_the_caller_can_react() {
    type Expected = fn(&UpstreamError) -> bool;
    let table: [(u16, Expected, usize); 7] = [
        (404, |error| matches!(error, UpstreamError::NotFound { .. }), 2),
        (
            401,
            |error| matches!(error, UpstreamError::Denied { status: 401, .. }),
            2,
        ),
        (
            403,
            |error| matches!(error, UpstreamError::Denied { status: 403, .. }),
            2,
        ),
        (500, |error| matches!(error, UpstreamError::Unavailable { .. }), 6),
        (503, |error| matches!(error, UpstreamError::Unavailable { .. }), 6),
        (408, |error| matches!(error, UpstreamError::Unavailable { .. }), 6),
        (418, |error| matches!(error, UpstreamError::Protocol { .. }), 2),
    ];
    for (status, expected, n_requests) in table {
        let registry = Server::start(move |_| reply(status)).await;
        let error = client(&registry.url())
            .head_manifest(&repository(), &tag("v1"))
            .await
            .unwrap_err();
        assert!(expected(&error), "{status}: {error:?}");
        assert!(
            error.to_string().contains("manifest v1 of source.example/team/app"),
            "{error}"
        );
        assert_eq!(registry.requests().len(), n_requests, "{status}");
    }
}

#[tokio::test]
async fn temporary_failures_are_retried() {
    let n_requests = AtomicUsize::new(0);
    let registry = Server::start(move |_| match n_requests.fetch_add(1, Ordering::SeqCst) {
        0 => reply(502),
        1 => reply(200)
            .header("content-type", INDEX)
            .body("{")
            .then_wait(Duration::from_millis(5))
            .then_break(),
        _ => manifest(),
    })
    .await;
    let found = client(&registry.url())
        .get_manifest(&repository(), &tag("v1"))
        .await
        .unwrap();
    assert_eq!(found.bytes(), MANIFEST);
}

#[tokio::test]
async fn a_refused_connection_is_unavailable() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    drop(listener);
    let error = client(&url).head_manifest(&repository(), &tag("v1")).await.unwrap_err();
    assert_matches!(error, UpstreamError::Unavailable { .. });
}

#[tokio::test]
async fn a_host_that_accepts_no_connection_times_out() {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let full = socket.listen(0).unwrap();
    let (address, mut fillers) = (full.local_addr().unwrap(), Vec::new());
    while let Ok(filler) = timeout(Duration::from_millis(300), TcpStream::connect(address)).await {
        fillers.push(filler.unwrap());
    }
    let connect_timeout = Duration::from_millis(100);
    let written =
        format!(r#"{{"connect_timeout_ms": 100, "hosts": {{"source.example": {{"url": "http://{address}"}}}}}}"#);
    let written: RawUpstreamConfig = serde_json::from_str(&written).unwrap();
    let client = RegistryClient::of(written.load().unwrap());
    // Two timeouts run at the same time. The error is the same for both.
    for _ in 0..10 {
        let error = client.head_manifest(&repository(), &tag("v1")).await.unwrap_err();
        let is_connect =
            matches!(error, UpstreamError::Timeout { phase: Phase::Connect, waited, .. } if waited == connect_timeout);
        assert!(is_connect, "{error:?}");
    }
}
