//! Sends a hedged request if a registry does not respond. The first request keeps running.
//!
//! A registry has several servers, one of which may hang, and connections can be lost silently. With only one request,
//! a client with long timeouts would wait until they expire, and so would every request that waits for the same
//! response.

use std::future::Future;
use std::time::Duration;

use futures::future::{Either, select};
use tokio::time::timeout;

use crate::error::UpstreamError;

/// How long to wait before the request is sent a second time. It is half of the 30 s after which containerd 2.3 gives
/// up, and less than a proxy waits for a cache node.
const HEDGE_DELAY: Duration = Duration::from_secs(15);

/// Returns the result of `request`, or of a hedged second call if that finishes first.
pub(super) async fn hedged<T, F>(request: impl Fn() -> F) -> Result<T, UpstreamError>
where
    F: Future<Output = Result<T, UpstreamError>>,
{
    // Boxed, since a request's future is large and callers store this one within their own.
    let mut first = Box::pin(request());
    if let Ok(answer) = timeout(HEDGE_DELAY, &mut first).await {
        return answer;
    }
    match select(first, Box::pin(request())).await {
        Either::Left((Err(UpstreamError::Unavailable { .. }), second)) => second.await,
        Either::Right((Err(error), first)) if !is_final(&error) => first.await,
        // A first request that timed out ends the hedged request too, which could take even longer.
        Either::Left((answer, _)) | Either::Right((answer, _)) => answer,
    }
}

/// Returns true if the first request would fail with the same error as the hedged request, so that waiting for it is
/// pointless. A rate limit is not such an error.
fn is_final(error: &UpstreamError) -> bool {
    matches!(error, UpstreamError::NotFound { .. } | UpstreamError::Denied { .. })
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::sync::Arc;

    use tokio::time::{Instant, sleep};

    use super::*;
    use crate::error::{FailureStatus, Phase, Target};

    const S: Duration = Duration::from_secs(1);

    fn unavailable() -> Result<u32, UpstreamError> {
        Err(UpstreamError::Unavailable {
            target: Target::new("quay.io", "x"),
            after: None,
            source: Arc::new(FailureStatus(503)),
        })
    }

    fn rate_limited() -> Result<u32, UpstreamError> {
        Err(UpstreamError::RateLimited {
            target: Target::new("quay.io", "x"),
            after: None,
        })
    }

    fn not_found() -> Result<u32, UpstreamError> {
        Err(UpstreamError::NotFound {
            target: Target::new("quay.io", "x"),
        })
    }

    fn timed_out() -> Result<u32, UpstreamError> {
        Err(UpstreamError::Timeout {
            target: Target::new("quay.io", "x"),
            phase: Phase::Headers,
            waited: 240 * S,
        })
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_useful_response_is_returned() {
        // The duration and result of each request; then the expected response, and when it arrives.
        let table = [
            ((10, Ok(1)), (0, Ok(2)), Some(1), 10),
            ((120, Ok(1)), (120, Ok(2)), Some(1), 120),
            ((1000, Ok(1)), (2, Ok(2)), Some(2), 17),
            ((120, Ok(1)), (1, unavailable()), Some(1), 120),
            ((45, Ok(1)), (1, rate_limited()), Some(1), 45),
            ((45, Ok(1)), (1, not_found()), None, 16),
            ((40, unavailable()), (60, Ok(2)), Some(2), 75),
            ((240, timed_out()), (240, Ok(2)), None, 240),
        ];
        for (first, second, expected, at) in table {
            let (started, n_requests) = (Instant::now(), Cell::new(0));
            let request = || {
                n_requests.set(n_requests.get() + 1);
                let (seconds, answer) = if n_requests.get() == 1 {
                    first.clone()
                } else {
                    second.clone()
                };
                async move {
                    sleep(seconds * S).await;
                    answer
                }
            };
            assert_eq!(hedged(request).await.ok(), expected);
            assert_eq!(started.elapsed().as_secs(), at);
        }
    }
}
