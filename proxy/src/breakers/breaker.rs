//! A circuit breaker as a pure state machine: callers pass the time and the outcomes.
//!
//! Guarantees that an unresponsive source costs one timeout, not one per request. After a [`Fault::Dead`] the breaker
//! opens immediately, and only an answer to a probe or a request closes it again. The pause between probes doubles up
//! to the maximum of [`PROBE_BACKOFF`]. The caller decides how to probe.

use std::time::Duration;

use daemon::backoff::Backoff;
use tokio::time::Instant;

/// The pauses between probes. A node that restarts is back in about a second. After a long outage, a node is used again
/// at most the longest pause after it recovers.
pub(crate) const PROBE_BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(8));
/// Number of refusals in a row that open the breaker of a source that does answer; fewer are normal.
pub(crate) const REFUSALS_MAX: u32 = 3;

/// The way in which an attempt at the source failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    /// No connection, no answer, or a connection that broke: the next attempt would cost its deadline again.
    Dead,
    /// The source refused immediately. That is cheap, so the breaker opens only after [`REFUSALS_MAX`] refusals in a
    /// row.
    Refusing,
}

/// The state of a breaker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BreakerState {
    /// The source is used normally.
    Closed,
    /// The source is used only if nothing else is left.
    Open,
    /// Like open, while a probe is under way.
    HalfOpen,
}

/// The breaker of one source.
#[derive(Debug, Clone)]
pub(crate) struct Breaker {
    state: BreakerState,
    refusals: u32,
    /// Whether the breaker is open only as a precaution: no request has failed, and the next probe decides.
    is_doubt: bool,
    pause: Duration,
    probe_at: Option<Instant>,
}

impl Default for Breaker {
    fn default() -> Self {
        Self {
            state: BreakerState::Closed,
            refusals: 0,
            is_doubt: false,
            pause: PROBE_BACKOFF.first,
            probe_at: None,
        }
    }
}

impl Breaker {
    /// Returns whether the source should be used like any other.
    pub(crate) fn is_closed(&self) -> bool {
        self.state == BreakerState::Closed
    }

    /// Lets one request per pause through an open breaker, for sources that are not probed in the background.
    ///
    /// That request may be dropped without a result: after the next pause another one is let through.
    pub(crate) fn admit_one(&mut self, now: Instant) -> bool {
        let due = self.probe_at.is_some_and(|at| at <= now);
        if due {
            self.probe_failed(now);
        }
        due
    }

    /// Returns when the next probe is due; `None` while closed or while a probe is under way.
    pub(crate) fn probe_at(&self) -> Option<Instant> {
        self.probe_at
    }

    /// Records that the source answered a request or a probe.
    pub(crate) fn succeeded(&mut self) {
        *self = Self::default();
    }

    /// Records a failed request.
    pub(crate) fn failed(&mut self, fault: Fault, now: Instant) {
        match (self.state, fault) {
            (BreakerState::Closed, Fault::Dead) => self.open(now),
            (BreakerState::Closed, Fault::Refusing) => {
                self.refusals += 1;
                if self.refusals >= REFUSALS_MAX {
                    self.open(now);
                }
            }
            // The source is only used as a last resort already, so another failure changes nothing.
            (BreakerState::Open | BreakerState::HalfOpen, _) => {}
        }
    }

    /// Opens a closed breaker as a precaution, although no request has failed, and makes a probe due immediately.
    pub(crate) fn doubt(&mut self, now: Instant) {
        if self.is_closed() {
            self.state = BreakerState::Open;
            self.probe_at = Some(now);
            self.is_doubt = true;
        }
    }

    /// Returns whether the breaker was opened only as a precaution, and clears that mark.
    pub(crate) fn take_doubt(&mut self) -> bool {
        std::mem::take(&mut self.is_doubt)
    }

    /// Starts a probe if one is due: returns `true` to at most one caller per pause.
    ///
    /// That caller must report [`Breaker::succeeded`] or [`Breaker::probe_failed`].
    pub(crate) fn take_probe(&mut self, now: Instant) -> bool {
        let due = self.probe_at.is_some_and(|at| at <= now);
        if due {
            self.state = BreakerState::HalfOpen;
            self.probe_at = None;
        }
        due
    }

