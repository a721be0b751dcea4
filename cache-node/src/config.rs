//! The configuration of a cache node: reads the TOML file and validates it into a [`Config`].
//!
//! Defaults are defined only here. An unknown key is an error that names the key and its line.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::num::{NonZeroU8, NonZeroU32, NonZeroU64, NonZeroUsize};
use std::path::{Path, PathBuf};
use std::time::Duration;

use daemon::config_file::{self, ConfigFileError};
use meta::{BlobHome, FeatureLevel};
use proto::freshness::LenientPolicies;
use proto::object_store::{Home, ObjectStoreSettings};
use proto::settings::{FillSettings, StorageSettings};
use proto::share::ShareSettings;
use raft::NODES_SEARCHED;
use serde::Deserialize;
use upstream::{RawUpstreamConfig, Timeouts, UpstreamConfig};

use crate::access::AccessConfig;
use crate::fill::{FILLS_MAX, FillLimits};
use crate::images::gc::settings::Retention;
use crate::object_store::recorded_home;
use crate::peers::{AddressPattern, PeerAddress};
use crate::pull::freshness::FreshnessPolicies;

/// Default number of replicas of each blob. A smaller cluster has one replica per node.
pub(crate) const REPLICAS_DEFAULT: u8 = 3;
/// Default rate for copying blobs between cache nodes. It leaves more than half of a 1 Gb/s link to pulls, and copies
/// 300 GB in 100 minutes.
const COPY_BYTES_PER_SECOND_DEFAULT: NonZeroU64 = NonZeroU64::new(50_000_000).expect("not zero");
/// Default grace period of a removed image: somebody may have removed it by mistake, or its pods are being replaced.
const UNUSED_GRACE_DEFAULT: Duration = Duration::from_secs(3600);
/// Default number of earlier versions of a tag that stay: enough to roll back twice.
const VERSIONS_KEPT_DEFAULT: u32 = 2;
/// Default scrub interval, within which all blobs on the disk are checked. If the node is down or late for ten days,
/// each blob is still read within a month.
const SCRUB_INTERVAL_DEFAULT: Duration = Duration::from_secs(20 * 24 * 3600);
/// Default lease timeout: if this cluster writes nothing for this long, another cluster may take over its object store.
/// It is far longer than an election, or the restart of all nodes.
const OWNER_TIMEOUT_DEFAULT: Duration = Duration::from_secs(120);
/// Environment variable with the node's name. If the configuration has no ordinal, the number at the end of this name
/// is used, so that all pods of a StatefulSet can share one configuration.
const NODE_NAME_VARIABLE: &str = "KUIK_NODE_NAME";
/// Maximum number of peers.
const PEERS_MAX: usize = 99;

/// A valid configuration.
#[derive(Debug, Clone)]
pub struct Config {
    /// The file that this was read from. The node reloads source registry settings and access rules from it.
    pub file: PathBuf,
    /// The node's name in logs.
    pub node_name: String,
    /// The ordinal of this node in [`Config::peers`] and in the layout.
    pub ordinal: u32,
    /// The directory for blobs, the Raft log and the replicated state.
    pub data_dir: PathBuf,
    /// Maximum size of the data directory. If `None`, only the volume limits it.
    pub quota_bytes: Option<u64>,
    /// The share of the file system that blobs leave free for other programs.
    pub leave_free_percent: u8,
    /// The object store behind the disks, if there is one.
    pub object_store: Option<ObjectStoreSettings>,
    /// Number of replicas of each blob.
    pub copies: NonZeroU8,
    /// Rate at which this node copies missing replicas, in bytes per second.
    pub copy_bytes_per_second: NonZeroU64,
    /// How long unused images stay.
    pub retention: Retention,
    /// Number of earlier versions of a tag that stay stored.
    pub versions_kept: u32,
    /// The scrub interval, within which all blobs on the disk are checked. If `None`, blobs are checked only when they
    /// are served.
    pub scrub_interval: Option<Duration>,
    /// Maximum time for decommissioning this node when it is stopped permanently. If `None`, it stops immediately, and
    /// the other nodes notice its removal later.
    pub leave_max: Option<Duration>,
    /// Whether this node keeps its disk across a restart. If `None`, it stops without waiting for other nodes that are
    /// restarting. Without [`Config::leave_max`] it never waits.
    pub keeps_disk: Option<bool>,
    /// How much of the Raft log is kept.
    pub log_retention: raft::Retention,
    /// Whether this node may bootstrap the cluster. Only the node with ordinal 0 ever does.
    pub allow_genesis: bool,
    /// The addresses to listen on.
    pub listen: Listen,
    /// All cache nodes by ordinal, this one included.
    pub peers: Vec<PeerAddress>,
    /// The addresses at which cache nodes may exist, whether or not they are in [`Config::peers`].
    pub searched: Vec<PeerAddress>,
    /// Certificates for connections between kuik's components. Without them, connections are plain, and the URLs of the
    /// peers must begin with `http://`.
    pub tls: Option<TlsFiles>,
    /// The settings for source registries.
    pub upstream: UpstreamConfig,
    /// When cached tags are checked at their source.
    pub freshness: FreshnessPolicies,
    /// Limits and timeouts of fills.
    pub fill: FillLimits,
    /// Access to private images.
    pub access: AccessConfig,
    /// The port for clients outside the cluster, if there is one.
    pub share: Option<ShareSettings>,
    /// The feature level that this node reports to the cluster: the highest that it supports, or a lower level in tests
    /// that simulate an older version.
    pub feature_level: FeatureLevel,
}

