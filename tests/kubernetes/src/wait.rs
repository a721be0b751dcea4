//! Waits for a condition with a timeout.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};

/// The pause between two checks is a tenth of the wait so far, within these limits. Most checks start kubectl, which
/// takes CPU time from the cluster.
const INTERVAL_MIN: Duration = Duration::from_millis(200);
const INTERVAL_MAX: Duration = Duration::from_secs(1);

/// Calls `check` until it returns a value, and returns that value and how long it took.
///
/// # Errors
/// After `deadline`, with the last error of `check`, if there is one. `what` names the awaited condition.
pub fn until<T>(deadline: Duration, what: &str, mut check: impl FnMut() -> Result<Option<T>>) -> Result<(T, Duration)> {
    let started = now();
    loop {
        let last = match check() {
            Ok(Some(value)) => return Ok((value, started.elapsed())),
            Ok(None) => None,
            Err(error) => Some(error),
        };
        if started.elapsed() >= deadline {
            match last {
                Some(error) => return Err(error.context(format!("timed out after {deadline:?} waiting for {what}"))),
                None => bail!("timed out after {deadline:?} waiting for {what}"),
            }
        }
        sleep((started.elapsed() / 10).clamp(INTERVAL_MIN, INTERVAL_MAX));
    }
}

/// Returns the real time, because the tests measure other processes.
pub fn now() -> Instant {
    #[expect(clippy::disallowed_methods, reason = "other processes are waited for, in real time")]
    Instant::now()
}
