//! A scripted HTTP server in this process. A closure returns each response, and the server records all requests.

mod authority;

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
use oci::{ManifestReference, Repository};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use upstream::{HostRule, Patience, RegistryClient, RetryPolicy, UpstreamConfig};

pub(crate) use authority::{Authority, Leaf};

pub(crate) const MANIFEST: &[u8] =
    br#"{"schemaVersion":2,"mediaType":"application/vnd.oci.image.index.v1+json","manifests":[]}"#;
pub(crate) const INDEX: &str = "application/vnd.oci.image.index.v1+json";

/// A request that the server received.
#[derive(Clone, Debug)]
pub(crate) struct ReceivedRequest {
    pub method: Method,
    pub path: String,
    pub headers: HeaderMap,
    pub body: Bytes,
}

impl ReceivedRequest {
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(|value| value.to_str().unwrap())
    }
}

/// A scripted response.
pub(crate) struct Reply {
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

pub(crate) fn reply(status: u16) -> Reply {
    Reply {
        status,
        headers: Vec::new(),
        steps: Vec::new(),
        held: async {}.boxed(),
    }
}

/// Returns a response that does not arrive while the test runs.
pub(crate) fn hang() -> Reply {
    reply(200).after(Duration::from_secs(3600))
}

impl Reply {
    pub(crate) fn header(mut self, name: &'static str, value: impl ToString) -> Self {
        self.headers.push((name, value.to_string()));
        self
    }

    pub(crate) fn body(mut self, bytes: impl Into<Vec<u8>>) -> Self {
        self.steps.push(Step::Send(Bytes::from(bytes.into())));
        self
    }

    pub(crate) fn then_wait(self, wait: Duration) -> Self {
        self.then_hold(async move { tokio::time::sleep(wait).await })
    }

    /// Sends the rest of the body when `held` completes.
    pub(crate) fn then_hold(mut self, held: impl Future<Output = ()> + Send + 'static) -> Self {
        self.steps.push(Step::Hold(held.boxed()));
        self
    }

    pub(crate) fn then_break(mut self) -> Self {
        self.steps.push(Step::Break);
        self
    }

    pub(crate) fn after(self, wait: Duration) -> Self {
        self.hold(async move { tokio::time::sleep(wait).await })
    }

    /// Starts the response when `held` completes.
    pub(crate) fn hold(mut self, held: impl Future<Output = ()> + Send + 'static) -> Self {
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
pub(crate) struct Server {
    pub address: SocketAddr,
    scheme: &'static str,
    requests: Arc<Mutex<Vec<ReceivedRequest>>>,
}

impl Server {
    pub(crate) async fn start(handler: impl Fn(&ReceivedRequest) -> Reply + Send + Sync + 'static) -> Self {
        Self::listen(None, Arc::new(handler)).await
    }

    pub(crate) async fn start_tls(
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

    pub(crate) fn url(&self) -> String {
        format!("{}://{}", self.scheme, self.address)
    }

    pub(crate) fn requests(&self) -> Vec<ReceivedRequest> {
        self.requests.lock().unwrap().clone()
    }

    /// Returns the number of requests whose path contains `part`.
    pub(crate) fn count(&self, part: &str) -> usize {
        self.requests()
            .iter()
            .filter(|request| request.path.contains(part))
            .count()
    }
}

/// Returns a configuration in which `source.example` is at `url`.
pub(crate) fn config(url: &str) -> UpstreamConfig {
    let mut config = UpstreamConfig::default();
    config
        .hosts
        .insert("source.example".parse().unwrap(), HostRule::at(url.parse().unwrap()));
    config.patience = Patience {
        headers: Duration::from_secs(10),
        no_progress: Duration::from_secs(10),
        retry: RetryPolicy {
            pause_base: Duration::from_millis(1),
            ..RetryPolicy::default()
        },
    };
    config
}

/// Adds a configured host, like `--upstream`.
pub(crate) fn allow(config: &mut UpstreamConfig, server: &Server) {
    config.hosts.insert(
        server.address.to_string().parse().unwrap(),
        HostRule::at(server.url().parse().unwrap()),
    );
}

pub(crate) fn client(url: &str) -> RegistryClient {
    RegistryClient::of(config(url))
}

pub(crate) fn repository() -> Repository {
    Repository::new("source.example".parse().unwrap(), "team/app".parse().unwrap())
}

pub(crate) fn tag(tag: &str) -> ManifestReference {
    ManifestReference::Tag(tag.parse().unwrap())
}

/// Returns a complete response for a manifest; hyper omits the body for `HEAD`.
pub(crate) fn manifest() -> Reply {
    reply(200)
        .header("content-type", INDEX)
        .header("content-length", MANIFEST.len())
        .header("docker-content-digest", oci::Digest::sha256(MANIFEST))
        .body(MANIFEST)
}
