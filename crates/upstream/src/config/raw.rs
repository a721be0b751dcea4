//! The `upstream` section of a configuration file, before any checks.

use std::collections::BTreeMap;
use std::env;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use daemon::config_file::{self, ConfigFileError};
use daemon::runtime::one_line;
use oci::SourceHost;
use serde::{Deserialize, Serialize};

use super::hosts;
use crate::config::{ConfigError, Credentials, ProxyRules, RawParent, UpstreamConfig};

/// The variables with address and port of the API server's service, which the kubelet sets in every container.
const API_SERVER: [&str; 2] = ["KUBERNETES_SERVICE_HOST", "KUBERNETES_SERVICE_PORT"];

/// The `upstream` section of a configuration file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct RawUpstreamConfig {
    /// Settings for single registries. Name a registry as in an image reference (`registry.corp:5000`), or by its URL.
    /// Chart: `upstream.hosts`.
    pub hosts: BTreeMap<String, RawHostRule>,
    /// The registries that kuik never contacts. `*` in a host matches any characters. Chart: `upstream.offline`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub offline: Vec<String>,
    /// The parent cache: another kuik, which the cache nodes ask for content before they ask the source registry.
    /// Chart: `upstream.parent`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub parent: Option<RawParent>,
    /// A file with credentials for registries, in the format of the `config.json` of Docker. It is reloaded.
    /// Chart: `upstream.credentialsSecret`.
    pub credentials_file: Option<PathBuf>,
    /// Ignores the environment variables `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY`.
    pub ignore_proxy_environment: bool,
    /// How long kuik waits for a connection to a registry. Default: `30000`.
    pub connect_timeout_ms: Option<u64>,
    /// How long kuik waits until the response of a registry begins, including the time to connect.
    /// Default: `240000`, or the longest other timeout.
    pub header_timeout_ms: Option<u64>,
    /// How long kuik waits for more data after a response has begun. Default: `30000`.
    pub no_progress_timeout_ms: Option<u64>,
    /// The `User-Agent` header that kuik sends to registries. Default: kube-image-keeper/VERSION.
    pub user_agent: Option<String>,
    /// The file of this section, for messages.
    #[serde(skip)]
    pub file: Option<PathBuf>,
}

/// A configuration file of which only the section `upstream` is read: changes to the rest take effect at the next
/// start.
#[derive(Default, Deserialize)]
#[serde(default)]
struct UpstreamSection {
    upstream: RawUpstreamConfig,
}

/// The configuration of one source host, before any checks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct RawHostRule {
    /// The address of the registry's API. `kuik up --upstream` overrides it. Default: the host, with `https://`.
    /// Chart: `upstream.hosts`, `insecureRegistries`.
    pub url: Option<String>,
    /// The URLs of other registries that have the same images. kuik uses them when this registry fails.
    /// Chart: `upstream.hosts`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub mirrors: Vec<String>,
    /// Accepts any TLS certificate from this registry, without verifying it.
    /// Chart: `upstream.hosts`, `insecureRegistries`.
    pub insecure: bool,
    /// Files with CA certificates that are trusted for this registry, in addition to the CAs of the system.
    pub ca_files: Vec<PathBuf>,
    /// The client certificate that kuik presents to this registry, with its chain.
    pub client_certificate: Option<PathBuf>,
    /// The private key of the client certificate.
    pub client_key: Option<PathBuf>,
    /// The token servers in other domains to which kuik may send the credentials for this registry. Write each as a
    /// host, `host:port` or URL.
    pub realms: Vec<String>,
    /// The highest number of connections over which each cache node downloads blobs from this registry. A blob that a
    /// client is waiting for gets one connection even beyond this limit. Chart: `upstream.hosts`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub connections_max: Option<usize>,
    /// The highest rate at which each cache node downloads, from this registry, blobs that no client is waiting for. It
    /// must be at least 100000. Chart: `upstream.hosts`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub background_bytes_per_second: Option<u64>,
}

impl RawUpstreamConfig {
    /// Reads the section `upstream` of a component's configuration file (blocking).
    pub(crate) fn read(file: &Path) -> Result<Self, ConfigFileError> {
        let UpstreamSection { mut upstream } = config_file::read(file)?;
        upstream.relative_to(file);
        Ok(upstream)
    }

    /// Returns the host that a key of `hosts` names, as in image names or as a URL.
    pub fn host_of(key: &str) -> Option<SourceHost> {
        hosts::host_of(key).ok()
    }

    /// Checks everything, and reads the named files (blocking). An unreadable certificate file is not an error but one
    /// of [`UpstreamConfig::warnings`].
    ///
    /// # Errors
    /// [`ConfigError`], naming key and host.
    pub fn load(&self) -> Result<UpstreamConfig, ConfigError> {
        let (config, errors) = self.load_with(self.credentials())?;
        match errors.into_iter().next() {
            Some(error) => Err(error),
            None => Ok(config),
        }
    }

    /// Like [`load`](Self::load), for a component that must start with any configuration: an invalid rule for a host is
    /// one of [`UpstreamConfig::warnings`], and only images of that host cannot be fetched.
    ///
    /// # Errors
    /// [`ConfigError::Value`], for settings that concern all hosts.
    pub fn load_tolerantly(&self) -> Result<UpstreamConfig, ConfigError> {
        self.tolerate(self.credentials())
    }

