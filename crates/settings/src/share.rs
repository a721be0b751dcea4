//! The section `[share]`: a read-only port for clients outside the cluster (ADR 49).

use std::net::SocketAddr;
use std::num::NonZeroU16;
use std::path::{Path, PathBuf};

use oci::SourceHost;
use serde::{Deserialize, Serialize};

/// At this limit, a cache node stays within 256 MiB.
const CONNECTIONS_MAX_DEFAULT: u16 = 512;
/// At a lower rate, a few clients would wait for seconds between two chunks.
const BYTES_PER_SECOND_MIN: u64 = 1_000_000;

/// The section `[share]`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct ShareSettings {
    /// The address of the shared port, which serves clients outside the cluster. Chart: `listenAddress`, port 5003.
    pub listen: SocketAddr,
    /// The registries whose images the shared port serves. List exact hosts, not patterns. Chart: `share.registries`.
    pub registries: Vec<String>,
    /// A directory with one file for each account. The file has the name of the account, and contains a token of at
    /// least 32 characters. The directory is reloaded. Chart: `share.accountsSecret`.
    pub accounts_dir: Option<PathBuf>,
    /// Serves public images to clients that send no login, or a login that kuik does not know.
    /// Chart: `share.anonymous`.
    #[serde(default)]
    pub anonymous: bool,
    /// The certificate chain of the shared port, in PEM format. It is reloaded. Chart: `share.tlsSecret`.
    pub cert: Option<PathBuf>,
    /// The private key of that certificate. Chart: `share.tlsSecret`.
    pub key: Option<PathBuf>,
    /// Serves plain HTTP, for use behind a reverse proxy that adds TLS. Chart: `share.plainHttp`.
    #[serde(default)]
    pub plain_http: bool,
    /// The number of connections that the shared port of each cache node accepts. Further connections are closed.
    /// Default: at most 512. Chart: `share.connectionsMax`.
    pub connections_max: Option<NonZeroU16>,
    /// The highest rate at which each cache node sends blobs on the shared port, at least 1000000.
    /// Chart: `share.bytesPerSecond`.
    pub bytes_per_second: Option<u64>,
    /// Lets several cache nodes on one machine listen on the same address, as the cache nodes of `kuik up` do.
    #[serde(default)]
    pub reuse_port: bool,
}

impl ShareSettings {
    /// Checks that the keys fit together. Nothing is open or unencrypted unless a key says so.
    ///
    /// # Errors
    /// The first mistake, with its remedy.
    pub fn check(&self) -> Result<(), &'static str> {
        if self.registries.is_empty() || self.hosts().count() < self.registries.len() {
            return Err("list exact hosts in registries, such as docker.io or registry.corp:5000");
        }
        if self.listen.port() == 0 {
            return Err("listen needs a fixed port, such as 5003");
        }
        if self.accounts_dir.is_none() && !self.anonymous {
            return Err("nobody could pull: set accounts_dir, or anonymous = true");
        }
        if [&self.cert, &self.key]
            .iter()
            .any(|file| file.is_some() == self.plain_http)
        {
            return Err("set either cert and key, or plain_http = true");
        }
        if self.bytes_per_second.is_some_and(|rate| rate < BYTES_PER_SECOND_MIN) {
            return Err("bytes_per_second must be at least 1000000");
        }
        Ok(())
    }

    /// Returns the valid entries of `registries`.
    pub fn hosts(&self) -> impl Iterator<Item = SourceHost> {
        self.registries.iter().filter_map(|host| host.parse().ok())
    }

    /// Returns the limit of connections that is in effect.
    pub fn connection_limit(&self) -> usize {
        self.connections_max
            .map_or(CONNECTIONS_MAX_DEFAULT, NonZeroU16::get)
            .into()
    }

    /// Resolves relative paths from the directory of `file`, which contains these settings.
    pub fn relative_to(&mut self, file: &Path) {
        for path in [&mut self.accounts_dir, &mut self.cert, &mut self.key]
            .into_iter()
            .flatten()
        {
            *path = file.with_file_name("").join(&*path);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn port_is_neither_open_nor_plain_by_omission() {
        for (key, value, mistake) in [
            ("anonymous", json!(false), "nobody could pull"),
            ("plain_http", json!(false), "cert and key"),
            ("cert", json!("tls.crt"), "cert and key"),
            ("registries", json!([]), "exact hosts"),
            ("registries", json!(["a.test", "*.test"]), "exact hosts"),
            ("registries", json!(["a.test/team"]), "exact hosts"),
            ("listen", json!("127.0.0.1:0"), "fixed port"),
            ("bytes_per_second", json!(100), "at least"),
        ] {
            let mut section =
                json!({"listen": "127.0.0.1:1", "registries": ["a.test"], "anonymous": true, "plain_http": true});
            assert_eq!(ShareSettings::deserialize(&section).unwrap().check(), Ok(()));
            section[key] = value;
            let error = ShareSettings::deserialize(&section).unwrap().check().unwrap_err();
            assert!(error.contains(mistake), "{section}: {error}");
        }
    }
}
