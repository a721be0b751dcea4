//! Configuration of the controller: reads TOML and returns a checked [`Config`].
//!
//! Every default is defined here, once. An unknown key is an error that names the key and its line.

mod access;
mod extended;
mod warnings;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use daemon::config_file::{self, ConfigFileError};
use daemon::tls::TlsFiles;
use proto::access_rules::AccessRules;
use serde::Deserialize;

use crate::image::Image;
use access::RawAccess;
pub(crate) use access::RulesFile;
pub use extended::{ExtendedConfig, StartupTaint};

const ADMIN: &str = "0.0.0.0:8080";
/// Port of the proxy on every node, as in kube-image-keeper v1.
const PROXY_PORT: u16 = 7439;
const CLUSTER_DOMAIN: &str = "cluster.local";
/// Days for which an unused image is kept, as in kube-image-keeper v1.
const EXPIRY_DELAY_DAYS: u64 = 30;
/// Default number of concurrent changes to objects, as in kube-image-keeper v1.
const RECONCILES_MAX: usize = 3;
/// How long a watch lasts before it is renewed. A dead connection is noticed at that time at the latest.
const WATCH_LASTS: Duration = Duration::from_secs(30);
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

#[derive(Debug, Clone)]
pub struct Config {
    /// The file that this was read from. The controller reloads the access rules when it changes.
    pub file: PathBuf,
    /// The access rules at the start.
    pub access_rules: AccessRules,
    /// Address of the health and metrics endpoints, without TLS.
    pub admin: SocketAddr,
    /// Names and namespaces of this install.
    pub install: Install,
    /// Port of the proxy on every node.
    pub proxy_port: u16,
    /// gRPC addresses of cache nodes. Further nodes are discovered through these nodes.
    pub nodes: Vec<NodeAddress>,
    /// URLs of gRPC ports at which any cache node responds, such as the URL of a Service. Used until a node has
    /// returned the list of all nodes, and while no node responds.
    pub seeds: Vec<String>,
    /// How long an unused image is kept.
    pub expiry_delay: Duration,
    /// Platforms for which images are cached.
    pub architectures: Architectures,
    /// Maximum number of concurrent changes to objects.
    pub reconciles_max: usize,
    /// Where the certificates come from.
    pub certificates: Certificates,
    /// Namespaces whose pods get no CachedImages.
    pub ignored_namespaces: BTreeSet<String>,
    /// Namespaces whose images may be needed to start or reach the object store. `None` if there is no object store.
    pub bootstrap_namespaces: Option<Vec<String>>,
    /// Whether pods that cannot pull get their original images back, or fall back to the cache.
    pub restore: bool,
    /// Whether pods are rewritten. Otherwise the container runtimes use the proxies as mirrors.
    pub rewrites: bool,
    /// Whether to replace the volume of a cache node whose machine was removed from the cluster.
    pub replace_lost_volumes: bool,
    /// Where nodes get kuik's own image while its registry is down. `None` turns this off.
    pub own_image: Option<OwnImage>,
    /// The limits of prefetching. `None` turns it off.
    pub prefetch: Option<Prefetching>,
    /// How long a watch of the API server lasts before it is renewed, in whole seconds. Cannot be set in the file.
    pub watch_lasts: Duration,
    /// Secret of the web page's login, which gets a random password if it has none. Cannot be set in the file, which
    /// the controllers of earlier releases read too.
    pub login_secret: Option<String>,
    /// Warnings about values that are accepted but have no effect as written, for the log.
    pub warnings: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Install {
    /// Namespace of the release.
    pub namespace: String,
    /// Namespace of the proxies.
    pub proxy_namespace: String,
    /// Prefix of every object's name.
    pub fullname: String,
    /// DNS domain of the cluster.
    pub cluster_domain: String,
}

impl Install {
    #[cfg(test)]
    pub(crate) fn of_tests() -> Self {
        Self {
            namespace: "kuik".to_owned(),
            proxy_namespace: "kuik".to_owned(),
            fullname: "f".to_owned(),
            cluster_domain: CLUSTER_DOMAIN.to_owned(),
        }
    }

    /// Returns the names of the MutatingWebhookConfigurations.
    pub(crate) fn webhook_configurations(&self) -> [String; 2] {
        ["mutating-webhook", "mutating-webhook-fallback"].map(|suffix| self.name(suffix))
    }

    /// Returns the name of a component's object: `fullname-suffix`.
    pub fn name(&self, suffix: &str) -> String {
        format!("{}-{suffix}", self.fullname)
    }
}

/// Address of one cache node.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeAddress {
    /// The number of that cache node.
    pub ordinal: u32,
    /// The URL of the gRPC port of that cache node.
    pub grpc: String,
}