    /// Records a failed probe: the breaker stays open, with twice the pause.
    pub(crate) fn probe_failed(&mut self, now: Instant) {
        self.pause = PROBE_BACKOFF.next(self.pause);
        self.open(now);
    }

    fn open(&mut self, now: Instant) {
        self.state = BreakerState::Open;
        self.probe_at = Some(now + self.pause);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn at(millis: u64) -> Instant {
        // A fixed origin per test process keeps the arithmetic readable.
        static ORIGIN: std::sync::OnceLock<Instant> = std::sync::OnceLock::new();
        *ORIGIN.get_or_init(Instant::now) + Duration::from_millis(millis)
    }

    #[test]
    fn breaker_opens_at_the_first_timeout() {
        let mut breaker = Breaker::default();
        breaker.failed(Fault::Dead, at(0));
        assert_eq!(breaker.state, BreakerState::Open);
    }

    #[test]
    fn breaker_opens_after_several_refusals_in_a_row() {
        let mut breaker = Breaker::default();
        for _ in 1..REFUSALS_MAX {
            breaker.failed(Fault::Refusing, at(0));
        }
        assert_eq!(breaker.state, BreakerState::Closed);
        breaker.succeeded();
        breaker.failed(Fault::Refusing, at(0));
        assert_eq!(
            breaker.state,
            BreakerState::Closed,
            "a success in between starts the count again"
        );
        for _ in 1..REFUSALS_MAX {
            breaker.failed(Fault::Refusing, at(0));
        }
        assert_eq!(breaker.state, BreakerState::Open);
    }

    #[test]
    fn one_probe_per_pause_and_its_answer_closes_the_breaker() {
        let mut breaker = Breaker::default();
        breaker.failed(Fault::Dead, at(0));
        assert!(!breaker.take_probe(at(499)));
        assert!(breaker.take_probe(at(500)));
        assert!(!breaker.take_probe(at(60_000)), "a probe is under way");
        assert_eq!(breaker.state, BreakerState::HalfOpen);
        breaker.succeeded();
        assert_eq!(breaker.state, BreakerState::Closed);
        assert_eq!(breaker.probe_at(), None);
    }

    #[test]
    fn pause_doubles_up_to_the_maximum() {
        let mut breaker = Breaker::default();
        let mut now = at(0);
        breaker.failed(Fault::Dead, now);
        let mut pauses = Vec::new();
        for _ in 0..6 {
            let next = breaker.probe_at().expect("open");
            pauses.push((next - now).as_millis());
            now = next;
            assert!(breaker.take_probe(now));
            breaker.probe_failed(now);
        }
        assert_eq!(pauses, [500, 1000, 2000, 4000, 8000, 8000]);
    }

    #[derive(Debug, Clone, Copy)]
    enum Event {
        Dead,
        Refusing,
        Succeeded,
        Probe { answered: bool },
    }

    fn event() -> impl Strategy<Value = Event> {
        prop_oneof![
            Just(Event::Dead),
            Just(Event::Refusing),
            Just(Event::Succeeded),
            any::<bool>().prop_map(|answered| Event::Probe { answered }),
        ]
    }

    proptest! {
        #[test]
        fn open_breaker_always_has_a_next_probe(events in prop::collection::vec((event(), 0u64..20_000), 0..60)) {
            let mut breaker = Breaker::default();
            let mut now = at(0);
            for (event, pause) in events {
                now += Duration::from_millis(pause);
                match event {
                    Event::Dead => breaker.failed(Fault::Dead, now),
                    Event::Refusing => breaker.failed(Fault::Refusing, now),
                    Event::Succeeded => breaker.succeeded(),
                    Event::Probe { answered } => if breaker.take_probe(now) {
                        if answered { breaker.succeeded() } else { breaker.probe_failed(now) }
                    },
                }
                match breaker.state {
                    BreakerState::Closed => prop_assert!(breaker.probe_at().is_none()),
                    _ => prop_assert!(breaker.probe_at().is_some_and(|at| at <= now + PROBE_BACKOFF.max)),
                }
            }
        }
    }
}
