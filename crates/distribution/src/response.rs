//! Converts a registry's answers to HTTP responses: headers, ranges, error documents.
//!
//! hyper adds `Content-Length` from the body's length; it is set here only if no body follows (`HEAD`). Responses never
//! have a content encoding: that would remove the length and break ranges.

use std::fmt::Write;

use bytes::Bytes;
use http::header::{
    ACCEPT_RANGES, ALLOW, CONNECTION, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, ETAG, HeaderName, LINK, RETRY_AFTER,
    WARNING, WWW_AUTHENTICATE,
};
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use hyper::ext::ReasonPhrase;
use oci::{ContentRange, Endpoint, ErrorCode, ErrorDocument, MediaType, SourceHost};

use crate::body::Body;
use crate::conditional::EntityTag;
use crate::error::RegistryError;
use crate::header::{
    DOCKER_CONTENT_DIGEST, DOCKER_DISTRIBUTION_API_VERSION, OCI_FILTERS_APPLIED, OCI_NAMESPACE, X_CACHE_INDEX,
    X_KUIK_CAUSE, X_KUIK_FAILURE, X_KUIK_FRESH_FOR, X_KUIK_REDIRECT, X_KUIK_SIZE, X_KUIK_SOURCE,
};
use crate::query::{ReferrersQuery, RequestContext, TagsQuery};
use crate::registry::{ManifestAnswer, ReferrersAnswer, TagList};
use proto::node_http::Notes;

const VERSION: HeaderValue = HeaderValue::from_static("registry/2.0");
const JSON: HeaderValue = HeaderValue::from_static("application/json");
const OCTET_STREAM: HeaderValue = HeaderValue::from_static(MediaType::OCTET_STREAM);
const OCI_INDEX: HeaderValue = HeaderValue::from_static(MediaType::OCI_INDEX);
pub(crate) const CHALLENGE: HeaderValue = HeaderValue::from_static("Basic realm=\"kube-image-keeper\"");
const BYTES: HeaderValue = HeaderValue::from_static("bytes");

/// More than the number of headers in any response, including the two that hyper adds, so that the map never grows.
const N_HEADERS: usize = 16;

/// A builder for responses. It starts with the headers of every `/v2` response.
#[derive(Debug)]
pub(crate) struct Reply {
    status: StatusCode,
    headers: HeaderMap,
}

impl Reply {
    pub(crate) fn new(status: StatusCode) -> Self {
        let mut headers = HeaderMap::with_capacity(N_HEADERS);
        headers.insert(DOCKER_DISTRIBUTION_API_VERSION, VERSION);
        Self { status, headers }
    }

    pub(crate) fn header(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.headers.insert(name, value);
        self
    }

    pub(crate) fn tag(self, tag: &EntityTag) -> Self {
        self.header(ETAG, tag.quoted())
            .header(DOCKER_CONTENT_DIGEST, tag.digest())
    }

    pub(crate) fn notes(mut self, notes: &Notes) -> Self {
        if let Some(index) = notes.cache_index {
            self.headers.insert(X_CACHE_INDEX, text_value(&index.to_string()));
        }
        if let Some(warning) = notes.warning {
            for value in warning.values() {
                self.headers.append(WARNING, HeaderValue::from_static(value));
            }
        }
        if let Some(source) = notes.source {
            self.headers
                .insert(X_KUIK_SOURCE, HeaderValue::from_static(source.as_str()));
        }
        if let Some(time) = notes.fresh_for {
            self.headers.insert(X_KUIK_FRESH_FOR, (time.as_millis() as u64).into());
        }
        self
    }

    /// Adds the link to the next page of a list, with the `ns` of the request.
    fn next_page(self, next: &Endpoint, ns: Option<&SourceHost>) -> Self {
        let next = next.path();
        let ns = ns.map(|ns| format!("&ns={ns}")).unwrap_or_default();
        self.header(LINK, text_value(&format!("<{next}{ns}>; rel=\"next\"")))
    }

    pub(crate) fn blob_type(self) -> Self {
        self.header(CONTENT_TYPE, OCTET_STREAM).header(ACCEPT_RANGES, BYTES)
    }

