//! The plan of a drill as the operator sees it before the drill begins.

use std::fmt;

use reports::text::Table;
use serde::Serialize;

use crate::finding::Finding;
use crate::install::Install;
use crate::plan::{Plan, Skipped};
use crate::report::Heading;

/// The output of `--dry-run`. Its fields have the names of those in a report.
#[derive(Debug, Serialize)]
pub struct Preview {
    title: String,
    subject: Vec<String>,
    faults: Vec<PlannedFault>,
    skipped: Vec<Skipped>,
    findings: Vec<Finding>,
}

#[derive(Debug, Serialize)]
struct PlannedFault {
    name: &'static str,
    effect: &'static str,
}

impl Preview {
    pub fn new(heading: Heading, plan: &Plan, install: &Install) -> Self {
        let faults = plan.steps.iter().map(|step| PlannedFault {
            name: step.name(),
            effect: step.effect(install),
        });
        Self {
            title: heading.title,
            subject: heading.subject,
            faults: faults.collect(),
            skipped: plan.skipped.clone(),
            findings: install.findings(),
        }
    }
}

impl fmt::Display for Preview {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut table = Table::folded(["FAULT", "WHAT HAPPENS"]);
        for fault in &self.faults {
            table.row([fault.name.to_owned(), fault.effect.to_owned()]);
        }
        for skipped in &self.skipped {
            table.row([skipped.name.to_owned(), format!("REFUSED: {}", skipped.reason)]);
        }
        writeln!(f, "{}\n{}\n", self.title, self.subject.join("\n"))?;
        table.fmt(f)?;
        writeln!(
            f,
            "\nTo lose a cache node, the drill kills its process, which then restarts. The next fault begins only when the \
             cache has recovered."
        )?;
        self.findings.iter().try_for_each(|finding| write!(f, "{finding}"))
    }
}
