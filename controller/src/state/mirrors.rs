//! Which pulls the container runtimes send to the proxies in mirror mode. Pure.
//!
//! Messages name no node and no number: each change of a message is a write to every CachedImage.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use jiff::{SignedDuration, Timestamp};
use proto::mirror::{MirrorReport, SKIPPED_ON_PURPOSE};
use reports::images::{Cause, Risk};

/// How long a node may take to write its entry and to pull through it, while the mirror works on other nodes.
const GRACE_PERIOD: SignedDuration = SignedDuration::from_mins(5);

/// The summary of all proxies' reports.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Mirrors {
    /// The worst problem of any node.
    problem: Option<Problem>,
    /// The registries that bypass the mirror on some node.
    bypassing: BTreeSet<String>,
    /// The registries of `mirror.skip`.
    skipped: BTreeSet<String>,
    /// The only registries that CRI-O asks the proxy for; empty without CRI-O.
    of_crio: BTreeSet<String>,
}

/// A problem with all registries on a node, the worst last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Problem {
    Unused,
    NoReport,
    NotWritten,
}

/// What one round of reports leaves for the next.
#[derive(Debug, Default)]
pub(crate) struct MirrorSurvey {
    /// From when the problem of each proxy counts; `None` before the first round.
    due: Option<BTreeMap<SocketAddr, Timestamp>>,
}

impl MirrorSurvey {
    /// Summarizes a round, in which some proxies may have given no report.
    pub(crate) fn summarize(&mut self, answers: BTreeMap<SocketAddr, Option<MirrorReport>>, now: Timestamp) -> Mirrors {
        let works_anywhere = answers.values().any(|report| Problem::of(report.as_ref()).is_none());
        let mut mirrors = Mirrors {
            problem: answers.is_empty().then_some(Problem::NoReport),
            ..Mirrors::default()
        };
        let mut due = BTreeMap::new();
        for (proxy, report) in answers {
            if let Some(problem) = Problem::of(report.as_ref()) {
                let counts_from = match &self.due {
                    Some(before) if works_anywhere => before.get(&proxy).copied().unwrap_or(now + GRACE_PERIOD),
                    _ => now,
                };
                due.insert(proxy, counts_from);
                if counts_from <= now {
                    mirrors.problem = mirrors.problem.max(Some(problem));
                }
            }
            let files = report.and_then(|report| report.files).unwrap_or_default();
            mirrors.of_crio.extend(files.crio_registries);
            for registry in files.skipped {
                if registry.reason == SKIPPED_ON_PURPOSE {
                    mirrors.skipped.insert(registry.host);
                } else {
                    mirrors.bypassing.insert(registry.host);
                }
            }
        }
        self.due = Some(due);
        mirrors
    }
}

impl Problem {
    fn of(report: Option<&MirrorReport>) -> Option<Self> {
        match report {
            None => Some(Self::NoReport),
            Some(report) if report.files.iter().any(|files| files.problem.is_some()) => Some(Self::NotWritten),
            Some(report) => (!report.used).then_some(Self::Unused),
        }
    }
}

impl Mirrors {
    /// Returns why pulls of an image of this registry may not reach a proxy.
    pub(crate) fn risk(&self, host: &str, is_private: bool) -> Option<Risk> {
        if self.skipped.contains(host) {
            return Some(Cause::MirrorSkipped.because(format!("{host} is pulled directly: {SKIPPED_ON_PURPOSE}")));
        }
        if self.bypassing.contains(host) {
            let message = format!("{host} bypasses the mirror: run kubectl kuik preflight");
            return Some(Cause::MirrorBypassed.because(message));
        }
        if !self.of_crio.is_empty() && (is_private || !self.of_crio.contains(host)) {
            return Some(
                Cause::MirrorSkipped.because("CRI-O uses the cache only for public images of mirror.crio.registries"),
            );
        }
        Some(match self.problem? {
            Problem::NotWritten => {
                Cause::MirrorBypassed.because("kuik is not the mirror of all nodes: run kubectl kuik preflight")
            }
            Problem::NoReport => {
                Cause::MirrorUnconfirmed.because("the controllers cannot reach the metrics port of all proxies")
            }
            Problem::Unused => Cause::MirrorUnconfirmed
                .because("a node has not pulled through its proxy yet: run kubectl kuik preflight"),
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Returns the cause for `a.test` after a round with a working node and a node with this report.
    fn cause(survey: &mut MirrorSurvey, report: &Value, minute: i64) -> Option<Cause> {
        let answer = |(port, report)| {
            (
                SocketAddr::from(([127, 0, 0, 1], port)),
                serde_json::from_value(report).unwrap(),
            )
        };
        let answers = [(1, json!({"used": true})), (2, report.clone())].map(answer);
        let mirrors = survey.summarize(answers.into(), Timestamp::from_second(minute * 60).unwrap());
        mirrors.risk("a.test", false).map(|risk| risk.cause)
    }

    #[test]
    fn one_node_is_enough_to_put_a_registry_at_risk() {
        let files = |files| json!({"used": true, "files": files});
        let skipped = |host, reason| files(json!({"skipped": [{"host": host, "reason": reason}]}));
        for (report, expected) in [
            (skipped("b.test", "it has a directory"), None),
            (skipped("a.test", "it has a directory"), Some(Cause::MirrorBypassed)),
            (skipped("a.test", SKIPPED_ON_PURPOSE), Some(Cause::MirrorSkipped)),
            (files(json!({"crio_registries": ["a.test"]})), None),
            (
                files(json!({"crio_registries": ["b.test"]})),
                Some(Cause::MirrorSkipped),
            ),
            (files(json!({"problem": "read-only"})), Some(Cause::MirrorBypassed)),
            (json!({"used": false}), Some(Cause::MirrorUnconfirmed)),
            (Value::Null, Some(Cause::MirrorUnconfirmed)),
        ] {
            assert_eq!(cause(&mut MirrorSurvey::default(), &report, 0), expected, "{report}");
        }
    }

    #[test]
    fn restarted_proxy_has_five_minutes_for_its_first_pull() {
        let mut survey = MirrorSurvey::default();
        let rounds = [(0, true), (1, false), (5, false), (6, false), (7, true)];
        let causes = rounds.map(|(minute, used)| cause(&mut survey, &json!({"used": used}), minute));
        assert_eq!(causes, [None, None, None, Some(Cause::MirrorUnconfirmed), None]);
    }
}
