//! Defines all timeouts for source registries.
//!
//! [`Timeouts`] comes from the configuration. All timeouts for a source, or for a cache node that waits for a source,
//! are derived from it.

use std::time::Duration;

use super::raw::{TIMEOUT_MS_MAX, duration};
use super::{ConfigError, RawUpstreamConfig, RetryPolicy};

/// Timeout for DNS, TCP, proxy tunnel and TLS together. An address that drops packets looks the same as a slow one;
/// containerd waits as long.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for response headers. Nexus, Artifactory and registries that scan first may take minutes to respond, and a
/// direct pull waits: skopeo, podman and Docker without a limit, containerd before 2.3 for five minutes. This is a little
/// less, so that a user of containerd still sees the reason for the wait.
pub const HEADER_TIMEOUT: Duration = Duration::from_secs(240);
/// Timeout for more data of a response body. Container runtimes then request the rest.
pub const NO_PROGRESS_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum time for receiving the body of a manifest or a list.
const DOCUMENT_TIME: Duration = Duration::from_secs(60);
/// The time that each busy cache node on the way adds to a wait for a source.
const RELAY_TIME: Duration = Duration::from_secs(5);

/// Timeouts and retries for a registry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Timeouts {
    /// Timeout for the response headers of each request, including the connection, and for a blob's first bytes.
    pub headers: Duration,
    /// Timeout for more data of a response body.
    pub no_progress: Duration,
    /// The failures before the first byte that are retried.
    pub retry: RetryPolicy,
}

impl Timeouts {
    /// Returns the timeout for a complete manifest or list.
    pub fn document(&self) -> Duration {
        self.headers.saturating_add(DOCUMENT_TIME)
    }

    /// Returns the timeout for a live cache node that sends no data of a blob, with `n_nodes` between here and the
    /// source.
    pub fn blob_behind(&self, n_nodes: u32) -> Duration {
        let silence = self.headers.max(self.no_progress);
        silence.saturating_add(RELAY_TIME * n_nodes)
    }

    /// Returns the timeout for a manifest from a cache node. A node sends a manifest only when it is complete, and may
    /// request first the tag and then the bytes from its source.
    pub fn manifest_behind(&self, n_nodes: u32) -> Duration {
        let requests = self.document().saturating_mul(2);
        requests.saturating_add(RELAY_TIME * n_nodes)
    }

    /// Returns the time left for a cache node to continue a blob that broke off after no data for `silent_for`.
    pub fn rest_behind(&self, n_nodes: u32, silent_for: Duration) -> Duration {
        let limit = self.no_progress.saturating_add(RELAY_TIME * n_nodes);
        limit.saturating_sub(silent_for)
    }

    /// Returns true if a cache node that breaks off a blob after no data for `silent_for` did so because its source
    /// timed out, so that another node would only wait as long again. The threshold is a tenth below the timeout, since
    /// the clocks start at slightly different times.
    pub fn is_used_up_by(&self, silent_for: Duration) -> bool {
        silent_for >= self.no_progress - self.no_progress / 10
    }

    /// Returns the maximum of each timeout in `self` and `other`.
    #[must_use]
    pub fn or_longer(&self, other: &Self) -> Self {
        Self {
            headers: self.headers.max(other.headers),
            no_progress: self.no_progress.max(other.no_progress),
            retry: self.retry.clone(),
        }
    }
}

impl Default for Timeouts {
    fn default() -> Self {
        Self {
            headers: HEADER_TIMEOUT,
            no_progress: NO_PROGRESS_TIMEOUT,
            retry: RetryPolicy::default(),
        }
    }
}

impl RawUpstreamConfig {
    /// Returns the timeouts for sources. The default for headers is at least as long as the other configured timeouts.
    ///
    /// # Errors
    /// [`ConfigError::Value`].
    pub fn timeouts(&self) -> Result<Timeouts, ConfigError> {
        let connect = duration("connect_timeout_ms", self.connect_timeout_ms, CONNECT_TIMEOUT)?;
        let no_progress = duration(
            "no_progress_timeout_ms",
            self.no_progress_timeout_ms,
            NO_PROGRESS_TIMEOUT,
        )?;
        let headers = HEADER_TIMEOUT.max(connect).max(no_progress);
        Ok(Timeouts {
            headers: duration("header_timeout_ms", self.header_timeout_ms, headers)?,
            no_progress,
            retry: RetryPolicy::default(),
        })
    }

    /// Returns the timeouts for the layers that cache nodes fetch. If `fill.no_progress_seconds` is set, it applies to
    /// the headers and to the body. It does not shorten a longer timeout in this section.
    ///
    /// # Errors
    /// [`ConfigError::Value`].
    pub fn fill_timeouts(&self, no_progress: Option<Duration>) -> Result<Timeouts, ConfigError> {
        let timeouts = self.timeouts()?;
        let Some(limit) = no_progress else {
            return Ok(timeouts);
        };
        for conflict in self.fill_conflicts(no_progress) {
            tracing::warn!("{conflict}");
        }
        let longer = |written: Option<u64>| written.map_or(limit, |ms| limit.max(Duration::from_millis(ms)));
        Ok(Timeouts {
            headers: longer(self.header_timeout_ms),
            no_progress: longer(self.no_progress_timeout_ms),
            retry: timeouts.retry,
        })
    }