    /// Like [`load_tolerantly`](Self::load_tolerantly), for a reload while `old` is in use. The credentials file is
    /// reloaded separately, and a host whose new rule is invalid or has unreadable files keeps its old rule.
    pub(crate) fn load_again(&self, old: &UpstreamConfig) -> Result<UpstreamConfig, ConfigError> {
        let mut config = self.tolerate(Credentials::default())?;
        // Read last, since its warnings are logged immediately, even if other settings are then rejected.
        config.credentials = match &self.credentials_file {
            file if *file == old.written.credentials_file => old.credentials.clone(),
            Some(file) => old.credentials.with_file(file),
            None => Credentials::default(),
        };
        config.hosts.retain(|host, rule| {
            let before = old.hosts.get(host);
            if !before.map_or(rule.unusable.is_some(), |before| rule.lacks_more_than(before)) {
                return true;
            }
            config
                .warnings
                .push(format!("hosts.\"{host}\": the old settings stay in use"));
            if let Some(before) = before {
                *rule = before.clone();
            }
            before.is_some()
        });
        Ok(config)
    }

    fn credentials(&self) -> Credentials {
        let file = self.credentials_file.as_deref();
        file.map(Credentials::load).unwrap_or_default()
    }

    fn tolerate(&self, credentials: Credentials) -> Result<UpstreamConfig, ConfigError> {
        let (mut config, errors) = self.load_with(credentials)?;
        let file = self.file.as_ref().map(|file| format!("{}: ", file.display()));
        let file = file.unwrap_or_default();
        let warnings = errors.iter().map(|error| format!("{file}{}", one_line(error)));
        config.warnings.extend(warnings);
        Ok(config)
    }

    /// Returns the configuration, and the errors of invalid rules for hosts.
    fn load_with(&self, credentials: Credentials) -> Result<(UpstreamConfig, Vec<ConfigError>), ConfigError> {
        let defaults = UpstreamConfig::default();
        if self
            .offline
            .iter()
            .any(|entry| hosts::host_of(&entry.replace('*', "a.a")).is_err())
        {
            return Err(ConfigError::Value {
                key: "offline".to_owned(),
                reason: "takes hosts without a path, such as docker.io, *.corp or *",
            });
        }
        let mut hosts = hosts::load(&self.hosts);
        if let Some(Err(error)) = self.parent.as_ref().map(|parent| parent.add_to(&mut hosts)) {
            hosts.errors.push(error);
        }
        let mut warnings = hosts.warnings;
        warnings.extend(self.time_conflict());
        let proxies = if self.ignore_proxy_environment {
            ProxyRules::default()
        } else {
            let (rules, errors) = ProxyRules::from_environment();
            warnings.extend(errors.iter().map(|error| format!("{error}; it is ignored")));
            warnings.extend(rules.warning().map(str::to_owned));
            rules
        };
        let config = UpstreamConfig {
            hosts: hosts.rules,
            api_server: api_server(),
            credentials,
            proxies,
            connect_timeout: duration("connect_timeout_ms", self.connect_timeout_ms, defaults.connect_timeout)?,
            timeouts: self.timeouts()?,
            user_agent: user_agent(self.user_agent.clone().unwrap_or(defaults.user_agent))?,
            written: self.clone(),
            warnings,
        };
        Ok((config, hosts.errors))
    }

    /// Resolves relative paths from the folder of `file`, which contains these settings. A path that does not exist
    /// there, but does in the working directory, stays as it is.
    pub fn relative_to(&mut self, file: &Path) {
        self.file = Some(file.to_owned());
        let folder = file.parent().unwrap_or(Path::new(""));
        let resolve = |path: &mut PathBuf| {
            let beside = folder.join(&*path);
            if beside.exists() || !path.exists() {
                *path = std::path::absolute(&beside).unwrap_or(beside);
            }
        };
        self.credentials_file.iter_mut().for_each(resolve);
        for rule in self.hosts.values_mut() {
            let identity = rule.client_certificate.iter_mut().chain(&mut rule.client_key);
            rule.ca_files.iter_mut().chain(identity).for_each(resolve);
        }
    }

    /// Returns the rule for `host`, in whichever form its key is written; a new one if there is none.
    pub fn rule_mut(&mut self, host: &SourceHost) -> &mut RawHostRule {
        let host_name = hosts::without_default_port(host);
        let same =
            |key: &&String| hosts::host_of(key).is_ok_and(|other| hosts::without_default_port(&other) == host_name);
        let key = self.hosts.keys().find(same).cloned();
        self.hosts.entry(key.unwrap_or_else(|| host.to_string())).or_default()
    }
}

fn api_server() -> Option<SocketAddr> {
    let [host, port] = API_SERVER.map(|name| env::var(name).ok());
    Some(SocketAddr::new(host?.parse().ok()?, port?.parse().ok()?))
}

/// One hour. The error message below contains this value too.
pub(super) const TIMEOUT_MS_MAX: u64 = 3_600_000;

pub(super) fn duration(key: &str, written_ms: Option<u64>, default: Duration) -> Result<Duration, ConfigError> {
    match written_ms {
        None => Ok(default),
        Some(ms @ 1..=TIMEOUT_MS_MAX) => Ok(Duration::from_millis(ms)),
        Some(_) => Err(ConfigError::Value {
            key: key.to_owned(),
            reason: "must be from 1 to 3600000",
        }),
    }
}

fn user_agent(text: String) -> Result<String, ConfigError> {
    match http::HeaderValue::from_bytes(text.as_bytes()) {
        Ok(_) => Ok(text),
        Err(_) => Err(ConfigError::Value {
            key: "user_agent".to_owned(),
            reason: "must not contain line breaks or other control characters",
        }),
    }
}

#[cfg(test)]
mod tests;
