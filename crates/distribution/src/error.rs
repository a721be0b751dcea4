//! The errors that a registry returns, and the only place that converts them to HTTP statuses.

use std::error::Error;
use std::io;
use std::time::Duration;

use http::StatusCode;
use oci::ErrorCode;
use proto::node_http::{NodeFailure, Notes};
use thiserror::Error;

/// The reason why a registry does not return the requested object, named for how the client should react.
///
/// A rate limit of the source registry is [`Unavailable`](Self::Unavailable) for every client, because container
/// runtimes retry immediately after a 429.
#[derive(Debug, Error)]
pub enum RegistryError {
    /// 400 `NAME_INVALID`: the name can never exist here, for example because its host is not allowed.
    #[error("invalid name: {why}")]
    NameInvalid {
        /// Shown to the client.
        why: String,
    },
    /// 404 `NAME_UNKNOWN`: no such repository.
    #[error("repository unknown to registry")]
    NameUnknown,
    /// 404 `MANIFEST_UNKNOWN`: no such manifest or tag; the client tries its next host.
    #[error("manifest unknown")]
    ManifestUnknown,
    /// 404 `MANIFEST_UNKNOWN`, based on the last response of a source registry that is not responding now.
    #[error("manifest unknown")]
    ManifestLastSeenMissing,
    /// 404 `BLOB_UNKNOWN`: no such blob; the client tries its next host.
    #[error("blob unknown to registry")]
    BlobUnknown,
    /// 401 `UNAUTHORIZED`, without a challenge: a challenge would make clients send the passwords of their pull secrets
    /// to this server.
    #[error("authentication required: {why}")]
    Unauthorized {
        /// Shown to the client.
        why: String,
    },
    /// 401 `UNAUTHORIZED` with a `Basic` challenge: a mirror request for a private repository has no login. The
    /// container runtime repeats the request with the login of its pull, or tries its next host.
    #[error("this repository is private, and the cache serves it only to pulls with a login")]
    LoginNeeded,
    /// 300: a cache node has the blob, but the proxy is to get it from the swarm that it has asked to join.
    #[error("referred to a swarm")]
    Referred {
        /// Length of the blob.
        size_bytes: u64,
        /// The notes that the blob's response would have had.
        notes: Notes,
    },
    /// 300: a cache node could send the blob, but one of the proxy's alternatives is less busy.
    #[error("redirected to cache node {node}")]
    Redirected {
        /// The ordinal of that alternative.
        node: u32,
    },
    /// 403 `DENIED`: the client has no access to the repository.
    #[error("access denied: {why}")]
    Denied {
        /// Shown to the client.
        why: String,
    },
    /// 405 `UNSUPPORTED`: the registry does not implement the operation.
    #[error("{what} is not supported")]
    Unsupported { what: &'static str },
    /// 404 `UNSUPPORTED`: the source registry does not support the referrers API, and the client should fall back to
    /// the referrers tag schema. With `NAME_UNKNOWN`, oras and notation would give up instead.
    #[error("listing referrers is not supported by the source registry")]
    NoReferrersApi,
    /// 503 `UNAVAILABLE`: the client should try its next host, which may have the object.
    #[error("temporarily unavailable: {why}")]
    Unavailable {
        /// Shown to the client.
        why: String,
        /// When the client should retry here (`Retry-After`).
        retry_after: Option<Duration>,
    },
    /// 429 `TOOMANYREQUESTS`: the source registry has a rate limit, whose remaining requests are reserved for waiting
    /// clients. Only background requests of kuik's components get this error ([`Urgency::Background`](crate::Urgency)).
    #[error("rate limited, remaining requests are reserved for waiting clients: {why}")]
    RateLimited {
        /// Shown to the requesting component.
        why: String,
    },
    /// 504 `UNAVAILABLE`: the source timed out.
    #[error("timed out: {why}")]
    Timeout {
        /// Shown to the client.
        why: String,
    },
    /// 500 `UNKNOWN`: this process failed. The cause is logged and not shown to the client.
    #[error("internal error")]
    Internal { source: Box<dyn Error + Send + Sync> },
}

impl RegistryError {
    /// Returns a 503 without `Retry-After`.
    pub fn unavailable(why: impl Into<String>) -> Self {
        Self::Unavailable {
            why: why.into(),
            retry_after: None,
        }
    }

    /// Returns the reason for the error, if one is known.
    pub fn why(&self) -> Option<&str> {
        match self {
            Self::Unauthorized { why }
            | Self::Denied { why }
            | Self::Unavailable { why, .. }
            | Self::RateLimited { why }
            | Self::Timeout { why } => Some(why),
            Self::NameInvalid { .. }
            | Self::NameUnknown
            | Self::ManifestUnknown
            | Self::ManifestLastSeenMissing
            | Self::BlobUnknown
            | Self::NoReferrersApi
            | Self::LoginNeeded
            | Self::Referred { .. }
            | Self::Redirected { .. }
            | Self::Unsupported { .. }
            | Self::Internal { .. } => None,
        }
    }

