//! Measures the rate and latency of manifest requests over several persistent connections. Each sends the next request
//! as soon as it has the response.
//!
//! One thread serves all connections, so that the client uses little CPU time, and the same for all servers.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde::Serialize;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use crate::contender::Contender;
use crate::image::Image;
use crate::statistics::{median, percentile};

/// Duration of the requests before the measurement starts.
const WARM_UP: Duration = Duration::from_millis(300);

/// Timeout of a request; it aborts the measurement.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum size of a response with headers.
const RESPONSE_BYTES_MAX: usize = 64 * 1024;

/// The HTTP method of the requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Method {
    Get,
    Head,
}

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

/// Requests the manifest over `connections` connections for `duration`.
pub(crate) fn measure(
    contender: &Contender,
    image: &Image,
    method: Method,
    connections: usize,
    duration: Duration,
) -> Result<Rate> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("start a runtime")?;
    let url = contender.manifest_url(image);
    runtime
        .block_on(request_in_parallel(&url, method, connections, duration))
        .and_then(|latencies| Rate::new(latencies, duration))
        .with_context(|| format!("{method:?} manifests from {}", contender.name))
}

/// Returns the latencies of the requests after the warm-up, in microseconds.
async fn request_in_parallel(url: &str, method: Method, connections: usize, duration: Duration) -> Result<Vec<u32>> {
    let begin = Instant::now() + WARM_UP;
    let end = begin + duration;
    let mut tasks = JoinSet::new();
    for _ in 0..connections {
        let connection = Connection::open(url, method).await?;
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

/// A persistent connection that repeats one request.
pub(crate) struct Connection {
    stream: TcpStream,
    authority: String,
    request: Vec<u8>,
    method: Method,
    buffer: Vec<u8>,
}

impl Connection {
    pub(crate) async fn open(url: &str, method: Method) -> Result<Self> {
        let rest = url.strip_prefix("http://").context("a plain URL")?;
        let (authority, path) = rest.split_once('/').context("a URL with a path")?;
        let stream = TcpStream::connect(authority)
            .await
            .with_context(|| format!("connect to {authority}"))?;
        stream.set_nodelay(true).context("set nodelay")?;
        let mut connection = Self {
            stream,
            authority: authority.to_owned(),
            request: Vec::new(),
            method,
            buffer: vec![0; RESPONSE_BYTES_MAX],
        };
        connection.set_path(path);
        Ok(connection)
    }

    /// Sets the path of the following requests, without its first slash.
    pub(crate) fn set_path(&mut self, path: &str) {
        let verb = match self.method {
            Method::Get => "GET",
            Method::Head => "HEAD",
        };
        let request = format!(
            "{verb} /{path} HTTP/1.1\r\nHost: {}\r\nUser-Agent: bench\r\n\
             Accept: application/vnd.oci.image.manifest.v1+json\r\n\r\n",
            self.authority
        );
        self.request = request.into_bytes();
    }

    /// Sends one request and reads the complete response.
    pub(crate) async fn request(&mut self) -> Result<()> {
        self.stream.write_all(&self.request).await.context("send a request")?;
        let mut filled = 0;
        loop {
            ensure!(filled < self.buffer.len(), "a response over {RESPONSE_BYTES_MAX} bytes");
            match self
                .stream
                .read(&mut self.buffer[filled..])
                .await
                .context("read a response")?
            {
                0 => bail!("the connection was closed"),
                n => filled += n,
            }
            if let Some(length) = response_length(&self.buffer[..filled], self.method)? {
                ensure!(filled <= length, "more bytes than the response has");
                if filled == length {
                    return Ok(());
                }
            }
        }
    }
}

/// Returns the size of the complete response, if all headers have arrived.
fn response_length(bytes: &[u8], method: Method) -> Result<Option<usize>> {
    let Some(head_length) = bytes
        .windows(4)
        .position(|window| window == b"\r\n\r\n")
        .map(|at| at + 4)
    else {
        return Ok(None);
    };
    let head = std::str::from_utf8(&bytes[..head_length]).context("headers that are not text")?;
    ensure!(head.starts_with("HTTP/1.1 200 "), "answered {:?}", head.lines().next());
    if method == Method::Head {
        return Ok(Some(head_length));
    }
    let body_length = head.lines().find_map(|line| {
        let (name, value) = line.split_once(':')?;
        name.eq_ignore_ascii_case("content-length")
            .then(|| value.trim().parse::<usize>().ok())?
    });
    Ok(Some(head_length + body_length.context("a response without a length")?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn response_length_includes_headers_and_body() {
        let response = b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello";
        assert_eq!(response_length(response, Method::Get).unwrap(), Some(response.len()));
        assert_eq!(
            response_length(response, Method::Head).unwrap(),
            Some(response.len() - 5)
        );
        assert_eq!(response_length(&response[..20], Method::Get).unwrap(), None);
    }

    #[test]
    fn other_statuses_and_missing_lengths_are_errors() {
        assert!(response_length(b"HTTP/1.1 404 Not Found\r\n\r\n", Method::Get).is_err());
        assert!(response_length(b"HTTP/1.1 200 OK\r\n\r\n", Method::Get).is_err());
    }
}
