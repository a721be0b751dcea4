//! The headers that only kuik's own components exchange, as `proto::node_http` defines them.

use std::time::Duration;

use http::header::{RETRY_AFTER, WARNING};
use http::{HeaderMap, HeaderValue, StatusCode};
use proto::node_http::{
    CACHE_INDEX_HEADER, CacheIndex, FAILURE_HEADER, FRESH_FOR_HEADER, HOPS_HEADER, Hops, NodeFailure, Notes,
    SOURCE_HEADER, Source, Warning,
};

/// The headers of a request to a cache node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeCall {
    /// The hops of the request, including the sender. It is never [`Hops::Client`]: a proxy has no next host.
    pub hop: Hops,
    /// The highest cache index that the client has received.
    pub cache_index: Option<CacheIndex>,
}

impl NodeCall {
    pub(super) fn write(&self, headers: &mut HeaderMap) {
        headers.insert(HOPS_HEADER, HeaderValue::from(u16::from(self.hop.number())));
        if let Some(index) = self.cache_index {
            let index = HeaderValue::from_str(&index.to_string()).expect("two numbers and a colon");
            headers.insert(CACHE_INDEX_HEADER, index);
        }
    }
}

/// Reads the notes from the headers of a cache node's response. Unknown values count as absent.
pub fn node_notes(headers: &HeaderMap) -> Notes {
    let warnings = headers.get_all(WARNING).iter().filter_map(|value| value.to_str().ok());
    Notes {
        cache_index: text(headers, CACHE_INDEX_HEADER).and_then(|index| index.parse().ok()),
        warning: warnings.into_iter().find_map(Warning::parse),
        source: text(headers, SOURCE_HEADER).and_then(Source::parse),
        fresh_for: text(headers, FRESH_FOR_HEADER).and_then(|ms| ms.parse().ok().map(Duration::from_millis)),
    }
}

/// Reads from a cache node's response why it does not have the content.
pub fn node_failure(status: StatusCode, headers: &HeaderMap) -> NodeFailure {
    let has_retry_after = headers.contains_key(RETRY_AFTER);
    NodeFailure::of(text(headers, FAILURE_HEADER), status.as_u16(), has_retry_after)
}

pub(super) fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name).and_then(|value| value.to_str().ok())
}