    pub(crate) fn content_type(self, media_type: &str) -> Self {
        self.header(CONTENT_TYPE, text_value(media_type))
    }

    pub(crate) fn content_range(self, range: ContentRange) -> Self {
        self.header(CONTENT_RANGE, text_value(&range.to_string()))
    }

    pub(crate) fn body(self, body: Body) -> Response<Body> {
        let mut response = Response::new(body);
        *response.status_mut() = self.status;
        *response.headers_mut() = self.headers;
        response
    }

    /// Completes the response with bytes, or for `head` with only their length.
    pub(crate) fn bytes(self, bytes: Bytes, head: bool) -> Response<Body> {
        if head {
            self.length_only(Some(bytes.len() as u64))
        } else {
            self.body(Body::full(bytes))
        }
    }

    pub(crate) fn length_only(self, size: Option<u64>) -> Response<Body> {
        match size {
            Some(size) => self.header(CONTENT_LENGTH, HeaderValue::from(size)).body(Body::empty()),
            None => self.body(Body::empty()),
        }
    }
}

/// Returns the response for `/v2/`, which confirms that the server supports the protocol.
pub(crate) fn base(head: bool) -> Response<Body> {
    Reply::new(StatusCode::OK)
        .header(CONTENT_TYPE, JSON)
        .bytes(Bytes::from_static(b"{}"), head)
}

pub(crate) fn not_modified(tag: &EntityTag, notes: &Notes) -> Response<Body> {
    Reply::new(StatusCode::NOT_MODIFIED)
        .tag(tag)
        .notes(notes)
        .body(Body::empty())
}

pub(crate) fn manifest(answer: ManifestAnswer, tag: &EntityTag, head: bool) -> Response<Body> {
    let reply = Reply::new(StatusCode::OK)
        .header(CONTENT_TYPE, media_type_value(&answer.media_type))
        .tag(tag)
        .notes(&answer.notes);
    if head {
        reply.length_only(Some(answer.size))
    } else {
        reply.body(Body::full(answer.bytes))
    }
}

pub(crate) fn tags(list: &TagList, query: TagsQuery, head: bool) -> Response<Body> {
    let mut reply = Reply::new(StatusCode::OK).header(CONTENT_TYPE, JSON).notes(&list.notes);
    let json = tags_json(list, &query);
    if let Some(last) = list.tags.last().filter(|_| list.more) {
        let n = query.limit.unwrap_or(list.tags.len()) as u64;
        let next = Endpoint::TagsList {
            name: query.name,
            n: Some(n),
            last: Some(last.clone()),
        };
        reply = reply.next_page(&next, query.context.ns.as_ref());
    }
    reply.bytes(json.into(), head)
}

/// Formats the list without escaping, since the grammar of names and tags allows no characters that JSON escapes.
fn tags_json(list: &TagList, query: &TagsQuery) -> String {
    let mut json = format!("{{\"name\":\"{}\",\"tags\":[", query.name);
    for (i, tag) in list.tags.iter().enumerate() {
        let comma = if i == 0 { "" } else { "," };
        write!(json, "{comma}\"{tag}\"").expect("writing to a string cannot fail");
    }
    json.push_str("]}");
    json
}

pub(crate) fn referrers(answer: ReferrersAnswer, query: ReferrersQuery, head: bool) -> Response<Body> {
    let mut reply = Reply::new(StatusCode::OK)
        .header(CONTENT_TYPE, OCI_INDEX)
        .notes(&answer.notes);
    if answer.filtered {
        reply = reply.header(OCI_FILTERS_APPLIED, HeaderValue::from_static("artifactType"));
    }
    if answer.more_after.is_some() {
        let next = Endpoint::Referrers {
            name: query.name,
            digest: query.digest,
            artifact_type: query.artifact_type,
            last: answer.more_after,
        };
        reply = reply.next_page(&next, query.context.ns.as_ref());
    }
    reply.bytes(answer.index, head)
}

