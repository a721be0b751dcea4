//! Temporary data of a benchmark, which is removed even if the run is interrupted.

use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use tempfile::TempDir;
use tokio::signal::unix::{SignalKind, signal};

/// Directory for the data. It is on a disk, which the directory for temporary files may not be.
const CACHE_VARIABLE: &str = "KUIK_CACHE";

/// Creates a directory whose name begins with `prefix`.
pub(crate) fn directory(prefix: &str) -> Result<TempDir> {
    let cache = std::env::var_os(CACHE_VARIABLE).map(PathBuf::from);
    let cache = cache.with_context(|| format!("{CACHE_VARIABLE} is not set: run `make bench`"))?;
    let directory = tempfile::Builder::new().prefix(prefix).tempdir_in(&cache);
    directory.with_context(|| format!("create a directory in {}", cache.display()))
}

/// Runs `measure`. A signal drops it, so that it leaves neither processes nor data behind.
pub(crate) fn run_until_interrupted<T>(measure: impl Future<Output = Result<T>>) -> Result<T> {
    // One thread serves all clients, so that they use little CPU time, and the same for all servers.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.context("start a runtime")?.block_on(async {
        let mut terminated = signal(SignalKind::terminate()).context("handle SIGTERM")?;
        tokio::select! {
            biased;
            _ = tokio::signal::ctrl_c() => bail!("interrupted"),
            _ = terminated.recv() => bail!("terminated"),
            figures = measure => figures,
        }
    })
}
