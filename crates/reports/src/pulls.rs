//! Who has pulled which image. Each cache node has its own history, so the histories are added up.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fmt;

use proto::pulls::{Pull, PullsReport, REPORT_PATH};
use serde::Serialize;

use crate::client::with_image;
use crate::cluster::Cluster;
use crate::error::ReportError;
use crate::text::{Table, list, short_digest, since};

/// The pulls of a cluster, the latest first. The JSON output has the same fields, which must stay stable.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Pulls {
    pub pulls: Vec<Pull>,
    /// Whether more pulls match.
    pub truncated: bool,
    /// Pulls before this time may be missing. In milliseconds since 1970.
    pub since_ms: u64,
    /// The cache nodes whose pulls are missing, because they did not respond or run an earlier version.
    pub unreachable: Vec<String>,
    /// Whether private images, accounts and addresses are left out.
    pub without_private: bool,
}

/// Returns up to `limit` pulls that match all words of `query`, as the admin ports report them.
///
/// # Errors
/// If no node responds.
pub async fn search(cluster: &Cluster, query: &str, limit: usize) -> Result<Pulls, ReportError> {
    let answers = cluster
        .ask_members(&with_image(&format!("{REPORT_PATH}?limit={limit}&query"), query))
        .await?;
    let mut pulls = Pulls::of(
        answers.into_iter().map(|answer| (answer.node, answer.result.ok())),
        limit,
    );
    pulls.without_private = cluster.api().is_some();
    Ok(pulls)
}

impl Pulls {
    /// Adds up the reports of the nodes. A node without a report has not responded.
    pub fn of(reports: impl IntoIterator<Item = (String, Option<PullsReport>)>, limit: usize) -> Self {
        let (mut sum, mut pulls) = (Self::default(), BTreeMap::<_, Pull>::new());
        for (node, report) in reports {
            let Some(report) = report else {
                sum.unreachable
                    .extend((!sum.unreachable.contains(&node)).then_some(node));
                continue;
            };
            (sum.truncated, sum.since_ms) = (sum.truncated || report.truncated, sum.since_ms.max(report.since_ms));
            for pull in report.pulls {
                match pulls.entry((pull.client.clone(), pull.repository.clone(), pull.digest.clone())) {
                    Entry::Occupied(known) => known.into_mut().add(pull),
                    Entry::Vacant(new) => drop(new.insert(pull)),
                }
            }
        }
        sum.pulls = pulls.into_values().collect();
        sum.pulls.sort_by_key(|pull| Reverse(pull.last_ms));
        sum.truncated |= sum.pulls.len() > limit;
        sum.pulls.truncate(limit);
        sum
    }

    /// Returns what the list may lack, one sentence each.
    pub fn gaps(&self) -> Vec<String> {
        let since = (self.since_ms > 0).then(|| format!("the history of pulls reaches back {}", since(self.since_ms)));
        let unreachable = (!self.unreachable.is_empty()).then(|| {
            format!(
                "it lacks the pulls of the cache nodes that did not answer: {}",
                list(&self.unreachable)
            )
        });
        let private = self.without_private.then(|| {
            "it leaves out private images, accounts and addresses; kubectl kuik pulls has them, if you may run commands in the cache nodes".to_owned()
        });
        since.into_iter().chain(unreachable).chain(private).collect()
    }
}

impl fmt::Display for Pulls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let header = ["LAST", "CLIENT", "IMAGE", "DIGEST", "FROM", "PULLS", "FIRST"];
        let mut table = Table::folded(header).wide_only(&["FIRST"]);
        for pull in &self.pulls {
            let ago = |at_ms| format!("{} ago", since(at_ms));
            let digest = if f.alternate() {
                &pull.digest
            } else {
                short_digest(&pull.digest)
            };
            table.row([
                ago(pull.last_ms),
                pull.client.clone(),
                pull.name(),
                digest.to_owned(),
                pull.from.clone(),
                pull.count.to_string(),
                ago(pull.first_ms),
            ]);
        }
        if self.pulls.is_empty() {
            writeln!(f, "no pull matches")?;
        } else {
            table.fmt(f)?;
        }
        if self.truncated {
            writeln!(f, "more pulls match: raise --limit, or add a word")?;
        }
        writeln!(f, "{}", self.gaps().join("; "))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn histories_of_the_nodes_are_added_up() {
        let pull = |client, tag: Option<&str>, from, at_ms| json!({"client": client, "tag": tag, "from": from, "count": 2, "first_ms": at_ms, "last_ms": at_ms});
        let report = |since_ms, pulls| Some(from_value(json!({"since_ms": since_ms, "pulls": pulls})).unwrap());
        let reports = [
            report(
                5,
                vec![pull("node/a", None, "cache", 30), pull("node/b", None, "cache", 20)],
            ),
            report(7, vec![pull("node/a", Some("1"), "registry", 10)]),
            None,
        ];
        let sum = Pulls::of(["one", "two", "three"].map(str::to_owned).into_iter().zip(reports), 1);
        let [pull] = &sum.pulls[..] else { panic!("{sum:?}") };
        assert_eq!((pull.count, pull.first_ms, pull.last_ms), (4, 10, 30));
        assert_eq!((pull.tag.as_deref(), pull.from.as_str()), (Some("1"), "cache"));
        assert_eq!(
            (sum.truncated, sum.since_ms, &sum.unreachable[..]),
            (true, 7, &["three".to_owned()][..])
        );
    }
}
