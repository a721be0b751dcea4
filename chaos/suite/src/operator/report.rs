//! The report of a run with an operator, as text and JSON.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::action::Action;
use super::item::{Item, list};

/// The results of all scenarios, in the order of their seeds.
#[derive(Debug, Serialize, Deserialize)]
pub struct Report {
    #[serde(rename = "stories")]
    pub scenarios: Vec<ScenarioReport>,
    /// The actions that the scenarios were drawn from; empty for all.
    pub actions: Vec<Action>,
}

/// The result of one scenario.
#[derive(Debug, Serialize, Deserialize)]
pub struct ScenarioReport {
    pub seed: u64,
    pub seconds: u64,
    /// The actions that were begun, in their order.
    pub actions: Vec<Action>,
    /// Number of items that the audits pulled without their source.
    pub n_audited: usize,
    /// Number of commands and settings that kuik refused.
    pub n_refused: usize,
    pub violations: Vec<Violation>,
}

/// A broken promise.
#[derive(Debug, Serialize, Deserialize)]
pub struct Violation {
    /// The action of the round in which it showed. Its cause may be in an earlier one.
    pub action: Option<Action>,
    pub rule: Rule,
    pub items: Vec<Item>,
    /// The error of the first item, or of the step.
    pub detail: String,
}

/// The way in which a promise was broken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Rule {
    /// The model names an item that is not served without its source.
    NotServed,
    WrongBytes,
    /// A pull fails although the source is up.
    PullFailed,
    /// A pull gets the old image long after the tag has moved.
    Stale,
    /// `kuik warm` calls an image cached that is not served.
    FalseClaim,
    /// The scenario cannot go on, mostly because the cluster does not start.
    Stuck,
}

impl Report {
    /// Whether no promise was broken.
    pub fn is_ok(&self) -> bool {
        self.scenarios.iter().all(|scenario| scenario.violations.is_empty())
    }

    fn command_for(&self, scenario: &ScenarioReport) -> String {
        let actions = if self.actions.is_empty() {
            String::new()
        } else {
            format!(" --actions {}", list(&self.actions).replace(' ', ""))
        };
        format!(
            "make chaos ARGS=\"--operator --seed {} --scenarios 1{actions}\"",
            scenario.seed
        )
    }
}

impl ScenarioReport {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            seed,
            seconds: 0,
            actions: Vec::new(),
            n_audited: 0,
            n_refused: 0,
            violations: Vec::new(),
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut counts = BTreeMap::new();
        for action in self.scenarios.iter().flat_map(|scenario| &scenario.actions) {
            *counts.entry(action).or_insert(0) += 1;
        }
        let counts: Vec<String> = counts.iter().map(|(action, n)| format!("{action} {n}")).collect();
        let sum = |count: fn(&ScenarioReport) -> usize| self.scenarios.iter().map(count).sum::<usize>();
        writeln!(f, "\nscenarios: {}\nactions: {}", self.scenarios.len(), list(&counts))?;
        writeln!(f, "pulls in audits: {}", sum(|scenario| scenario.n_audited))?;
        writeln!(f, "refused commands: {}", sum(|scenario| scenario.n_refused))?;
        for scenario in self.scenarios.iter().filter(|scenario| !scenario.violations.is_empty()) {
            writeln!(f, "\nseed {}: {}", scenario.seed, list(&scenario.actions))?;
            for violation in &scenario.violations {
                writeln!(f, "  {violation}")?;
            }
            writeln!(f, "  repeat it with: {}", self.command_for(scenario))?;
        }
        match sum(|scenario| scenario.violations.len()) {
            0 => write!(f, "ok: no promise was broken"),
            n_violations => write!(f, "\nFAILED: {n_violations} violations"),
        }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(action) = self.action {
            write!(f, "{action}: ")?;
        }
        let items = list(&self.items);
        match self.rule {
            Rule::NotServed => write!(f, "not served without the source: {items}"),
            Rule::WrongBytes => write!(f, "wrong bytes: {items}"),
            Rule::PullFailed => write!(f, "not served although the source is up: {items}"),
            Rule::Stale => write!(f, "still the old image after the tag has moved: {items}"),
            Rule::FalseClaim => write!(f, "called cached, but not served: {items}"),
            Rule::Stuck => write!(f, "cannot go on: {}", self.detail),
        }
    }
}
