//! Finds the cache nodes and the proxies at which the present recalls are not in force.

use std::collections::BTreeMap;
use std::time::Duration;

use daemon::runtime::{Failure, one_line};
use proto::recall::{Inspection, RecallStatus, STATUS_PATH, SYNC_INTERVAL, Version};
use reports::Answer;
use reports::client::RequestError;
use tokio::time::{Instant, sleep};

use super::{POLL_INTERVAL, Target};
use crate::target::objects::Pod;
use crate::target::query::RunningCluster;
use crate::target::{proxies, recall_objects};

/// A proxy that reaches a cache node confirms within this time, even if its first request fails.
const TIMEOUT: Duration = SYNC_INTERVAL.saturating_mul(3);

/// The proxies that should confirm, by the names of their nodes. Each has its description for people.
type Proxies = BTreeMap<String, String>;

/// Fails if a cache node runs a version without recalls. Such a node would stop at the record of a recall.
pub(super) async fn check_versions(running: &RunningCluster) -> Result<(), Failure> {
    // The user may be allowed to open tunnels, but not to forward ports.
    let answers = running.ask::<RecallStatus>(STATUS_PATH).await.unwrap_or_default();
    let old = answers
        .into_iter()
        .filter(|answer| matches!(answer.result, Err(RequestError::NotFound)));
    let old = Vec::from_iter(old.map(|answer| answer.node));
    if old.is_empty() {
        return Ok(());
    }
    Err(Failure::failed(format!(
        "no recall is in force on {}, because of an earlier version of kuik, and none can be recorded until all cache nodes are \
         upgraded. Until then, stop the image with an admission policy (docs/runbooks/recall.md)",
        old.join(", ")
    )))
}

/// Waits until all cache nodes and proxies enforce the version of `inspection`. Returns a line for each that does not.
pub(super) async fn confirm(target: &Target, inspection: &Inspection) -> Vec<String> {
    let Some(version) = &inspection.version else {
        return Vec::new();
    };
    let (proxies, unknown) = match expected_proxies(target).await {
        Ok(proxies) => (proxies, None),
        Err(error) => (
            Proxies::new(),
            Some(format!("the proxies, which cannot be listed: {}", one_line(&error))),
        ),
    };
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let mut gaps = match target.running.ask(STATUS_PATH).await {
            Ok(answers) => gaps(&answers, &proxies, version),
            Err(error) => vec![format!(
                "any cache node or proxy, as far as is known: {}",
                one_line(&error)
            )],
        };
        if let Some(kubectl) = target.kubectl.as_ref().filter(|_| gaps.is_empty()) {
            gaps.extend(
                recall_objects::problem(kubectl)
                    .await
                    .map(|why| format!("new proxies, because of {why}")),
            );
        }
        if gaps.is_empty() || Instant::now() >= deadline {
            return gaps.into_iter().chain(unknown).collect();
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// A proxy that is not ready counts too: it may still answer pulls.
async fn expected_proxies(target: &Target) -> Result<Proxies, Failure> {
    let (Some(kubectl), Some(installation)) = (&target.kubectl, target.running.installation()) else {
        return Ok([(String::new(), "the proxy".to_owned())].into());
    };
    let daemon_set = proxies::daemon_set(kubectl, &installation).await?;
    let selected = ["pods", "--selector", proxies::SELECTOR];
    let pods: Vec<Pod> = kubectl.list(Some(&daemon_set.metadata.namespace), &selected).await?;
    let mut proxies = Proxies::new();
    for pod in pods.iter().filter(|pod| daemon_set.owns(pod)) {
        let (Some(node), Some(container)) = (&pod.spec.node_name, pod.spec.containers.first()) else {
            continue;
        };
        // Two pods share the port during a rollout, and a confirmation does not say which of them has sent it.
        if let Some(other) = proxies.insert(node.clone(), format!("the proxy on node {node} ({})", container.image)) {
            proxies.insert(format!("{node}/other"), format!("{other}, or the pod that replaces it"));
        }
    }
    Ok(proxies)
}

fn gaps(answers: &[Answer<RecallStatus>], proxies: &Proxies, version: &Version) -> Vec<String> {
    let is_current = |other: &Option<Version>| other.as_ref().is_some_and(|other| other.includes(version));
    let of_node = |Answer { node, result }: &Answer<RecallStatus>| match result {
        Ok(status) if is_current(&status.version) => None,
        Ok(_) => Some(format!(
            "cache node {node}: it is cut off from the other cache nodes, or lags behind"
        )),
        Err(RequestError::NotFound) => Some(format!("cache node {node}: it runs an earlier version")),
        Err(error) => Some(format!("cache node {node}: it does not respond ({error})")),
    };
    let statuses = || answers.iter().filter_map(|answer| answer.result.as_ref().ok());
    let of_proxy = |(node, proxy): (&String, &String)| {
        let has_confirmed = statuses().any(|status| status.proxies.get(node).is_some_and(is_current));
        (!has_confirmed)
            .then(|| format!("{proxy}: it runs an earlier version, is down, or does not reach the cache nodes"))
    };
    answers
        .iter()
        .filter_map(of_node)
        .chain(proxies.iter().filter_map(of_proxy))
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn only_a_confirmed_version_counts_as_in_force() {
        let version = |changes| Version::new("a".to_owned(), 1, changes);
        let status = |own, proxies| Ok(from_value(json!({"version": version(own), "proxies": proxies})).unwrap());
        let results = [
            status(2, json!({"new": version(1), "behind": version(1), "starting": null})),
            status(1, json!({"new": version(3)})),
            Err(RequestError::NotFound),
            Err(RequestError::Unreachable("refused".to_owned())),
        ];
        let answer = |(number, result)| Answer {
            node: format!("n{number}"),
            result,
        };
        let answers = Vec::from_iter((0..).zip(results).map(answer));
        let proxies = ["behind", "new", "silent", "starting"]
            .map(|node| (node.to_owned(), node.to_owned()))
            .into();
        let gaps = gaps(&answers, &proxies, &version(2));
        let places = Vec::from_iter(gaps.iter().filter_map(|gap| gap.split(':').next()));
        assert_eq!(
            places,
            [
                "cache node n1",
                "cache node n2",
                "cache node n3",
                "behind",
                "silent",
                "starting"
            ]
        );
    }
}
