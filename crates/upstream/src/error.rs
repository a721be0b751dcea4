//! Errors of requests to registries and cache nodes, grouped by how the caller can react.
//!
//! Every variant names the host and the requested object; the cause is in `source`, never in the text too. Errors are
//! `Clone`, because one response (a token, a coalesced fetch) may fail several waiters.

pub(crate) mod explanation;

use std::error::Error;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use http::Uri;
use oci::ManifestError;
use proto::node_http::NodeFailure;

use crate::address::ForbiddenAddress;
use crate::address::origin::Origin;
use crate::cause::find_cause;
use crate::connector::ConnectError;

/// The cause of an error, shared by all waiters of one response.
pub type Cause = Arc<dyn Error + Send + Sync>;

/// The object of a request, and the registry it went to. A single pointer, since every future that may fail stores
/// several.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target(Arc<TargetFields>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct TargetFields {
    host: Arc<str>,
    thing: Arc<str>,
    /// The address of the failed request. It differs from the registry's own after a redirect or by configuration.
    origin: Option<Origin>,
    /// Whether the registry has responded with a redirect before.
    is_redirected: bool,
}

/// The phase of a request that timed out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Name resolution, TCP and proxy tunnel.
    Connect,
    /// TLS, with a server that accepted the connection.
    Handshake,
    Headers,
    /// More data of a body.
    Body,
    /// The end of a rate limit: the registry answered each attempt with 429.
    RateLimit,
}

impl Phase {
    /// Returns true if no request has reached the server, which may be down.
    pub fn is_before_request(self) -> bool {
        matches!(self, Self::Connect | Self::Handshake)
    }
}

/// The credential that was sent to a registry that denied access. It never contains any part of the secret, nor the
/// user name, since some registries take tokens as user names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Shown {
    /// No credential.
    #[default]
    Nothing,
    /// No credential, since the credentials file has no usable entry for the repository, for this reason.
    Unusable(Arc<str>),
    /// Credentials, with their entry if they are from the credentials file.
    Credentials(Option<Arc<str>>),
    /// A delegated token, which a cache node obtained for this client.
    Delegated,
}

/// The reason why a request to a registry or a cache node failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum UpstreamError {
    /// The object does not exist. Docker Hub returns [`UpstreamError::Denied`] instead.
    #[error("{target} not found")]
    NotFound { target: Target },
    /// Credentials are missing, wrong or not enough (401, 403, 451), or a policy forbids the image (412). A retry with the
    /// same credentials is pointless.
    #[error("{target} denied with status {status}{}", reason.as_deref().map(|r| format!(" ({r})")).unwrap_or_default())]
    Denied {
        target: Target,
        status: u16,
        /// The registry's own message, if it sent one.
        reason: Option<String>,
        /// The credential that was sent.
        shown: Shown,
        /// A cache node's explanation: which registry denied access, and why.
        relayed: Option<Arc<str>>,
    },
    /// Too many requests; send no more for `after`.
    #[error("{target} rate limited")]
    RateLimited {
        target: Target,
        /// The registry's `Retry-After`, if it sent one.
        after: Option<Duration>,
    },
    /// The server could not be reached, broke off, or failed (5xx). Another source, or a later retry, may work.
    #[error("{target} unavailable")]
    Unavailable {
        target: Target,
        /// The registry's `Retry-After`, if it sent one.
        after: Option<Duration>,
        /// The underlying failure.
        source: Cause,
    },
    /// A cache node responded without the content.
    #[error("{target} failed with status {status}{}", cause.as_deref().map(|cause| format!(" ({cause})")).unwrap_or_default())]
    Node {
        target: Target,
        /// The reason, as the node reports it.
        failure: NodeFailure,
        /// The HTTP status.
        status: u16,
        /// The node's explanation for operators.
        cause: Option<Arc<str>>,
        /// The node's `Retry-After`, if it sent one.
        after: Option<Duration>,
    },
    /// The server sent nothing for too long.
    #[error("{target} timed out after {waited:?} waiting for {phase}")]
    Timeout {
        target: Target,
        /// The phase that timed out.
        phase: Phase,
        /// The timeout.
        waited: Duration,
    },
    /// The host resolves to an address that is allowed only for configured hosts.
    #[error("{target} blocked")]
    Refused {
        target: Target,
        /// The address and the reason.
        source: ForbiddenAddress,
    },
    /// The content does not match its digest.
    #[error("{target} is corrupt")]
    Corrupt {
        target: Target,
        /// The expected and the actual digest.
        source: Cause,
    },
    /// The response violates the protocol or a limit.
    #[error("{target}: {detail}")]
    Protocol {
        target: Target,
        /// The violation.
        detail: String,
        /// Whether the server may require TLS, which the request did not use.
        may_require_tls: bool,
    },
}

