//! The client side of the OCI distribution protocol.
//!
//! [`RegistryClient`] sends requests to source registries. It handles tokens, redirects, ranges, retries, rate limits
//! and proxies, and refuses to connect to internal addresses that are not configured. [`NodeClient`] sends requests to
//! cache nodes, with the headers that kuik's own components exchange, and checks whether a node that sends nothing is
//! still alive ([`liveness`]). Neither caches content nor decides policy: errors are named for how the caller can react.

mod address;
mod auth;
mod body;
mod budget;
mod certificates;
mod challenge;
mod client;
mod config;
mod connector;
mod encoding;
mod error;
mod json;
pub mod liveness;
mod node_client;
mod origin;
mod redirect;
mod retry;
mod retry_after;
mod secrets;
mod shared_wait;
mod tls;
mod transport;
mod troubles;

pub use address::{ForbiddenAddress, ForbiddenKind};
pub use body::BodyStream;
pub use budget::Budget;
pub use client::{
    Authorized, BlobHead, BlobPart, BlobStream, DelegatedAuthorizations, GrantedCredentials, Identity, ManifestHead,
    ReferrersPage, RegistryClient, TagsPage,
};
pub use config::{
    BaseUrl, BaseUrlError, CONNECT_TIMEOUT, ClientIdentity, ConfigError, Credential, Credentials, CredentialsError,
    HEADER_TIMEOUT, HostRule, NO_PROGRESS_TIMEOUT, Patience, ProxyError, ProxyRules, RawHostRule, RawUpstreamConfig,
    UpstreamConfig, UpstreamSection,
};
pub use connector::{ConnectError, Connection, Connector, KnownAddresses};
pub use error::{Cause, FailureStatus, Phase, Shown, Target, UpstreamError};
pub use liveness::{Silence, SilencePolicy};
pub use node_client::{
    NODE_CONNECT_TIMEOUT, NodeBlob, NodeCall, NodeClient, NodeManifest, NodeTransport, NodeUrl, NodeUrlError,
    node_failure, node_notes,
};
pub use retry::{RetryPolicy, Verdict};
pub use shared_wait::SharedWait;
pub use transport::ACCEPT_ANY;
pub use troubles::Met;
