//! Waits for a condition with a timeout.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};

/// How often a condition is checked; most checks start a process.
const INTERVAL: Duration = Duration::from_millis(200);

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
        sleep(INTERVAL);
    }
}

/// Returns the real time, because the tests measure other processes.
pub fn now() -> Instant {
    #[expect(clippy::disallowed_methods, reason = "other processes are waited for, in real time")]
    Instant::now()
}
