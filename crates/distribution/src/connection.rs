//! Serves one connection: HTTP/1.1 over a monitored socket, closed when it exceeds any of its limits.

mod large_writes;
mod watchdog;
mod watched;

use std::convert::Infallible;
use std::error::Error;
use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use http::{Request, Response};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};
use tokio_util::sync::CancellationToken;
use tracing::debug;

use crate::progress::Progress;
pub(crate) use large_writes::LargeWrites;
pub(crate) use watched::Watched;

use crate::body::Body;
use crate::limits::Limits;
use watchdog::Watchdog;

/// A connection takes the next chunk of a body once fewer bytes than this are unsent. So a slow client keeps this much
/// and one chunk in memory.
const WRITE_BUFFER_BYTES_MAX: usize = 64 * 1024;

/// How long a connection without any request stays open after shutdown starts: its first request may be in transit.
const FIRST_REQUEST: Duration = Duration::from_secs(1);

/// Serves requests until the client disconnects or a limit is exceeded. After `draining` is cancelled, the connection
/// closes when the current response is complete; a connection that has had no request yet may still send one.
pub(crate) async fn serve<IO, F, A>(
    io: IO,
    progress: Arc<Progress>,
    limits: &Limits,
    draining: CancellationToken,
    answer: F,
) where
    IO: AsyncRead + AsyncWrite + Unpin,
    F: Fn(Request<Incoming>) -> A,
    A: Future<Output = Result<Response<Body>, Infallible>>,
{
    let http = http(limits).serve_connection(TokioIo::new(io), service_fn(answer));
    let mut http = pin!(http);
    let mut watchdog = Watchdog::new(limits, Instant::now());
    let mut tick = interval(limits.tick());
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // Waiting on the shared token would take its lock at every wake-up of every connection, so use a child token.
    let draining = draining.child_token();
    let drain = async {
        draining.cancelled().await;
        if !progress.had_request() {
            sleep(FIRST_REQUEST).await;
        }
    };
    let mut drain = pin!(drain);
    let mut drain_seen = false;
    loop {
        tokio::select! {
            biased;
            ended = http.as_mut() => {
                if let Err(err) = ended {
                    debug!(error = &err as &dyn Error, "connection ended");
                }
                return;
            }
            () = drain.as_mut(), if !drain_seen => {
                drain_seen = true;
                http.as_mut().graceful_shutdown();
            }
            now = tick.tick() => {
                if let Some(limit) = watchdog.check(&progress, now) {
                    debug!(limit, "connection closed");
                    return;
                }
            }
        }
    }
}

fn http(limits: &Limits) -> http1::Builder {
    let mut http = http1::Builder::new();
    // The watchdog enforces the header timeout without a timer for every request. `pipeline_flush` stays off: it loses
    // the response to a malformed head (hyper 1.12), and no client here pipelines.
    http.header_read_timeout(None)
        .max_header_size(limits.head_bytes_max)
        .max_buf_size(WRITE_BUFFER_BYTES_MAX.max(limits.head_bytes_max));
    http
}
