//! Captures the log of a test at every level, to look for secrets in it.

use std::io;
use std::sync::{Arc, Mutex, PoisonError};

use tracing::subscriber::{DefaultGuard, NoSubscriber};
use tracing::{Dispatch, Level};

/// Captures everything that the current thread logs, until this is dropped. That includes the tasks of a
/// single-threaded runtime.
pub struct Log {
    buffer: Buffer,
    _guard: DefaultGuard,
    /// A subscriber that ignores everything. With only one subscriber, `tracing` would decide for all threads whether a
    /// log statement is enabled, by the first thread that reaches it, and that may be the thread of another test.
    _second: Dispatch,
}

#[derive(Clone, Default)]
struct Buffer(Arc<Mutex<Vec<u8>>>);

impl Log {
    /// Starts to capture the log.
    pub fn start() -> Self {
        let buffer = Buffer::default();
        let writer = buffer.clone();
        let lines = tracing_subscriber::fmt()
            .with_max_level(Level::TRACE)
            .with_ansi(false)
            .with_writer(move || writer.clone());
        Self {
            buffer,
            _second: Dispatch::new(NoSubscriber::new()),
            _guard: tracing::subscriber::set_default(lines.finish()),
        }
    }

    /// Returns the lines so far.
    pub fn text(&self) -> String {
        let buffer = self.buffer.0.lock().unwrap_or_else(PoisonError::into_inner);
        String::from_utf8_lossy(&buffer).into_owned()
    }

    /// Checks that no line contains a secret.
    ///
    /// # Panics
    /// Panics if a line contains it.
    #[track_caller]
    pub fn assert_hides(&self, secret: &str) {
        let text = self.text();
        let line = text.lines().find(|line| line.contains(secret));
        assert_eq!(line, None, "shows {secret:?}");
    }
}

impl io::Write for Buffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_captures_every_level() {
        let log = Log::start();
        tracing::trace!(detail = "quiet", "logged");
        assert!(log.text().contains("quiet"), "{}", log.text());
        log.assert_hides("never logged");
    }

    #[test]
    fn log_captures_a_line_that_another_thread_logged_first() {
        let log = Log::start();
        let trace = || tracing::trace!("same statement");
        std::thread::spawn(trace).join().unwrap();
        trace();
        assert!(log.text().contains("same statement"), "{}", log.text());
    }

    #[test]
    #[should_panic(expected = "shows \"canary\"")]
    fn assert_hides_finds_a_logged_secret() {
        let log = Log::start();
        tracing::debug!(password = "canary");
        log.assert_hides("canary");
    }
}
