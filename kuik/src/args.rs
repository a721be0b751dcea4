//! The arguments of the `kuik` program.

pub(crate) mod explain;
pub(crate) mod platform;

use std::ffi::OsStr;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::TypedValueParser;
use clap::error::ErrorKind;
use clap::{Arg, Args, Parser, Subcommand, ValueEnum};
use oci::ImageReference;
use proto::object_store::{Home, StoreUrl};

use crate::args::explain::{Argument, ArgumentError};
use crate::local::settings::UpstreamRule;

/// Address at which container runtimes expect the proxy, as in kube-image-keeper v1.
pub(crate) const LISTEN_DEFAULT: &str = "127.0.0.1:7439";
/// Below the range of outgoing connections, so that the ports are probably still free at the next run.
const PORTS_DEFAULT: &str = "20000-31999";
/// The smallest cluster that keeps its quorum when one node fails.
pub(crate) const NODES_DEFAULT: u8 = 3;
/// More nodes than this on one machine only compete for its resources.
const NODES_MAX: i64 = 9;

/// A container image cache that keeps serving images when registries, nodes or disks fail.
#[derive(Debug, Parser)]
#[command(name = "kuik", version, propagate_version = true)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a cluster of cache nodes and a proxy on this machine
    Up(UpArguments),
    /// Show the nodes, the leader, missing replicas and current downloads of a running cluster
    Status(QueryArguments),
    /// List the cached images of a running cluster
    Images(QueryArguments),
    /// Show whether an image is cached, on which nodes, where each blob came from, and why
    Explain(ExplainArguments),
    /// Finalize an upgrade: end its rollback window of 15 minutes, and use the features of the new version now
    #[command(alias = "settle")]
    FinalizeUpgrade(ClusterArguments),
    /// Show why a cluster has no quorum, and recover it without the lost disks
    Recover(RecoverArguments),
    /// Fetch images now, and wait until they are cached; they then stay like any image that was pulled
    Warm(WarmArguments),
    /// Fetch images and keep them, whether or not they are used
    Pin(ImagesArguments),
    /// Unpin images, so that they can expire
    Unpin(ImagesArguments),
    /// Remove images; they are deleted after an hour without a pull, or immediately with `kuik gc`
    Remove(ImagesArguments),
    /// Reclaim the space of removed images now
    Gc(ClusterArguments),
    /// Check an object store, or move the blobs to or from it
    #[command(subcommand)]
    Blobs(BlobsCommand),
    /// Back up the metadata of a running cluster: manifests, tags, pins, grants and encrypted credentials
    Backup(BackupArguments),
    /// Add the images of a backup to a running cluster
    Restore {
        #[command(flatten)]
        backup: BackupArguments,
        /// Replace the cluster's images with the backup's images, and forget all other images
        #[arg(long)]
        force: bool,
    },
    /// Serve the sample images of `kuik up --demo`
    #[command(hide = true)]
    DemoSource(DemoSourceArguments),
}

#[derive(Debug, Subcommand)]
pub(crate) enum BlobsCommand {
    /// Check an object store, and name what is wrong: credentials, clock, region, bucket or permissions
    Check {
        /// The object store, such as s3://bucket/prefix?endpoint=URL [default: the cluster's object store]
        #[arg(value_parser = StoreUrls)]
        url: Option<StoreUrl>,
        #[command(flatten)]
        cluster: ClusterArguments,
    },
    /// Move the blobs of a running cluster to its object store, or back to the disks of its nodes
    Move {
        /// Where blobs should be: store (the object store, with the disks as a cache), nodes, or both
        #[arg(long, value_name = "HOME")]
        to: Home,
        /// Move although the disks are too small, so that images will be evicted
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        cluster: ClusterArguments,
    },
    /// Take over the object store from a cluster that is permanently gone, and add that cluster's images
    TakeOver {
        /// Replace an owner that may still run
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        cluster: ClusterArguments,
    },
}

