//! The record of the requests to a fake registry.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use http::request::Parts;
use http::{HeaderMap, HeaderName, Method};
use oci::{Digest, Endpoint, ManifestReference, RepositoryName};

/// The path of the token endpoint.
pub(super) const TOKEN_PATH: &str = "/token";

/// The path before the digest of a blob, on the port to which blob requests are redirected.
pub(super) const CONTENT_PATH: &str = "/content/";

/// The resource that a request names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Route {
    /// `/v2/`
    Base,
    /// A manifest by tag or digest.
    Manifest(ManifestReference),
    Blob(Digest),
    Tags,
    /// The referrers of a manifest.
    Referrers(Digest),
    Token,
    /// A blob at the target of a redirect.
    Content(Digest),
    /// Anything else.
    Other,
}

/// A request that the fake registry received.
#[derive(Debug, Clone)]
pub struct Seen {
    pub method: Method,
    /// Path and query.
    pub target: String,
    /// The resource that it names.
    pub route: Route,
    /// The repository; `None` for `/v2/` and paths outside the protocol.
    pub repository: Option<RepositoryName>,
    headers: HeaderMap,
}

impl Seen {
    pub(super) fn new(head: &Parts) -> Self {
        let path = head.uri.path();
        let endpoint = Endpoint::parse(path, head.uri.query())
            .ok()
            .map(|(endpoint, _)| endpoint);
        let repository = endpoint.as_ref().and_then(Endpoint::name).cloned();
        let route = match endpoint {
            Some(Endpoint::Base) => Route::Base,
            Some(Endpoint::Manifest { reference, .. }) => Route::Manifest(reference),
            Some(Endpoint::Blob { digest, .. }) => Route::Blob(digest),
            Some(Endpoint::TagsList { .. }) => Route::Tags,
            Some(Endpoint::Referrers { digest, .. }) => Route::Referrers(digest),
            Some(_) => Route::Other,
            None if path == TOKEN_PATH => Route::Token,
            None => match path.strip_prefix(CONTENT_PATH).and_then(|digest| digest.parse().ok()) {
                Some(digest) => Route::Content(digest),
                None => Route::Other,
            },
        };
        Self {
            method: head.method.clone(),
            target: head.uri.to_string(),
            route,
            repository,
            headers: head.headers.clone(),
        }
    }

    /// Returns the first value of a header.
    pub fn header(&self, name: HeaderName) -> Option<&str> {
        self.headers.get(name).and_then(|value| value.to_str().ok())
    }
}

#[derive(Debug, Default)]
pub(super) struct RequestLog {
    log: Mutex<Log>,
}

#[derive(Debug, Default)]
struct Log {
    requests: Vec<Seen>,
    sent: BTreeMap<Digest, Arc<AtomicU64>>,
}

impl RequestLog {
    pub(super) fn add(&self, request: Seen) {
        self.lock().requests.push(request);
    }

    pub(super) fn all(&self) -> Vec<Seen> {
        self.lock().requests.clone()
    }

    pub(super) fn sent(&self, digest: &Digest) -> Arc<AtomicU64> {
        Arc::clone(self.lock().sent.entry(digest.clone()).or_default())
    }

    pub(super) fn forget(&self) {
        *self.lock() = Log::default();
    }

    fn lock(&self) -> MutexGuard<'_, Log> {
        self.log.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
