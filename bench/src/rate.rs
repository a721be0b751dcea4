//! Measures the rate and latency of manifest requests over several persistent connections. Each sends the next request
//! as soon as it has the response.
//!
//! One thread serves all connections, so that the client uses little CPU time, and the same for all servers.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use crate::connection::{Connection, Method};
use crate::contender::Contender;
use crate::statistics::{median, percentile};

/// Duration of the requests before the measurement starts.
const WARM_UP: Duration = Duration::from_millis(300);

/// Timeout of a request; it aborts the measurement.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The result of one round of requests.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Rate {
    pub(crate) requests_per_second: f64,
    pub(crate) p50_milliseconds: f64,
    pub(crate) p99_milliseconds: f64,
}

impl Rate {
    /// Returns the rate of the requests that took these times, in microseconds, within `duration`.
    pub(crate) fn new(mut latencies: Vec<u32>, duration: Duration) -> Result<Self> {
        ensure!(!latencies.is_empty(), "no request was answered");
        #[expect(clippy::cast_precision_loss, reason = "far fewer than 2^52 requests")]
        let requests = latencies.len() as f64;
        Ok(Self {
            requests_per_second: requests / duration.as_secs_f64(),
            p50_milliseconds: f64::from(percentile(&mut latencies, 0.5)) / 1000.0,
            p99_milliseconds: f64::from(percentile(&mut latencies, 0.99)) / 1000.0,
        })
    }

    /// Returns the median of each figure.
    pub(crate) fn median(samples: &[Self]) -> Self {
        let of = |value: fn(&Self) -> f64| median(&samples.iter().map(value).collect::<Vec<_>>());
        Self {
            requests_per_second: of(|sample| sample.requests_per_second),
            p50_milliseconds: of(|sample| sample.p50_milliseconds),
            p99_milliseconds: of(|sample| sample.p99_milliseconds),
        }
    }
}

/// Requests `url` of `contender` over `connections` connections for `duration`.
pub(crate) async fn measure(
    contender: &Contender,
    (method, url): (Method, &str),
    connections: usize,
    duration: Duration,
) -> Result<Rate> {
    let latencies = request_in_parallel(contender, (method, url), connections, duration).await;
    let rate = latencies.and_then(|latencies| Rate::new(latencies, duration));
    rate.with_context(|| format!("{method:?} manifests from {}", contender.name))
}

/// Returns the latencies of the requests after the warm-up, in microseconds.
async fn request_in_parallel(
    contender: &Contender,
    (method, url): (Method, &str),
    connections: usize,
    duration: Duration,
) -> Result<Vec<u32>> {
    let begin = Instant::now() + WARM_UP;
    let end = begin + duration;
    let mut tasks = JoinSet::new();
    for _ in 0..connections {
        let connection = contender.connect(url, method).await?;
        tasks.spawn(request_until(connection, begin, end));
    }
    let mut latencies = Vec::new();
    while let Some(result) = tasks.join_next().await {
        latencies.extend(result.context("a connection's task")??);
    }
    Ok(latencies)
}

async fn request_until(mut connection: Connection, begin: Instant, end: Instant) -> Result<Vec<u32>> {
    let mut latencies = Vec::new();
    loop {
        let started = Instant::now();
        if started >= end {
            return Ok(latencies);
        }
        timeout(REQUEST_TIMEOUT, connection.request())
            .await
            .context("request timed out")??;
        if started >= begin {
            latencies.push(u32::try_from(started.elapsed().as_micros()).unwrap_or(u32::MAX));
        }
    }
}
