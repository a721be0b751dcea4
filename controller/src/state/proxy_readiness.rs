//! Records since when nodes with waiting pods have had no ready proxy.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;

use super::pods::Pods;
use crate::kubernetes::pod::{PodFacts, Waiting};

/// Nodes without a ready proxy, and since when.
#[derive(Debug, Default)]
pub(crate) struct ProxyReadiness {
    without: BTreeMap<String, Timestamp>,
}

impl ProxyReadiness {
    /// Checks the waiting pods. A node's timer starts when a pod waits for a rewritten image there and no proxy is
    /// ready.
    pub(crate) fn observe(&mut self, pods: &Pods, now: Timestamp) {
        let waits = |pod: &PodFacts| {
            pod.images
                .iter()
                .any(|image| image.rewritten && image.waiting != Waiting::No)
        };
        let waiting = pods.notable().map(|(_, pod)| pod);
        let waiting = waiting.filter(|pod| !pod.node.is_empty() && !pod.finished && waits(pod));
        let waited_on: BTreeSet<&str> = waiting.map(|pod| &*pod.node).collect();
        let served: BTreeSet<&str> = waited_on
            .iter()
            .copied()
            .filter(|node| pods.has_ready_proxy(node))
            .collect();
        self.without
            .retain(|node, _| waited_on.contains(node.as_str()) && !served.contains(node.as_str()));
        for node in waited_on.difference(&served) {
            self.without.entry((*node).to_owned()).or_insert(now);
        }
    }

    /// Returns since when `node` has had no ready proxy.
    pub(crate) fn without_since(&self, node: &str) -> Option<Timestamp> {
        self.without.get(node).copied()
    }
}

#[cfg(test)]
mod tests {
    use jiff::ToSpan;
    use serde_json::{Value, json};

    use super::*;
    use crate::kubernetes::pod::{PodKey, Proxies, reduce};

    fn read(pod: Value) -> (PodKey, PodFacts) {
        let proxies = Proxies {
            namespace: "kuik".to_owned(),
            release_namespace: "release".to_owned(),
            port: 7439,
        };
        reduce(&serde_json::from_value(pod).unwrap(), &proxies).unwrap()
    }

    /// A pod whose image comes from the proxy, which does not respond.
    fn waiting() -> (PodKey, PodFacts) {
        let state = json!({"waiting": {"reason": "ImagePullBackOff"}});
        read(json!({
            "metadata": {"name": "p", "namespace": "n"},
            "spec": {"nodeName": "node", "containers": [{"name": "app", "image": "localhost:7439/nginx"}]},
            "status": {"phase": "Pending", "containerStatuses": [
                {"name": "app", "image": "x", "imageID": "", "ready": false, "restartCount": 0, "state": state},
            ]},
        }))
    }

    /// A proxy that has just restarted, or that the kubelet holds back after a crash.
    fn proxy(is_ready: bool) -> (PodKey, PodFacts) {
        let (ready, state) = if is_ready {
            ("True", json!({"running": {}}))
        } else {
            ("False", json!({"waiting": {"reason": "CrashLoopBackOff"}}))
        };
        read(json!({
            "metadata": {"name": "proxy", "namespace": "kuik", "labels": {"app.kubernetes.io/component": "proxy"}},
            "spec": {"nodeName": "node", "containers": [{"name": "proxy", "image": "proxy"}]},
            "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": ready}], "containerStatuses": [
                {"name": "proxy", "image": "x", "imageID": "x", "ready": is_ready, "restartCount": 9, "state": state},
            ]},
        }))
    }

    // Kubelets wait longer after each crash: 10 s, 20 s, 40 s, up to five minutes.
    #[test]
    fn crash_looping_proxy_is_unavailable_since_it_was_last_ready() {
        let mut standings = ProxyReadiness::default();
        let pods = |is_ready| Pods::from_iter([waiting(), proxy(is_ready)]);
        let mut now = Timestamp::UNIX_EPOCH;
        for held_back in [10, 20, 40] {
            standings.observe(&pods(true), now);
            assert_eq!(standings.without_since("node"), None, "it may serve the next attempt");
            now += 1.second();
            let (crashed_at, crashed) = (now, pods(false));
            for _ in 0..held_back {
                standings.observe(&crashed, now);
                assert_eq!(
                    standings.without_since("node"),
                    Some(crashed_at),
                    "since the crash, not since the last check"
                );
                now += 1.second();
            }
        }
    }

    #[test]
    fn nodes_without_waiting_pods_are_forgotten() {
        let mut standings = ProxyReadiness::default();
        let without_pod = Pods::from_iter([proxy(false)]);
        let with_pod = Pods::from_iter([proxy(false), waiting()]);
        standings.observe(&without_pod, Timestamp::UNIX_EPOCH);
        assert_eq!(standings.without_since("node"), None);
        let came_at = Timestamp::UNIX_EPOCH + 1.hour();
        standings.observe(&with_pod, came_at);
        assert_eq!(standings.without_since("node"), Some(came_at));
        standings.observe(&without_pod, came_at);
        assert_eq!(standings.without_since("node"), None);
    }
}