/// The HTTP status of a failed response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("status {0}")]
pub struct FailureStatus(pub u16);

impl Target {
    pub fn new(host: impl Into<Arc<str>>, thing: impl Into<Arc<str>>) -> Self {
        Self(Arc::new(TargetFields {
            host: host.into(),
            thing: thing.into(),
            origin: None,
            is_redirected: false,
        }))
    }

    /// Returns the same target with the address of `uri`.
    pub(crate) fn at(&self, uri: &Uri) -> Self {
        Self(Arc::new(TargetFields {
            origin: Origin::of(uri),
            ..TargetFields::clone(&self.0)
        }))
    }

    /// Returns the same target after a redirect.
    pub(crate) fn redirected(&self) -> Self {
        Self(Arc::new(TargetFields {
            is_redirected: true,
            ..TargetFields::clone(&self.0)
        }))
    }

    fn is_plain_http(&self) -> bool {
        self.0.origin.as_ref().is_some_and(|origin| !origin.is_https())
    }

    /// Returns the host that the request was for.
    pub fn host(&self) -> &str {
        &self.0.host
    }

    /// Returns a description of the requested object.
    pub fn thing(&self) -> &str {
        &self.0.thing
    }
}

impl UpstreamError {
    /// Returns the requested object and the host.
    pub fn target(&self) -> &Target {
        match self {
            Self::NotFound { target }
            | Self::Denied { target, .. }
            | Self::RateLimited { target, .. }
            | Self::Unavailable { target, .. }
            | Self::Node { target, .. }
            | Self::Timeout { target, .. }
            | Self::Refused { target, .. }
            | Self::Corrupt { target, .. }
            | Self::Protocol { target, .. } => target,
        }
    }

    /// If a token server denied access on behalf of `registry`, makes that registry the target of the error. The error
    /// names `credential` if the request sent it, or if it `is_held_back` because the registry rejected it earlier.
    pub(crate) fn denied_by(mut self, registry: &Target, credential: &Shown, is_held_back: bool) -> Self {
        if let Self::Denied { target, shown, .. } = &mut self {
            target.clone_from(registry);
            if is_held_back || *shown != Shown::Nothing {
                shown.clone_from(credential);
            }
        }
        self
    }

    /// Whether the registry refuses the image whatever the credentials, as Harbor does with a vulnerable image.
    pub fn is_refusal_by_policy(&self) -> bool {
        matches!(self, Self::Denied { status: 412, .. })
    }

    /// Returns the failure status of the registry or cache node, if it responded at all.
    pub fn failure_status(&self) -> Option<u16> {
        match self {
            Self::Denied { status, .. } | Self::Node { status, .. } => Some(*status),
            Self::Unavailable { source, .. } => find_cause::<FailureStatus>(&**source).map(|status| status.0),
            _ => None,
        }
    }

    /// Returns true if no connection to the registry came about, so that every other request would have failed too.
    pub fn is_connection_failure(&self) -> bool {
        match self {
            _ if self.target().0.is_redirected => false,
            Self::Timeout { phase, .. } => phase.is_before_request(),
            Self::Unavailable { source, .. } => find_cause::<ConnectError>(&**source).is_some(),
            _ => false,
        }
    }

    pub(crate) fn unavailable(target: &Target, cause: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self::Unavailable {
            target: target.clone(),
            after: None,
            source: Arc::from(cause.into()),
        }
    }

    pub fn protocol(target: &Target, detail: impl Into<String>) -> Self {
        Self::Protocol {
            target: target.clone(),
            detail: detail.into(),
            may_require_tls: false,
        }
    }

    /// Returns the error for a response that is not HTTP.
    pub(crate) fn malformed(target: &Target, error: &dyn Error) -> Self {
        let advice = if target.is_plain_http() {
            "; if it requires TLS, set an https:// url"
        } else {
            ""
        };
        Self::Protocol {
            target: target.clone(),
            detail: format!("the response is not HTTP ({error:?}){advice}"),
            may_require_tls: target.is_plain_http(),
        }
    }

    /// Returns the error for a server that rejects plain HTTP because it requires TLS.
    pub(crate) fn wants_tls(target: &Target) -> Self {
        Self::Protocol {
            target: target.clone(),
            detail: "it requires TLS; set an https:// url".to_owned(),
            may_require_tls: true,
        }
    }

    pub(crate) fn manifest(target: &Target, error: ManifestError) -> Self {
        match error {
            ManifestError::Mismatch(_) => Self::Corrupt {
                target: target.clone(),
                source: Arc::new(error),
            },
            other => Self::protocol(target, other.to_string()),
        }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} from {}", self.thing(), self.host())
    }
}

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Connect => "the connection",
            Self::Handshake => "the TLS handshake",
            Self::Headers => "response headers",
            Self::Body => "more data",
            Self::RateLimit => "the end of a rate limit",
        })
    }
}
