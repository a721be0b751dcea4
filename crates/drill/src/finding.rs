//! The findings of a report, and the findings that follow from the timeline of a drill.

use reports::text::count;
use serde::Serialize;

use crate::timeline::{Cause, PodStart, Pull, Timeline, duration_text};

/// A cache node that hangs costs a pull two seconds. A pull that takes this much longer than the median is reported.
const DELAY_MAX_SECONDS: f64 = 10.0;
/// A recovery that takes longer leaves much time for a second fault.
const RECOVERY_MAX_SECONDS: f64 = 300.0;

/// Something that went wrong, or that could go wrong.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    pub severity: Severity,
    pub text: String,
    /// What to do about it.
    pub remedy: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// The run does not pass.
    Failure,
    Advice,
}

impl Finding {
    pub fn failure(text: impl Into<String>) -> Self {
        Self {
            severity: Severity::Failure,
            text: text.into(),
            remedy: None,
        }
    }

    pub fn advice(text: impl Into<String>) -> Self {
        Self {
            severity: Severity::Advice,
            ..Self::failure(text)
        }
    }

    pub fn remedy(self, remedy: impl Into<String>) -> Self {
        let remedy = Some(remedy.into());
        Self { remedy, ..self }
    }
}

/// Judges the pulls, the pods and the recoveries of a drill.
pub fn of_timeline(timeline: &Timeline) -> Vec<Finding> {
    let findings = [
        failed_pulls(timeline, Cause::WrongBytes),
        failed_pulls(timeline, Cause::Unexplained),
        failed_pods(timeline),
        bypassing_pods(timeline),
        slow_pulls(timeline),
    ];
    findings
        .into_iter()
        .flatten()
        .chain(slow_recoveries(timeline))
        .collect()
}

fn failed_pulls(timeline: &Timeline, cause: Cause) -> Option<Finding> {
    let errors = timeline.pulls.iter().filter_map(|pull| {
        let (_, error) = pull.failure.as_ref().filter(|(found, _)| *found == cause)?;
        Some((pull, error))
    });
    let (first, error) = errors.clone().next()?;
    let (pulls, when) = (
        count(errors.count() as u64, "pull"),
        when(timeline, first.began, first.ended),
    );
    Some(match cause {
        Cause::WrongBytes => Finding::failure(format!("{pulls} got wrong bytes, first {when}: {error}"))
            .remedy("report this as a bug, with the logs of the cache nodes and the proxy"),
        _ => Finding::failure(format!(
            "{pulls} failed although the cache had the image, first {when}: {error}"
        ))
        .remedy("check that each node reaches each cache node; the log of the node's proxy has the reason"),
    })
}

fn failed_pods(timeline: &Timeline) -> Option<Finding> {
    let failed: Vec<&PodStart> = timeline.pods.iter().filter(|pod| !pod.started).collect();
    let first = failed.first()?;
    let (pods, when) = (
        count(failed.len() as u64, "pod"),
        when(timeline, first.began, first.ended),
    );
    let error = first.error.as_deref().unwrap_or("it timed out");
    let text = format!("{pods} did not start, first on {} {when}: {error}", first.node);
    Some(
        Finding::failure(text).remedy("if a policy refuses the pods, choose another --pod-namespace, or add --no-pods"),
    )
}

/// Pods may bypass the cache during a fault, but not always, and not after the last recovery.
fn bypassing_pods(timeline: &Timeline) -> Option<Finding> {
    let last = timeline.pods.last().filter(|pod| pod.bypassed_cache)?;
    let mut rewritten = timeline.pods.iter().filter(|pod| !pod.bypassed_cache);
    if rewritten.clone().next().is_none() {
        let finding = Finding::failure("no pod of the drill was rewritten, so all pulled from their source registries");
        return Some(finding.remedy(
            "check that the API server reaches the webhook; if the webhook ignores these pods on purpose, choose another \
             --pod-namespace or --image, or add --no-pods",
        ));
    }
    let has_fault = timeline
        .faults
        .iter()
        .any(|fault| fault.overlaps(last.began, last.ended));
    (!has_fault && rewritten.any(|pod| pod.image == last.image)).then(|| {
        Finding::failure("pods were rewritten at first, but not after the faults")
            .remedy("check that the API server reaches the webhook's new pods")
    })
}

