//! Limits the speed of one connection.

use std::thread;
use std::time::Duration;

use tokio::time::Instant;

/// A thread cannot sleep for the microseconds of one chunk, so it may be this far ahead of its rate, or catch up this much.
pub(super) const SLACK: Duration = Duration::from_millis(2);

/// The speed of each connection.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionLimit {
    /// The rate in each direction.
    pub bytes_per_second: u64,
    /// The delay of each request.
    pub latency: Duration,
}

/// One direction of a connection.
pub(super) struct Pace {
    free_at: Instant,
}

impl Pace {
    pub(super) fn new() -> Self {
        Self {
            free_at: Instant::now(),
        }
    }

    /// Waits until `n_bytes` may pass.
    pub(super) fn wait(&mut self, n_bytes: usize, limit: Option<ConnectionLimit>) {
        let Some(limit) = limit else { return };
        let now = Instant::now();
        let takes = Duration::from_nanos(n_bytes as u64 * 1_000_000_000 / limit.bytes_per_second.max(1));
        self.free_at = self.free_at.max(now - SLACK) + takes;
        if self.free_at > now + SLACK {
            thread::sleep(self.free_at - now);
        }
    }
}
