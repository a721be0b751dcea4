//! A cache node in this process: it serves the distribution protocol with the content and behaviour of a test.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use daemon::tls::{Protocol, Tls};
use distribution::{
    BlobAnswer, BlobQuery, BlobReader, BlobStream, Body, CacheIndex, Client, Hops, ManifestAnswer, ManifestQuery,
    Notes, Registry, RegistryError, Routes, Server, ServerHandle, Source, TagList, TagsQuery, UnreadBlob,
};
use futures::future::pending;
use futures::{StreamExt, stream};
use http::request::Parts;
use hyper::body::Incoming;
use oci::{ByteRange, Digest, ManifestReference, MediaType};
use proto::access::{FACTS_PATH, NODE_HEADER, TierFacts};
use proto::node_list::{ListedNode, NodeList};
use tokio::net::TcpListener;

const FRAME_BYTES: usize = 64 << 10;

/// The content and behaviour of a cache node, and the requests that it got.
#[derive(Debug)]
pub(crate) struct NodeState {
    pub(crate) blob: Bytes,
    pub(crate) manifest: Bytes,
    pub(crate) settings: Mutex<Settings>,
    pub(crate) requests: Mutex<Vec<ContentRequest>>,
    pub(crate) documents: Mutex<Vec<DocumentRequest>>,
    /// The cache nodes that it lists; `None` is a node of the first release.
    pub(crate) list: Mutex<Option<NodeList>>,
}

/// A request besides the distribution protocol.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DocumentRequest {
    pub(crate) target: String,
    /// The name of the proxy's node in the request.
    pub(crate) node_name: Option<String>,
}

/// How a cache node answers those requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Documents {
    /// With [`FACTS`] and [`AUTHORIZATION`].
    Good,
    /// With [`CURRENT_FACTS`] and [`AUTHORIZATION`].
    Current,
    /// With [`WITHOUT_ACCESS`] and [`AUTHORIZATION`].
    WithoutAccess,
    Fail,
    Refuse,
    Hang,
    Garbage,
    /// With [`FACTS`] and [`FOR_ANOTHER_SERVER`].
    ForAnotherServer,
    /// With a secret instead of a number, which an error message could quote.
    Mistyped,
}

/// The known hosts from older cache nodes, which do not report the hosts whose own names look like one with a port.
pub(crate) const FACTS: &str = r#"{"hosts_with_port":["reg.corp:5000"]}"#;
pub(crate) const CURRENT_FACTS: &str = r#"{"hosts_with_port":["registry.dc:1"],"hosts_like_port":["old.corp-5000"]}"#;
const WITHOUT_ACCESS: &str = r#"{"hosts_with_port":["last.corp:5000"],"private_repositories":["quay.example/other"]}"#;
/// "user:secret".
pub(crate) const AUTHORIZATION: &str = r#"{"authorization":"Basic dXNlcjpzZWNyZXQ=","seconds":300}"#;
const FOR_ANOTHER_SERVER: &str =
    r#"{"authorization":"Basic dXNlcjpzZWNyZXQ=","seconds":300,"server":"https://old.example:443"}"#;
const MISTYPED: &str = r#"{"authorization":"Basic dXNlcjpzZWNyZXQ=","seconds":"Basic dXNlcjpzZWNyZXQ="}"#;

#[derive(Debug, Clone, Copy)]
pub(crate) struct Settings {
    pub(crate) source: Source,
    /// A body that is read from its start stops here and never continues.
    pub(crate) stalls_at: Option<usize>,
    /// Delay before a body's first byte.
    pub(crate) slow_by: Duration,
    pub(crate) cache_index: Option<CacheIndex>,
    /// Offset of a byte that is sent corrupted.
    pub(crate) flips: Option<usize>,
    pub(crate) empty: bool,
    /// Whether the cache nodes refuse this node all images.
    pub(crate) refuses: bool,
    /// Whether the cache node has nothing cached, and the source fails.
    pub(crate) source_fails: bool,
    /// Whether the cache node has nothing cached, and the source never answers.
    pub(crate) source_hangs: bool,
    pub(crate) documents: Documents,
}

