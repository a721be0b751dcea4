//! What the cache has served, summed over all nodes that respond.

use std::collections::BTreeMap;

use proto::traffic::{Period, RateLimit, Traffic, TrafficReport};
use serde::Serialize;

use crate::answer::Answer;
use crate::cluster::Cluster;
use crate::error::ReportError;
use crate::text::now_ms;

/// The traffic of a cluster in a period.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct ClusterTraffic {
    pub period: Period,
    /// Length of a step in seconds.
    pub step_s: u64,
    /// The sum over all steps.
    pub total: Traffic,
    /// All steps of the period, the oldest first. The last step is under way.
    pub steps: Vec<Step>,
    /// Names of nodes whose traffic is missing, because they did not respond or are of an earlier release.
    pub not_counted: Vec<String>,
    #[serde(skip)]
    pub(crate) by_registry: BTreeMap<String, Traffic>,
    #[serde(skip)]
    pub(crate) rate_limits: Vec<RateLimit>,
}

/// The traffic in one step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Step {
    /// Start of the step, in seconds since 1970.
    pub start_s: u64,
    #[serde(flatten)]
    pub traffic: Traffic,
}

/// Asks all nodes for their traffic.
///
/// # Errors
/// If no node responds.
pub async fn fetch(cluster: &Cluster, period: Period) -> Result<ClusterTraffic, ReportError> {
    let answers = cluster.ask(&format!("/traffic?period={}", period.name())).await?;
    Ok(merge(answers, period, now_ms() / 1000))
}

/// Returns the percentage of requests that were hits; `None` if there were no requests.
pub fn hit_percent(traffic: &Traffic) -> Option<u64> {
    traffic
        .hits
        .saturating_mul(100)
        .checked_div(traffic.hits.saturating_add(traffic.misses))
}

fn merge(answers: Vec<Answer<TrafficReport>>, period: Period, now_s: u64) -> ClusterTraffic {
    let mut merged = ClusterTraffic {
        period,
        step_s: period.step_s(),
        ..ClusterTraffic::default()
    };
    let mut reported = Vec::new();
    for Answer { node, result } in answers {
        match result {
            Ok(report) => {
                reported.extend(report.steps);
                merged.rate_limits.extend(report.rate_limits);
            }
            Err(_) => merged.not_counted.push(node),
        }
    }
    // The clock of this machine may be a little behind.
    let latest_s = reported.iter().map(|step| step.start_s).fold(now_s, u64::max);
    let first_s = period.first_step(latest_s.min(now_s + period.step_s()));
    let empty_step = |number| Step {
        start_s: first_s + number * period.step_s(),
        traffic: Traffic::default(),
    };
    merged.steps = (0..period.n_steps()).map(empty_step).collect();
    for step in reported {
        if let Ok(at) = merged.steps.binary_search_by_key(&step.start_s, |step| step.start_s) {
            merged.steps[at].traffic += step.traffic;
            merged.total += step.traffic;
            *merged.by_registry.entry(step.registry).or_default() += step.traffic;
        }
    }
    merged
}

#[cfg(test)]
mod tests {
    use proto::traffic::TrafficStep;

    use super::*;
    use crate::client::RequestError;

    #[test]
    fn steps_of_all_nodes_are_added_and_gaps_are_zero() {
        let node = |steps: &[(u64, &str, u64)]| {
            let step = |&(start_s, registry, hits): &(u64, &str, u64)| TrafficStep {
                start_s,
                registry: registry.to_owned(),
                traffic: Traffic {
                    hits,
                    misses: 1,
                    ..Traffic::default()
                },
            };
            Ok(TrafficReport {
                steps: steps.iter().map(step).collect(),
                rate_limits: Vec::new(),
            })
        };
        let results = [
            node(&[(6000, "a.test", 2), (5880, "b.test", 3), (60, "a.test", 1000)]),
            node(&[(6000, "a.test", 4)]),
            Err(RequestError::NotFound),
        ];
        let answers = results.into_iter().enumerate().map(|(ordinal, result)| Answer {
            node: format!("node-{ordinal}"),
            result,
        });
        let merged = merge(answers.collect(), Period::Hour, 5999);
        let hits: Vec<u64> = merged.steps.iter().map(|step| step.traffic.hits).collect();
        assert_eq!((hits.len(), &hits[57..]), (60, &[3, 0, 6][..]));
        assert_eq!(
            (hit_percent(&merged.total), merged.by_registry["a.test"].hits),
            (Some(75), 6)
        );
        assert_eq!(merged.not_counted, ["node-2"]);
    }
}
