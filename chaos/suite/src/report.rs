//! The result of a run, as text, as JSON and as a page.

mod page;

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use clap::ValueEnum;
use drill::report::FailedPulls;
use reports::text::count;
use serde::Serialize;

use crate::checks::{Promise, Violation};
use crate::fault::Kind;
use crate::gaps::{longest_gap, longest_gaps};
use crate::history::{History, Pull, PullResult};
use crate::options::Options;

/// The result of a run.
#[derive(Debug, Serialize)]
pub struct Report {
    seed: u64,
    duration_seconds: u64,
    nodes: usize,
    /// The command that repeats the run.
    replay: String,
    /// Number of faults by kind. Each has been proven to have happened.
    faults: BTreeMap<Kind, usize>,
    /// All faults in order.
    injected: Vec<Injected>,
    slowest_recovery_seconds: f64,
    longest_seconds_without_commit: WithoutCommit,
    pulls: Pulls,
    failed_pulls: Vec<FailedPulls>,
    /// Number of answers for the moving tag, and of those that were marked as stale.
    tag_reads: usize,
    stale_tag_reads: usize,
    acknowledged_images: usize,
    read_back_images: usize,
    clusters: usize,
    /// Processes that ended by themselves and were restarted, with the ends of their logs.
    exits: Vec<String>,
    violations: Vec<Found>,
    #[serde(skip)]
    page: drill::report::Report,
}

#[derive(Debug, Serialize)]
struct Injected {
    at_seconds: f64,
    fault: String,
    lasted_seconds: f64,
    recovery_seconds: f64,
    evidence: String,
    longest_seconds_without_commit: f64,
}

/// The longest times in seconds during which the cluster committed nothing.
#[derive(Debug, Serialize)]
struct WithoutCommit {
    by_kind: BTreeMap<Kind, f64>,
    /// In all changes that operators make themselves; `None` if there were none.
    planned_changes: Option<f64>,
}

#[derive(Debug, Serialize)]
struct Pulls {
    total: usize,
    correct: usize,
    failed: usize,
    /// Pulls that got the new image of a held tag, because the proxy had to ask the source.
    not_held: usize,
    /// The slowest pull of an image that had all its copies.
    slowest_cached: Option<Slowest>,
    /// The slowest pull of any other image. It waits for the source.
    slowest_new: Option<Slowest>,
}

#[derive(Debug, Serialize)]
struct Slowest {
    seconds: f64,
    at_seconds: f64,
}

#[derive(Debug, Serialize)]
struct Found {
    at_seconds: f64,
    text: String,
}

/// Figures that are not in the history.
#[derive(Debug)]
pub(crate) struct Summary {
    pub(crate) promise: Promise,
    pub(crate) n_acknowledged: usize,
    pub(crate) exits: Vec<String>,
}

impl Report {
    pub(crate) fn new(options: &Options, history: &History, violations: Vec<Violation>, summary: Summary) -> Self {
        let page = page::of(options, &replay(options), history, &violations, summary.promise);
        let mut faults = BTreeMap::new();
        history
            .faults
            .iter()
            .for_each(|fault| *faults.entry(fault.fault.kind).or_insert(0) += 1);
        let injected = history.faults.iter().map(|fault| Injected {
            at_seconds: seconds(fault.began),
            fault: fault.fault.to_string(),
            lasted_seconds: seconds(fault.ended - fault.began),
            recovery_seconds: seconds(fault.recovered - fault.ended),
            evidence: fault.evidence.clone(),
            longest_seconds_without_commit: seconds(longest_gap(&history.commits, fault)),
        });
        let recoveries = history.faults.iter().map(|fault| fault.recovered - fault.ended);
        let violations = violations.into_iter().map(|violation| Found {
            at_seconds: seconds(violation.at),
            text: violation.text,
        });
        Self {
            seed: options.seed,
            duration_seconds: options.duration.as_secs(),
            nodes: options.nodes,
            replay: replay(options),
            faults,
            injected: injected.collect(),
            slowest_recovery_seconds: seconds(recoveries.max().unwrap_or_default()),
            longest_seconds_without_commit: WithoutCommit::of(history),
            pulls: Pulls::of(history),
            failed_pulls: page.failed_pulls.clone(),
            tag_reads: history.tag_reads.len(),
            stale_tag_reads: history.tag_reads.iter().filter(|read| read.is_stale).count(),
            acknowledged_images: summary.n_acknowledged,
            read_back_images: history.read_back.len(),
            clusters: history.cluster_ids.len(),
            exits: summary.exits,
            violations: violations.collect(),
            page,
        }
    }

    /// Returns the report as one HTML file.
    pub fn to_html(&self) -> String {
        self.page.to_html()
    }

    /// Whether the product kept all its promises.
    pub fn is_ok(&self) -> bool {
        self.violations.is_empty()
    }
}

impl WithoutCommit {
    fn of(history: &History) -> Self {
        let gaps = longest_gaps(history);
        let planned = gaps.iter().filter(|(kind, _)| kind.is_planned());
        Self {
            planned_changes: planned.map(|(_, gap)| *gap).max().map(seconds),
            by_kind: gaps.into_iter().map(|(kind, gap)| (kind, seconds(gap))).collect(),
        }
    }
}

