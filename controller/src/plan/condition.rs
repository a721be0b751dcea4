//! Builds conditions, whose transition time changes only with their status.

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};

/// The current content of a condition.
pub(crate) struct Finding {
    pub(crate) kind: &'static str,
    /// `None` means `Unknown`.
    pub(crate) holds: Option<bool>,
    pub(crate) reason: &'static str,
    pub(crate) message: String,
}

/// Builds the condition for a finding, given the conditions that were reported before.
pub(crate) fn condition(finding: Finding, before: &[Condition], generation: Option<i64>, now: Timestamp) -> Condition {
    let status = match finding.holds {
        Some(true) => "True",
        Some(false) => "False",
        None => "Unknown",
    };
    let same = before
        .iter()
        .find(|one| one.type_ == finding.kind && one.status == status);
    let since = same.map_or(Time(now), |same| same.last_transition_time.clone());
    Condition {
        type_: finding.kind.to_owned(),
        status: status.to_owned(),
        reason: finding.reason.to_owned(),
        message: finding.message,
        last_transition_time: since,
        observed_generation: generation,
    }
}
