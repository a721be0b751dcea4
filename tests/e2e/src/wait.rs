//! Waits for a condition with a timeout.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, bail};
use tokio::time::Instant;

/// The shortest and the longest pause between two checks of a condition.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_millis(250);
/// A pause is this many times as long as the check before it. A check that starts a program would otherwise take the CPU
/// from the cluster that it waits for.
const PAUSE_FACTOR: u32 = 4;

/// Calls `check` until it returns a value.
///
/// # Errors
/// After `deadline`, with the last error of `check`, if there is one. `what` names the awaited condition.
pub fn until<T>(deadline: Duration, what: &str, mut check: impl FnMut() -> Result<Option<T>>) -> Result<T> {
    let end = Instant::now() + deadline;
    loop {
        let began = Instant::now();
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
        sleep((began.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX));
    }
}
