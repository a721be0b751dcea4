//! Distinguishes a slow source from a cache node that is down.
//!
//! A client that receives nothing from a cache node for half a second asks whether the node is up, which the crate
//! `node-client` decides. If it is, the node is busy or its own source is slow: the client keeps waiting, and keeps
//! asking. Otherwise the client continues with the next source. [`answer`] wraps a wait for headers, [`guard`] a body.
//! [`no_progress`] is a plain timeout for source registries, which are not pinged.
//!
//! Time counts only while the client waits for data: a slow reader of a body causes no timeout.

use std::future::Future;
use std::pin::pin;
use std::time::Duration;

use daemon::patience;
use futures::stream::{self, Stream, StreamExt};
use tokio::time::{Instant, timeout};

use crate::config::Timeouts;

/// How long a cache node may be silent before it is pinged.
pub const QUIET_AFTER: Duration = Duration::from_millis(500);
/// A cache node that sends nothing for this long, although it was pinged, is down.
pub const DOWN_AFTER: Duration = Duration::from_millis(1500);
/// A connection to a cache node counts as lost if keepalive probes fail, or stored content stalls, for this long.
pub const CONNECTION_LOST_AFTER: Duration = Duration::from_secs(6);

/// The timeouts for pings and for the complete wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SilencePolicy {
    /// Time without data after which the peer is pinged, and pinged again.
    pub quiet_after: Duration,
    /// Timeout of a ping.
    pub ping_deadline: Duration,
    /// Maximum time without data, even if all pings succeed.
    pub progress_deadline: Duration,
}

/// The reason why a wait timed out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Silence {
    /// The peer does not respond to pings: continue with the next source.
    #[error("no response for {quiet_for:?}, ping failed")]
    Dead {
        /// Time without data.
        quiet_for: Duration,
    },
    /// The peer responds to pings, but sent no data for too long.
    #[error("no progress for {quiet_for:?}")]
    Stalled {
        /// Time without data.
        quiet_for: Duration,
    },
}

impl SilencePolicy {
    /// Returns a policy that pings after half a second, with a timeout of a second, and waits up to `progress_deadline`
    /// for a peer that is alive.
    pub fn until(progress_deadline: Duration) -> Self {
        Self {
            quiet_after: QUIET_AFTER,
            ping_deadline: patience::lengthened(DOWN_AFTER - QUIET_AFTER),
            progress_deadline,
        }
    }
}

impl Default for SilencePolicy {
    /// Returns the policy for a cache node that waits for its source.
    fn default() -> Self {
        Self::until(Timeouts::default().blob_behind(1))
    }
}

/// Waits for `future`, and calls `ping` after each quiet period of the policy, to check that the peer is alive.
///
/// The wait continues during a ping, so a result that arrives meanwhile is returned. Dropping the wait drops both.
///
/// # Errors
/// [`Silence`].
pub async fn answer<F, P, Q>(future: F, policy: SilencePolicy, ping: P) -> Result<F::Output, Silence>
where
    F: Future,
    P: Fn() -> Q,
    Q: Future<Output = bool>,
{
    let mut future = pin!(future);
    let started = Instant::now();
    loop {
        let left = policy.progress_deadline.saturating_sub(started.elapsed());
        if left.is_zero() {
            return Err(Silence::Stalled {
                quiet_for: started.elapsed(),
            });
        }
        if let Ok(output) = timeout(policy.quiet_after.min(left), &mut future).await {
            return Ok(output);
        }
        let alive = tokio::select! {
            biased;
            output = &mut future => return Ok(output),
            alive = timeout(policy.ping_deadline, ping()) => alive.unwrap_or(false),
        };
        if !alive {
            return Err(Silence::Dead {
                quiet_for: started.elapsed(),
            });
        }
    }
}

/// Passes `body` on, and calls `ping` after each quiet period. Ends with a [`Silence`] error if the ping fails.
pub fn guard<S, T, E, P, Q>(body: S, policy: SilencePolicy, ping: P) -> impl Stream<Item = Result<T, E>>
where
    S: Stream<Item = Result<T, E>>,
    E: From<Silence>,
    P: Fn() -> Q,
    Q: Future<Output = bool>,
{
    stream::unfold(Some((Box::pin(body), ping)), move |state| async move {
        let (mut body, ping) = state?;
        match answer(body.next(), policy, &ping).await {
            Ok(Some(Ok(item))) => Some((Ok(item), Some((body, ping)))),
            Ok(Some(Err(error))) => Some((Err(error), None)),
            Ok(None) => None,
            Err(silence) => Some((Err(silence.into()), None)),
        }
    })
}

