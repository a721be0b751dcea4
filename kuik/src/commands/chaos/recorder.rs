//! Keeps the timeline of a drill, and shows what the drill is waiting for.

use std::cell::{Ref, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use drill::plan::{Skipped, Step};
use drill::timeline::{Cause, Fault, PodStart, Pull, Timeline, duration_text, rounded};
use tokio::time::{Instant, sleep};

use super::probe::{ProbeError, ProbeErrorKind};
use crate::output::console::Console;

/// The pause between two checks of a condition.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The observations of the tasks of one drill, which run on one thread.
pub(super) struct Recorder {
    started_at: Instant,
    console: Console,
    state: RefCell<State>,
}

#[derive(Default)]
struct State {
    timeline: Timeline,
    /// For each fault of the timeline, the cause for which pulls may fail during it.
    excuses: Vec<Option<Cause>>,
    skipped: Vec<Skipped>,
    /// When the last successful pull of each probe began.
    last_success: BTreeMap<String, f64>,
    /// The last error of each probe that has had no success since.
    troubles: BTreeMap<String, String>,
    waiting_for: String,
}

impl Recorder {
    pub(super) fn start(console: Console) -> Self {
        Self {
            started_at: Instant::now(),
            console,
            state: RefCell::default(),
        }
    }

    /// Returns the seconds since the start.
    pub(super) fn now(&self) -> f64 {
        rounded(self.started_at.elapsed().as_secs_f64())
    }

    pub(super) fn timeline(&self) -> Ref<'_, Timeline> {
        Ref::map(self.state.borrow(), |state| &state.timeline)
    }

    /// Repeats `check` until it succeeds. Its errors say what the drill is waiting for. The caller sets the timeout.
    pub(super) async fn until<T>(&self, check: impl AsyncFn() -> Result<T, String>) -> T {
        loop {
            match check().await {
                Ok(value) => return value,
                Err(reason) => self.wait_for(reason),
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    pub(super) fn wait_for(&self, reason: String) {
        self.console.awaiting(&reason);
        self.state.borrow_mut().waiting_for = reason;
    }

    /// Returns what the drill has waited for last.
    pub(super) fn waiting_for(&self) -> String {
        self.state.borrow().waiting_for.clone()
    }

    pub(super) fn begin_fault(&self, step: Step, excuse: Option<Cause>) {
        self.wait_for(step.name().to_owned());
        let mut state = self.state.borrow_mut();
        state.excuses.push(excuse);
        state.timeline.faults.push(Fault {
            name: step.name().to_owned(),
            began: self.now(),
            recovered: None,
            evidence: String::new(),
        });
    }

    /// Records the recovery from the last fault.
    pub(super) fn end_fault(&self, evidence: String) {
        if let Some(fault) = self.state.borrow_mut().timeline.faults.last_mut() {
            let took = duration_text(self.now() - fault.began);
            self.console
                .note(&format!("{}: {evidence}; whole again after {took}", fault.name));
            (fault.recovered, fault.evidence) = (Some(self.now()), evidence);
        }
    }

    /// Records that the last fault has not happened.
    pub(super) fn skip_fault(&self, skipped: Skipped) {
        self.console
            .note(&format!("{}: skipped, {}", skipped.name, skipped.reason));
        let mut state = self.state.borrow_mut();
        state.timeline.faults.pop();
        state.excuses.pop();
        state.skipped.push(skipped);
    }

    pub(super) fn note_pull(&self, probe: &str, (began, ended): (f64, f64), error: Option<ProbeError>) {
        let mut state = self.state.borrow_mut();
        let failure = error.map(|error| (state.cause_of(&error, began, ended), format!("{probe}: {}", error.text)));
        match &failure {
            Some((_, text)) => {
                state.troubles.insert(probe.to_owned(), text.clone());
            }
            None => {
                state.last_success.insert(probe.to_owned(), began);
                state.troubles.remove(probe);
            }
        }
        state.timeline.pulls.push(Pull { began, ended, failure });
    }

    /// Records why a probe sends no results.
    pub(super) fn note_trouble(&self, probe: &str, trouble: &str) {
        let troubles = &mut self.state.borrow_mut().troubles;
        troubles.insert(probe.to_owned(), format!("{probe}: {trouble}"));
    }

    pub(super) fn note_leader(&self, name: Option<String>) {
        self.state.borrow_mut().timeline.note_leader(self.now(), name);
    }

    pub(super) fn note_pod(&self, pod: PodStart) {
        self.state.borrow_mut().timeline.pods.push(pod);
    }

    /// Checks that each of `n_probes` has finished a pull that began after `since`.
    pub(super) fn check_probes(&self, n_probes: usize, since: f64) -> Result<(), String> {
        let state = self.state.borrow();
        if state.last_success.values().filter(|began| **began >= since).count() >= n_probes {
            return Ok(());
        }
        Err(match state.troubles.values().next() {
            Some(trouble) => format!("a probe cannot pull, {trouble}"),
            None => "a probe has not pulled yet".to_owned(),
        })
    }

    pub(super) fn finish(self) -> (Timeline, Vec<Skipped>) {
        let state = self.state.into_inner();
        (state.timeline, state.skipped)
    }
}

impl State {
    fn cause_of(&self, error: &ProbeError, began: f64, ended: f64) -> Cause {
        let faults = self.timeline.faults.iter().zip(&self.excuses);
        let mut excuses = faults.filter_map(|(fault, excuse)| excuse.filter(|_| fault.overlaps(began, ended)));
        let excuse = match error.kind {
            ProbeErrorKind::WrongBytes => return Cause::WrongBytes,
            ProbeErrorKind::Connection => excuses.next(),
            ProbeErrorKind::Refused => excuses.find(|excuse| *excuse != Cause::ProxyDown),
            ProbeErrorKind::Timeout => None,
        };
        excuse.unwrap_or(Cause::Unexplained)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn failure_is_excused_only_by_a_fault_that_explains_it() {
        let recorder = Recorder::start(Console::new());
        let faults = [
            (Step::Leader, None),
            (Step::All, Some(Cause::ReplicasDown)),
            (Step::Proxies, Some(Cause::ProxyDown)),
        ];
        for (step, excuse) in faults {
            recorder.begin_fault(step, excuse);
            sleep(Duration::from_secs(5)).await;
            recorder.end_fault(String::new());
            sleep(Duration::from_secs(5)).await;
        }
        let table = [
            (1.0, ProbeErrorKind::Refused, Cause::Unexplained),
            (11.0, ProbeErrorKind::Refused, Cause::ReplicasDown),
            (11.0, ProbeErrorKind::WrongBytes, Cause::WrongBytes),
            (11.0, ProbeErrorKind::Timeout, Cause::Unexplained),
            (16.0, ProbeErrorKind::Refused, Cause::Unexplained),
            (21.0, ProbeErrorKind::Connection, Cause::ProxyDown),
            (21.0, ProbeErrorKind::Refused, Cause::Unexplained),
        ];
        for (at, kind, expected) in table {
            let text = String::new();
            let cause = recorder
                .state
                .borrow()
                .cause_of(&ProbeError { kind, text }, at, at + 1.0);
            assert_eq!(cause, expected, "{kind:?} at {at}");
        }
    }
}