impl Pulls {
    fn of(history: &History) -> Self {
        let pulls = &history.pulls;
        let is_failed = |pull: &&Pull| matches!(pull.result, PullResult::Failed { .. });
        Self {
            total: pulls.len(),
            correct: pulls.iter().filter(|pull| pull.result == PullResult::Correct).count(),
            failed: pulls.iter().filter(is_failed).count(),
            not_held: pulls.iter().filter(|pull| pull.result == PullResult::NotHeld).count(),
            slowest_cached: Slowest::of(pulls, true),
            slowest_new: Slowest::of(pulls, false),
        }
    }
}

impl Slowest {
    fn of(pulls: &[Pull], was_copied: bool) -> Option<Self> {
        let correct = pulls.iter().filter(|pull| pull.result == PullResult::Correct);
        let pulls = correct.filter(|pull| pull.was_copied == was_copied);
        let slowest = pulls.max_by_key(|pull| pull.ended - pull.began)?;
        Some(Self {
            seconds: seconds(slowest.ended - slowest.began),
            at_seconds: seconds(slowest.began),
        })
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "seed {}, {} nodes", self.seed, self.nodes)?;
        let n_faults: usize = self.faults.values().sum();
        writeln!(f, "faults: {n_faults} of {}", count(self.faults.len() as u64, "kind"))?;
        let without_commit = &self.longest_seconds_without_commit;
        for (kind, count) in &self.faults {
            write!(f, "  {:<27} {count}", kind.to_string())?;
            match without_commit.by_kind.get(kind) {
                Some(seconds) => writeln!(f, ", at most {seconds:.1} s without a commit")?,
                None => writeln!(f)?,
            }
        }
        if let Some(seconds) = without_commit.planned_changes {
            writeln!(f, "planned changes: at most {seconds:.1} s without a commit")?;
        }
        writeln!(f, "slowest recovery: {:.1} s", self.slowest_recovery_seconds)?;
        let pulls = &self.pulls;
        writeln!(
            f,
            "pulls: {}, {} correct, {} failed, {} past a rule for tags",
            pulls.total, pulls.correct, pulls.failed, pulls.not_held
        )?;
        for cause in &self.failed_pulls {
            writeln!(f, "  {cause}")?;
        }
        writeln!(
            f,
            "reads of a moving tag: {}, {} marked as stale",
            self.tag_reads, self.stale_tag_reads
        )?;
        for (name, slowest) in [("cached", &pulls.slowest_cached), ("new", &pulls.slowest_new)] {
            if let Some(Slowest { seconds, at_seconds }) = slowest {
                writeln!(
                    f,
                    "slowest pull of a {name} image: {seconds:.1} s, at {at_seconds:.1} s"
                )?;
            }
        }
        writeln!(
            f,
            "acknowledged images: {}, {} read back",
            self.acknowledged_images, self.read_back_images
        )?;
        writeln!(f, "clusters: {}", self.clusters)?;
        if !self.exits.is_empty() {
            writeln!(f, "processes that ended by themselves: {}", self.exits.len())?;
        }
        if self.is_ok() {
            return write!(f, "no violations");
        }
        writeln!(f, "violations: {}", self.violations.len())?;
        for violation in &self.violations {
            writeln!(f, "  {:.1} s: {}", violation.at_seconds, violation.text)?;
        }
        write!(f, "replay: {}", self.replay)
    }
}

fn replay(options: &Options) -> String {
    let mut arguments = format!(
        "--seed {} --duration {}s --nodes {}",
        options.seed,
        options.duration.as_secs(),
        options.nodes
    );
    for (is_set, flag) in [
        (options.lose_quorum, " --lose-quorum"),
        (options.upgrade, " --upgrade"),
        (options.object_store, " --object-store"),
    ] {
        if is_set {
            arguments.push_str(flag);
        }
    }
    if let Some(defect) = &options.defect {
        arguments.push_str(&format!(" --defect {defect}"));
    }
    if !options.faults.is_empty() {
        let faults = options.faults.iter().filter_map(Kind::to_possible_value);
        let faults: Vec<_> = faults.map(|value| value.get_name().to_owned()).collect();
        arguments.push_str(&format!(" --faults {}", faults.join(",")));
    }
    format!("make chaos ARGS=\"{arguments}\"")
}

fn seconds(duration: Duration) -> f64 {
    drill::timeline::rounded(duration.as_secs_f64())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replay_has_the_same_kinds_of_faults() {
        let options = Options {
            seed: 7,
            duration: Duration::from_secs(90),
            nodes: 3,
            lose_quorum: false,
            upgrade: false,
            object_store: false,
            defect: None,
            faults: vec![Kind::ReplaceAll, Kind::Kill],
            logs: "logs".into(),
        };
        let expected = "make chaos ARGS=\"--seed 7 --duration 90s --nodes 3 --faults replace-all,kill\"";
        assert_eq!(replay(&options), expected);
    }
}
