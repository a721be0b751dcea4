//! Selects the next source from the plans of all readers of a blob.

use std::sync::Arc;

use oci::Repository;

use super::FillPlan;
use super::flight::Flight;
use super::source::{Source, SourceFailure};
use crate::error::PullError;

/// The plan in use. The flight keeps the plans of other repositories.
pub(super) struct Plans {
    flight: Arc<Flight>,
    current: Option<FillPlan>,
}

impl Plans {
    pub(super) fn of(flight: &Arc<Flight>) -> Self {
        let flight = Arc::clone(flight);
        Self { flight, current: None }
    }

    /// Returns the next source of the current plan, or else of the plan for the next repository.
    ///
    /// # Errors
    /// The error of the last plan. From then on no reader can join the flight.
    pub(super) fn next(&mut self, mut failure: Option<&SourceFailure>) -> Result<Box<dyn Source>, PullError> {
        let mut error = no_source();
        loop {
            if let Some(plan) = &mut self.current {
                if let Some(source) = plan.sources.next(failure) {
                    return Ok(source);
                }
                // A plan gets only the failures of its own sources.
                error = failure.take().map_or_else(no_source, |failure| failure.error.clone());
                if plan.sources.has_registry() {
                    self.flight.add_failure(&plan.repository, error.clone());
                }
            }
            match self.flight.next_plan() {
                Some(plan) => self.current = Some(plan),
                None => return Err(error),
            }
        }
    }

    /// Returns the repository of the current plan.
    pub(super) fn repository(self) -> Option<Repository> {
        self.current.map(|plan| plan.repository)
    }
}

fn no_source() -> PullError {
    PullError::unavailable("no source for the blob")
}
