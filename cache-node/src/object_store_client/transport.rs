//! HTTP for `object_store`, over kuik's own connector.
//!
//! Timeouts apply only to inactivity, so an object may have any size. Error responses become [`BucketError`]s here,
//! since `object_store` hides their status and their code.

use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use bytes::Bytes;
use daemon::runtime::one_line;
use futures::{StreamExt, stream};
use http::Response;
use http::header::{HeaderValue, PROXY_AUTHORIZATION, USER_AGENT};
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

use super::{BucketError, ErrorKind};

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

/// A pool of connections to the object store and to the services that issue its credentials. Clones share it.
#[derive(Clone, Debug)]
pub(super) struct Transport {
    client: Client<Connector, HttpRequestBody>,
    pub(super) connector: Connector,
    /// Whether this transport sends the requests for credentials.
    is_for_identity: bool,
}

impl Transport {
    pub(super) fn new(upstream: &UpstreamConfig) -> Self {
        let connector = Connector::to_object_store(upstream, CONNECT_TIMEOUT);
        let client = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_MAX)
            .pool_max_idle_per_host(IDLE_CONNECTIONS_MAX)
            .build(connector.clone());
        Self {
            client,
            connector,
            is_for_identity: false,
        }
    }

    /// Returns the same pool, for the services that issue credentials.
    pub(super) fn to_identity(&self) -> Self {
        Self {
            is_for_identity: true,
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
            let kind = match error.is_connect() {
                true => HttpErrorKind::Connect,
                false => HttpErrorKind::Interrupted,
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
        let problem = match self.is_for_identity {
            true => Some(BucketError::of_identity_response(&host, head.status, &text)),
            false => BucketError::of_response(head.status, &head.headers, &text, SystemTime::now()),
        };
        match problem {
            // `object_store` retries a request after an error of this kind.
            Some(problem) if problem.kind.is_temporary() => Err(HttpError::new(HttpErrorKind::Request, problem)),
            Some(problem) => Err(HttpError::new(HttpErrorKind::Unknown, problem)),
            None => Ok(Response::from_parts(head, Bytes::new().into())),
        }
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
    HttpError::new(kind, BucketError::new(ErrorKind::Unreachable, detail))
}
