//! A report as text for a terminal.

use std::fmt;

use reports::text::{Table, count};

use super::{Report, time_text};
use crate::finding::{Finding, Severity};
use crate::timeline::PodStart;

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.faults.is_empty() {
            let mut table = Table::folded(["FAULT", "RECOVERED AFTER", "PULLS", "FAILED", "SLOWEST"]);
            for row in &self.faults {
                table.row([
                    row.fault.name.clone(),
                    row.recovery_text(),
                    row.pulls.total.to_string(),
                    row.pulls.failed.to_string(),
                    time_text(row.pulls.slowest_seconds),
                ]);
            }
            table.fmt(f)?;
            writeln!(f)?;
        }
        for skipped in &self.skipped {
            writeln!(f, "skipped  {}: {}", skipped.name, skipped.reason)?;
        }
        if self.pulls.total > 0 {
            let (total, failed, median) = (self.pulls.total, self.pulls.failed, self.pulls.median_seconds);
            writeln!(
                f,
                "pulls    {total}, of which {failed} failed; median {}",
                time_text(median)
            )?;
        }
        for cause in &self.failed_pulls {
            writeln!(f, "         {cause}")?;
        }
        if !self.pods.is_empty() {
            writeln!(f, "pods     {}", pods_text(&self.pods))?;
        }
        for finding in &self.findings {
            write!(f, "{finding}")?;
        }
        writeln!(f, "{}", self.conclusion())
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let label = match self.severity {
            Severity::Failure => "FAILURE",
            Severity::Advice => "advice",
        };
        let remedy = self.remedy.as_ref().map(|remedy| format!("\n         to do: {remedy}"));
        writeln!(f, "{label:<8} {}{}", self.text, remedy.unwrap_or_default())
    }
}

/// Sums up the pods in one line.
pub(super) fn pods_text(pods: &[PodStart]) -> String {
    let number = |applies: fn(&PodStart) -> bool| pods.iter().filter(|pod| applies(pod)).count();
    let slowest = pods.iter().filter(|pod| pod.started).map(PodStart::seconds);
    format!(
        "{} of {} started, the slowest after {}; {} saw an error, {} bypassed the cache",
        number(|pod| pod.started),
        count(pods.len() as u64, "pod"),
        time_text(slowest.reduce(f64::max)),
        number(|pod| pod.error.is_some()),
        number(|pod| pod.bypassed_cache),
    )
}
