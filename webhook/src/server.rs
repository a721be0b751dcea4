//! The HTTPS server that the API server sends reviews to.
//!
//! Everything is bounded: connections, bodies, concurrent reviews, time. A pod that exceeds a limit is admitted
//! unchanged.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Bytes;
use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use daemon::runtime::one_line;
use daemon::task::TaskSet;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use rustls::ServerConfig;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout_at};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use crate::metrics::Outcome;
use crate::review::{Review, answer};
use crate::reviewer::{REVIEW_DEADLINE, SharedReviewer};
use crate::scope::Scope;

/// Path of the reviews, as in kube-image-keeper v1.
const REVIEW_PATH: &str = "/mutate-core-v1-pod";
/// Path for pods that are not rewritten: only images that already name the proxy are checked.
const BEHIND_PROXY_PATH: &str = "/behind-proxy-core-v1-pod";
/// Path for the controller's dry runs, which ask whether a pod may fall back to the cache.
const FALLBACK_PATH: &str = "/fallback-core-v1-pod";
/// Maximum size of a body. A review has a pod at most twice, and an API server accepts 3 MiB per object.
const BODY_BYTES_MAX: usize = 8 << 20;
/// Maximum size of all bodies in memory. A body is about 10 KiB, so this is enough for thousands.
const BODIES_BYTES_MAX: usize = 32 << 20;
/// Size of one permit of the semaphore for [`BODIES_BYTES_MAX`].
const BODY_SHARE_BYTES: usize = 1 << 10;
/// Maximum number of connections. API servers keep a few dozen each.
const CONNECTIONS_MAX: usize = 512;
/// Timeout of a TLS handshake.
const HANDSHAKE_DEADLINE: Duration = Duration::from_secs(5);
/// Timeout of an idle connection. An API server closes one after 90 s; this is longer, so that none is closed during a
/// request.
const IDLE_MAX: Duration = Duration::from_secs(120);
/// The answer is sent this long before the API server's own timeout.
const ANSWER_MARGIN: Duration = Duration::from_millis(300);
/// After the shutdown begins, the port still answers for this long, until every API server knows that this endpoint is
/// removed.
const LINGER: Duration = Duration::from_secs(5);
/// Pause after a failed `accept`. The cause, such as too many open files, is temporary, and an immediate retry would
/// only waste CPU.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

#[derive(Clone)]
struct Reviews {
    reviewer: SharedReviewer,
    body_memory: Arc<Semaphore>,
}

/// Serves on `listener` until `tasks` stop, and [`LINGER`] longer. The process ends if the listener's task fails.
pub(crate) fn start(listener: TcpListener, tls: Arc<ServerConfig>, reviewer: SharedReviewer, tasks: &TaskSet) {
    let reviews = Reviews {
        reviewer,
        body_memory: Arc::new(Semaphore::new(BODIES_BYTES_MAX / BODY_SHARE_BYTES)),
    };
    let router = Router::new()
        .route(REVIEW_PATH, post(review_whole))
        .route(BEHIND_PROXY_PATH, post(review_behind_proxy))
        .route(FALLBACK_PATH, post(review_fallback))
        .with_state(reviews);
    let (connections, stop, closing) = (tasks.clone(), tasks.stop_token(), CancellationToken::new());
    let port = Port {
        tls: TlsAcceptor::from(tls),
        service: TowerToHyperService::new(router),
        closing: closing.clone(),
    };
    tasks.spawn_critical("admission", async move {
        let lingered = async {
            stop.cancelled().await;
            tokio::time::sleep(LINGER).await;
        };
        tokio::select! {
            never = port.accept(listener, connections) => match never {},
            () = lingered => closing.cancel(),
        }
    });
}

#[derive(Clone)]
struct Port {
    tls: TlsAcceptor,
    service: TowerToHyperService<Router>,
    closing: CancellationToken,
}

