//! Client of the admin ports of cache nodes and proxy: one small request per connection, with a timeout.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, StatusCode, header};
use http_body_util::{BodyExt, Empty, Limited};
use hyper_util::rt::TokioIo;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;
use tokio::net::TcpStream;

/// Timeout of a request on this machine. A node that takes longer counts as unreachable.
pub const ASK_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum size of an answer: more than the list of images of a large cluster.
const ANSWER_BYTES_MAX: usize = 64 * 1024 * 1024;
const ANY_TYPE: &str = "*/*";

/// Why a request to an admin port failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// No connection, no response in time, or no HTTP server.
    #[error("{0}")]
    Unreachable(String),
    /// The response has a status other than 200 or 404, or an unexpected document.
    #[error("{0}")]
    Refused(String),
    /// The response has the status 404.
    #[error("the node has no record of it")]
    NotFound,
}

/// Requests the JSON document at `path`.
pub async fn ask<T: DeserializeOwned>(admin: SocketAddr, path: &str) -> Result<T, RequestError> {
    ask_within(ASK_TIMEOUT, admin, path).await
}

/// [`ask`] with another timeout.
pub async fn ask_within<T: DeserializeOwned>(
    timeout: Duration,
    admin: SocketAddr,
    path: &str,
) -> Result<T, RequestError> {
    let (status, body) = get(timeout, admin, path, ANY_TYPE).await?;
    match status {
        StatusCode::OK => serde_json::from_slice(&body)
            .map_err(|error| RequestError::Refused(format!("answered {path} with something else: {error}"))),
        StatusCode::NOT_FOUND => Err(RequestError::NotFound),
        _ => Err(RequestError::Refused(error_text(status, &body))),
    }
}

/// Checks whether the process is ready.
///
/// # Errors
/// [`RequestError::Refused`] with its reasons if it is not.
pub async fn readiness(admin: SocketAddr) -> Result<(), RequestError> {
    let (status, body) = get(ASK_TIMEOUT, admin, "/readyz", ANY_TYPE).await?;
    if status == StatusCode::OK {
        return Ok(());
    }
    let reasons: Vec<_> = String::from_utf8_lossy(&body).lines().map(str::to_owned).collect();
    Err(RequestError::Refused(reasons.join(", ")))
}

/// Requests a document of one of the media types in `accept`, such as a manifest from the registry port of a proxy.
pub async fn fetch(timeout: Duration, server: SocketAddr, path: &str, accept: &str) -> Result<Bytes, RequestError> {
    match get(timeout, server, path, accept).await? {
        (StatusCode::OK, body) => Ok(body),
        (status, body) => Err(RequestError::Refused(error_text(status, &body))),
    }
}

/// Whether a `HEAD` request for `path` gets 404.
pub async fn is_missing(timeout: Duration, server: SocketAddr, path: &str) -> bool {
    let response = tokio::time::timeout(timeout, exchange(Method::HEAD, server, path, ANY_TYPE)).await;
    matches!(response, Ok(Ok((StatusCode::NOT_FOUND, _))))
}

/// Returns `path` with an image as the value of its last parameter, which `path` ends with.
pub(crate) fn with_image(path: &str, image: &str) -> String {
    format!("{path}={}", utf8_percent_encode(image, NON_ALPHANUMERIC))
}

async fn get(
    timeout: Duration,
    admin: SocketAddr,
    path: &str,
    accept: &str,
) -> Result<(StatusCode, Bytes), RequestError> {
    match tokio::time::timeout(timeout, exchange(Method::GET, admin, path, accept)).await {
        Ok(exchanged) => exchanged.map_err(|error| RequestError::Unreachable(error.to_string())),
        Err(_elapsed) => Err(RequestError::Unreachable(format!("no response in {timeout:?}"))),
    }
}

type ExchangeError = Box<dyn std::error::Error + Send + Sync>;

async fn exchange(
    method: Method,
    admin: SocketAddr,
    path: &str,
    accept: &str,
) -> Result<(StatusCode, Bytes), ExchangeError> {
    let stream = TcpStream::connect(admin).await?;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    let request = Request::builder()
        .method(method)
        .uri(path)
        .header(header::HOST, admin.to_string())
        .header(header::ACCEPT, accept)
        .header(header::CONNECTION, "close")
        .body(Empty::<Bytes>::new())?;
    let response = async {
        let response = sender.send_request(request).await?;
        let status = response.status();
        let body = Limited::new(response.into_body(), ANSWER_BYTES_MAX).collect().await?;
        Ok((status, body.to_bytes()))
    };
    tokio::pin!(response);
    tokio::select! {
        received = &mut response => received,
        // The connection may end before the response is read.
        ended = connection => match ended {
            Ok(()) => response.await,
            Err(error) => Err(error.into()),
        },
    }
}

fn error_text(status: StatusCode, body: &[u8]) -> String {
    let document: Option<serde_json::Value> = serde_json::from_slice(body).ok();
    let text = document.as_ref().and_then(|document| {
        document
            .get("error")
            .or(document.pointer("/errors/0/message"))?
            .as_str()
    });
    text.map_or_else(|| format!("answered {status}"), str::to_owned)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::collections::BTreeMap;

    use daemon::admin::{Admin, AdminError};
    use daemon::readiness::Readiness;
    use daemon::shutdown::{Phase, Shutdown};
    use daemon::telemetry::Metrics;
    use tokio::net::TcpListener;

    use super::*;

    async fn serve(shutdown: &Shutdown, readiness: &Readiness) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        Admin::new(readiness.clone(), Metrics::install().unwrap())
            .json("/status", async |_| Ok(BTreeMap::from([("term", 4)])))
            .json("/images", async |_| {
                Err::<(), _>(AdminError::Unavailable("disk unhealthy".to_owned()))
            })
            .start(listener, shutdown.tasks(Phase::Flush));
        address
    }

    #[tokio::test]
    async fn documents_and_errors_are_distinguished() {
        let shutdown = Shutdown::new();
        let readiness = Readiness::new(&shutdown);
        let admin = serve(&shutdown, &readiness).await;
        let status: BTreeMap<String, u64> = ask(admin, "/status").await.unwrap();
        assert_eq!(status["term"], 4);
        let refused = ask::<()>(admin, "/images").await.unwrap_err();
        assert_eq!(refused, RequestError::Refused("disk unhealthy".to_owned()));
        assert_eq!(ask::<()>(admin, "/nothing").await, Err(RequestError::NotFound));
    }

    #[tokio::test]
    async fn readiness_error_has_the_reasons() {
        let shutdown = Shutdown::new();
        let readiness = Readiness::new(&shutdown);
        let admin = serve(&shutdown, &readiness).await;
        let gate = readiness.gate("raft");
        gate.close("no leader yet");
        let unready = RequestError::Refused("raft: no leader yet".to_owned());
        assert_eq!(super::readiness(admin).await, Err(unready));
        gate.open();
        super::readiness(admin).await.unwrap();
    }

    #[tokio::test]
    async fn request_without_a_response_times_out() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let started = tokio::time::Instant::now();
        assert_matches!(ask::<()>(address, "/status").await, Err(RequestError::Unreachable(_)));
        assert!(started.elapsed() < ASK_TIMEOUT * 2);
        drop(listener);
        assert_matches!(ask::<()>(address, "/status").await, Err(RequestError::Unreachable(_)));
    }
}
