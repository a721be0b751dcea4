//! A store in memory with the XML API of S3 and GCS, for the rules of providers that no test server has,
//! and for runs that need many stores at once.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex, MutexGuard};

use axum::Router;
use axum::body::{Bytes, to_bytes};
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse, Response};
use tokio::runtime::Runtime;

const METADATA: [(&str, &str); 2] = [("etag", "\"1\""), ("last-modified", "Thu, 01 Jan 2026 00:00:00 GMT")];

/// The bucket `images`.
pub struct Imitation {
    pub endpoint: String,
    content: Arc<Mutex<Content>>,
    _runtime: Runtime,
}

/// A request that a rule may respond to.
pub struct Request {
    pub method: Method,
    /// The name of the object; empty for a listing.
    pub name: String,
    /// Whether the object exists.
    pub exists: bool,
    query: String,
    range: Option<(usize, Option<usize>)>,
    body: Bytes,
}

#[derive(Default)]
struct Content {
    objects: BTreeMap<String, Bytes>,
    /// The parts of each upload by its id, and by their numbers.
    uploads: BTreeMap<String, BTreeMap<u32, Bytes>>,
    n_uploads: u64,
    /// The number of reads of blobs that got a wrong byte; `None` while all bytes are right.
    n_lies: Option<u64>,
}

impl Imitation {
    /// Starts a store on loopback. `rule` may respond in its place.
    pub fn start(rule: impl FnMut(&Request) -> Option<Response> + Send + 'static) -> Self {
        Self::start_at(Ipv4Addr::LOCALHOST, rule)
    }

    /// Does the same on another address.
    ///
    /// # Panics
    /// If it cannot listen there.
    pub fn start_at(address: Ipv4Addr, rule: impl FnMut(&Request) -> Option<Response> + Send + 'static) -> Self {
        let (content, rule) = (Arc::<Mutex<Content>>::default(), Arc::new(Mutex::new(rule)));
        let shared = Arc::clone(&content);
        let respond = move |request: axum::extract::Request| async move {
            let (head, body) = request.into_parts();
            let Ok(body) = to_bytes(body, usize::MAX).await else {
                return error(400, "IncompleteBody", "");
            };
            let mut content = lock(&shared);
            let name = decoded(head.uri.path().trim_start_matches("/images").trim_start_matches('/'));
            let range = head.headers.get("range").and_then(|range| range.to_str().ok());
            let request = Request {
                method: head.method.clone(),
                exists: content.objects.contains_key(&name),
                name,
                query: decoded(head.uri.query().unwrap_or_default()),
                range: range.and_then(parse_range),
                body,
            };
            let ruled = lock(&rule)(&request);
            ruled.unwrap_or_else(|| content.respond(request))
        };
        let runtime = Runtime::new().expect("a runtime starts");
        let listener = runtime.block_on(tokio::net::TcpListener::bind((address, 0)));
        let listener = listener.expect("the address has a free port");
        let endpoint = format!("http://{}", listener.local_addr().expect("it is bound"));
        runtime.spawn(axum::serve(listener, Router::new().fallback(respond)).into_future());
        Self {
            endpoint,
            content,
            _runtime: runtime,
        }
    }

    /// Begins or ends a time in which each read of a blob gets one wrong byte. Returns the number of such reads so far.
    pub fn set_lying(&self, is_lying: bool) -> u64 {
        std::mem::replace(&mut lock(&self.content).n_lies, is_lying.then_some(0)).unwrap_or(0)
    }

    /// Returns the names of the objects that have this text in their name.
    pub fn objects(&self, text: &str) -> Vec<String> {
        let content = lock(&self.content);
        content
            .objects
            .keys()
            .filter(|name| name.contains(text))
            .cloned()
            .collect()
    }
}

impl Request {
    /// Returns the value of a parameter of the query.
    pub fn parameter(&self, name: &str) -> Option<&str> {
        let mut pairs = self
            .query
            .split('&')
            .map(|pair| pair.split_once('=').unwrap_or((pair, "")));
        pairs.find(|(own, _)| *own == name).map(|(_, value)| value)
    }
}

