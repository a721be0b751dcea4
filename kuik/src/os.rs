//! The calls that differ between operating systems. Only the commands for Kubernetes run on macOS and Windows.

#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

#[cfg(unix)]
pub(crate) use unix::{create_directories, free_bytes, is_executable, kill, options_with_mode, terminate};
#[cfg(windows)]
pub(crate) use windows::{create_directories, free_bytes, is_executable, kill, options_with_mode, terminate};

/// A command needs a cache node on this machine.
#[derive(Debug, thiserror::Error)]
#[error(
    "cache nodes run only on Linux: for a cache on Kubernetes, use kubectl kuik; for kuik up, see docs/start/install.md"
)]
pub(crate) struct NeedsLinux;

pub(crate) fn require_linux() -> Result<(), NeedsLinux> {
    cfg!(target_os = "linux").then_some(()).ok_or(NeedsLinux)
}
