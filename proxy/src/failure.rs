//! The ways in which a cache node or a source registry fails a request.

use crate::backend::{Backend, Ordinal};

/// How a backend failed a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Failure {
    /// The cache node is down, or the connection to the source registry has failed.
    Unreachable,
    /// The backend is up but cannot serve now: it is starting, overloaded or rate limiting, or has ended its response early.
    Unavailable,
    /// The cache node is healthy, but its source failed or requested a pause.
    SourceFailed,
    /// The source made no progress within the timeout; another node would only time out as well.
    SourceTimedOut,
    /// The backend has an older version of the tag than this proxy has already served.
    Outdated,
    /// The cache node does not have the content, and may not have asked the source registry, which is queried next.
    CacheMiss,
    /// The source registry says that there is no such content.
    NotFound,
    /// The source registry refused the backend's credentials, or the cache nodes refuse this node a private
    /// repository.
    Denied,
    /// The cache nodes serve a private repository only to a mirror request with a login.
    LoginNeeded,
    /// The cache node refuses the image, because it is recalled.
    Recalled,
    /// The cache node has the blob, but redirects the proxy to this other cache node, which is less busy.
    Redirected(Ordinal),
    /// The rules forbid requests to the source registry.
    Forbidden,
    /// The answer is not the requested content, or is invalid.
    Invalid,
}

impl Failure {
    /// Returns whether the cache node itself failed, so that another one may do better.
    pub(crate) fn is_of_node(self) -> bool {
        matches!(self, Self::Unreachable | Self::Unavailable | Self::Invalid)
    }

    /// Returns whether other credentials may help. To anonymous clients, some registries deny that a private repository
    /// exists.
    pub(crate) fn may_lack_credentials(self, backend: Backend) -> bool {
        self == Self::Denied || (self == Self::NotFound && backend == Backend::Upstream)
    }
}