/// The properties of a request that tests check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ContentRequest {
    pub(crate) thing: &'static str,
    pub(crate) ns: Option<String>,
    pub(crate) hop: Hops,
    pub(crate) cache_index: Option<CacheIndex>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            source: Source::Local,
            stalls_at: None,
            slow_by: Duration::ZERO,
            cache_index: None,
            flips: None,
            empty: false,
            refuses: false,
            source_fails: false,
            source_hangs: false,
            documents: Documents::Fail,
        }
    }
}

/// A running cache node. Dropping it cuts its connections, like a kill.
pub(crate) struct Node {
    pub(crate) state: Arc<NodeState>,
    pub(crate) address: SocketAddr,
    server: Option<ServerHandle>,
}

impl Node {
    pub(crate) async fn start(blob: Bytes, manifest: Bytes, tls: Option<&Tls>) -> Self {
        let state = Arc::new(NodeState {
            blob,
            manifest,
            settings: Mutex::default(),
            requests: Mutex::default(),
            documents: Mutex::default(),
            list: Mutex::default(),
        });
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut server = Server::new(Arc::clone(&state)).routes(Arc::new(OtherRoutes(Arc::clone(&state))));
        if let Some(tls) = tls {
            server = server.tls(tls.server_config(Protocol::Http1));
        }
        Self {
            state,
            address,
            server: Some(server.start(listener).unwrap()),
        }
    }

    /// Lists these nodes from now on. Their ordinals are their positions.
    pub(crate) fn set_list(&self, log_index: u64, addresses: &[SocketAddr]) {
        let listed = |(ordinal, address): (u32, &SocketAddr)| ListedNode {
            ordinal,
            registry: format!("https://{address}"),
            grpc: format!("https://{address}"),
            admin: None,
        };
        *self.state.list.lock().unwrap() = Some(NodeList {
            epoch: 1,
            log_index,
            nodes: (0..).zip(addresses).map(listed).collect(),
            ..NodeList::default()
        });
    }

    pub(crate) fn kill(&mut self) {
        self.server = None;
    }

    pub(crate) fn set(&self, change: impl FnOnce(&mut Settings)) {
        change(&mut self.state.settings.lock().unwrap());
    }

    pub(crate) fn n_requests(&self, thing: &str) -> usize {
        self.state
            .requests
            .lock()
            .unwrap()
            .iter()
            .filter(|request| request.thing == thing)
            .count()
    }
}

impl NodeState {
    fn record(&self, thing: &'static str, context: &distribution::RequestContext) -> Settings {
        self.requests.lock().unwrap().push(ContentRequest {
            thing,
            ns: context.ns.as_ref().map(ToString::to_string),
            hop: context.hop,
            cache_index: context.cache_index,
        });
        *self.settings.lock().unwrap()
    }
}

impl Registry for NodeState {
    async fn manifest(&self, query: ManifestQuery) -> Result<ManifestAnswer, RegistryError> {
        let settings = self.record("manifest", &query.context);
        if settings.refuses {
            return Err(refusal());
        }
        if settings.source_hangs {
            pending::<()>().await;
        }
        if settings.source_fails {
            return Err(source_failure());
        }
        let digest = Digest::sha256(&self.manifest);
        let known = match &query.reference {
            ManifestReference::Tag(tag) => tag.as_str() == "v1",
            ManifestReference::Digest(requested) => *requested == digest,
        };
        if settings.empty || !known {
            return Err(RegistryError::ManifestUnknown);
        }
        Ok(ManifestAnswer {
            media_type: MediaType::OCI_MANIFEST.parse().unwrap(),
            digest,
            size: self.manifest.len() as u64,
            bytes: self.manifest.clone(),
            notes: Notes {
                cache_index: settings.cache_index,
                ..Notes::from_source(settings.source)
            },
        })
    }

