//! The pulls that the proxies are serving right now. Each proxy reports to the cache nodes in turn, so their lists are merged.

use std::cmp::Reverse;

use proto::progress::{REPORT_PATH, RunningPull, merge};

use crate::cluster::Cluster;
use crate::text::{age, size};

/// Returns the running pulls, the longest first. A cache node that fails or runs an earlier version contributes none.
pub async fn list(cluster: &Cluster) -> Vec<RunningPull> {
    let answers = cluster.ask(REPORT_PATH).await.unwrap_or_default();
    let states = merge(answers.into_iter().filter_map(|answer| answer.result.ok()));
    let mut pulls = Vec::from_iter(
        states
            .into_values()
            .flat_map(|state| state.running)
            .filter(|pull| !pull.is_idle),
    );
    pulls.sort_by_key(|pull| Reverse(pull.running_ms.saturating_add(pull.age_ms)));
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
