//! The history of a run in the form that the report of a fire drill has.

use drill::finding::Finding;
use drill::report::{Heading, Report};
use drill::timeline::{self, Leader, Timeline};
use reports::text::now_ms;

use super::seconds;
use crate::checks::{self, Promise, Violation};
use crate::history::{History, InjectedFault, Pull};
use crate::options::Options;

pub(super) fn of(
    options: &Options,
    replay: &str,
    history: &History,
    violations: &[Violation],
    promise: Promise,
) -> Report {
    let fault = |fault: &InjectedFault| timeline::Fault {
        name: fault.fault.to_string(),
        began: seconds(fault.began),
        recovered: Some(seconds(fault.recovered)),
        evidence: fault.evidence.clone(),
    };
    let pull = |pull: &Pull| timeline::Pull {
        began: seconds(pull.began),
        ended: seconds(pull.ended),
        failure: checks::failure(history, pull, promise).map(|(cause, error)| (cause, error.to_owned())),
    };
    let leaders = history.leaders.iter().map(|(since, ordinal)| Leader {
        since: seconds(*since),
        name: ordinal.map(|ordinal| format!("node-{ordinal}")),
    });
    let timeline = Timeline {
        faults: history.faults.iter().map(fault).collect(),
        pulls: history.pulls.iter().map(pull).collect(),
        leaders: leaders.collect(),
        pods: Vec::new(),
    };
    let heading = Heading {
        title: format!("Chaos suite, seed {}", options.seed),
        subject: vec![
            format!(
                "Clients pull cached and new images through the proxy of {} cache nodes.",
                options.nodes
            ),
            format!(
                "At the end, {} images were read back without their source.",
                history.read_back.len()
            ),
            format!("Command: {replay}"),
        ],
        began_at_ms: now_ms().saturating_sub((timeline.end() * 1000.0) as u64),
    };
    let finding =
        |violation: &Violation| Finding::failure(format!("at {:.1} s, {}", seconds(violation.at), violation.text));
    Report::new(heading, timeline, violations.iter().map(finding).collect())
}
