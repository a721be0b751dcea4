//! The arguments that several commands of `kuik` have in common: the cluster, and the output format.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};

pub(crate) const READ_ONLY: &str = "--admin is only for status, images, explain, history, pulls, top and the page's reports: \
    pull an image to cache it, and see kuik-cache-node --help on the cache's machine for other changes";

/// Selects the running cluster that a command is for.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct ClusterArguments {
    /// Data directory of a cluster started with kuik up [default: kuik in the XDG data directory]
    #[arg(long, value_name = "DIR", conflicts_with_all = ["namespace", "context", "kubeconfig", "as_user"])]
    pub(crate) data: Option<PathBuf>,
    /// Admin ports of all cache nodes of a cluster without Kubernetes, separated by commas
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', hide = true, value_parser = refuse_admin)]
    #[arg(conflicts_with_all = ["data", "namespace", "context", "kubeconfig", "as_user"])]
    pub(crate) admin: Vec<reports::Node>,

    /// On Kubernetes: namespace of the cache nodes [default: all namespaces are searched]
    #[arg(long, short, value_name = "NAME")]
    pub(crate) namespace: Option<String>,
    /// On Kubernetes: context of the kubeconfig file
    #[arg(long, value_name = "NAME")]
    pub(crate) context: Option<String>,
    /// On Kubernetes: kubeconfig file
    #[arg(long, value_name = "FILE")]
    pub(crate) kubeconfig: Option<PathBuf>,
    /// On Kubernetes: user or service account to impersonate
    #[arg(long = "as", value_name = "USER")]
    pub(crate) as_user: Option<String>,
    /// On Kubernetes: group to impersonate; can be repeated
    #[arg(long, value_name = "GROUP", requires = "as_user")]
    pub(crate) as_group: Vec<String>,
    /// Whether `kubectl` must keep off the terminal, because a view stays open. Its messages are then part of errors.
    #[arg(skip)]
    pub(crate) is_quiet: bool,
}

impl ClusterArguments {
    /// Whether the cluster is on Kubernetes. This is the default of `kubectl kuik`; `kuik` needs one of the flags for it.
    pub(crate) fn is_on_kubernetes(&self) -> bool {
        let is_named =
            self.namespace.is_some() || self.context.is_some() || self.kubeconfig.is_some() || self.as_user.is_some();
        self.data.is_none() && self.admin.is_empty() && (is_named || is_kubectl_plugin())
    }
}

/// Whether this program was started as a plugin of `kubectl`, which uses this name, with `.exe` on Windows.
pub(crate) fn is_kubectl_plugin() -> bool {
    let program = std::env::args_os().next().map(PathBuf::from);
    program.is_some_and(|path| path.file_stem().is_some_and(|name| name == "kubectl-kuik"))
}

/// The arguments of all commands that query a running cluster.
#[derive(Debug, Args)]
pub(crate) struct QueryArguments {
    #[command(flatten)]
    pub(crate) cluster: ClusterArguments,
    /// Output format
    #[arg(long, short, value_enum, default_value_t)]
    pub(crate) output: Output,
}

/// Output format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum Output {
    /// Text that fits the terminal, or 80 columns
    #[default]
    Text,
    /// Text with all columns, and without line breaks in rows
    Wide,
    /// JSON for scripts
    Json,
}

/// The default parser of `--admin`. The commands that only read replace it.
fn refuse_admin(_: &str) -> Result<reports::Node, &'static str> {
    Err(READ_ONLY)
}

/// Parses a duration.
pub(crate) fn duration(text: &str) -> Result<Duration, &'static str> {
    proto::units::parse_duration(text).ok_or("write whole numbers with units, such as 90s, 10m or 1h30m")
}

/// Parses an address with a port. `localhost` means 127.0.0.1. The error shows `example`.
pub(crate) fn address(text: &str, example: &str) -> Result<SocketAddr, String> {
    let numeric = match text.strip_prefix("localhost:") {
        Some(port) => format!("127.0.0.1:{port}"),
        None => text.to_owned(),
    };
    numeric
        .parse()
        .map_err(|_| format!("not an address and a port, such as {example}"))
}
