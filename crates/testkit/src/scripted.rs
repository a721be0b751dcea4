//! A scripted HTTP server in this process. A closure returns each response, and the server records all requests.

#![allow(clippy::unwrap_used, reason = "a test ends where it fails")]
#![expect(clippy::disallowed_methods, reason = "the tasks end with the test's runtime")]

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use http::{HeaderMap, Method, Request, Response};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

pub const MANIFEST: &[u8] =
    br#"{"schemaVersion":2,"mediaType":"application/vnd.oci.image.index.v1+json","manifests":[]}"#;
pub const INDEX: &str = "application/vnd.oci.image.index.v1+json";

/// A request that the server received.
#[derive(Clone, Debug)]
pub struct ReceivedRequest {
    pub method: Method,
    pub path: String,
    pub headers: HeaderMap,
    pub body: Bytes,
}

impl ReceivedRequest {
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(|value| value.to_str().unwrap())
    }
}

/// A scripted response.
pub struct Reply {
    status: u16,
    headers: Vec<(&'static str, String)>,
    steps: Vec<Step>,
    held: BoxFuture<'static, ()>,
}

enum Step {
    Send(Bytes),
    Hold(BoxFuture<'static, ()>),
    Break,
}

pub fn reply(status: u16) -> Reply {
    Reply {
        status,
        headers: Vec::new(),
        steps: Vec::new(),
        held: async {}.boxed(),
    }
}

/// Returns a response that does not arrive while the test runs.
pub fn hang() -> Reply {
    reply(200).after(Duration::from_secs(3600))
}

impl Reply {
    pub fn header(mut self, name: &'static str, value: impl ToString) -> Self {
        self.headers.push((name, value.to_string()));
        self
    }

    pub fn body(mut self, bytes: impl Into<Vec<u8>>) -> Self {
        self.steps.push(Step::Send(Bytes::from(bytes.into())));
        self
    }

    pub fn then_wait(self, wait: Duration) -> Self {
        self.then_hold(async move { tokio::time::sleep(wait).await })
    }

    /// Sends the rest of the body when `held` completes.
    pub fn then_hold(mut self, held: impl Future<Output = ()> + Send + 'static) -> Self {
        self.steps.push(Step::Hold(held.boxed()));
        self
    }

    pub fn then_break(mut self) -> Self {
        self.steps.push(Step::Break);
        self
    }

    pub fn after(self, wait: Duration) -> Self {
        self.hold(async move { tokio::time::sleep(wait).await })
    }

    /// Starts the response when `held` completes.
    pub fn hold(mut self, held: impl Future<Output = ()> + Send + 'static) -> Self {
        self.held = held.boxed();
        self
    }

    fn into_response(self) -> Response<UnsyncBoxBody<Bytes, std::io::Error>> {
        let mut builder = Response::builder().status(self.status);
        for (name, value) in self.headers {
            builder = builder.header(name, value);
        }
        let frames = stream::iter(self.steps).filter_map(|step| async move {
            match step {
                Step::Send(bytes) => Some(Ok(Frame::data(bytes))),
                Step::Hold(held) => {
                    held.await;
                    None
                }
                Step::Break => Some(Err(std::io::Error::other("scripted"))),
            }
        });
        builder.body(StreamBody::new(frames).boxed_unsync()).unwrap()
    }
}

type Handler = dyn Fn(&ReceivedRequest) -> Reply + Send + Sync;

/// A running server. It stops with the test's runtime.
#[derive(Clone)]
pub struct Server {
    pub address: SocketAddr,
    scheme: &'static str,
    requests: Arc<Mutex<Vec<ReceivedRequest>>>,
}

impl Server {
    pub async fn start(handler: impl Fn(&ReceivedRequest) -> Reply + Send + Sync + 'static) -> Self {
        Self::listen(None, Arc::new(handler)).await
    }

    pub async fn start_tls(
        tls: TlsAcceptor,
        handler: impl Fn(&ReceivedRequest) -> Reply + Send + Sync + 'static,
    ) -> Self {
        Self::listen(Some(tls), Arc::new(handler)).await
    }

    async fn listen(tls: Option<TlsAcceptor>, handler: Arc<Handler>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let scheme = if tls.is_some() { "https" } else { "http" };
        let server = Self {
            address: listener.local_addr().unwrap(),
            scheme,
            requests: Arc::default(),
        };
        let accepting = server.clone();
        tokio::spawn(async move {
            loop {
                let (tcp, _) = listener.accept().await.unwrap();
                let (server, handler, tls) = (accepting.clone(), Arc::clone(&handler), tls.clone());
                tokio::spawn(async move {
                    match tls {
                        Some(tls) => {
                            if let Ok(stream) = tls.accept(tcp).await {
                                server.serve(stream, handler).await;
                            }
                        }
                        None => server.serve(tcp, handler).await,
                    }
                });
            }
        });
        server
    }

    async fn serve(self, stream: impl AsyncRead + AsyncWrite + Unpin + 'static, handler: Arc<Handler>) {
        let service = service_fn(|request: Request<Incoming>| {
            let (server, handler) = (self.clone(), Arc::clone(&handler));
            async move {
                let (parts, body) = request.into_parts();
                let body = body.collect().await.unwrap().to_bytes();
                let path = parts.uri.to_string();
                let request = ReceivedRequest {
                    method: parts.method,
                    path,
                    headers: parts.headers,
                    body,
                };
                server.requests.lock().unwrap().push(request.clone());
                let mut reply = handler(&request);
                (&mut reply.held).await;
                Ok::<_, Infallible>(reply.into_response())
            }
        });
        // A client that hangs up is part of the tests.
        let _ = hyper::server::conn::http1::Builder::new()
            .serve_connection(TokioIo::new(stream), service)
            .await;
    }

    pub fn url(&self) -> String {
        format!("{}://{}", self.scheme, self.address)
    }

    pub fn requests(&self) -> Vec<ReceivedRequest> {
        self.requests.lock().unwrap().clone()
    }

    /// Returns the number of requests whose path contains `part`.
    pub fn count(&self, part: &str) -> usize {
        self.requests()
            .iter()
            .filter(|request| request.path.contains(part))
            .count()
    }
}

/// Returns a complete response for a manifest; hyper omits the body for `HEAD`.
pub fn manifest() -> Reply {
    reply(200)
        .header("content-type", INDEX)
        .header("content-length", MANIFEST.len())
        .header("docker-content-digest", oci::Digest::sha256(MANIFEST))
        .body(MANIFEST)
}