#[derive(Debug, Args)]
pub(crate) struct UpArguments {
    /// Number of cache nodes; if it differs from the last run, nodes are added or removed [default: 3, or as many as before]
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=NODES_MAX))]
    pub(crate) nodes: Option<u8>,
    /// Directory that stores the cluster between runs [default: kuik in the XDG data directory]
    #[arg(long, value_name = "DIR")]
    pub(crate) data: Option<PathBuf>,
    /// Loopback address of the proxy; port 0 picks a free one
    #[arg(long, value_name = "ADDRESS", default_value = LISTEN_DEFAULT, value_parser = address)]
    pub(crate) listen: SocketAddr,
    /// Range from which all other loopback ports are chosen; a cluster keeps the ports of its last run
    #[arg(long, env = "KUIK_PORTS", value_name = "FIRST-LAST", default_value = PORTS_DEFAULT, value_parser = port_range)]
    pub(crate) ports: RangeInclusive<u16>,
    /// Number of replicas of each blob [default: 3, or as many as before, but at most the number of nodes]
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=NODES_MAX))]
    pub(crate) copies: Option<u8>,
    /// Fetch the images of registry HOST from URL, which may be on this machine (repeatable)
    #[arg(long, value_name = "HOST=URL", value_parser = UpstreamRules)]
    pub(crate) upstream: Vec<UpstreamRule>,
    /// Keep blobs in an object store: s3://BUCKET/PREFIX?endpoint=URL, gs://... or az://..., with keys from the environment
    #[arg(long, value_name = "URL", value_parser = StoreUrls)]
    pub(crate) blobs: Option<StoreUrl>,
    /// TOML file with the sections upstream, freshness, fill, storage and object_store; changes of upstream, except timeouts, apply within 30 s
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Write process ids and addresses to this file, as JSON, once pulls work
    #[arg(long, value_name = "FILE")]
    pub(crate) ready_file: Option<PathBuf>,
    /// Add a small source registry with two sample images
    #[arg(long)]
    pub(crate) demo: bool,
    /// Remove nodes although the remaining disks are too small, so that images will be evicted
    #[arg(long)]
    pub(crate) force: bool,
    /// Do not restart processes that exit
    #[arg(long)]
    pub(crate) no_restart: bool,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    pub(crate) output: Output,
}

/// Parses upstream rules. Clap's own message about a wrong value would repeat it, and a URL may contain a password.
#[derive(Clone)]
struct UpstreamRules;

impl TypedValueParser for UpstreamRules {
    type Value = UpstreamRule;

    fn parse_ref(&self, command: &clap::Command, _: Option<&Arg>, value: &OsStr) -> Result<UpstreamRule, clap::Error> {
        let rule = value.to_string_lossy().parse::<UpstreamRule>();
        rule.map_err(|error| {
            let text = format!("invalid value for '--upstream <HOST=URL>': {error}\n");
            clap::Error::raw(ErrorKind::ValueValidation, text).with_cmd(command)
        })
    }
}

/// Parses the URL of an object store, without repeating a wrong one either.
#[derive(Clone)]
struct StoreUrls;

impl TypedValueParser for StoreUrls {
    type Value = StoreUrl;

    fn parse_ref(&self, command: &clap::Command, _: Option<&Arg>, value: &OsStr) -> Result<StoreUrl, clap::Error> {
        value.to_string_lossy().parse().map_err(|error| {
            let text = format!("invalid URL of an object store: {error}\n");
            clap::Error::raw(ErrorKind::ValueValidation, text).with_cmd(command)
        })
    }
}

/// Selects the running cluster that a command is for.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct ClusterArguments {
    /// Data directory of a cluster started with kuik up [default: kuik in the XDG data directory]
    #[arg(long, value_name = "DIR", conflicts_with_all = ["namespace", "context", "kubeconfig"])]
    pub(crate) data: Option<PathBuf>,
    /// On Kubernetes: namespace of the cache nodes [default: all namespaces are searched]
    #[arg(long, short, value_name = "NAME")]
    pub(crate) namespace: Option<String>,
    /// On Kubernetes: context of the kubeconfig file
    #[arg(long, value_name = "NAME")]
    pub(crate) context: Option<String>,
    /// On Kubernetes: kubeconfig file
    #[arg(long, value_name = "FILE")]
    pub(crate) kubeconfig: Option<PathBuf>,
}

