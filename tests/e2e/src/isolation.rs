//! Runs this program again in its own namespaces: network, mounts and processes.
//!
//! When the program ends, for whatever reason, the kernel kills everything it started, unmounts its disks and removes its
//! network.

use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};

use anyhow::{Context, Result, ensure};

/// Environment variable that is set inside the namespaces.
const INSIDE_VARIABLE: &str = "KUIK_ISOLATED";

/// A directory that every Linux machine has. Inside the namespaces a tmpfs for the run's files covers it.
pub const DIRECTORY: &str = "/dev/shm";

/// The programs that a run needs, besides those of kuik.
const PROGRAMS: [&str; 7] = [
    "setpriv",
    "unshare",
    "ip",
    "iptables-restore",
    "mkfs.ext4",
    "mount",
    "fsfreeze",
];

/// The options for `unshare`.
const NAMESPACES: [&str; 7] = [
    "--net",
    "--mount",
    "--pid",
    "--fork",
    "--kill-child",
    "--mount-proc",
    "--propagation=private",
];

/// Returns why this machine cannot run a program this way, or `None` if it can.
pub fn obstacle() -> Option<String> {
    if !rustix::process::geteuid().is_root() {
        return Some("only root can create namespaces and mount disks".to_owned());
    }
    let path = std::env::var_os("PATH").unwrap_or_default();
    let is_installed = |program: &str| std::env::split_paths(&path).any(|directory| directory.join(program).is_file());
    if let Some(missing) = PROGRAMS.iter().find(|program| !is_installed(program)) {
        return Some(format!("{missing} is not installed: run tools/setup chaos"));
    }
    let trial = Command::new("unshare").args(NAMESPACES).arg("true").output();
    match trial {
        Ok(output) if output.status.success() => None,
        Ok(output) => {
            let error = String::from_utf8_lossy(&output.stderr).trim().to_owned();
            Some(format!("this machine does not allow namespaces: {error}"))
        }
        Err(error) => Some(format!("cannot start unshare: {error}")),
    }
}

/// Whether this process runs in its own namespaces.
pub fn is_inside() -> bool {
    std::env::var_os(INSIDE_VARIABLE).is_some()
}

/// Runs this program with the same arguments and these further `variables` in its own namespaces, and returns its exit
/// status.
///
/// # Errors
/// If it cannot be started.
pub fn run_inside(variables: &[(&str, &str)]) -> Result<ExitStatus> {
    let program = std::env::current_exe().context("find this program")?;
    // Without setpriv, unshare would continue when this process is killed.
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL", "unshare"]).args(NAMESPACES);
    command.arg("--").arg(program).args(std::env::args_os().skip(1));
    command
        .envs(variables.iter().copied())
        .env(INSIDE_VARIABLE, "1")
        .stdin(Stdio::null());
    command.status().context("start setpriv")
}

/// Mounts the directory for the run's files.
///
/// # Errors
/// If `mount` fails.
pub fn mount_directory() -> Result<&'static Path> {
    let mounted = Command::new("mount").args(["-t", "tmpfs", "tmpfs", DIRECTORY]).status();
    let mounted = mounted.context("start mount")?;
    ensure!(mounted.success(), "mount a tmpfs on {DIRECTORY}: {mounted}");
    Ok(Path::new(DIRECTORY))
}
