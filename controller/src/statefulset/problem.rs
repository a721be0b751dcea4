//! Decides when to report a problem. Pure.
//!
//! A problem is reported once it has lasted for a while, periodically while it lasts, and when it has ended. A flapping
//! problem therefore causes no flood of events.

use std::time::Duration;

use tokio::time::Instant;

/// Default interval between repeated reports. An event is deleted after an hour, so it is repeated to stay visible.
const REPEAT_AFTER: Duration = Duration::from_secs(30 * 60);
/// How long a problem must be gone before it counts as ended.
const ENDS_AFTER: Duration = Duration::from_secs(30);

/// The history of one problem.
#[derive(Debug)]
pub(super) struct Problem {
    /// How long the problem must last before it is reported.
    begins_after: Duration,
    repeat_after: Duration,
    /// Since when every observation has contradicted the last report.
    changed_at: Option<Instant>,
    /// Time of the last warning. `None` if the problem was never reported, or has ended.
    warned_at: Option<Instant>,
}

/// A report that is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Report {
    Exists,
    Ended,
}

impl Problem {
    pub(super) fn new(begins_after: Duration) -> Self {
        Self {
            begins_after,
            repeat_after: REPEAT_AFTER,
            changed_at: None,
            warned_at: None,
        }
    }

    /// Sets the interval between repeated reports, which is half an hour by default.
    pub(super) fn repeated_after(self, repeat_after: Duration) -> Self {
        Self { repeat_after, ..self }
    }

    /// Whether the problem was reported and has not ended.
    pub(super) fn is_reported(&self) -> bool {
        self.warned_at.is_some()
    }

    /// Notes whether the problem exists now, and returns the report that is due. `None` means unknown.
    pub(super) fn observe(&mut self, exists: Option<bool>, now: Instant) -> Option<Report> {
        let Some(exists) = exists else {
            self.changed_at = None;
            return None;
        };
        if exists == self.warned_at.is_some() {
            self.changed_at = None;
            let warned_at = self.warned_at.as_mut()?;
            let is_due = now.saturating_duration_since(*warned_at) >= self.repeat_after;
            return is_due.then(|| {
                *warned_at = now;
                Report::Exists
            });
        }
        let lasted = now.saturating_duration_since(*self.changed_at.get_or_insert(now));
        if lasted < if exists { self.begins_after } else { ENDS_AFTER } {
            return None;
        }
        self.changed_at = None;
        self.warned_at = exists.then_some(now);
        Some(if exists { Report::Exists } else { Report::Ended })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the reports with their second, if the problem is observed every ten seconds and `exists` says when it does.
    fn reports(seconds: u64, exists: impl Fn(u64) -> Option<bool>) -> Vec<(u64, Report)> {
        let (mut problem, began) = (Problem::new(Duration::from_secs(60)), Instant::now());
        let observations = (0..seconds).step_by(10);
        let report = |second| {
            let report = problem.observe(exists(second), began + Duration::from_secs(second))?;
            Some((second, report))
        };
        observations.filter_map(report).collect()
    }

    #[test]
    fn problem_is_reported_when_it_lasts_now_and_then_and_when_it_has_ended() {
        let lasts_an_hour = reports(7200, |second| Some((100..3700).contains(&second)));
        let expected = [(160, Report::Exists), (1960, Report::Exists), (3730, Report::Ended)];
        assert_eq!(lasts_an_hour, expected);
    }

    #[test]
    fn problem_that_comes_and_goes_is_reported_at_most_once() {
        assert_eq!(reports(1800, |second| Some(second % 60 < 50)), []);
        let flaps_later = reports(1800, |second| Some(second < 100 || second % 60 < 50));
        assert_eq!(flaps_later, [(60, Report::Exists)]);
    }

    #[test]
    fn unknown_state_changes_nothing() {
        assert_eq!(reports(1800, |second| (second < 50).then_some(true)), []);
        assert_eq!(
            reports(1800, |second| (second < 100).then_some(true)),
            [(60, Report::Exists)]
        );
    }
}
