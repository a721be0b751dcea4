//! A store in memory with the XML API of S3 and GCS, for the rules of providers that no test server has.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use axum::Router;
use axum::body::{Bytes, to_bytes};
use axum::response::{IntoResponse, Response};
use http::{Method, StatusCode};
use tokio::runtime::Runtime;

const METADATA: [(&str, &str); 2] = [("etag", "\"1\""), ("last-modified", "Thu, 01 Jan 2026 00:00:00 GMT")];

/// The bucket `images`.
pub(crate) struct Imitation {
    pub(crate) endpoint: String,
    content: Arc<Mutex<Content>>,
    _runtime: Runtime,
}

pub(crate) struct Request {
    pub(crate) method: Method,
    /// The name of the object; empty for a listing.
    pub(crate) name: String,
    /// Whether the object exists.
    pub(crate) exists: bool,
    query: String,
    offset: Option<usize>,
    body: Bytes,
}

#[derive(Default)]
struct Content {
    objects: BTreeMap<String, Bytes>,
    /// The parts of the upload to each name, by number.
    uploads: BTreeMap<String, BTreeMap<u32, Bytes>>,
}

impl Imitation {
    /// Starts a store. `rule` may respond in its place.
    pub(crate) fn start(rule: impl FnMut(&Request) -> Option<Response> + Send + 'static) -> Self {
        let (content, rule) = (Arc::<Mutex<Content>>::default(), Arc::new(Mutex::new(rule)));
        let shared = Arc::clone(&content);
        let respond = move |request: axum::extract::Request| async move {
            let (head, body) = request.into_parts();
            let body = to_bytes(body, usize::MAX).await.unwrap_or_default();
            let mut content = shared.lock().unwrap();
            let name = decoded(head.uri.path().trim_start_matches("/images").trim_start_matches('/'));
            let range = head.headers.get("range").map(|range| range.to_str().unwrap());
            let request = Request {
                method: head.method.clone(),
                exists: content.objects.contains_key(&name),
                name,
                query: decoded(head.uri.query().unwrap_or_default()),
                offset: range.and_then(|range| range.strip_prefix("bytes=")?.strip_suffix('-')?.parse().ok()),
                body,
            };
            let ruled = rule.lock().unwrap()(&request);
            ruled.unwrap_or_else(|| content.respond(request))
        };
        let runtime = Runtime::new().unwrap();
        let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        runtime.spawn(axum::serve(listener, Router::new().fallback(respond)).into_future());
        Self {
            endpoint,
            content,
            _runtime: runtime,
        }
    }

    /// Returns the names of the objects that have this text in their name.
    pub(crate) fn objects(&self, text: &str) -> Vec<String> {
        let content = self.content.lock().unwrap();
        content
            .objects
            .keys()
            .filter(|name| name.contains(text))
            .cloned()
            .collect()
    }
}

impl Request {
    pub(crate) fn parameter(&self, name: &str) -> Option<&str> {
        let mut pairs = self
            .query
            .split('&')
            .map(|pair| pair.split_once('=').unwrap_or((pair, "")));
        pairs.find(|(own, _)| *own == name).map(|(_, value)| value)
    }
}

impl Content {
    fn respond(&mut self, request: Request) -> Response {
        let (name, is_upload) = (request.name.clone(), request.parameter("uploadId").is_some());
        match request.method {
            Method::GET if name.is_empty() => return self.list(request.parameter("prefix").unwrap_or_default()),
            Method::GET | Method::HEAD => return self.read(&request),
            Method::PUT if is_upload => {
                let number = request.parameter("partNumber").unwrap().parse().unwrap();
                self.uploads.entry(name).or_default().insert(number, request.body);
            }
            Method::PUT => drop(self.objects.insert(name, request.body)),
            Method::POST if is_upload => {
                let parts = self.uploads.remove(&name).unwrap_or_default();
                self.objects
                    .insert(name, parts.into_values().collect::<Vec<_>>().concat().into());
            }
            Method::DELETE if !is_upload => drop(self.objects.remove(&name)),
            _ => drop(self.uploads.remove(&name)),
        }
        (METADATA, "<Result><UploadId>1</UploadId><ETag>1</ETag></Result>").into_response()
    }

    fn list(&self, prefix: &str) -> Response {
        let objects = self.objects.iter().filter(|(name, _)| name.starts_with(prefix));
        let items = objects.map(|(name, content)| {
            let (size, modified) = (content.len(), "<LastModified>2026-01-01T00:00:00Z</LastModified>");
            format!("<Contents><Key>{name}</Key><Size>{size}</Size>{modified}</Contents>")
        });
        format!("<ListBucketResult>{}</ListBucketResult>", items.collect::<String>()).into_response()
    }

    fn read(&self, request: &Request) -> Response {
        match (self.objects.get(&request.name), request.offset) {
            (None, _) => error(404, "NoSuchKey", ""),
            (Some(content), None) => (METADATA, content.clone()).into_response(),
            (Some(content), Some(offset)) => {
                let range = [(
                    "content-range",
                    format!("bytes {offset}-{}/{}", content.len() - 1, content.len()),
                )];
                (StatusCode::PARTIAL_CONTENT, METADATA, range, content.slice(offset..)).into_response()
            }
        }
    }
}

pub(crate) fn error(status: u16, code: &str, message: &str) -> Response {
    let body = format!("<Error><Code>{code}</Code><Message>{message}</Message></Error>");
    (StatusCode::from_u16(status).unwrap(), body).into_response()
}

/// Decodes the characters of kuik's names that clients escape.
fn decoded(text: &str) -> String {
    text.replace("%2F", "/").replace("%2D", "-").replace("%2A", "*")
}