impl ClusterArguments {
    /// Whether the cluster is on Kubernetes. This is the default of `kubectl kuik`; `kuik` needs one of the flags for it.
    pub(crate) fn is_on_kubernetes(&self) -> bool {
        let is_named = self.namespace.is_some() || self.context.is_some() || self.kubeconfig.is_some();
        self.data.is_none() && (is_named || is_kubectl_plugin())
    }
}

/// Whether this program was started as a plugin of `kubectl`, which uses this name.
pub(crate) fn is_kubectl_plugin() -> bool {
    let program = std::env::args_os().next().map(PathBuf::from);
    program.is_some_and(|path| path.file_name().is_some_and(|name| name == "kubectl-kuik"))
}

/// The arguments of all commands that query a running cluster.
#[derive(Debug, Args)]
pub(crate) struct QueryArguments {
    #[command(flatten)]
    pub(crate) cluster: ClusterArguments,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    pub(crate) output: Output,
}

#[derive(Debug, Args)]
pub(crate) struct ExplainArguments {
    /// Image as in a pod's spec, or as it is pulled through the proxy; also a digest, or the URL of a manifest
    #[arg(value_parser = image)]
    pub(crate) image: Argument,
    /// Platform to check, such as linux/arm64, or `all` [default: the platform of the Kubernetes nodes, or of this machine]
    #[arg(long)]
    pub(crate) platform: Option<String>,
    #[command(flatten)]
    pub(crate) ask: QueryArguments,
}

#[derive(Debug, Args)]
pub(crate) struct RecoverArguments {
    /// Recover the cluster now, from the best remaining node
    #[arg(long, requires = "lost")]
    pub(crate) apply: bool,
    /// The nodes whose disks are permanently lost, such as 1,2: exactly the nodes that this command names without --apply
    #[arg(long, value_name = "NODES", value_delimiter = ',', requires = "apply")]
    pub(crate) lost: Vec<String>,
    #[command(flatten)]
    pub(crate) cluster: ClusterArguments,
}

#[derive(Debug, Args)]
pub(crate) struct ImagesArguments {
    /// Images as in a pod's spec, such as nginx:1.27
    #[arg(required = true, value_name = "IMAGE", value_parser = image_name)]
    pub(crate) images: Vec<ImageReference>,
    #[command(flatten)]
    pub(crate) cluster: ClusterArguments,
}

#[derive(Debug, Args)]
pub(crate) struct WarmArguments {
    /// How long to wait, such as 90s or 1h, but at least ten seconds; the cache keeps fetching afterwards
    #[arg(long, value_name = "DURATION", default_value = "30m", value_parser = duration)]
    pub(crate) timeout: Duration,
    #[command(flatten)]
    pub(crate) images: ImagesArguments,
}

#[derive(Debug, Args)]
pub(crate) struct BackupArguments {
    /// The backup file
    pub(crate) file: PathBuf,
    #[command(flatten)]
    pub(crate) cluster: ClusterArguments,
}

#[derive(Debug, Args)]
pub(crate) struct DemoSourceArguments {
    /// Loopback address to serve on
    #[arg(long, value_name = "ADDRESS", value_parser = address)]
    pub(crate) listen: SocketAddr,
    /// Exit when standard input is closed
    #[arg(long)]
    pub(crate) exit_with_stdin: bool,
}

/// Parses an address with a port. `localhost` means 127.0.0.1, as in the default.
fn address(text: &str) -> Result<SocketAddr, String> {
    let numeric = match text.strip_prefix("localhost:") {
        Some(port) => format!("127.0.0.1:{port}"),
        None => text.to_owned(),
    };
    numeric
        .parse()
        .map_err(|_| format!("not an address and a port, such as {LISTEN_DEFAULT}"))
}

fn duration(text: &str) -> Result<Duration, &'static str> {
    proto::units::parse_duration(text).ok_or("write whole numbers with units, such as 90s, 10m or 1h30m")
}