    /// Returns the kind of failure for other components of kuik, if the status code is not specific enough.
    /// [`Unavailable`](Self::Unavailable) with `retry_after` is a failure of the source registry; without
    /// `retry_after`, it is a failure of this process.
    pub fn node_failure(&self) -> Option<NodeFailure> {
        match self {
            Self::Timeout { .. } => Some(NodeFailure::SourceTimedOut),
            Self::ManifestLastSeenMissing => Some(NodeFailure::LastSeenMissing),
            Self::RateLimited { .. } => Some(NodeFailure::SourceRateLimited),
            Self::Unavailable {
                retry_after: Some(_), ..
            } => Some(NodeFailure::SourceFailed),
            Self::Unavailable { retry_after: None, .. } | Self::Internal { .. } => Some(NodeFailure::Unavailable),
            Self::NameInvalid { .. }
            | Self::NameUnknown
            | Self::ManifestUnknown
            | Self::BlobUnknown
            | Self::NoReferrersApi
            | Self::LoginNeeded
            | Self::Referred { .. }
            | Self::Redirected { .. }
            | Self::Unauthorized { .. }
            | Self::Denied { .. }
            | Self::Unsupported { .. } => None,
        }
    }

    /// Returns the HTTP status and error code. This is the only place that defines them for errors of a
    /// [`Registry`](crate::Registry).
    pub fn status(&self) -> (StatusCode, ErrorCode) {
        match self {
            Self::NameInvalid { .. } => (StatusCode::BAD_REQUEST, ErrorCode::NameInvalid),
            Self::NameUnknown => (StatusCode::NOT_FOUND, ErrorCode::NameUnknown),
            Self::ManifestUnknown | Self::ManifestLastSeenMissing => {
                (StatusCode::NOT_FOUND, ErrorCode::ManifestUnknown)
            }
            Self::BlobUnknown => (StatusCode::NOT_FOUND, ErrorCode::BlobUnknown),
            Self::Unauthorized { .. } | Self::LoginNeeded => (StatusCode::UNAUTHORIZED, ErrorCode::Unauthorized),
            Self::Referred { .. } | Self::Redirected { .. } => (StatusCode::MULTIPLE_CHOICES, ErrorCode::Unknown),
            Self::Denied { .. } => (StatusCode::FORBIDDEN, ErrorCode::Denied),
            Self::Unsupported { .. } => (StatusCode::METHOD_NOT_ALLOWED, ErrorCode::Unsupported),
            Self::NoReferrersApi => (StatusCode::NOT_FOUND, ErrorCode::Unsupported),
            Self::Unavailable { .. } => (StatusCode::SERVICE_UNAVAILABLE, ErrorCode::Unavailable),
            Self::RateLimited { .. } => (StatusCode::TOO_MANY_REQUESTS, ErrorCode::TooManyRequests),
            Self::Timeout { .. } => (StatusCode::GATEWAY_TIMEOUT, ErrorCode::Unavailable),
            Self::Internal { .. } => (StatusCode::INTERNAL_SERVER_ERROR, ErrorCode::Unknown),
        }
    }
}

/// Converts the failure to read a blob's first chunk. If the `io::Error` contains a `RegistryError`, that error is
/// used; otherwise the error's kind decides.
impl From<io::Error> for RegistryError {
    fn from(err: io::Error) -> Self {
        let err = match err.downcast::<Self>() {
            Ok(own) => return own,
            Err(other) => other,
        };
        match err.kind() {
            io::ErrorKind::NotFound => Self::BlobUnknown,
            io::ErrorKind::PermissionDenied => Self::Denied { why: err.to_string() },
            io::ErrorKind::TimedOut => Self::Timeout { why: err.to_string() },
            _ => Self::unavailable(err.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn a_registry_error_inside_an_io_error_is_returned_unchanged() {
        let err = io::Error::other(RegistryError::Denied { why: "no".to_owned() });
        assert_matches!(RegistryError::from(err), RegistryError::Denied { .. });
    }

    #[test]
    fn the_kind_of_an_io_error_decides_the_status() {
        let status = |kind| RegistryError::from(io::Error::from(kind)).status().0;
        assert_eq!(status(io::ErrorKind::NotFound), StatusCode::NOT_FOUND);
        assert_eq!(status(io::ErrorKind::PermissionDenied), StatusCode::FORBIDDEN);
        assert_eq!(status(io::ErrorKind::TimedOut), StatusCode::GATEWAY_TIMEOUT);
        assert_eq!(status(io::ErrorKind::ConnectionReset), StatusCode::SERVICE_UNAVAILABLE);
    }
}
