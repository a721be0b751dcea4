//! The result of a run with faults. Its JSON form must stay stable.

mod chart;
mod html;
mod text;

use std::collections::BTreeMap;

use serde::Serialize;

use crate::finding::{Finding, Severity};
use crate::plan::Skipped;
use crate::timeline::{Cause, Fault, Leader, PodStart, Pull, Timeline, rounded};

/// The result of a run. `Display` is the text for a terminal.
#[derive(Clone, Debug, Serialize)]
pub struct Report {
    #[serde(flatten)]
    pub heading: Heading,
    pub verdict: Verdict,
    /// The failures first.
    pub findings: Vec<Finding>,
    pub duration_seconds: f64,
    pub pulls: PullSummary,
    pub failed_pulls: Vec<FailedPulls>,
    pub faults: Vec<FaultSummary>,
    pub skipped: Vec<Skipped>,
    pub leaders: Vec<Leader>,
    pub pods: Vec<PodStart>,
    #[serde(skip)]
    all_pulls: Vec<Pull>,
}

/// What a report is about.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Heading {
    pub title: String,
    /// The installation, and how it was probed, in sentences.
    pub subject: Vec<String>,
    /// Milliseconds since 1970.
    pub began_at_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    Passed,
    Failed,
    /// The cache is not redundant, so no fault was injected.
    Refused,
    /// The run ended early, and had found no failure by then.
    Interrupted,
}

/// Sums over pulls.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct PullSummary {
    pub total: usize,
    pub failed: usize,
    /// The failed pulls that should have worked.
    pub unexpected: usize,
    /// Of the pulls that worked.
    pub median_seconds: Option<f64>,
    pub slowest_seconds: Option<f64>,
}

/// The failed pulls with one cause.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct FailedPulls {
    pub cause: Cause,
    pub expected: bool,
    pub explanation: &'static str,
    pub count: usize,
    pub first_error: String,
}

/// A fault, and the pulls until the cluster had recovered from it.
#[derive(Clone, Debug, Serialize)]
pub struct FaultSummary {
    #[serde(flatten)]
    pub fault: Fault,
    pub pulls: PullSummary,
}

impl Report {
    /// Returns the report of a run that has reached its end. The run has passed unless a finding is a failure.
    pub fn new(heading: Heading, timeline: Timeline, mut findings: Vec<Finding>) -> Self {
        findings.sort_by_key(|finding| finding.severity);
        let has_failed = findings.iter().any(|finding| finding.severity == Severity::Failure);
        let summary = |fault: &Fault| FaultSummary {
            pulls: PullSummary::of(
                timeline
                    .pulls
                    .iter()
                    .filter(|pull| fault.overlaps(pull.began, pull.ended)),
            ),
            fault: fault.clone(),
        };
        Self {
            heading,
            verdict: if has_failed { Verdict::Failed } else { Verdict::Passed },
            findings,
            duration_seconds: rounded(timeline.end()),
            pulls: PullSummary::of(timeline.pulls.iter()),
            failed_pulls: FailedPulls::of(&timeline.pulls),
            faults: timeline.faults.iter().map(summary).collect(),
            skipped: Vec::new(),
            leaders: timeline.leaders,
            pods: timeline.pods,
            all_pulls: timeline.pulls,
        }
    }

    /// Returns the report as one file that needs no network and no script.
    pub fn to_html(&self) -> String {
        html::page(self).into_string()
    }

    /// Returns the verdict in one sentence.
    fn conclusion(&self) -> &'static str {
        match self.verdict {
            Verdict::Passed => "Passed: no image was lost, no byte was wrong, and every pull that could work did.",
            Verdict::Failed => "Failed: the findings say why.",
            Verdict::Refused => "Refused: the cache is not redundant, so no fault was injected.",
            Verdict::Interrupted => "Interrupted: the run had found no failure until then.",
        }
    }
}

impl PullSummary {
    fn of<'a>(pulls: impl Iterator<Item = &'a Pull>) -> Self {
        let (mut summary, mut times) = (Self::default(), Vec::new());
        for pull in pulls {
            summary.total += 1;
            match &pull.failure {
                Some((cause, _)) => {
                    summary.failed += 1;
                    summary.unexpected += usize::from(!cause.is_expected());
                }
                None => times.push(pull.seconds()),
            }
        }
        times.sort_by(f64::total_cmp);
        Self {
            median_seconds: times.get(times.len() / 2).copied(),
            slowest_seconds: times.last().copied(),
            ..summary
        }
    }
}

