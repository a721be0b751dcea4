//! The images that were removed from the cache, and why. The cluster remembers the last 10 000 removals.

use std::cmp::Reverse;

use proto::report::RemovedImage;
use serde::Serialize;

use crate::answer::Answer;
use crate::cluster::Cluster;
use crate::error::ReportError;

/// A removal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct RemovalRow {
    #[serde(flatten)]
    pub removed: RemovedImage,
    /// The reason, for people.
    pub explanation: String,
}

/// Lists the removals of images whose names contain all words of `search`, the newest first. Nodes of earlier releases
/// report none.
///
/// # Errors
/// If no node responds.
pub async fn list(cluster: &Cluster, search: &str) -> Result<Vec<RemovalRow>, ReportError> {
    Ok(merge(cluster.ask_members("/removals").await?, search))
}

/// Returns the list of the node that knows the latest removal.
fn merge(answers: Vec<Answer<Vec<RemovedImage>>>, search: &str) -> Vec<RemovalRow> {
    let lists = answers.into_iter().filter_map(|answer| answer.result.ok());
    let latest = |list: &Vec<RemovedImage>| (list.iter().map(|removed| removed.removal.at_ms).max(), list.len());
    let mut list = lists.max_by_key(latest).unwrap_or_default();
    let search = search.to_lowercase();
    list.retain(|removed| {
        let name = removed.image.to_lowercase();
        search.split_whitespace().all(|word| name.contains(word))
    });
    list.sort_by_key(|removed| Reverse(removed.removal.at_ms));
    let row = |removed: RemovedImage| RemovalRow {
        explanation: explanation(&removed.removal.reason).to_owned(),
        removed,
    };
    list.into_iter().map(row).collect()
}

/// Returns the reason of a removal for people.
pub fn explanation(reason: &str) -> &str {
    match reason {
        "expired" => "it expired, as nobody had used it",
        "removed" => "it was removed by name, or its CachedImage was deleted",
        "evicted" => "it was evicted to free space for other images",
        other => other,
    }
}
