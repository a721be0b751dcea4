//! The probes on Kubernetes: pods with the proxies' own image and settings, whose logs have the results.

use std::convert::Infallible;
use std::time::Duration;

use daemon::runtime::{Failure, one_line};
use drill::timeline::rounded;
use futures::future::select_all;
use proto::pod::LABEL_CACHING_POLICY;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::time::{sleep, timeout};

use super::journal::LABEL;
use super::release::Release;
use crate::commands::chaos::probe::{ProbeResult, Sample};
use crate::commands::chaos::recorder::Recorder;
use crate::target::kubectl::Kubectl;
use crate::target::objects::{Phase, Pod};

/// The pause before the log of a probe is requested again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// A log without a new line for this long is requested again, since its connection may be dead.
const SILENCE_MAX: Duration = Duration::from_secs(45);
/// Results are held back until they arrive as they happen, which is when the next result takes this long.
const CAUGHT_UP_AFTER: Duration = Duration::from_millis(50);

pub(super) struct Probes<'a> {
    pub(super) kubectl: &'a Kubectl,
    pub(super) release: &'a Release,
    pub(super) id: &'a str,
}

/// The results of one probe, whose clock began at an unknown time.
#[derive(Default)]
struct Results {
    /// The drill's time when the probe's clock began: the smallest difference that a result has shown.
    offset: Option<f64>,
    /// When the last result began, on the probe's clock. A log that is requested again repeats the results.
    last_began: Option<f64>,
    unrecorded: Vec<ProbeResult>,
}

impl Probes<'_> {
    /// Creates the pods. They end after `lifetime` if the drill is killed.
    pub(super) async fn create(&self, samples: &[Sample], lifetime: Duration) -> Result<(), Failure> {
        for (number, node) in self.release.probe_nodes.iter().enumerate() {
            self.kubectl
                .create::<Pod>(&self.pod(number, &node.name, samples, lifetime))
                .await?;
        }
        Ok(())
    }

    /// Records the results of all probes.
    pub(super) async fn follow(&self, recorder: &Recorder) -> Infallible {
        let nodes = self.release.probe_nodes.iter().enumerate();
        let following = nodes.map(|(number, node)| Box::pin(self.follow_one(number, &node.name, recorder)));
        select_all(following).await.0
    }

    async fn follow_one(&self, number: usize, node: &str, recorder: &Recorder) -> Infallible {
        let (name, namespace, mut results) = (self.name(number), &self.release.proxy_namespace, Results::default());
        loop {
            if let Ok((_kubectl, log)) = self
                .kubectl
                .follow(&["logs", "--follow", "--namespace", namespace, &name])
            {
                let mut lines = BufReader::new(log).lines();
                loop {
                    let patience = if results.unrecorded.is_empty() {
                        SILENCE_MAX
                    } else {
                        CAUGHT_UP_AFTER
                    };
                    match timeout(patience, lines.next_line()).await {
                        Ok(Ok(Some(line))) => results.take(&line, recorder.now()),
                        Err(_) if !results.unrecorded.is_empty() => results.record(node, recorder),
                        _ => break,
                    }
                }
            }
            let trouble = match self.kubectl.find::<Pod>(Some(namespace), "pod", &name).await {
                Ok(None) => "its pod was deleted".to_owned(),
                Ok(Some(pod)) if pod.status.phase == Phase::Running => "its log cannot be read".to_owned(),
                Ok(Some(pod)) => format!("its pod is {}", pod.why_not_ready()),
                Err(failure) => one_line(&failure),
            };
            recorder.note_trouble(node, &trouble);
            sleep(RETRY_INTERVAL).await;
        }
    }

    fn name(&self, number: usize) -> String {
        format!("kuik-drill-{}-probe-{number}", self.id)
    }

    /// Returns a pod that is admitted wherever the proxies are, and that an uninstall deletes.
    fn pod(&self, number: usize, node: &str, samples: &[Sample], lifetime: Duration) -> Value {
        let template = &self.release.daemon_set.spec.template.spec;
        let proxy = template.containers.first();
        json!({
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {
                "name": self.name(number),
                "namespace": self.release.proxy_namespace,
                "labels": {LABEL: self.id, LABEL_CACHING_POLICY: "ignore"},
                "ownerReferences": [self.release.daemon_set.owner_reference()],
            },
            "spec": {
                "nodeName": node,
                "hostNetwork": true,
                "tolerations": [{"operator": "Exists"}],
                "restartPolicy": "Never",
                "activeDeadlineSeconds": lifetime.as_secs().clamp(3600, i32::MAX as u64),
                "terminationGracePeriodSeconds": 1,
                "automountServiceAccountToken": false,
                "enableServiceLinks": false,
                "serviceAccountName": template.service_account_name,
                "imagePullSecrets": template.image_pull_secrets,
                "securityContext": template.security_context,
                "containers": [{
                    "name": "probe",
                    "image": proxy.map(|proxy| &proxy.image),
                    "imagePullPolicy": "IfNotPresent",
                    "command": ["/usr/bin/kuik", "chaos-probe"],
                    "args": [format!("--proxy=127.0.0.1:{}", self.release.proxy_port), format!("--samples={}", json!(samples))],
                    "securityContext": proxy.map(|proxy| &proxy.security_context),
                    "resources": {"requests": {"cpu": "10m", "memory": "16Mi"}, "limits": {"memory": "128Mi"}},
                }],
            },
        })
    }
}

impl Results {
    /// Takes a line of the log that has arrived `now`.
    fn take(&mut self, line: &str, now: f64) {
        if let Ok(result) = serde_json::from_str::<ProbeResult>(line)
            && self.last_began < Some(result.began)
        {
            let offset = now - result.ended;
            self.offset = Some(self.offset.map_or(offset, |known| known.min(offset)));
            self.last_began = Some(result.began);
            self.unrecorded.push(result);
        }
    }

    fn record(&mut self, node: &str, recorder: &Recorder) {
        let time = |seconds: f64| rounded(seconds + self.offset.unwrap_or_default()).max(0.0);
        for result in std::mem::take(&mut self.unrecorded) {
            recorder.note_pull(node, (time(result.began), time(result.ended)), result.error);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::console::Console;

    #[tokio::test]
    async fn results_get_the_time_of_the_drill_and_count_once_if_the_log_is_read_again() {
        let line = |began: f64| json!({"began": began, "ended": began + 0.5, "error": null}).to_string();
        let (mut results, recorder) = (Results::default(), Recorder::start(Console::new()));
        for (line, now) in [
            (line(0.0), 12.5),
            (line(2.0), 12.5),
            ("junk".to_owned(), 13.0),
            (line(0.0), 20.0),
            (line(4.0), 20.0),
        ] {
            results.take(&line, now);
        }
        results.record("n1", &recorder);
        let began: Vec<f64> = recorder.timeline().pulls.iter().map(|pull| pull.began).collect();
        assert_eq!(began, [10.0, 12.0, 14.0]);
    }
}
