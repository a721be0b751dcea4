//! The configuration for source registries: its file format, and the form that the client uses.
//!
//! [`RawUpstreamConfig`] is the file format (unknown keys are errors). [`RawUpstreamConfig::load`] reads the files that
//! it names and returns an [`UpstreamConfig`] that needs no more checks, or an error that names key and host.
//! Components that must start with any configuration use [`RawUpstreamConfig::load_tolerantly`].

mod base_url;
pub(crate) mod credential_state;
mod credentials;
mod hosts;
mod mirror;
mod parent;
mod proxies;
mod raw;
pub(crate) mod realm;
mod retry_policy;
mod shown;
mod timeouts;

use crate::tls::ClientIdentity;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::num::{NonZeroU64, NonZeroUsize};
use std::sync::Arc;
use std::time::Duration;

use oci::SourceHost;
use rustls::pki_types::CertificateDer;

pub use base_url::{BaseUrl, BaseUrlError};
pub use credentials::{Credential, Credentials, CredentialsError};
pub(crate) use hosts::find as find_host;
pub use mirror::Mirror;
pub use parent::{ParentAccess, RawParent};
pub(crate) use proxies::{Login, Protocol, Proxy};
pub use proxies::{ProxyError, ProxyRules};
pub use raw::{RawHostRule, RawUpstreamConfig};
pub use retry_policy::RetryPolicy;
pub use shown::without_secrets;
pub use timeouts::{CONNECT_TIMEOUT, HEADER_TIMEOUT, NO_PROGRESS_TIMEOUT, Timeouts};

/// The default user agent.
pub const USER_AGENT_DEFAULT: &str = concat!("kube-image-keeper/", env!("CARGO_PKG_VERSION"));

/// Everything the client needs to know about source registries.
#[derive(Clone, Debug)]
pub struct UpstreamConfig {
    /// The configured hosts. Only these may have addresses that are blocked otherwise.
    pub hosts: BTreeMap<SourceHost, HostRule>,
    /// The address at which pods reach the Kubernetes API server. Registries must not resolve to it.
    pub api_server: Option<SocketAddr>,
    /// The credentials for registries.
    pub credentials: Credentials,
    /// The HTTP and SOCKS proxies to use.
    pub proxies: ProxyRules,
    /// The timeout for DNS, TCP, proxy tunnel and TLS together.
    pub connect_timeout: Duration,
    /// The default timeouts and retries of calls.
    pub timeouts: Timeouts,
    /// The `User-Agent` header.
    pub user_agent: String,
    /// The configuration as written, to detect changes.
    pub written: RawUpstreamConfig,
    /// Problems with files that the configuration names, such as an unreadable certificate: one sentence each.
    pub warnings: Vec<String>,
}

/// The configuration of one source host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostRule {
    /// The address of its API.
    pub url: BaseUrl,
    /// Other registries with its images, in the order in which they are tried.
    pub mirrors: Vec<Mirror>,
    /// Why some of `mirrors` are missing. The others are used.
    pub missing_mirrors: Vec<String>,
    /// Accepts any server certificate.
    pub insecure: bool,
    /// CA certificates in addition to the system's.
    pub extra_roots: Vec<CertificateDer<'static>>,
    /// The client certificate for servers that require one.
    pub identity: Option<Arc<ClientIdentity>>,
    /// Token servers in other domains that may receive its credentials: hosts, with or without port, or URLs.
    pub realms: Vec<String>,
    /// Why some of `extra_roots` are missing. Connections are tried without them.
    pub missing_roots: Vec<String>,
    /// Why `identity` is `None` although one is configured. No connection is made without it.
    pub missing_identity: Option<String>,
    /// Why the rule is invalid. No request is sent to this host then.
    pub unusable: Option<String>,
    pub download_limits: DownloadLimits,
}

/// The limits for the blobs that one cache node downloads from a source host.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DownloadLimits {
    /// See [`RawHostRule::connections_max`].
    pub connections_max: Option<NonZeroUsize>,
    /// See [`RawHostRule::background_bytes_per_second`].
    pub background_bytes_per_second: Option<NonZeroU64>,
}

impl HostRule {
    /// Returns true if this rule has a problem that `before` did not have.
    pub(crate) fn lacks_more_than(&self, before: &Self) -> bool {
        self.problems()
            .any(|cause| !before.problems().any(|known| known == cause))
    }

    /// Returns the problems with its files, and why the rule is invalid.
    pub(crate) fn problems(&self) -> impl Iterator<Item = &String> {
        let missing = self.missing_roots.iter().chain(&self.missing_identity);
        missing.chain(&self.missing_mirrors).chain(&self.unusable)
    }

    /// Returns a rule that only sets the address of the API.
    pub fn at(url: BaseUrl) -> Self {
        Self {
            url,
            mirrors: Vec::new(),
            missing_mirrors: Vec::new(),
            insecure: false,
            extra_roots: Vec::new(),
            identity: None,
            realms: Vec::new(),
            missing_roots: Vec::new(),
            missing_identity: None,
            unusable: None,
            download_limits: DownloadLimits::default(),
        }
    }
}

impl Default for UpstreamConfig {
    /// Public registries at their own names, no credentials, no proxies.
    fn default() -> Self {
        Self {
            hosts: BTreeMap::new(),
            api_server: None,
            credentials: Credentials::default(),
            proxies: ProxyRules::default(),
            connect_timeout: CONNECT_TIMEOUT,
            timeouts: Timeouts::default(),
            user_agent: USER_AGENT_DEFAULT.to_owned(),
            written: RawUpstreamConfig::default(),
            warnings: Vec::new(),
        }
    }
}

impl UpstreamConfig {
    /// Returns the rule for a host; `quay.io:443` is the same as `quay.io`.
    pub(crate) fn rule(&self, host: &SourceHost) -> Option<&HostRule> {
        find_host(&self.hosts, host)
    }

    pub(crate) fn is_offline(&self, host: &SourceHost) -> bool {
        self.written.offline.iter().any(|entry| match hosts::host_of(entry) {
            Ok(named) => hosts::without_default_port(&named) == hosts::without_default_port(host),
            Err(_) => [host.as_str(), host.host()]
                .iter()
                .any(|name| oci::matches_glob(&entry.to_lowercase(), name)),
        })
    }

    /// Returns true if this host is configured, for instance to tell a `host-port` path component from a name.
    pub fn knows(&self, host: &SourceHost) -> bool {
        self.rule(host).is_some()
    }
}

/// An invalid configuration. Each variant names the key, and its host.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// A key of `hosts` is not a valid host.
    #[error("hosts: {key:?} is not a registry host as in image names, such as docker.io or registry.corp:5000")]
    Host { key: String },
    /// Two keys of `hosts` name the same host with different settings.
    #[error("hosts: {first:?} and {second:?} both mean {host}; remove one of them")]
    SameHost {
        first: String,
        second: String,
        /// The host that both name.
        host: SourceHost,
    },
    /// A `url` is invalid.
    #[error("hosts.{host:?}.url")]
    Url { host: String, source: BaseUrlError },
    /// An entry of `mirrors` is invalid.
    #[error("hosts.{host:?}.mirrors")]
    Mirror { host: String, source: BaseUrlError },
    /// A value out of range.
    #[error("{key} {reason}")]
    Value {
        key: String,
        /// The valid values, printed after the key.
        reason: &'static str,
    },
}
