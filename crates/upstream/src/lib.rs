//! The client side of the OCI distribution protocol.
//!
//! [`RegistryClient`] sends requests to source registries. It handles tokens, redirects, ranges, retries, rate limits
//! and proxies, and refuses to connect to internal addresses that are not configured. It neither caches content nor
//! decides policy: errors are named for how the caller can react.
//!
//! A module imports only from the rows below its own.
//!
//! | module | job |
//! |---|---|
//! | [`client`] | requests for manifests, blobs and lists, with their retries and mirrors |
//! | [`auth`] | challenges and tokens |
//! | [`health`] | the current failures of registries, and the gates that share their limits |
//! | [`transport`] | HTTP: connection pools, redirects, response bodies |
//! | [`error`], [`liveness`] | failures and their explanations; whether a silent cache node is up |
//! | [`connector`] | DNS, TCP, proxy tunnels and TLS handshakes |
//! | [`config`] | hosts, credentials, proxies and timeouts |
//! | [`tls`], [`address`] | certificates and their verification; origins and forbidden addresses |

mod address;
mod auth;
mod cause;
mod client;
mod config;
mod connector;
mod deprecated;
mod error;
#[doc(hidden)]
pub mod fuzzing;
mod health;
pub mod liveness;
mod tls;
mod transport;

pub use address::{ForbiddenAddress, ForbiddenKind};
pub use auth::shared_wait::SharedWait;
pub use client::ParentReport;
pub use client::retry::Verdict;
pub use client::{
    Authorized, BlobHead, BlobPart, BlobStream, DelegatedAuthorizations, GrantedCredentials, Identity, ManifestHead,
    ReferrersPage, RegistryClient, TagsPage,
};
pub use client::{Fetched, MirrorOutcome, MirrorPolicy, MirroredClient};
pub use config::{
    BaseUrl, BaseUrlError, CONNECT_TIMEOUT, ConfigError, Credential, Credentials, CredentialsError, HEADER_TIMEOUT,
    HostRule, NO_PROGRESS_TIMEOUT, ProxyError, ProxyRules, RawHostRule, RawUpstreamConfig, RetryPolicy, Timeouts,
    UpstreamConfig,
};
pub use config::{DownloadLimits, Mirror, ParentAccess, RawParent};
pub use connector::{ConnectError, Connection, Connector, KnownAddresses, ReadLimit};
pub use deprecated::*;
pub use error::explanation::Diagnosis;
pub use error::{Cause, FailureStatus, Phase, Shown, Target, UpstreamError};
pub use health::failures::Failure;
pub use health::gate::{Gate, LearnedLimit, Pass, Work};
pub use health::rate_limits::Budget;
pub use liveness::{Silence, SilencePolicy};
pub use tls::ClientIdentity;
pub use transport::ACCEPT_ANY;
pub use transport::body::BodyStream;
pub use transport::frames::LargeFrames;

/// The parts of [`RegistryClient`] from which the crate `node-client` builds the HTTP client of the cache nodes.
pub mod low_level {
    pub use crate::address::origin::Origin;
    pub use crate::client::{content_length, found, range_headers};
    pub use crate::config::{USER_AGENT_DEFAULT, without_secrets};
    pub use crate::connector::Arrivals;
    pub use crate::health::failures::RegistryFailures;
    pub use crate::transport::retry_after::retry_after;
    pub use crate::transport::{Outgoing, Transport, body};
}
