//! Waits for a condition with a timeout.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, bail};
use tokio::time::Instant;

/// How often a condition is checked.
const INTERVAL: Duration = Duration::from_millis(50);

/// Calls `check` until it returns a value.
///
/// # Errors
/// After `deadline`, with the last error of `check`, if there is one. `what` names the awaited condition.
pub fn until<T>(deadline: Duration, what: &str, mut check: impl FnMut() -> Result<Option<T>>) -> Result<T> {
    let end = Instant::now() + deadline;
    loop {
        let last = match check() {
            Ok(Some(value)) => return Ok(value),
            Ok(None) => None,
            Err(error) => Some(error),
        };
        if Instant::now() >= end {
            match last {
                Some(error) => return Err(error.context(format!("timed out after {deadline:?} waiting for {what}"))),
                None => bail!("timed out after {deadline:?} waiting for {what}"),
            }
        }
        sleep(INTERVAL);
    }
}