impl Content {
    fn respond(&mut self, request: Request) -> Response {
        let (name, upload) = (request.name.clone(), request.parameter("uploadId").map(str::to_owned));
        match (request.method.clone(), upload) {
            (Method::GET, _) if name.is_empty() => return self.list(request.parameter("prefix").unwrap_or_default()),
            (Method::GET | Method::HEAD, _) => return self.read(&request),
            (Method::PUT, Some(upload)) => {
                let number = request.parameter("partNumber").and_then(|number| number.parse().ok());
                let (Some(parts), Some(number)) = (self.uploads.get_mut(&upload), number) else {
                    return error(404, "NoSuchUpload", "");
                };
                parts.insert(number, request.body);
            }
            (Method::PUT, None) => drop(self.objects.insert(name, request.body)),
            (Method::POST, Some(upload)) => {
                let Some(parts) = self.uploads.remove(&upload) else {
                    return error(404, "NoSuchUpload", "");
                };
                self.objects
                    .insert(name, parts.into_values().collect::<Vec<_>>().concat().into());
            }
            (Method::DELETE, None) => drop(self.objects.remove(&name)),
            (_, Some(upload)) => drop(self.uploads.remove(&upload)),
            (_, None) => {
                self.n_uploads += 1;
                self.uploads.insert(self.n_uploads.to_string(), BTreeMap::new());
            }
        }
        let result = format!("<Result><UploadId>{}</UploadId><ETag>1</ETag></Result>", self.n_uploads);
        (METADATA, result).into_response()
    }

    fn list(&self, prefix: &str) -> Response {
        let objects = self.objects.iter().filter(|(name, _)| name.starts_with(prefix));
        let items = objects.map(|(name, content)| {
            let (size, modified) = (content.len(), "<LastModified>2026-01-01T00:00:00Z</LastModified>");
            format!("<Contents><Key>{name}</Key><Size>{size}</Size>{modified}</Contents>")
        });
        format!("<ListBucketResult>{}</ListBucketResult>", items.collect::<String>()).into_response()
    }

    fn read(&mut self, request: &Request) -> Response {
        let mut content = self.objects.get(&request.name).cloned();
        if let (Some(n_lies), Some(content)) = (&mut self.n_lies, &mut content)
            && request.method == Method::GET
            && request.name.contains("/blobs/")
        {
            let (mut bytes, first) = (content.to_vec(), request.range.map_or(0, |(first, _)| first));
            bytes.iter_mut().skip(first).take(1).for_each(|byte| *byte ^= 1);
            (*content, *n_lies) = (bytes.into(), *n_lies + 1);
        }
        match (content, request.range) {
            (None, _) => error(404, "NoSuchKey", ""),
            (Some(content), None) => (METADATA, content).into_response(),
            (Some(content), Some((first, _))) if first >= content.len() => error(416, "InvalidRange", ""),
            (Some(content), Some((first, last))) => {
                let last = last.unwrap_or(usize::MAX).min(content.len() - 1);
                let range = [("content-range", format!("bytes {first}-{last}/{}", content.len()))];
                (
                    StatusCode::PARTIAL_CONTENT,
                    METADATA,
                    range,
                    content.slice(first..=last),
                )
                    .into_response()
            }
        }
    }
}

/// Returns an error of S3.
///
/// # Panics
/// If `status` is no HTTP status.
pub fn error(status: u16, code: &str, message: &str) -> Response {
    let body = format!("<Error><Code>{code}</Code><Message>{message}</Message></Error>");
    (StatusCode::from_u16(status).expect("an HTTP status"), body).into_response()
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no rule panics")
}

/// Returns the first byte of a range, and the last one if it is given.
fn parse_range(header: &str) -> Option<(usize, Option<usize>)> {
    let (first, last) = header.strip_prefix("bytes=")?.split_once('-')?;
    Some((first.parse().ok()?, last.parse().ok()))
}

/// Decodes the characters of kuik's names that clients escape.
fn decoded(text: &str) -> String {
    text.replace("%2F", "/").replace("%2D", "-").replace("%2A", "*")
}