fn slow_pulls(timeline: &Timeline) -> Option<Finding> {
    let mut pulls: Vec<&Pull> = timeline.pulls.iter().filter(|pull| pull.failure.is_none()).collect();
    pulls.sort_by(|one, other| one.seconds().total_cmp(&other.seconds()));
    let (slowest, median) = (pulls.last()?, pulls[pulls.len() / 2].seconds());
    (slowest.seconds() > median + DELAY_MAX_SECONDS).then(|| {
        let (time, when) = (
            duration_text(slowest.seconds()),
            when(timeline, slowest.began, slowest.ended),
        );
        Finding::advice(format!(
            "a pull took {time} {when}; the median is {}",
            duration_text(median)
        ))
        .remedy("check the CPU limits of the cache nodes and the proxies, and the latency of the volumes")
    })
}

fn slow_recoveries(timeline: &Timeline) -> impl Iterator<Item = Finding> {
    timeline.faults.iter().filter_map(|fault| {
        let seconds = fault.recovered? - fault.began;
        (seconds > RECOVERY_MAX_SECONDS).then(|| {
            let text = format!(
                "the cache needed {:.0} minutes to recover from \"{}\"",
                seconds / 60.0,
                fault.name
            );
            Finding::advice(text).remedy("if it was copying replicas, raise registry.copyBytesPerSecond")
        })
    })
}

fn when(timeline: &Timeline, began: f64, ended: f64) -> String {
    let fault = timeline.faults.iter().find(|fault| fault.overlaps(began, ended));
    fault.map_or_else(
        || "without a fault".to_owned(),
        |fault| format!("during \"{}\"", fault.name),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::timeline::Fault;

    fn pull(began: f64, seconds: f64, cause: Option<Cause>) -> Pull {
        Pull {
            began,
            ended: began + seconds,
            failure: cause.map(|cause| (cause, "503".to_owned())),
        }
    }

    fn findings(pulls: Vec<Pull>, pods: Vec<PodStart>) -> Vec<(Severity, String)> {
        let fault = Fault {
            name: "lose the leader".to_owned(),
            began: 10.0,
            recovered: Some(20.0),
            evidence: String::new(),
        };
        let timeline = Timeline {
            faults: vec![fault],
            pulls,
            pods,
            leaders: Vec::new(),
        };
        let findings = of_timeline(&timeline).into_iter();
        findings.map(|finding| (finding.severity, finding.text)).collect()
    }

    #[test]
    fn only_unexpected_failures_of_pulls_fail_a_drill() {
        let expected = [Cause::ReplicasDown, Cause::ProxyDown].map(|cause| pull(11.0, 1.0, Some(cause)));
        assert_eq!(findings(expected.to_vec(), Vec::new()), []);
        let unexpected = vec![
            pull(9.5, 1.0, Some(Cause::Unexplained)),
            pull(30.0, 1.0, Some(Cause::WrongBytes)),
        ];
        let texts = [
            "1 pull got wrong bytes, first without a fault: 503",
            "1 pull failed although the cache had the image, first during \"lose the leader\": 503",
        ];
        let failures = texts.map(|text| (Severity::Failure, text.to_owned()));
        assert_eq!(findings(unexpected, Vec::new()), failures);
    }

    fn pod(image: &str, began: f64, bypassed_cache: bool) -> PodStart {
        PodStart {
            node: "n1".to_owned(),
            image: image.to_owned(),
            began,
            ended: began + 3.0,
            started: true,
            bypassed_cache,
            error: None,
        }
    }

    #[test]
    fn slow_pull_is_advice_and_a_pod_that_does_not_start_is_a_failure() {
        let pod = PodStart {
            started: false,
            ..pod("a", 12.0, false)
        };
        let pulls = [0.1, 0.1, 11.0].map(|seconds| pull(12.0, seconds, None));
        let severities: Vec<Severity> = findings(pulls.to_vec(), vec![pod])
            .iter()
            .map(|found| found.0)
            .collect();
        assert_eq!(severities, [Severity::Failure, Severity::Advice]);
    }

    #[test]
    fn webhook_that_never_rewrites_or_does_not_come_back_fails_a_drill() {
        for (pods, fails) in [
            ([pod("a", 0.0, true), pod("a", 30.0, true)], true),
            ([pod("a", 0.0, false), pod("a", 30.0, true)], true),
            ([pod("a", 0.0, false), pod("ignored", 30.0, true)], false),
            ([pod("a", 0.0, false), pod("a", 12.0, true)], false),
            ([pod("a", 12.0, true), pod("a", 30.0, false)], false),
        ] {
            let found = findings(Vec::new(), pods.to_vec());
            assert_eq!(
                found.iter().any(|found| found.0 == Severity::Failure),
                fails,
                "{pods:?}"
            );
        }
    }
}
