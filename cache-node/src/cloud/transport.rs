//! HTTP for `object_store` and the services that issue credentials, over kuik's own connector.
//!
//! Timeouts apply only to inactivity, so an object may have any size. Error responses become errors here, since
//! `object_store` hides their status and their code. Redirects are not followed.

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use daemon::runtime::one_line;
use futures::{StreamExt, stream};
use http::Response;
use http::header::{HeaderValue, PROXY_AUTHORIZATION, USER_AGENT};
use http::response::Parts;
use http_body_util::{BodyExt, Limited, StreamBody};
use hyper::body::Incoming;
use hyper_util::client::legacy::Client;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse, HttpResponseBody,
    HttpService,
};
use tokio::time::timeout;
use upstream::{Connector, UpstreamConfig};

use super::{CloudError, CloudErrorKind};

/// Timeout for DNS, TCP and TLS together.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for a response, and between two pieces of its body. Pulls have their own shorter timeout.
const SILENCE_MAX: Duration = Duration::from_secs(20);
/// The body of a request extends that timeout by the time that it takes at this rate.
const UPLOAD_BYTES_PER_SECOND_MIN: u64 = 64 << 10;
/// S3 closes idle connections after about 20 seconds.
const IDLE_MAX: Duration = Duration::from_secs(15);
const IDLE_CONNECTIONS_MAX: usize = 16;
/// Longest body of an error response that is read.
const ERROR_BYTES_MAX: usize = 64 << 10;

/// Returns the error for an unsuccessful response from a host, with its body. `None` for a normal answer.
pub(crate) type ErrorOfResponse = fn(&str, &Parts, &str) -> Option<HttpError>;

/// A pool of connections to an object store and to the services that issue credentials. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Transport {
    client: Client<Connector, HttpRequestBody>,
    pub(crate) connector: Connector,
    error_of: ErrorOfResponse,
}

impl Transport {
    /// Creates a pool for the services that issue credentials.
    pub(crate) fn new(upstream: &UpstreamConfig) -> Self {
        let connector = Connector::to_object_store(upstream, CONNECT_TIMEOUT);
        let client = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_MAX)
            .pool_max_idle_per_host(IDLE_CONNECTIONS_MAX)
            .build(connector.clone());
        Self {
            client,
            connector,
            error_of: error_of_identity,
        }
    }

    /// Returns the same pool, for a service that has its own errors.
    pub(crate) fn with_errors(&self, error_of: ErrorOfResponse) -> Self {
        Self {
            error_of,
            ..self.clone()
        }
    }
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for Transport {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let host = request.uri().authority().map(ToString::to_string).unwrap_or_default();
        let authorization = self.connector.proxy_authorization_for(request.uri());
        let headers = request.headers_mut();
        headers.extend(authorization.map(|value| (PROXY_AUTHORIZATION, value)));
        headers.entry(USER_AGENT).or_insert(HeaderValue::from_static("kuik"));
        let sending = Duration::from_secs(request.body().content_length() as u64 / UPLOAD_BYTES_PER_SECOND_MIN);
        let response = timeout(SILENCE_MAX + sending, self.client.request(request)).await;
        let response = response.map_err(|_| silent(&host))?.map_err(|error| {
            let kind = if error.is_connect() {
                HttpErrorKind::Connect
            } else {
                HttpErrorKind::Interrupted
            };
            let cause = std::error::Error::source(&error).unwrap_or(&error);
            let cause = one_line(cause);
            let advice = if cause.contains("InvalidContentType") {
                "; try http://"
            } else {
                ""
            };
            unreachable(kind, format!("{host}: {cause}{advice}"))
        })?;
        let (head, body) = response.into_parts();
        if head.status.is_success() {
            return Ok(Response::from_parts(head, with_timeout(body, host)));
        }
        let body = timeout(SILENCE_MAX, Limited::new(body, ERROR_BYTES_MAX).collect()).await;
        let body = body.ok().and_then(Result::ok).unwrap_or_default().to_bytes();
        let text = String::from_utf8_lossy(&body);
        match (self.error_of)(&host, &head, &text) {
            Some(error) => Err(error),
            None => Ok(Response::from_parts(head, Bytes::new().into())),
        }
    }
}

fn error_of_identity(host: &str, head: &Parts, body: &str) -> Option<HttpError> {
    let problem = CloudError::of_identity_response(host, head.status, body);
    Some(HttpError::new(error_kind(problem.is_temporary()), problem))
}

/// Returns a kind of error that `object_store` retries only if the problem is temporary.
pub(crate) fn error_kind(is_temporary: bool) -> HttpErrorKind {
    if is_temporary {
        HttpErrorKind::Request
    } else {
        HttpErrorKind::Unknown
    }
}

/// Ends a body with an error if its reader has to wait too long.
fn with_timeout(body: Incoming, host: String) -> HttpResponseBody {
    let frames = stream::try_unfold((body, host), |(mut body, host)| async move {
        let frame = timeout(SILENCE_MAX, body.frame()).await.map_err(|_| silent(&host))?;
        let broken = |error| unreachable(HttpErrorKind::Interrupted, format!("{host}: {}", one_line(&error)));
        let frame = frame.transpose().map_err(broken)?;
        Ok(frame.map(|frame| (frame, (body, host))))
    });
    HttpResponseBody::new(StreamBody::new(frames.fuse()))
}

fn silent(host: &str) -> HttpError {
    unreachable(HttpErrorKind::Timeout, format!("{host} does not respond"))
}

fn unreachable(kind: HttpErrorKind, detail: String) -> HttpError {
    HttpError::new(kind, CloudError::new(CloudErrorKind::Unreachable, detail))
}
