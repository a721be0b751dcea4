//! Detects connections that exceed a timeout, by checking their activity at each tick.

use std::time::Duration;

use tokio::time::Instant;

use crate::limits::Limits;
use crate::progress::{Activity, Progress};

/// Remembers the activity of a connection, and since when it has made no progress.
#[derive(Debug)]
pub(super) struct Watchdog {
    header_read: Duration,
    idle: Duration,
    write_stall: Duration,
    silence: Duration,
    activity: Activity,
    since: Instant,
}

impl Watchdog {
    pub(super) fn new(limits: &Limits, now: Instant) -> Self {
        Self {
            header_read: limits.header_read,
            idle: limits.idle,
            write_stall: limits.write_stall,
            silence: limits.silence,
            activity: Activity::Idle { mark: 0 },
            since: now,
        }
    }

    /// Checks the connection, and returns the timeout that it has exceeded, if any.
    pub(super) fn check(&mut self, progress: &Progress, now: Instant) -> Option<&'static str> {
        let activity = progress.activity();
        if activity != self.activity {
            self.activity = activity;
            self.since = now;
        }
        let (name, limit) = match activity {
            Activity::Writing { .. } => ("write_stall", self.write_stall),
            Activity::Answering { .. } => ("silence", self.silence),
            Activity::ReadingHead { .. } => ("header_read", self.header_read),
            Activity::Idle { .. } => ("idle", self.idle),
        };
        (now.duration_since(self.since) >= limit).then_some(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::progress::Busy;
    use std::sync::Arc;

    const SECOND: Duration = Duration::from_secs(1);

    fn limits() -> Limits {
        Limits {
            header_read: 2 * SECOND,
            idle: 3 * SECOND,
            write_stall: 4 * SECOND,
            silence: 5 * SECOND,
            ..Limits::default()
        }
    }

    /// Calls `act` and then the watchdog once a second. Returns the first exceeded timeout, and the second in which it
    /// was exceeded.
    fn watch(progress: &Arc<Progress>, mut act: impl FnMut(u32)) -> (u32, &'static str) {
        let start = Instant::now();
        let mut watchdog = Watchdog::new(&limits(), start);
        (0..100)
            .find_map(|second| {
                act(second);
                watchdog
                    .check(progress, start + second * SECOND)
                    .map(|name| (second, name))
            })
            .expect("a timeout is exceeded")
    }

    #[test]
    fn an_idle_connection_is_closed() {
        assert_eq!(watch(&Arc::default(), |_| ()), (3, "idle"));
    }

    #[test]
    fn the_header_timeout_is_for_the_complete_head() {
        let progress = Arc::<Progress>::default();
        assert_eq!(watch(&progress, |_| progress.add_read(1)), (2, "header_read"));
    }

    #[test]
    fn a_slow_reader_keeps_its_connection() {
        let progress = Arc::<Progress>::default();
        let busy = Busy::new(&progress);
        let act = |second| {
            if second < 20 && second % 3 == 0 {
                progress.add_written(1);
            }
            progress.block_write();
        };
        assert_eq!(watch(&progress, act), (18 + 4, "write_stall"));
        drop(busy);
    }

    #[test]
    fn a_request_without_a_response_times_out() {
        let progress = Arc::<Progress>::default();
        let _busy = Busy::new(&progress);
        assert_eq!(watch(&progress, |_| ()), (5, "silence"));
    }

    #[test]
    fn each_request_restarts_the_idle_timeout() {
        let progress = Arc::<Progress>::default();
        let act = |second| {
            if second < 10 {
                progress.add_read(100);
                drop(Busy::new(&progress));
            }
        };
        assert_eq!(watch(&progress, act), (9 + 3, "idle"));
    }
}
