//! The pause between two regular requests of a proxy to the cache nodes.

use std::time::Duration;

use tokio::time::Instant;

/// On a new node, the proxy starts before the node's network works, and pods are waiting for both. So a proxy asks more often
/// at first.
const STARTING_FOR: Duration = Duration::from_mins(1);
const STARTING_PAUSE: Duration = Duration::from_secs(1);

/// Returns the pause for a proxy that started at `started`, and later pauses for `usual`.
pub(crate) fn pause(started: Instant, usual: Duration) -> Duration {
    if started.elapsed() < STARTING_FOR {
        STARTING_PAUSE
    } else {
        usual
    }
}