/// Parses the name of an image, as [`image`] does.
fn image_name(text: &str) -> Result<ImageReference, String> {
    match image(text)? {
        Argument::Image(image) => Ok(image),
        Argument::Digest(_) | Argument::ShortDigest(_) => {
            Err("a digest alone is not enough: write NAME:TAG or NAME@DIGEST".to_owned())
        }
    }
}

/// Parses an image. Clap prints an error without its causes, so this adds them to the message.
fn image(text: &str) -> Result<Argument, String> {
    text.parse()
        .map_err(|error: ArgumentError| daemon::runtime::one_line(&error))
}

/// Output format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum Output {
    /// Human-readable tables
    #[default]
    Text,
    /// JSON for scripts
    Json,
}

fn port_range(text: &str) -> Result<RangeInclusive<u16>, String> {
    let parse = |(first, last): (&str, &str)| Some(first.parse().ok()?..=last.parse().ok()?);
    let range = text.split_once('-').and_then(parse);
    let range = range.filter(|range| !range.is_empty() && !range.contains(&0));
    range.ok_or_else(|| format!("expected the first and the last port, such as {PORTS_DEFAULT}"))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    fn error_of(arguments: &[&str]) -> String {
        let parsed = Arguments::try_parse_from([&["kuik"], arguments].concat());
        parsed.unwrap_err().to_string()
    }

    #[test]
    fn arguments_are_consistent() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn localhost_is_an_address() {
        assert_eq!(address("localhost:7440"), Ok("127.0.0.1:7440".parse().unwrap()));
        assert_eq!(address("[::1]:7440"), Ok("[::1]:7440".parse().unwrap()));
    }

    #[test]
    fn errors_name_the_wrong_argument() {
        assert!(error_of(&["up", "--nodes", "0"]).contains("0 is not in 1..=9"));
        assert!(error_of(&["up", "--upstream", "quay.io"]).contains("HOST=URL"));
        for rule in [
            "quay.io=http://alice:s3cret@a.test",
            "http://alice:s3cret@a.test=http://a.test",
        ] {
            let error = error_of(&["up", "--upstream", rule]);
            assert!(!error.contains("s3cret"), "{error}");
        }
        let error = error_of(&["up", "--blobs", "s3://key:s3cret@images"]);
        assert!(error.contains("environment") && !error.contains("s3cret"), "{error}");
        assert!(error_of(&["blobs", "move", "--to", "s3"]).contains("store, nodes or both"));
        for ports in ["20000", "20000-100", "0-10", "1-70000", "a-b"] {
            assert!(error_of(&["up", "--ports", ports]).contains("such as 20000-31999"));
        }
        assert!(error_of(&["up", "--listen", "7439"]).contains("such as 127.0.0.1:7439"));
        assert!(error_of(&["up", "--listen", "localhost:port"]).contains("such as 127.0.0.1:7439"));
        assert!(error_of(&["up", "--replicas", "3"]).contains("--replicas"));
        assert!(error_of(&["explain", "No Image"]).contains("<IMAGE>"));
        assert!(error_of(&["explain", "NGINX"]).contains("lower-case"));
        assert!(error_of(&["status", "--output", "yaml"]).contains("possible values: text, json"));
    }

    #[test]
    fn upstream_can_be_repeated() {
        let up = [
            "kuik",
            "up",
            "--upstream",
            "a.example=http://127.0.0.1:1",
            "--upstream",
            "b.example=https://b",
        ];
        let Command::Up(up) = Arguments::try_parse_from(up).unwrap().command else {
            panic!("not up")
        };
        assert_eq!(up.upstream.len(), 2);
        assert_eq!(up.listen, LISTEN_DEFAULT.parse().unwrap());
    }

    #[test]
    fn reference_page_is_current() {
        let common = ["data", "namespace", "context", "kubeconfig"];
        let text = testkit::reference::commands(<Arguments as clap::CommandFactory>::command(), &common);
        testkit::reference::assert_current("docs/reference/cli.md", &text);
    }

    #[test]
    fn renamed_command_keeps_its_old_name() {
        for name in ["finalize-upgrade", "settle"] {
            let arguments = Arguments::try_parse_from(["kuik", name]).unwrap();
            assert!(matches!(arguments.command, Command::FinalizeUpgrade(_)));
        }
    }
}
