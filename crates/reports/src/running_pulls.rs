//! The pulls that the proxies are serving right now. Each proxy reports to the cache nodes in turn, so their lists are merged.

use std::cmp::Reverse;

use proto::progress::{REPORT_PATH, RunningPull};

use crate::cluster::Cluster;
use crate::text::{age, size};

/// Returns the running pulls, the longest first. A cache node that fails or runs an earlier version contributes none.
pub async fn list(cluster: &Cluster) -> Vec<RunningPull> {
    let answers = cluster.ask::<Vec<RunningPull>>(REPORT_PATH).await.unwrap_or_default();
    merge(
        answers
            .into_iter()
            .filter_map(|answer| answer.result.ok())
            .flatten()
            .collect(),
    )
}

/// Keeps the pulls of each proxy's latest report.
fn merge(mut pulls: Vec<RunningPull>) -> Vec<RunningPull> {
    pulls.sort_by_key(|pull| (pull.node.clone(), pull.age_ms));
    let latest = pulls
        .chunk_by(|one, other| one.node == other.node)
        .flat_map(|of_node| of_node.iter().filter(|pull| pull.age_ms == of_node[0].age_ms));
    let mut pulls: Vec<_> = latest.filter(|pull| !pull.is_idle).cloned().collect();
    pulls.sort_by_key(|pull| Reverse(pull.running_ms + pull.age_ms));
    pulls
}

/// `52.0 MiB of at most 100.0 MiB after 26 s, at 2.0 MiB/s; the registry is the limit`
pub fn progress(pull: &RunningPull) -> String {
    let total = pull.bytes_total.map(|total| format!(" of at most {}", size(total)));
    format!(
        "{}{} after {}, at {}/s; the {} is the limit",
        size(pull.bytes_done),
        total.unwrap_or_default(),
        age(pull.running_for()),
        size(pull.bytes_per_second),
        pull.limit.name()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pull(node: &str, age_ms: u64, is_idle: bool) -> RunningPull {
        let mut pull = RunningPull::default();
        (pull.node, pull.age_ms, pull.is_idle) = (node.to_owned(), age_ms, is_idle);
        pull
    }

    #[test]
    fn later_report_of_a_proxy_replaces_the_one_at_another_cache_node() {
        let reported = vec![
            pull("a", 5000, false),
            pull("b", 4500, false),
            pull("a", 1000, false),
            pull("b", 500, true),
        ];
        assert_eq!(merge(reported), [pull("a", 1000, false)]);
    }
}