/// Addresses a node listens on.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Listen {
    /// The address at which registry clients can pull straight from this cache node, without TLS.
    /// Chart: port 5002 with `ownImage.nodePort`.
    pub client: Option<SocketAddr>,
    /// The address at which the proxies and the other cache nodes request manifests and blobs.
    /// Chart: `listenAddress`, port 5000.
    pub registry: SocketAddr,
    /// The address for gRPC calls from the other cache nodes, the webhook and the controller.
    /// Chart: `listenAddress`, port 5001.
    pub grpc: SocketAddr,
    /// The address that serves health checks, metrics and status reports, without TLS.
    /// Chart: `listenAddress`, port 8080.
    pub admin: SocketAddr,
}

/// The PEM files of this node's certificate and of the CA.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TlsFiles {
    /// Certificate of the CA that signs the certificates of all kuik components.
    pub ca: PathBuf,
    /// Certificate chain of this node.
    pub cert: PathBuf,
    /// Private key of this node.
    pub key: PathBuf,
}

/// Why a configuration is invalid.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file is unreadable, or is not a configuration file.
    #[error(transparent)]
    File(#[from] ConfigFileError),
    /// A value is invalid.
    #[error("configuration key {key}: {reason}")]
    Value {
        /// The key with its sections, such as `fill.in_flight_max`.
        key: &'static str,
        /// The problem, as the end of a sentence about the key.
        reason: String,
    },
    /// The `[upstream]` section is invalid.
    #[error("configuration key upstream")]
    Upstream(#[source] upstream::ConfigError),
}

impl ConfigError {
    /// Adds the name of the file, and the line if the key is in the file.
    fn in_file(self, path: &Path) -> Self {
        match &self {
            Self::Value { key, reason } => {
                let keys: Vec<&str> = key.split('.').collect();
                Self::File(ConfigFileError::at(path, &keys, format!("{key}: {reason}")))
            }
            Self::Upstream(upstream::ConfigError::Value { key, reason }) => Self::File(ConfigFileError::at(
                path,
                &["upstream", key],
                format!("upstream.{key} {reason}"),
            )),
            Self::File(_) | Self::Upstream(_) => self,
        }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawConfig {
    /// The name of this cache node in logs. Default: from `KUIK_NODE_NAME`, or `node-ORDINAL`.
    node_name: Option<String>,
    /// The number of this cache node, counted from 0. Default: the number that ends `KUIK_NODE_NAME`.
    ordinal: Option<u32>,
    /// The directory for the blobs, the Raft log and the replicated metadata. Chart: fixed.
    data_dir: PathBuf,
    /// The number of cache nodes that store a replica of each blob. Default: `3`. Chart: `registry.copies`.
    #[serde(default = "copies_default")]
    copies: u8,
    /// Lets the cache node with the number 0 create a new cluster if all cache nodes have empty disks.
    /// Chart: fixed (true).
    #[serde(default)]
    allow_genesis: bool,
    listen: Listen,
    /// The cache nodes of the cluster, at most 99. Chart: `registry.replicas`.
    peers: Vec<PeerAddress>,
    /// The URLs of this cache node, for the case that `peers` does not list it. In these URLs, `{ordinal}` stands for
    /// the number of the cache node. Chart: fixed.
    own_address: Option<AddressPattern>,
    /// The longest time that this cache node takes to leave the cluster in an orderly way when it is stopped for good.
    /// If unset, the cache node stops immediately. Chart: `registry.terminationGracePeriodSeconds`.
    leave_seconds: Option<NonZeroU32>,
    /// Whether the data directory survives a restart. If this key and `leave_seconds` are set, a cache node that is
    /// told to stop may first wait for other cache nodes that are restarting. Chart: `registry.persistence.enabled`.
    keeps_disk: Option<bool>,
    /// The number of Raft log entries between two snapshots of the metadata. The same number of older entries is kept
    /// after a snapshot. Default: `50000`.
    snapshot_entries: Option<NonZeroU32>,
    tls: Option<TlsFiles>,
    #[serde(default)]
    upstream: RawUpstreamConfig,
    #[serde(default)]
    freshness: LenientPolicies,
    #[serde(default)]
    fill: FillSettings,
    #[serde(default)]
    storage: StorageSettings,
    object_store: Option<ObjectStoreSettings>,
    #[serde(default)]
    access: AccessConfig,
    share: Option<ShareSettings>,
}

fn copies_default() -> u8 {
    REPLICAS_DEFAULT
}

impl Config {
    /// Reads and validates a configuration file.
    ///
    /// # Errors
    /// [`ConfigError`] with the file, line and key.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        let mut raw: RawConfig = config_file::read(path)?;
        raw.upstream.relative_to(path);
        raw.share.iter_mut().for_each(|share| share.relative_to(path));
        for reason in &raw.freshness.warnings {
            tracing::warn!(file = %path.display(), reason, "invalid freshness setting ignored");
        }
        for hint in &raw.freshness.hints {
            tracing::warn!(file = %path.display(), hint, "freshness rule may match too few images");
        }
        let name = std::env::var(NODE_NAME_VARIABLE).ok().filter(|name| !name.is_empty());
        let file = path.to_owned();
        let config = raw.check(name).map_err(|error| error.in_file(path));
        config.map(|config| Config { file, ..config })
    }

    /// Returns the longest timeouts for a source, so that a node that fetches through this node does not time out
    /// first.
    pub fn source_timeouts(&self) -> Timeouts {
        self.upstream.timeouts.or_longer(&Timeouts {
            headers: self.fill.first_byte,
            no_progress: self.fill.no_progress,
            retry: self.upstream.timeouts.retry.clone(),
        })
    }

    /// Returns the gRPC addresses of the configured nodes, and of the further ordinals at which a node with an empty
    /// disk looks for a cluster.
    pub(crate) fn grpc_addresses(&self) -> BTreeSet<&str> {
        let searched = self.searched.iter().filter(|node| node.ordinal < NODES_SEARCHED);
        let nodes = self.peers.iter().chain(searched);
        nodes.map(|node| node.grpc_address()).collect()
    }

    /// Returns where a new cluster keeps its blobs; `None` without an object store.
    pub fn first_home(&self) -> Option<BlobHome> {
        let settings = self.object_store.as_ref()?;
        Some(recorded_home(settings.home.unwrap_or(Home::Store)))
    }

    /// Returns the lease timeout: if this cluster writes nothing for this long, another cluster may take over its
    /// object store.
    pub fn owner_timeout(&self) -> Duration {
        let seconds = self.object_store.as_ref().and_then(|store| store.owner_timeout_seconds);
        seconds.map_or(OWNER_TIMEOUT_DEFAULT, |seconds| {
            Duration::from_secs(seconds.get().into())
        })
    }

    /// Returns the address of this node.
    pub fn own_address(&self) -> &PeerAddress {
        self.peers
            .iter()
            .find(|peer| peer.ordinal == self.ordinal)
            .expect("checked when loaded")
    }
}

impl RawConfig {
    /// Validates the configuration. `name` is the node's name from the environment.
    fn check(self, name: Option<String>) -> Result<Config, ConfigError> {
        let number = name.as_deref().and_then(trailing_number);
        let ordinal = self.ordinal.or(number).ok_or_else(|| ConfigError::Value {
            key: "ordinal",
            reason: format!("is missing, and {NODE_NAME_VARIABLE} does not end in a number"),
        })?;
        let mut peers = self.peers;
        let pattern = self.own_address.as_ref();
        if !peers.iter().any(|peer| peer.ordinal == ordinal) {
            peers.extend(pattern.map(|pattern| pattern.of(ordinal)));
        }
        let searched = pattern
            .into_iter()
            .flat_map(|pattern| (0..).take(PEERS_MAX).map(|ordinal| pattern.of(ordinal)));
        check_peers(&peers, ordinal)?;
        check_schemes(&peers, self.tls.is_some())?;
        if let Some(Err(mistake)) = self.share.as_ref().map(ShareSettings::check) {
            return Err(ConfigError::Value {
                key: "share",
                reason: mistake.into(),
            });
        }
        let copies = NonZeroU8::new(self.copies).ok_or_else(|| ConfigError::Value {
            key: "copies",
            reason: "must be at least 1".into(),
        })?;
        Ok(Config {
            file: PathBuf::new(),
            node_name: self.node_name.or(name).unwrap_or_else(|| format!("node-{ordinal}")),
            ordinal,
            data_dir: self.data_dir,
            quota_bytes: self.storage.quota_bytes,
            leave_free_percent: self.storage.leave_free_percent.unwrap_or(0),
            object_store: self.object_store,
            copies,
            copy_bytes_per_second: self
                .storage
                .copy_bytes_per_second
                .unwrap_or(COPY_BYTES_PER_SECOND_DEFAULT),
            retention: Retention {
                removed: self
                    .storage
                    .unused_grace_seconds
                    .map_or(UNUSED_GRACE_DEFAULT, Duration::from_secs),
                unused: self
                    .storage
                    .unused_expiry_seconds
                    .map(|seconds| Duration::from_secs(seconds.get())),
                keeps_only_copies: self.storage.keep_only_copies.unwrap_or(true),
            },
            versions_kept: self.storage.versions_kept.unwrap_or(VERSIONS_KEPT_DEFAULT),
            scrub_interval: match self.storage.scrub_interval_seconds {
                Some(0) => None,
                Some(seconds) => Some(Duration::from_secs(seconds)),
                None => Some(SCRUB_INTERVAL_DEFAULT),
            },
            allow_genesis: self.allow_genesis,
            listen: self.listen,
            peers,
            searched: searched.collect(),
            leave_max: self
                .leave_seconds
                .map(|seconds| Duration::from_secs(seconds.get().into())),
            keeps_disk: self.keeps_disk,
            log_retention: self.snapshot_entries.map(raft::Retention::of).unwrap_or_default(),
            tls: self.tls,
            fill: fill_limits(self.fill, &self.upstream)?,
            upstream: self.upstream.load_tolerantly().map_err(ConfigError::Upstream)?,
            freshness: self.freshness.policies,
            access: self.access,
            share: self.share,
            feature_level: FeatureLevel::SUPPORTED,
        })
    }
}

fn fill_limits(settings: FillSettings, upstream: &RawUpstreamConfig) -> Result<FillLimits, ConfigError> {
    let no_progress = settings
        .no_progress_seconds
        .map(|seconds| Duration::from_secs(seconds.get()));
    let timeouts = upstream.fill_timeouts(no_progress).map_err(ConfigError::Upstream)?;
    Ok(FillLimits {
        fills_max: settings.in_flight_max.map_or(FILLS_MAX, NonZeroUsize::get),
        ..FillLimits::with_timeouts(&timeouts)
    })
}

fn trailing_number(name: &str) -> Option<u32> {
    let stem = name.trim_end_matches(|c: char| c.is_ascii_digit());
    name[stem.len()..].parse().ok()
}

fn check_peers(peers: &[PeerAddress], own: u32) -> Result<(), ConfigError> {
    let invalid = |reason: String| Err(ConfigError::Value { key: "peers", reason });
    if peers.len() > PEERS_MAX {
        return invalid(format!("{} listed, at most {PEERS_MAX} are allowed", peers.len()));
    }
    let ordinals: BTreeSet<_> = peers.iter().map(|peer| peer.ordinal).collect();
    if ordinals.len() != peers.len() {
        return invalid("an ordinal is listed twice".into());
    }
    if !ordinals.contains(&own) {
        return invalid(format!("this node's ordinal {own} is not listed"));
    }
    Ok(())
}

/// Checks that the peers' URLs match the presence of the `[tls]` section, so that a missing section never disables TLS
/// silently.
fn check_schemes(peers: &[PeerAddress], tls: bool) -> Result<(), ConfigError> {
    let scheme = if tls { "https://" } else { "http://" };
    for peer in peers {
        let Some(url) = [&peer.grpc, &peer.registry]
            .into_iter()
            .find(|url| !url.starts_with(scheme))
        else {
            continue;
        };
        // The URL may contain a user name and a password.
        let url = url.rsplit_once('@').map_or(url.as_str(), |(_, address)| address);
        let presence = if tls { "is set" } else { "is missing" };
        let reason = format!(
            "{presence}, so the URLs of peer {} must begin with {scheme}, not {url}",
            peer.ordinal
        );
        return Err(ConfigError::Value { key: "tls", reason });
    }
    Ok(())
}

#[cfg(test)]
mod tests;
