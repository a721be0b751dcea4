//! Temporary data of a benchmark, which is removed even if the run is interrupted.

use std::path::PathBuf;
use std::time::Duration;
use std::{fs, thread};

use anyhow::{Context, Result, bail};
use e2e::wait;
use tempfile::TempDir;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;

/// Directory for the data. It is on a disk, which the directory for temporary files may not be.
const CACHE_VARIABLE: &str = "KUIK_CACHE";

/// Timeout for interrupted servers to stop writing.
const REMOVAL_DEADLINE: Duration = Duration::from_secs(30);

/// Creates a directory whose name begins with `prefix`.
pub(crate) fn directory(prefix: &str) -> Result<TempDir> {
    let cache = std::env::var_os(CACHE_VARIABLE).map(PathBuf::from);
    let cache = cache.with_context(|| format!("{CACHE_VARIABLE} is not set: run `make bench`"))?;
    let directory = tempfile::Builder::new().prefix(prefix).tempdir_in(&cache);
    directory.with_context(|| format!("create a directory in {}", cache.display()))
}

/// Runs a blocking `measure`, and removes all temporary files of this process afterwards, or at a signal. Ctrl-C also
/// reaches the servers that `measure` has started.
pub(crate) fn run_with_temporary_files<T: Send + 'static>(
    measure: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let directory = tempfile::tempdir().context("create a directory")?;
    let is_set = tempfile::env::override_temp_dir(directory.path()).is_ok();
    assert!(is_set, "this function runs only once");
    let result = run_until_interrupted(async {
        let (sender, result) = oneshot::channel();
        thread::spawn(move || sender.send(measure()).is_ok());
        result.await.context("the benchmark panicked")?
    });
    let removed = wait::until(REMOVAL_DEADLINE, "the removal of temporary files", || {
        Ok(Some(fs::remove_dir_all(directory.path())?))
    });
    result.and_then(|figures| removed.map(|()| figures))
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
