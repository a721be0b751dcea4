//! Lets tests shorten the periods for which a component waits by policy, such as the time before it deletes a replica.
//! Release builds always wait for the whole period.
//!
//! Timeouts do not belong here, because a busy machine would exceed a shortened timeout. Tests lengthen those
//! with [`patience`](crate::patience).

use std::sync::OnceLock;
use std::time::Duration;

/// The environment variable that shortens the periods of a process, whatever its value.
const VARIABLE: &str = "KUIK_SHORT_TIMERS";

const DIVISOR: u32 = 5;

static IS_SHORT: OnceLock<bool> = OnceLock::new();

/// Returns the period, or a fifth of it if a test has asked for short timers.
pub fn scaled(period: Duration) -> Duration {
    if is_short() { period / DIVISOR } else { period }
}

/// Whether a test has asked for short timers. For a period of which even a fifth is too long for a test.
pub fn is_short() -> bool {
    cfg!(debug_assertions) && *IS_SHORT.get_or_init(|| std::env::var_os(VARIABLE).is_some())
}

/// Shortens the periods of this process, for a test that runs a node in it. Has no effect once a period was used.
pub fn shorten() {
    IS_SHORT.get_or_init(|| true);
}
