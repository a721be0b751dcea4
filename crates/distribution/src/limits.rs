//! All limits and timeouts of the server, with the reasons for their values.

use std::time::Duration;

/// The limits of one server. [`Default`] is for production; tests use shorter timeouts.
#[derive(Debug, Clone)]
pub struct Limits {
    /// Maximum number of open connections. Further connections get a 503 and are closed, so that the client tries its
    /// next host immediately instead of waiting in the accept queue.
    pub connections_max: usize,
    /// Maximum size of the request line and headers together. Bearer tokens of some registries have up to 16 KiB.
    pub head_bytes_max: usize,
    /// Timeout of a TLS handshake: enough for a slow handshake that also loses one packet.
    pub tls_handshake: Duration,
    /// Timeout from a request's first byte to the end of its headers.
    pub header_read: Duration,
    /// Timeout of an idle connection. It is longer than the 90 s idle timeout of Go's clients, so that the client
    /// closes first and no request reaches a connection that is being closed.
    pub idle: Duration,
    /// Timeout for a client that stops reading a response. Container runtimes pause a download while they unpack.
    pub write_stall: Duration,
    /// Timeout of a response that writes no bytes. It only guards against leaks: the registry has its own timeouts for
    /// source registries, and a range at the far end of a partly fetched blob may take a long time.
    pub silence: Duration,
    /// Maximum number of bytes of an unneeded request body that are read to keep the connection open. A longer body
    /// closes it.
    pub drain_bytes_max: u64,
    /// Timeout for an unneeded request body, after which the connection is closed.
    pub drain: Duration,
    /// Grace period for responses that are in progress when the shutdown starts.
    pub grace: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections_max: 4096,
            head_bytes_max: 64 * 1024,
            tls_handshake: Duration::from_secs(10),
            header_read: Duration::from_secs(10),
            idle: Duration::from_secs(120),
            write_stall: Duration::from_secs(60),
            silence: Duration::from_secs(600),
            drain_bytes_max: 1024 * 1024,
            drain: Duration::from_secs(1),
            grace: Duration::from_secs(20),
        }
    }
}

impl Limits {
    /// Returns the limits for a registry whose responses may take up to `longest` to start.
    pub fn with_answers_after(longest: Duration) -> Self {
        let limits = Self::default();
        Self {
            silence: limits.silence.max(longest.saturating_add(limits.write_stall)),
            ..limits
        }
    }

    /// Returns the interval between two checks of a connection: short enough to detect each timeout soon, and long
    /// enough to cost almost nothing.
    pub(crate) fn tick(&self) -> Duration {
        const TICK_MAX: Duration = Duration::from_secs(5);
        const TICK_MIN: Duration = Duration::from_millis(10);
        let shortest = self.header_read.min(self.idle).min(self.write_stall).min(self.silence);
        (shortest / 4).clamp(TICK_MIN, TICK_MAX)
    }
}
