//! Reports problems with the object store.

use std::time::Duration;

use tokio::time::Instant;

use super::problem::{Problem, Report};
use crate::kubernetes::events::Notice;

/// How long a problem must last before it is reported. Longer than a restart of the object store takes.
const REPORTED_AFTER: Duration = Duration::from_secs(60);

/// Decides when to report problems with the object store. Pure.
pub(super) struct StoreReports(Problem);

impl StoreReports {
    pub(super) fn new() -> Self {
        Self(Problem::new(REPORTED_AFTER))
    }

    /// Returns the event that is due. `problems` has one line from each responding node, which is empty if that node
    /// has no problem.
    pub(super) fn observe(&mut self, problems: &[String], now: Instant) -> Option<Notice> {
        let first = problems.iter().find(|problem| !problem.is_empty());
        let exists = (!problems.is_empty()).then_some(first.is_some());
        Some(match self.0.observe(exists, now)? {
            Report::Exists => Notice::warning(
                "ObjectStoreUnhealthy",
                format!(
                    "{}. Meanwhile pulls use the disks of the cache nodes, and the source registries",
                    first?
                ),
            ),
            Report::Ended => Notice::normal("ObjectStoreHealthy", "the object store works again"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lasting_problem_of_one_node_is_reported_and_so_is_its_end() {
        let (mut reports, start) = (StoreReports::new(), Instant::now());
        let mut observe = |minute: u32, problem: &str| {
            let problems = [String::new(), problem.to_owned()];
            let notice = reports.observe(&problems, start + REPORTED_AFTER * minute);
            notice.map(|notice| notice.text).unwrap_or_default()
        };
        assert_eq!(observe(0, "object store is full"), "");
        assert!(observe(1, "object store is full").starts_with("object store is full. "));
        assert_eq!([observe(2, ""), observe(3, "")], ["", "the object store works again"]);
    }
}