/// How every node can pull kuik's own image from the cache.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OwnImage {
    /// The image that the proxies run. Chart: `image`.
    pub image: String,
    /// The NodePort at which the cache nodes serve that image.
    pub node_port: u16,
}

/// The limits of all Prefetches together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Prefetching {
    /// The number of Kubernetes nodes that may prefetch at the same time. Chart: `prefetch.nodesAtOnce`.
    pub nodes_at_once: usize,
}

/// Platforms for which images are cached.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Architectures {
    /// The platforms of the cluster's nodes.
    Auto,
    /// A fixed list, such as `amd64` or `linux/arm64/v8`.
    Listed(Vec<String>),
}

/// Where the certificates come from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Certificates {
    /// The controller creates and renews them.
    Own,
    /// Something else issues the certificates. These files contain the controller's own certificate.
    Provided(TlsFiles),
}

#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file cannot be read, or is not a valid configuration.
    #[error(transparent)]
    File(#[from] ConfigFileError),
    /// A value is out of range or does not fit another one.
    #[error("configuration key {key}: {reason}")]
    Value {
        /// Dotted name of the key.
        key: &'static str,
        /// The problem with the value.
        reason: &'static str,
    },
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawConfig {
    /// The address that serves `/livez`, `/readyz` and `/metrics`. Default: `"0.0.0.0:8080"`.
    /// Chart: `listenAddress`, port 8080.
    admin: Option<SocketAddr>,
    /// The namespace of the Helm release. Chart: fixed.
    namespace: String,
    /// The prefix of the names of kuik's Kubernetes objects. Chart: `fullnameOverride`.
    fullname: String,
    /// The DNS domain of the Kubernetes cluster. Default: `"cluster.local"`. Chart: `clusterDomain`.
    cluster_domain: Option<String>,
    /// The namespace of the proxies. Default: as `namespace`. Chart: `proxy.namespaceOverride`.
    proxy_namespace: Option<String>,
    /// The port of the proxies, as in the rewritten image `localhost:7439/nginx`. Default: `7439`.
    /// Chart: `proxy.hostPort`.
    proxy_port: Option<u16>,
    /// The cache nodes that the controller knows when it starts. Chart: `registry.replicas`.
    #[serde(default)]
    nodes: Vec<NodeAddress>,
    /// URLs that lead to the gRPC port of any cache node, for finding the cache nodes that `nodes` does not list.
    #[serde(default)]
    seeds: Vec<String>,
    /// The number of days after which an unused CachedImage expires, at most 36500. Default: `30`.
    /// Chart: `cachedImagesExpiryDelay`.
    expiry_delay_days: Option<u64>,
    /// The platforms that are cached ahead of time, such as `["amd64", "linux/arm/v7"]`. `["auto"]` means the platforms
    /// of the Kubernetes nodes. Default: `["auto"]`. Chart: `architectures`.
    architectures: Option<Vec<String>>,
    /// The number of Kubernetes objects that the controller changes at the same time. Default: `3`.
    /// Chart: `controllers.maxConcurrentCachedImageReconciles`.
    max_concurrent_reconciles: Option<usize>,
    /// The controller creates no CachedImages for the pods and workloads in these namespaces.
    /// Chart: `controllers.webhook.ignoredNamespaces`.
    #[serde(default)]
    ignored_namespaces: BTreeSet<String>,
    /// With an object store, the images of these namespaces and of DaemonSets also stay on the disks of the cache
    /// nodes, because they may be needed to start or reach the object store.
    /// Chart: `registry.persistence.bootstrapNamespaces`.
    bootstrap_namespaces: Option<Vec<String>>,
    #[serde(default)]
    certificates: RawCertificates,
    #[serde(default)]
    restore: RawRestore,
    /// Whether the webhook rewrites pods. If `false`, the controller never switches a pod to the cache when its direct
    /// pull fails. Default: `true`. Chart: `mode`.
    rewrites: Option<bool>,
    /// Lets the controller replace a cache node's volume if the machine with that volume has left the cluster.
    /// Chart: `registry.persistence.replaceLost`.
    #[serde(default)]
    replace_lost_volumes: bool,
    /// Lets the pods of the proxies pull kuik's own image from the cache. Chart: `ownImage.nodePort`.
    own_image: Option<OwnImage>,
    /// Turns prefetching on. The pods that pull the images are made from the PodTemplate `FULLNAME-prefetch`.
    /// Chart: `prefetch.enabled`.
    prefetch: Option<Prefetching>,
    #[serde(default)]
    access: RawAccess,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawCertificates {
    /// With `self`, the controller issues the certificates of all components. With `provided`, you supply them, and the
    /// controller uses the files in `certificates.tls`. Default: `"self"`. Chart: `certificates.mode`.
    #[serde(default)]
    mode: Mode,
    /// The controller's own certificate files, only for the mode `provided`. Chart: fixed.
    tls: Option<TlsFiles>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Mode {
    #[default]
    #[serde(rename = "self")]
    Own,
    Provided,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawRestore {
    /// Lets the controller give a container its original image back if the pull through the proxy fails, and switch a
    /// container to the cache if its direct pull fails. Default: `true`. Chart: `controllers.restoreImages`.
    enabled: bool,
}

impl Default for RawRestore {
    fn default() -> Self {
        Self { enabled: true }
    }
}

impl Config {
    /// Reads and checks a configuration file.
    ///
    /// # Errors
    /// [`ConfigError`], which names file, line and key.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        let config = config_file::read::<RawConfig>(path)?.check()?;
        for why in &config.warnings {
            tracing::warn!(file = %path.display(), why, "configuration value has no effect as written");
        }
        let file = path.to_owned();
        Ok(Config { file, ..config })
    }
}

impl RawConfig {
    fn check(self) -> Result<Config, ConfigError> {
        let warnings = warnings::of(&self);
        let admin = ADMIN.parse().expect("the default is an address");
        let certificates = self.certificates.check()?;
        check_nodes(&self.nodes, &self.seeds)?;
        let names = [("namespace", &self.namespace), ("fullname", &self.fullname)];
        if let Some((key, _)) = names.into_iter().find(|(_, name)| name.is_empty()) {
            return Err(value(key, "is empty"));
        }
        if self
            .own_image
            .as_ref()
            .is_some_and(|own| Image::parse(&own.image).is_err())
        {
            return Err(value("own_image.image", "is not a valid image reference"));
        }
        if self.prefetch.is_some_and(|prefetch| prefetch.nodes_at_once == 0) {
            return Err(value("prefetch.nodes_at_once", "must be at least 1"));
        }
        if self.proxy_port == Some(0) {
            return Err(value("proxy_port", "must be at least 1"));
        }
        Ok(Config {
            file: PathBuf::new(),
            access_rules: AccessRules::new(&self.access.rules),
            warnings,
            watch_lasts: WATCH_LASTS,
            login_secret: None,
            admin: self.admin.unwrap_or(admin),
            install: Install {
                proxy_namespace: self.proxy_namespace.unwrap_or_else(|| self.namespace.clone()),
                namespace: self.namespace,
                fullname: self.fullname,
                cluster_domain: self.cluster_domain.unwrap_or_else(|| CLUSTER_DOMAIN.to_owned()),
            },
            proxy_port: self.proxy_port.unwrap_or(PROXY_PORT),
            nodes: self.nodes,
            seeds: self.seeds,
            expiry_delay: days(self.expiry_delay_days.unwrap_or(EXPIRY_DELAY_DAYS))?,
            architectures: architectures(self.architectures)?,
            reconciles_max: self.max_concurrent_reconciles.unwrap_or(RECONCILES_MAX).max(1),
            certificates,
            ignored_namespaces: self.ignored_namespaces,
            bootstrap_namespaces: self.bootstrap_namespaces,
            restore: self.restore.enabled,
            rewrites: self.rewrites.unwrap_or(true),
            replace_lost_volumes: self.replace_lost_volumes,
            own_image: self.own_image,
            prefetch: self.prefetch,
        })
    }
}

impl RawCertificates {
    fn check(self) -> Result<Certificates, ConfigError> {
        match (self.mode, self.tls) {
            (Mode::Own, None) => Ok(Certificates::Own),
            (Mode::Provided, Some(files)) => Ok(Certificates::Provided(files)),
            (Mode::Own, Some(_)) => Err(value("certificates.tls", "is only allowed with mode \"provided\"")),
            (Mode::Provided, None) => Err(value("certificates.tls", "is missing")),
        }
    }
}

fn days(days: u64) -> Result<Duration, ConfigError> {
    /// A century: timestamps that far ahead can still be represented.
    const DAYS_MAX: u64 = 36_500;
    if days > DAYS_MAX {
        return Err(value("expiry_delay_days", "must be at most 36500, which is a century"));
    }
    Ok(DAY * u32::try_from(days).unwrap_or(u32::MAX))
}

fn architectures(listed: Option<Vec<String>>) -> Result<Architectures, ConfigError> {
    match listed {
        None => Ok(Architectures::Auto),
        Some(listed) if listed.is_empty() || listed == ["auto"] => Ok(Architectures::Auto),
        Some(listed) if listed.iter().any(|name| name == "auto" || name.is_empty()) => Err(value(
            "architectures",
            "must be either [\"auto\"] or a list of platforms",
        )),
        Some(listed) => Ok(Architectures::Listed(listed)),
    }
}

fn check_nodes(nodes: &[NodeAddress], seeds: &[String]) -> Result<(), ConfigError> {
    let ordinals: BTreeSet<_> = nodes.iter().map(|node| node.ordinal).collect();
    if ordinals.len() != nodes.len() {
        return Err(value("nodes", "an ordinal is listed twice"));
    }
    let is_url = |url: &String| url.starts_with("https://") || url.starts_with("http://");
    if !nodes.iter().map(|node| &node.grpc).all(is_url) {
        return Err(value("nodes.grpc", "is not an http:// or https:// URL"));
    }
    if !seeds.iter().all(is_url) {
        return Err(value("seeds", "is not a list of http:// or https:// URLs"));
    }
    Ok(())
}

fn value(key: &'static str, reason: &'static str) -> ConfigError {
    ConfigError::Value { key, reason }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    const NAMES: &str = "namespace = \"kuik\"\nfullname = \"f\"\n";

    fn load(text: &str) -> Result<Config, String> {
        let raw: RawConfig = config_file::parse(text).map_err(|mistake| mistake.to_string())?;
        raw.check().map_err(|error| error.to_string())
    }

    #[test]
    fn defaults_are_those_of_v1() {
        let config = load(NAMES).unwrap();
        assert_eq!(config.expiry_delay, DAY * 30);
        assert_eq!((config.proxy_port, config.reconciles_max), (7439, 3));
        assert_eq!(config.install.proxy_namespace, "kuik");
        assert_eq!(config.architectures, Architectures::Auto);
        assert_eq!(config.certificates, Certificates::Own);
        assert!(config.restore && !config.replace_lost_volumes);
    }

    #[test]
    fn all_keys_are_accepted() {
        let text = format!(
            "{NAMES}admin = \"127.0.0.1:1\"\ncluster_domain = \"c\"\nproxy_namespace = \"p\"\nproxy_port = 1\n\
             nodes = [ {{ ordinal = 0, grpc = \"https://a:5001\" }} ]\nseeds = [\"https://b:5001\"]\n\
             expiry_delay_days = 1\n\
             architectures = [\"arm64\"]\nmax_concurrent_reconciles = 9\nignored_namespaces = [\"x\"]\n\
             replace_lost_volumes = true\n\
             [certificates]\nmode = \"provided\"\ntls = {{ ca = \"a\", cert = \"b\", key = \"c\" }}\n\
             [restore]\nenabled = false\n[own_image]\nimage = \"kuik:1\"\nnode_port = 30439\n"
        );
        let config = load(&text).unwrap();
        assert_eq!(config.architectures, Architectures::Listed(vec!["arm64".to_owned()]));
        assert_matches!(config.certificates, Certificates::Provided(_));
        assert_eq!(config.own_image.unwrap().node_port, 30439);
        assert!(config.replace_lost_volumes && !config.restore && config.ignored_namespaces.contains("x"));
    }

    #[test]
    fn errors_name_the_key_of_an_invalid_value() {
        let table = [
            ("expiry_delay_days = 40000", "expiry_delay_days"),
            ("architectures = [\"auto\", \"arm64\"]", "architectures"),
            ("nodes = [ { ordinal = 0, grpc = \"a\" } ]", "nodes.grpc"),
            ("seeds = [\"a:5001\"]", "seeds"),
            ("[certificates]\nmode = \"provided\"", "certificates.tls"),
            (
                "[certificates]\nmode = \"own\"",
                "certificates.mode takes \"self\" or \"provided\"",
            ),
            ("[restore]\nenabled = \"no\"", "restore.enabled"),
            ("port = 1", "port"),
            ("admin = \"8080\"", "admin takes an address with a port"),
            ("proxy_port = 0", "proxy_port"),
            ("prefetch = { nodes_at_once = 0 }", "prefetch.nodes_at_once"),
            ("own_image = { image = \"A B\", node_port = 1 }", "own_image.image"),
            ("proxy_port = 74390", "proxy_port takes a number"),
            (
                "max_concurrent_reconciles = \"3\"",
                "max_concurrent_reconciles takes a number without quotes: write 3",
            ),
            ("ignored_namespaces = \"a\"", "ignored_namespaces"),
        ];
        for (text, named) in table {
            let error = load(&format!("{NAMES}{text}\n")).unwrap_err();
            assert!(error.contains(named), "{text}: {error}");
        }
        let nameless = load("namespace = \"kuik\"\nfullname = \"\"\n").unwrap_err();
        assert!(nameless.contains("key fullname"), "{nameless}");
    }
}