pub(crate) fn unsatisfiable(size: u64, tag: &EntityTag, notes: &Notes) -> Response<Body> {
    let reply = Reply::new(StatusCode::RANGE_NOT_SATISFIABLE)
        .tag(tag)
        .notes(notes)
        .content_range(ContentRange::Unsatisfied { total: size });
    document(reply, ErrorCode::RangeInvalid, "range not satisfiable", None, false)
}

/// Returns the response for an error of the registry. `detail` is the requested path.
pub(crate) fn failure(err: &RegistryError, detail: Option<String>, head: bool) -> Response<Body> {
    let (status, code) = err.status();
    let reply = Reply::new(status);
    let mut reply = match err {
        RegistryError::Unavailable {
            retry_after: Some(after),
            ..
        } => reply.header(
            RETRY_AFTER,
            HeaderValue::from(after.as_millis().div_ceil(1000).max(1) as u64),
        ),
        RegistryError::Redirected { node } => reply.header(X_KUIK_REDIRECT, (*node).into()),
        RegistryError::LoginNeeded => reply.header(WWW_AUTHENTICATE, CHALLENGE),
        RegistryError::Referred { size_bytes, notes } => reply.header(X_KUIK_SIZE, (*size_bytes).into()).notes(notes),
        _ => reply,
    };
    if let Some(failure) = err.node_failure() {
        reply = reply.header(X_KUIK_FAILURE, HeaderValue::from_static(failure.as_str()));
    }
    let cause = err.why().map(cause_value);
    if let Some(cause) = &cause {
        reply = reply.header(X_KUIK_CAUSE, cause.clone());
    }
    let mut response = document(reply, code, &err.to_string(), detail, head);
    // Clients report only the status line of a response to `HEAD`, and Docker and cosign also of a server error.
    if (head || status.is_server_error())
        && let Some(Ok(reason)) = cause.map(|cause| ReasonPhrase::try_from(cause.as_bytes()))
    {
        response.extensions_mut().insert(reason);
    }
    response
}

pub(crate) fn method_not_allowed(head: bool) -> Response<Body> {
    let reply = Reply::new(StatusCode::METHOD_NOT_ALLOWED).header(ALLOW, HeaderValue::from_static("GET, HEAD"));
    document(
        reply,
        ErrorCode::Unsupported,
        "the operation is unsupported: kuik takes no pushes, so use kuik load",
        None,
        head,
    )
}

/// Completes a response with the error document of the distribution-spec, which every 4xx and 5xx has.
pub(crate) fn document(
    reply: Reply,
    code: ErrorCode,
    message: &str,
    detail: Option<String>,
    head: bool,
) -> Response<Body> {
    let mut document = ErrorDocument::new(code, message);
    if let (Some(entry), Some(detail)) = (document.errors.first_mut(), detail) {
        entry.detail = detail.into();
    }
    reply.header(CONTENT_TYPE, JSON).bytes(document.to_json().into(), head)
}

/// Adds the headers that depend only on the request.
pub(crate) fn finish(response: &mut Response<Body>, context: &RequestContext) {
    if let Some(ns) = &context.ns {
        response.headers_mut().insert(OCI_NAMESPACE, text_value(ns.as_str()));
    }
}

/// Adds the header that announces the end of the connection.
pub(crate) fn close(response: &mut Response<Body>) {
    response
        .headers_mut()
        .insert(CONNECTION, HeaderValue::from_static("close"));
}

fn media_type_value(media_type: &MediaType) -> HeaderValue {
    MediaType::MANIFESTS
        .into_iter()
        .find(|known| *known == media_type.as_str())
        .map_or_else(|| text_value(media_type.as_str()), HeaderValue::from_static)
}

/// Converts an explanation to a header value, which is limited to one line of ASCII.
fn cause_value(why: &str) -> HeaderValue {
    const CHARS_MAX: usize = 500;
    let ascii = |c: char| if c == ' ' || c.is_ascii_graphic() { c } else { '?' };
    text_value(&why.chars().take(CHARS_MAX).map(ascii).collect::<String>())
}

/// Converts text whose grammar allows only visible ASCII.
fn text_value(text: &str) -> HeaderValue {
    HeaderValue::from_str(text).expect("hosts, names, tags, media types, numbers and causes are visible ASCII")
}
