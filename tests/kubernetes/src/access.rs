//! Builds `kubectl` and `helm` commands for the cluster.

use std::path::{Path, PathBuf};
use std::process::Command;

/// Environment variable with the kubeconfig of an existing cluster, for example of kind or k3s.
pub(crate) const KUBECONFIG_VARIABLE: &str = "KUIK_E2E_KUBECONFIG";

/// How to reach a cluster.
#[derive(Clone, Debug)]
pub(crate) enum Access {
    /// A cluster of `tools/cluster`, by its name.
    Own { name: String },
    /// Any other cluster.
    Kubeconfig(PathBuf),
}

impl Access {
    /// Returns a `kubectl` or `helm` command for this cluster.
    pub(crate) fn client(&self, program: &str) -> Command {
        match self {
            Self::Own { .. } => self.script(&[program]),
            Self::Kubeconfig(path) => {
                let mut command = with_env();
                command.arg(program).arg("--kubeconfig").arg(path);
                command
            }
        }
    }

    /// Returns the start of a command that runs with `KUBECONFIG` set.
    pub(crate) fn with_kubeconfig(&self) -> Command {
        let mut command = match self {
            Self::Own { .. } => self.script(&["in-network"]),
            Self::Kubeconfig(path) => {
                let mut command = with_env();
                command.env("KUBECONFIG", path);
                command
            }
        };
        // No line break in the output of kuik may split the words that a test looks for.
        command.env("COLUMNS", "1000");
        command
    }

    /// Returns a command of `tools/cluster/cluster`.
    pub(crate) fn script(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(checkout().join("tools/cluster/cluster"));
        command.args(arguments);
        if let Self::Own { name } = self {
            command.env("KUIK_CLUSTER", name);
        }
        command
    }
}

/// Returns a command that runs with the programs of `tools/setup` in its PATH.
pub(crate) fn with_env() -> Command {
    Command::new(checkout().join("tools/with-env"))
}

/// Returns the root of the checkout that the test runs in.
pub(crate) fn checkout() -> PathBuf {
    let package = std::env::var_os("CARGO_MANIFEST_DIR").map(PathBuf::from);
    let root = package.as_deref().and_then(|package| package.ancestors().nth(2));
    root.unwrap_or(Path::new(".")).to_owned()
}