impl Port {
    async fn accept(&self, listener: TcpListener, tasks: TaskSet) -> Infallible {
        let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        loop {
            let permit = Arc::clone(&permits).acquire_owned().await;
            match listener.accept().await {
                Ok((stream, _peer)) => {
                    let port = self.clone();
                    tasks.spawn_request(async move {
                        let _permit = permit;
                        port.serve(stream).await;
                    });
                }
                Err(error) => {
                    tracing::warn!(%error, "accept failed on the admission port, retrying");
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
    }

    async fn serve(self, stream: TcpStream) {
        let handshake = tokio::time::timeout(HANDSHAKE_DEADLINE, self.tls.accept(stream)).await;
        let stream = match handshake {
            Ok(Ok(stream)) => stream,
            Ok(Err(error)) => return tracing::debug!(%error, "TLS handshake failed"),
            Err(_elapsed) => return tracing::debug!("TLS handshake timed out"),
        };
        let connection = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(IDLE_MAX)
            .serve_connection(TokioIo::new(stream), self.service);
        tokio::pin!(connection);
        let served = tokio::select! {
            served = connection.as_mut() => served,
            () = self.closing.cancelled() => {
                connection.as_mut().graceful_shutdown();
                connection.await
            }
        };
        if let Err(error) = served {
            tracing::debug!(%error, "admission connection ended");
        }
    }
}

async fn review_whole(State(reviews): State<Reviews>, request: Request) -> Response {
    review(&reviews, Scope::Whole, request).await
}

async fn review_behind_proxy(State(reviews): State<Reviews>, request: Request) -> Response {
    review(&reviews, Scope::BehindProxy, request).await
}

async fn review_fallback(State(reviews): State<Reviews>, request: Request) -> Response {
    review(&reviews, Scope::Fallback, request).await
}

async fn review(reviews: &Reviews, scope: Scope, request: Request) -> Response {
    let metrics = &reviews.reviewer.metrics;
    let timeout = timeout_of(request.uri().query()).saturating_sub(ANSWER_MARGIN);
    let deadline = Instant::now() + timeout.min(REVIEW_DEADLINE);
    let read = timeout_at(deadline, read(request, &reviews.body_memory)).await;
    let (body, _permit) = match read.unwrap_or(Err(StatusCode::SERVICE_UNAVAILABLE)) {
        Ok(read) => read,
        Err(status) => {
            metrics.reviewed(Outcome::Unread, Duration::ZERO);
            return status.into_response();
        }
    };
    match Review::parse(&body) {
        Ok(review) => {
            if let Some(deleted) = &review.deleted {
                reviews.reviewer.note_deletion(deleted);
            }
            let patch = reviews.reviewer.review(review.pod_request, scope, deadline).await;
            let json = [(header::CONTENT_TYPE, "application/json")];
            (json, answer(&review.uid, &patch)).into_response()
        }
        Err(error) => {
            let error = one_line(&error);
            tracing::warn!(error, "invalid admission review");
            metrics.reviewed(Outcome::Malformed, Duration::ZERO);
            (StatusCode::BAD_REQUEST, error + "\n").into_response()
        }
    }
}

/// Reads the body, once there is memory for it.
async fn read(request: Request, body_memory: &Semaphore) -> Result<(Bytes, SemaphorePermit<'_>), StatusCode> {
    let length = request.headers().get(header::CONTENT_LENGTH);
    let length = length.and_then(|length| length.to_str().ok()?.parse().ok());
    let length: usize = length.ok_or(StatusCode::LENGTH_REQUIRED)?;
    if length > BODY_BYTES_MAX {
        return Err(StatusCode::PAYLOAD_TOO_LARGE);
    }
    let shares = u32::try_from(length / BODY_SHARE_BYTES + 1).unwrap_or(u32::MAX);
    let permit = body_memory.acquire_many(shares).await;
    let permit = permit.map_err(|_closed| StatusCode::SERVICE_UNAVAILABLE)?;
    let body = axum::body::to_bytes(request.into_body(), BODY_BYTES_MAX).await;
    let body = body.map_err(|_cut_short| StatusCode::BAD_REQUEST)?;
    Ok((body, permit))
}

/// Returns the timeout of the API server, which is in the query as `?timeout=10s`.
fn timeout_of(query: Option<&str>) -> Duration {
    let mut parameters = query.unwrap_or_default().split('&');
    let timeout = parameters.find_map(|parameter| parameter.strip_prefix("timeout="));
    let seconds = timeout.and_then(|text| text.strip_suffix('s')?.parse().ok());
    seconds.map_or(Duration::MAX, Duration::from_secs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeout_of_the_api_server_is_in_the_query() {
        assert_eq!(timeout_of(Some("timeout=2s")), Duration::from_secs(2));
        assert_eq!(timeout_of(Some("a=b&timeout=10s")), Duration::from_secs(10));
        for unknown in [None, Some(""), Some("timeout=1m0s"), Some("timeout=")] {
            assert_eq!(timeout_of(unknown), Duration::MAX);
        }
    }
}