impl FailedPulls {
    fn of(pulls: &[Pull]) -> Vec<Self> {
        let mut by_cause = BTreeMap::new();
        for (cause, error) in pulls.iter().filter_map(|pull| pull.failure.as_ref()) {
            let first = || Self {
                cause: *cause,
                expected: cause.is_expected(),
                explanation: cause.explanation(),
                count: 0,
                first_error: error.clone(),
            };
            by_cause.entry(*cause).or_insert_with(first).count += 1;
        }
        by_cause.into_values().collect()
    }
}

impl std::fmt::Display for FailedPulls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let kind = if self.expected { "expected" } else { "NOT expected" };
        write!(f, "{} {kind}: {}", self.count, self.explanation)
    }
}

impl FaultSummary {
    /// Returns the time from the fault until the cluster was whole again, for people.
    fn recovery_text(&self) -> String {
        let seconds = self.fault.recovered.map(|recovered| recovered - self.fault.began);
        seconds.map_or_else(|| "not seen".to_owned(), crate::timeline::duration_text)
    }
}

/// Returns a time that may be unknown, for people.
fn time_text(seconds: Option<f64>) -> String {
    seconds.map_or_else(|| "-".to_owned(), crate::timeline::duration_text)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const MARKUP: &str = "<script>alert(1)</script>";

    /// A run with one fault from second 10 to 20, and a pull every `interval` seconds.
    fn report(n_pulls: u32, interval: f64) -> Report {
        let pull = |number| {
            let began = f64::from(number) * interval;
            let cause = [
                (12, Cause::ReplicasDown),
                (13, Cause::ReplicasDown),
                (30, Cause::Unexplained),
            ];
            let cause = cause.into_iter().find(|(at, _)| *at == number);
            Pull {
                began,
                ended: began + 0.25,
                failure: cause.map(|(_, cause)| (cause, MARKUP.to_owned())),
            }
        };
        let fault = Fault {
            name: MARKUP.to_owned(),
            began: 10.0,
            recovered: Some(20.0),
            evidence: MARKUP.to_owned(),
        };
        let mut timeline = Timeline {
            faults: vec![fault],
            pulls: (0..n_pulls).map(pull).collect(),
            ..Timeline::default()
        };
        timeline.note_leader(0.0, Some(MARKUP.to_owned()));
        let heading = Heading {
            title: MARKUP.to_owned(),
            subject: vec![MARKUP.to_owned()],
            began_at_ms: 0,
        };
        Report::new(heading, timeline, vec![Finding::advice(MARKUP).remedy(MARKUP)])
    }

    #[test]
    fn failed_pulls_are_split_by_cause_and_counted_for_their_fault() {
        let document = serde_json::to_value(report(40, 1.0)).unwrap();
        let causes = document["failed_pulls"].as_array().unwrap().iter();
        let causes: Vec<_> = causes
            .map(|of| json!([of["cause"], of["expected"], of["count"]]))
            .collect();
        assert_eq!(
            causes,
            [json!(["unexplained", false, 1]), json!(["replicas_down", true, 2])]
        );
        let during =
            json!({"total": 11, "failed": 2, "unexpected": 0, "median_seconds": 0.25, "slowest_seconds": 0.25});
        assert_eq!(document["faults"][0]["pulls"], during);
    }

    #[test]
    fn text_of_others_stays_text_in_the_page() {
        let page = report(40, 1.0).to_html();
        assert!(!page.contains("<script") && page.contains("&lt;script&gt;"));
    }

    #[test]
    fn page_of_a_long_run_is_small_and_that_of_an_empty_run_has_no_invalid_number() {
        assert!(report(100_000, 0.05).to_html().len() < 100_000);
        let empty = Report::new(Heading::default(), Timeline::default(), Vec::new());
        assert!(!empty.to_html().contains("NaN") && !empty.to_string().contains("NaN"));
    }
}
