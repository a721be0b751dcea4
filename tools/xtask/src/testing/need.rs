//! The requirements of tests beyond Rust and Debian's packages, and whether this machine meets them.

use std::net::{Ipv6Addr, TcpListener};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;
use std::str::FromStr;

use anyhow::{Context, Error, Result};

use crate::workspace::workspace_root;

/// Names an existing cluster for the tests on Kubernetes.
const KUBECONFIG_VARIABLE: &str = "KUIK_E2E_KUBECONFIG";
const RELEASES: [&str; 4] = ["0cdc728", "8a36b19e", "d649f581", "62c49fe4"];
/// The platforms of `tools/cross`.
const CROSS_TARGETS: [&str; 3] = [
    "aarch64-unknown-linux-gnu",
    "x86_64-pc-windows-gnu",
    "aarch64-apple-darwin",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Need {
    Root,
    /// Root, on a machine that allows new namespaces.
    Namespaces,
    Ipv6,
    Crane,
    Oras,
    /// Helm 3 and 4, and the other tools for the chart.
    Helm,
    /// etcd, kube-apiserver and Helm.
    ApiServer,
    ObjectStore,
    /// Chromium, its driver, and axe-core.
    Browser,
    Tmux,
    /// Debian's dockerd, and namespaces for it.
    Docker,
    /// Rust's standard libraries for `tools/cross`, and root, so that it can install its C compilers.
    CrossCompilers,
    /// The test cluster, or the one that [`KUBECONFIG_VARIABLE`] names.
    Kubernetes,
    /// A cluster of `tools/cluster`, whose nodes and registries a test can stop.
    TestCluster,
    /// The commits of earlier releases, to build their programs.
    Releases,
}

/// The words for each requirement in a label.
const NAMES: [(&str, Need); 15] = [
    ("root", Need::Root),
    ("namespaces", Need::Namespaces),
    ("IPv6", Need::Ipv6),
    ("crane", Need::Crane),
    ("oras", Need::Oras),
    ("Helm", Need::Helm),
    ("an API server", Need::ApiServer),
    ("an object store", Need::ObjectStore),
    ("a browser", Need::Browser),
    ("tmux", Need::Tmux),
    ("Docker", Need::Docker),
    ("cross compilers", Need::CrossCompilers),
    ("Kubernetes", Need::Kubernetes),
    ("the test cluster", Need::TestCluster),
    ("earlier releases", Need::Releases),
];

impl Need {
    /// Returns why this machine does not meet the requirement, or `None` if it does.
    pub(super) fn obstacle(self) -> Option<String> {
        let unless = |is_met: bool, obstacle: &str| (!is_met).then(|| obstacle.to_owned());
        let set_up = |is_met: bool, what: &str| unless(is_met, &format!("needs {what}: run tools/setup system"));
        let is_cluster_named = std::env::var_os(KUBECONFIG_VARIABLE).is_some();
        match self {
            Self::Root => unless(is_root(), "needs root"),
            Self::Namespaces => Self::Root.obstacle().or_else(|| {
                let is_allowed = succeeds("unshare", &["--net", "--mount", "--pid", "--fork", "true"]);
                unless(is_allowed, "needs new namespaces, which this machine does not allow")
            }),
            Self::Ipv6 => unless(
                TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_ok(),
                "needs the address ::1",
            ),
            Self::Crane => set_up(succeeds("crane", &["version"]), "crane"),
            Self::Oras => set_up(succeeds("oras", &["version"]), "oras"),
            Self::Helm => {
                let variables = ["KUIK_HELM3", "KUIK_HELM4", "KUIK_SCHEMAS_OLD", "KUIK_SCHEMAS_NEW"];
                set_up(variables.into_iter().all(is_installed), "Helm")
            }
            Self::ApiServer => set_up(is_installed("KUIK_APISERVER"), "an API server"),
            Self::ObjectStore => unless(
                is_installed("KUIK_WEED"),
                "needs SeaweedFS: install micromamba and run tools/setup system, or set KUIK_WEED",
            ),
            Self::Browser => set_up(
                succeeds("chromedriver", &["--version"]) && is_installed("KUIK_AXE"),
                "a browser",
            ),
            Self::Tmux => set_up(succeeds("tmux", &["-V"]), "tmux"),
            Self::Docker => Self::Namespaces
                .obstacle()
                .or_else(|| set_up(is_installed("KUIK_OLD_DOCKER"), "Debian's Docker")),
            Self::CrossCompilers => Self::Root.obstacle().or_else(|| {
                unless(
                    cfg!(target_arch = "x86_64") && CROSS_TARGETS.into_iter().all(has_standard_library),
                    &format!(
                        "needs amd64 and more targets: run rustup target add {}",
                        CROSS_TARGETS.join(" ")
                    ),
                )
            }),
            Self::Kubernetes if is_cluster_named => None,
            Self::TestCluster if is_cluster_named => {
                Some(format!("needs the test cluster: unset {KUBECONFIG_VARIABLE}"))
            }
            Self::Kubernetes | Self::TestCluster => Self::Namespaces.obstacle().or_else(|| Self::ApiServer.obstacle()),
            Self::Releases => unless(
                RELEASES
                    .iter()
                    .all(|commit| succeeds("git", &["cat-file", "-e", commit])),
                "needs the commits of earlier releases: run git fetch --unshallow",
            ),
        }
    }
}

impl FromStr for Need {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let found = NAMES.iter().find(|(name, _)| *name == text).map(|(_, need)| *need);
        found.with_context(|| format!("{text:?} is none of {:?}", NAMES.map(|(name, _)| name)))
    }
}

/// Whether `tools/build-release` has left the programs of all earlier releases in the cache.
pub(super) fn are_releases_built() -> bool {
    let Some(cache) = std::env::var_os("KUIK_CACHE") else {
        return false;
    };
    let is_built = |commit: &&str| Path::new(&cache).join(format!("release-{commit}")).exists();
    RELEASES.iter().all(is_built)
}

fn is_root() -> bool {
    std::fs::metadata("/proc/self").is_ok_and(|process| process.uid() == 0)
}

/// Whether the path in a variable of `tools/with-env` exists.
fn is_installed(variable: &str) -> bool {
    std::env::var_os(variable).is_some_and(|path| Path::new(&path).exists())
}

fn has_standard_library(target: &str) -> bool {
    let mut rustc = Command::new("rustc");
    rustc.args(["--print", "target-libdir", "--target", target]);
    let output = rustc.current_dir(workspace_root()).output();
    output.is_ok_and(|output| Path::new(String::from_utf8_lossy(&output.stdout).trim()).exists())
}

fn succeeds(program: &str, arguments: &[&str]) -> bool {
    let output = Command::new(program)
        .args(arguments)
        .current_dir(workspace_root())
        .output();
    output.is_ok_and(|output| output.status.success())
}
