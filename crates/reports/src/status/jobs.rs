//! The background jobs of the cache nodes in the text output of `kuik status`.

use std::time::Duration;

use proto::worker::{WorkerState, WorkerStatus};

use super::MemberStatus;
use crate::text::{Table, age};

/// A job counts as failing once its steps have failed for this long. Single steps fail during every election.
const FAILING_AFTER: Duration = Duration::from_secs(30);

/// Returns the summary line; `None` if no node reports its jobs.
pub(super) fn summary(nodes: &[MemberStatus]) -> Option<String> {
    jobs(nodes).next()?;
    Some(match jobs(nodes).filter(|(_, job)| is_failing(job)).count() {
        0 => "no background job is failing".to_owned(),
        n_failing => format!("{n_failing} failing, see below"),
    })
}

/// Returns a table of all jobs, or of the failing jobs; `None` if it would be empty.
pub(super) fn table(nodes: &[MemberStatus], lists_all: bool) -> Option<Table> {
    let mut listed = jobs(nodes).filter(|(_, job)| lists_all || is_failing(job)).peekable();
    listed.peek()?;
    let mut table = Table::folded(["BACKGROUND JOB", "NODE", "STATE", "SINCE", "ERROR"]);
    for (node, job) in listed {
        let (state, since_ms_ago, error) = match &job.failure {
            Some(failure) => ("failing", failure.since_ms_ago, failure.error.as_str()),
            None => (state_name(job.state), job.since_ms_ago, "-"),
        };
        let since = age(Duration::from_millis(since_ms_ago));
        table.row([&job.name, node, state, &since, error].map(str::to_owned));
    }
    Some(table)
}

fn jobs(nodes: &[MemberStatus]) -> impl Iterator<Item = (&str, &WorkerStatus)> {
    nodes.iter().flat_map(|node| {
        let jobs = node.status.iter().flat_map(|status| &status.workers);
        jobs.map(|job| (node.name.as_str(), job))
    })
}

fn is_failing(job: &WorkerStatus) -> bool {
    let failure = job.failure.as_ref();
    failure.is_some_and(|failure| Duration::from_millis(failure.since_ms_ago) >= FAILING_AFTER)
}

fn state_name(state: WorkerState) -> &'static str {
    match state {
        WorkerState::Idle => "idle",
        WorkerState::Running => "running",
        WorkerState::Standby => "standby",
        WorkerState::Unknown => "unknown",
    }
}