    /// Returns a warning for each longer timeout here that `fill.no_progress_seconds` does not shorten.
    pub fn fill_conflicts(&self, no_progress: Option<Duration>) -> Vec<String> {
        let times = [
            ("header_timeout_ms", self.header_timeout_ms),
            ("no_progress_timeout_ms", self.no_progress_timeout_ms),
        ];
        let is_longer = |written: Option<u64>| {
            written
                .zip(no_progress)
                .is_some_and(|(ms, limit)| Duration::from_millis(ms) > limit)
        };
        let longer = times.into_iter().filter(|(_, written)| is_longer(*written));
        longer
            .map(|(key, _)| {
                format!("fill.no_progress_seconds is shorter than upstream.{key}, which applies to layers too")
            })
            .collect()
    }

    /// Returns a warning if the header timeout ends connections before their own timeout.
    pub(super) fn time_conflict(&self) -> Option<String> {
        let is_shortened = self.connect_timeout_ms? > self.header_timeout_ms?;
        is_shortened.then(|| {
            "connect_timeout_ms is longer than header_timeout_ms, which also limits the time for a connection"
                .to_owned()
        })
    }

    /// Returns these settings for a proxy in front of cache nodes that have `fill.no_progress_seconds`, so that the
    /// proxy waits as long as they do.
    #[must_use]
    pub fn before_fills(&self, no_progress: Option<Duration>) -> Self {
        // Values out of range are rejected when the settings are loaded.
        let (Some(_), Ok(own), Ok(fills)) = (no_progress, self.timeouts(), self.fill_timeouts(no_progress)) else {
            return self.clone();
        };
        let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX).min(TIMEOUT_MS_MAX);
        Self {
            header_timeout_ms: Some(ms(own.headers.max(fills.headers))),
            no_progress_timeout_ms: Some(ms(fills.no_progress)),
            ..self.clone()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: Duration = Duration::from_secs(1);

    fn written(headers: Option<u64>, no_progress: Option<u64>) -> RawUpstreamConfig {
        RawUpstreamConfig {
            header_timeout_ms: headers.map(|seconds| seconds * 1000),
            no_progress_timeout_ms: no_progress.map(|seconds| seconds * 1000),
            ..RawUpstreamConfig::default()
        }
    }

    #[test]
    fn a_configured_timeout_does_not_shorten_another() {
        // header_timeout_ms, no_progress_timeout_ms, fill.no_progress_seconds; then the expected timeouts for layers.
        let table = [
            (None, None, None, (240, 30)),
            (Some(10), Some(5), None, (10, 5)),
            (None, Some(600), None, (600, 600)),
            (None, None, Some(120), (120, 120)),
            (None, None, Some(600), (600, 600)),
            (Some(200), Some(30), Some(120), (200, 120)),
            (Some(30), Some(30), Some(120), (120, 120)),
            (Some(200), Some(200), Some(30), (200, 200)),
        ];
        for (headers, no_progress, fill, expected) in table {
            let raw = written(headers, no_progress);
            let timeouts = raw.fill_timeouts(fill.map(|seconds| seconds * S)).unwrap();
            let timeouts = (timeouts.headers.as_secs(), timeouts.no_progress.as_secs());
            assert_eq!(timeouts, expected, "{headers:?} {no_progress:?} {fill:?}");
        }
    }

    #[test]
    fn warnings_name_both_of_two_conflicting_timeouts() {
        let raw = RawUpstreamConfig {
            connect_timeout_ms: Some(20_000),
            ignore_proxy_environment: true,
            ..written(Some(10), Some(600))
        };
        let warnings = raw.load().unwrap().warnings;
        assert!(
            warnings.len() == 1
                && ["connect_timeout_ms", "header_timeout_ms"]
                    .iter()
                    .all(|key| warnings[0].contains(key)),
            "{warnings:?}"
        );
        let conflicts = raw.fill_conflicts(Some(60 * S));
        assert!(
            conflicts.len() == 1 && conflicts[0].contains("upstream.no_progress_timeout_ms"),
            "{conflicts:?}"
        );
        let consistent = RawUpstreamConfig {
            connect_timeout_ms: Some(10_000),
            ..raw
        };
        assert!(consistent.load().unwrap().warnings.is_empty() && consistent.fill_conflicts(Some(600 * S)).is_empty());
    }

    #[test]
    fn a_proxy_waits_as_long_as_the_cache_nodes_behind_it() {
        for (fill, expected) in [(None, (240, 30)), (Some(10), (240, 10)), (Some(900), (900, 900))] {
            let before = written(None, None).before_fills(fill.map(|seconds| seconds * S));
            let timeouts = before.timeouts().unwrap();
            assert_eq!((timeouts.headers.as_secs(), timeouts.no_progress.as_secs()), expected);
        }
        let longest = written(None, None).before_fills(Some(Duration::MAX));
        assert!(longest.timeouts().is_ok(), "{longest:?}");
    }

    #[test]
    fn timeouts_grow_with_each_cache_node_on_the_way() {
        let timeouts = Timeouts::default();
        assert!(timeouts.blob_behind(1) > timeouts.headers && timeouts.blob_behind(2) > timeouts.blob_behind(1));
        assert!(timeouts.manifest_behind(1) > 2 * timeouts.headers);
        assert!(timeouts.is_used_up_by(29 * S) && !timeouts.is_used_up_by(20 * S));
        assert_eq!(timeouts.rest_behind(2, 30 * S), 10 * S);
    }
}