    async fn blob(&self, query: BlobQuery) -> Result<BlobAnswer, RegistryError> {
        let settings = self.record(if query.head { "stat" } else { "blob" }, &query.context);
        if settings.refuses {
            return Err(refusal());
        }
        if settings.source_hangs {
            pending::<()>().await;
        }
        if settings.empty || query.digest != Digest::sha256(&self.blob) {
            return Err(RegistryError::BlobUnknown);
        }
        let reader: Box<dyn BlobReader> = if query.head {
            Box::new(UnreadBlob)
        } else {
            Box::new(Reader {
                blob: self.blob.clone(),
                settings,
            })
        };
        let notes = Notes::from_source(settings.source);
        Ok(BlobAnswer {
            digest: query.digest,
            size: Some(self.blob.len() as u64),
            notes,
            reader,
        })
    }

    async fn tags(&self, query: TagsQuery) -> Result<TagList, RegistryError> {
        self.record("tags", &query.context);
        Err(source_failure())
    }
}

fn source_failure() -> RegistryError {
    RegistryError::Unavailable {
        why: "quay.example fails".to_owned(),
        retry_after: Some(Duration::from_secs(1)),
    }
}

fn refusal() -> RegistryError {
    RegistryError::Denied {
        why: "no admitted pod on this node".to_owned(),
    }
}

/// The requests besides the protocol.
struct OtherRoutes(Arc<NodeState>);

impl Routes for OtherRoutes {
    fn claims(&self, head: &Parts) -> bool {
        head.uri.path().starts_with("/kuik/")
    }

    async fn handle(&self, head: Parts, _body: Incoming, _client: Client) -> http::Response<Body> {
        let request = DocumentRequest {
            target: head.uri.to_string(),
            node_name: head
                .headers
                .get(NODE_HEADER)
                .map(|name| name.to_str().unwrap().to_owned()),
        };
        self.0.documents.lock().unwrap().push(request);
        let list = self.0.list.lock().unwrap().clone();
        if list.is_some() && head.uri.path() == FACTS_PATH {
            let facts = TierFacts {
                cache_nodes: list,
                ..TierFacts::default()
            };
            return http::Response::new(Body::full(serde_json::to_vec(&facts).unwrap()));
        }
        let documents = self.0.settings.lock().unwrap().documents;
        let (status, body) = match documents {
            Documents::Good | Documents::ForAnotherServer if head.uri.path() == FACTS_PATH => (200, FACTS),
            Documents::Current if head.uri.path() == FACTS_PATH => (200, CURRENT_FACTS),
            Documents::WithoutAccess if head.uri.path() == FACTS_PATH => (200, WITHOUT_ACCESS),
            Documents::Good | Documents::Current | Documents::WithoutAccess => (200, AUTHORIZATION),
            Documents::ForAnotherServer => (200, FOR_ANOTHER_SERVER),
            Documents::Fail => (503, ""),
            Documents::Refuse => (403, ""),
            Documents::Garbage => (200, "<html>"),
            Documents::Mistyped => (200, MISTYPED),
            Documents::Hang => pending().await,
        };
        let mut response = http::Response::new(Body::full(Bytes::from_static(body.as_bytes())));
        *response.status_mut() = status.try_into().unwrap();
        response
    }
}

struct Reader {
    blob: Bytes,
    settings: Settings,
}

impl BlobReader for Reader {
    fn read(self: Box<Self>, range: Option<ByteRange>) -> BlobStream {
        let Settings {
            stalls_at,
            slow_by,
            flips,
            ..
        } = self.settings;
        let start = range.map_or(0, |range| usize::try_from(range.start()).unwrap());
        let end = range.map_or(self.blob.len(), |range| usize::try_from(range.end_exclusive()).unwrap());
        let sent = stalls_at.filter(|_| start == 0).unwrap_or(end);
        let mut bytes = self.blob[start..sent].to_vec();
        if let Some(flipped) = flips.filter(|at| (start..sent).contains(at)) {
            bytes[flipped - start] ^= 1;
        }
        let frames: Vec<io::Result<Bytes>> = bytes
            .chunks(FRAME_BYTES)
            .map(|f| Ok(Bytes::copy_from_slice(f)))
            .collect();
        let delayed = stream::once(async move {
            tokio::time::sleep(slow_by).await;
            Ok(Bytes::new())
        });
        let frames = delayed.chain(stream::iter(frames));
        if sent < end {
            frames.chain(stream::pending()).boxed()
        } else {
            frames.boxed()
        }
    }
}
