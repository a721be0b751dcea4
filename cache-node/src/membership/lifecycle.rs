//! Takes a node that was told to stop through the states of [`super::state_machine`], until it may shut down.
//!
//! A pod is not told whether it is restarted or removed. The node learns that from the wanted number of nodes in the
//! replicated state, which the controller records as soon as it changes.

use std::pin::pin;
use std::time::Duration;

use daemon::runtime::one_line;
use tokio::time::{Instant, sleep_until, timeout};

use super::decommission::{Decommission, POLL_INTERVAL};
use super::restart_permit::RestartPermit;
use super::state_machine::{Event, State, StateMachine};

/// How long after the stop signal a change of the wanted number of nodes may take to arrive.
const NEWS_MAX: Duration = Duration::from_secs(2);

/// The parts that a node needs before it stops.
pub(crate) struct Lifecycle {
    pub(crate) state: StateMachine,
    /// `None` if the nodes of this cluster stop without an order.
    pub(crate) permit: Option<RestartPermit>,
    pub(crate) decommission: Decommission,
    /// Timeout of a decommissioning, including any wait for a permit.
    pub(crate) time_max: Duration,
}

impl Lifecycle {
    /// Handles the stop signal. Returns when the node may shut down.
    pub(crate) async fn stop(self) {
        let told_at = Instant::now();
        let mut state = self.state.apply(Event::StopSignal);
        loop {
            let event = match state {
                State::AwaitingPermit => self.unless_unwanted(self.await_permit(told_at), Event::Permit).await,
                State::Permitted => self.unless_unwanted(self.prepare_restart(told_at), Event::Done).await,
                State::Decommissioning => self.decommission.run(told_at + NEWS_MAX + self.time_max).await,
                State::Stopped => return,
                State::CatchingUp | State::Ready => unreachable!("no event after the stop signal leads here"),
            };
            state = self.state.apply(event);
        }
    }

    async fn await_permit(&self, told_at: Instant) {
        if let Some(permit) = &self.permit {
            permit.wait(told_at).await;
        }
    }

    async fn prepare_restart(&self, told_at: Instant) {
        if let Some(permit) = &self.permit {
            permit.transfer_only_vote(told_at).await;
        }
        // Node 0 is never removed, so it need not wait for a change of the wanted number.
        if self.decommission.ordinal != 0 {
            sleep_until(told_at + NEWS_MAX).await;
        }
    }

    /// Does `work` and returns `done`, unless this node turns out to be unwanted before `work` ends.
    async fn unless_unwanted(&self, work: impl Future<Output = ()>, done: Event) -> Event {
        match becomes_true_before(pin!(work), || self.decommission.is_unwanted()).await {
            Ok(true) => Event::Unwanted,
            Ok(false) => done,
            Err(error) => {
                tracing::error!(error = one_line(&error), "replicated state unreadable, stopping");
                done
            }
        }
    }
}

/// Whether `condition` becomes true before `end` completes, or is true at that moment.
async fn becomes_true_before<E>(
    mut end: impl Future + Unpin,
    condition: impl Fn() -> Result<bool, E>,
) -> Result<bool, E> {
    while !condition()? {
        if timeout(POLL_INTERVAL, &mut end).await.is_ok() {
            return condition();
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use tokio::time::sleep;

    use super::*;

    /// Returns when a node that may stop after 30 seconds knows whether it is removed, and the answer. The news arrives after
    /// `news`.
    async fn learns(news: Duration) -> (bool, Duration) {
        let started = Instant::now();
        let end = pin!(sleep(Duration::from_secs(30)));
        let is_surplus = || Ok::<_, Infallible>(started.elapsed() >= news);
        let is_removed = becomes_true_before(end, is_surplus).await.unwrap();
        (is_removed, started.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn news_of_the_removal_counts_until_the_node_may_stop() {
        for seconds in [0, 1, 10, 30] {
            let news = Duration::from_secs(seconds);
            let (is_removed, after) = learns(news).await;
            assert!(is_removed && after <= news + POLL_INTERVAL, "{news:?}: {after:?}");
        }
        let (is_removed, after) = learns(Duration::from_secs(40)).await;
        assert!(!is_removed && after < Duration::from_secs(31), "{after:?}");
    }
}