/// Passes `body` on, and ends it with [`Silence::Stalled`] if no data arrives for `first`, or after the first data for
/// `next`.
pub fn no_progress<S, T, E>(body: S, first: Duration, next: Duration) -> impl Stream<Item = Result<T, E>>
where
    S: Stream<Item = Result<T, E>>,
    E: From<Silence>,
{
    stream::unfold(Some((Box::pin(body), first)), move |state| async move {
        let (mut body, limit) = state?;
        match timeout(limit, body.next()).await {
            Ok(Some(Ok(item))) => Some((Ok(item), Some((body, next)))),
            Ok(Some(Err(error))) => Some((Err(error), None)),
            Ok(None) => None,
            Err(_) => Some((Err(Silence::Stalled { quiet_for: limit }.into()), None)),
        }
    })
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use tokio::time::sleep;

    use super::*;

    const S: Duration = Duration::from_secs(1);

    fn slow(gaps: Vec<u64>) -> impl Stream<Item = Result<usize, Silence>> {
        stream::iter(gaps.into_iter().enumerate()).then(|(index, gap)| async move {
            sleep(Duration::from_millis(gap)).await;
            Ok(index)
        })
    }

    #[tokio::test(start_paused = true)]
    async fn the_wait_continues_while_pings_succeed() {
        let pings = Cell::new(0);
        let ping = || async {
            pings.set(pings.get() + 1);
            true
        };
        let result = answer(async { sleep(10 * S + S / 4).await }, SilencePolicy::default(), ping).await;
        assert_eq!(result, Ok(()));
        assert_eq!(pings.get(), 20, "two pings per second without data");
    }

    #[tokio::test(start_paused = true)]
    async fn a_peer_without_any_response_times_out_well_within_two_seconds() {
        let started = Instant::now();
        let result = answer(
            std::future::pending::<()>(),
            SilencePolicy::default(),
            std::future::pending,
        )
        .await;
        assert_eq!(result, Err(Silence::Dead { quiet_for: S * 3 / 2 }));
        assert_eq!(started.elapsed(), S * 3 / 2);
    }

    #[tokio::test(start_paused = true)]
    async fn a_failed_ping_ends_the_wait_immediately() {
        let result = answer(std::future::pending::<()>(), SilencePolicy::default(), || async {
            false
        })
        .await;
        assert_eq!(result, Err(Silence::Dead { quiet_for: S / 2 }));
    }

    #[tokio::test(start_paused = true)]
    async fn a_response_that_arrives_during_a_ping_is_returned() {
        let result = answer(sleep(S + S / 4), SilencePolicy::default(), std::future::pending).await;
        assert_eq!(result, Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_peer_that_only_answers_pings_times_out() {
        let result = answer(std::future::pending::<()>(), SilencePolicy::default(), || async {
            true
        })
        .await;
        let quiet_for = SilencePolicy::default().progress_deadline;
        assert_eq!(result, Err(Silence::Stalled { quiet_for }));
    }

    #[tokio::test(start_paused = true)]
    async fn a_body_ends_with_an_error_when_a_ping_fails() {
        let n_pings = Cell::new(0);
        let ping = || async {
            n_pings.set(n_pings.get() + 1);
            n_pings.get() < 3
        };
        let items: Vec<_> = guard(slow(vec![0, 1250, 0, 60_000]), SilencePolicy::default(), ping)
            .collect()
            .await;
        assert_eq!(items, [Ok(0), Ok(1), Ok(2), Err(Silence::Dead { quiet_for: S / 2 })]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_reader_causes_no_timeout() {
        let mut body = pin!(guard(slow(vec![0, 0, 0]), SilencePolicy::default(), || async { false }));
        for expected in 0..3 {
            sleep(100 * S).await;
            assert_eq!(body.next().await, Some(Ok(expected)));
        }
        assert_eq!(body.next().await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_body_without_progress_times_out() {
        let items: Vec<_> = no_progress(slow(vec![120_000, 29_000, 31_000]), 240 * S, 30 * S)
            .collect()
            .await;
        assert_eq!(items, [Ok(0), Ok(1), Err(Silence::Stalled { quiet_for: 30 * S })]);
        let items: Vec<_> = no_progress(slow(vec![241_000]), 240 * S, 30 * S).collect().await;
        assert_eq!(items, [Err(Silence::Stalled { quiet_for: 240 * S })]);
    }
}
