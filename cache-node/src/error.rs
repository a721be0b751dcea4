//! The errors of a pull, and how the registry API reports them.

use std::error::Error;
use std::time::Duration;

use daemon::runtime::one_line;
use distribution::RegistryError;
use oci::{NameError, SourceHost};
use proto::node_http::NodeFailure;
use upstream::UpstreamError;

/// The `Retry-After` for a source registry that failed without sending one. It tells proxies that the node is healthy
/// and its source registry is not.
pub(crate) const SOURCE_RETRY_AFTER: Duration = Duration::from_secs(1);

/// The reason why a pull failed. There is one variant for each reaction of the client.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PullError {
    /// The request names an invalid repository.
    #[error("invalid request")]
    Name(#[source] NameError),
    /// The source registry does not have the content, and neither does the cache.
    #[error("not found")]
    NotFound,
    /// The source registry does not respond, and did not have the tag when it last responded; or the tag is frozen at
    /// an image that nobody provides. The proxy does not ask the source registry itself.
    #[error("not found at the last check")]
    LastSeenMissing,
    /// The source registry or the cache denies access; the text says which.
    #[error("{0}")]
    Denied(String),
    /// A mirror request for a private repository has no login.
    #[error("the repository is private")]
    LoginNeeded,
    /// No source can send the content now.
    #[error("{why}")]
    Unavailable {
        /// A human-readable description of what was tried.
        why: String,
        /// When to retry; `None` if the fault is not the source registry's.
        after: Option<Duration>,
    },
    /// The source registry's rate limit is reached, or the rest of it is reserved for waiting clients.
    #[error("{why}")]
    RateLimited {
        /// A human-readable description of the registry and its limit.
        why: String,
        /// When to retry, if the source registry says so.
        after: Option<Duration>,
    },
    /// No source sent anything for as long as a direct pull would have waited.
    #[error("{0}")]
    Timeout(String),
    /// The source sent something other than the requested content.
    #[error("{0}")]
    Corrupt(String),
    /// This node failed. Clients do not see the text.
    #[error("internal error: {0}")]
    Internal(String),
}

/// The kind of the requested object. It selects the error code for [`PullError::NotFound`], such as `BLOB_UNKNOWN`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequestedObject {
    Manifest,
    Blob,
    /// A list of tags or referrers.
    Repository,
}

impl PullError {
    /// Returns a [`PullError::Unavailable`] without a retry time.
    pub(crate) fn unavailable(why: impl Into<String>) -> Self {
        Self::Unavailable {
            why: why.into(),
            after: None,
        }
    }

    /// Returns the error for a replicated state that cannot be read.
    pub(crate) fn unreadable_state(error: &(dyn Error + 'static)) -> Self {
        Self::Internal(one_line(error))
    }

    /// Refuses a background request, because waiting clients need the rest of the rate limit of `host`.
    pub(crate) fn reserved_for_pulls(host: &SourceHost) -> Self {
        Self::RateLimited {
            why: format!("the rest of the rate limit of {host} is reserved for pulls"),
            after: None,
        }
    }

    /// Returns the error for a request that needs the source and may not ask it. It is that of a source that is down.
    pub(crate) fn not_cached() -> Self {
        Self::Unavailable {
            why: "not cached".into(),
            after: Some(SOURCE_RETRY_AFTER),
        }
    }

    /// Returns the error for a background request of another kuik component. It reports a rate limit as such, so that
    /// the component does not send its request to the source registry either.
    pub(crate) fn into_background_error(self, requested: RequestedObject) -> RegistryError {
        match self {
            Self::RateLimited { why, .. } => RegistryError::RateLimited { why },
            other => other.into_registry_error(requested),
        }
    }

    /// Returns the error for a client.
    pub(crate) fn into_registry_error(self, requested: RequestedObject) -> RegistryError {
        match self {
            Self::Name(error) => RegistryError::NameInvalid { why: error.to_string() },
            Self::NotFound => match requested {
                RequestedObject::Manifest => RegistryError::ManifestUnknown,
                RequestedObject::Blob => RegistryError::BlobUnknown,
                RequestedObject::Repository => RegistryError::NameUnknown,
            },
            Self::LastSeenMissing => RegistryError::ManifestLastSeenMissing,
            Self::Denied(why) => RegistryError::Denied { why },
            Self::LoginNeeded => RegistryError::LoginNeeded,
            Self::Unavailable { why, after } => RegistryError::Unavailable {
                why,
                retry_after: after,
            },
            Self::RateLimited { why, after } => RegistryError::Unavailable {
                why,
                retry_after: after.or(Some(SOURCE_RETRY_AFTER)),
            },
            Self::Timeout(why) => RegistryError::Timeout { why },
            Self::Corrupt(why) => RegistryError::Unavailable {
                why,
                retry_after: Some(SOURCE_RETRY_AFTER),
            },
            Self::Internal(why) => RegistryError::Internal { source: why.into() },
        }
    }
}

impl From<UpstreamError> for PullError {
    fn from(error: UpstreamError) -> Self {
        let why = error.explanation();
        match error {
            UpstreamError::NotFound { .. } => Self::NotFound,
            UpstreamError::Denied { .. } | UpstreamError::Refused { .. } => Self::Denied(why),
            UpstreamError::RateLimited { after, .. } => Self::RateLimited { why, after },
            UpstreamError::Unavailable { after, .. } => Self::Unavailable {
                why,
                after: after.or(Some(SOURCE_RETRY_AFTER)),
            },
            UpstreamError::Timeout { .. } => Self::Timeout(why),
            UpstreamError::Node { failure, after, .. } => match failure {
                NodeFailure::SourceTimedOut => Self::Timeout(why),
                NodeFailure::SourceRateLimited => Self::RateLimited { why, after },
                NodeFailure::SourceFailed => Self::Unavailable {
                    why,
                    after: after.or(Some(SOURCE_RETRY_AFTER)),
                },
                NodeFailure::Unavailable => Self::Unavailable { why, after },
                NodeFailure::LastSeenMissing => Self::LastSeenMissing,
            },
            UpstreamError::Corrupt { .. } | UpstreamError::Protocol { .. } => Self::Corrupt(why),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn the_code_for_not_found_depends_on_the_requested_object() {
        assert_matches!(
            PullError::NotFound.into_registry_error(RequestedObject::Manifest),
            RegistryError::ManifestUnknown
        );
        assert_matches!(
            PullError::NotFound.into_registry_error(RequestedObject::Blob),
            RegistryError::BlobUnknown
        );
    }

    #[test]
    fn clients_do_not_see_the_text_of_internal_errors() {
        let answer = PullError::Internal("secret path".into()).into_registry_error(RequestedObject::Blob);
        assert_eq!(answer.to_string(), "internal error");
    }
}
