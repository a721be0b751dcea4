//! The error of all reports and changes.

use std::error::Error;

/// Why a cluster cannot be queried or changed. The text names the way out.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct ReportError(Box<dyn Error + Send + Sync>);

impl ReportError {
    /// Wraps an error or a text.
    pub fn new(error: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self(error.into())
    }
}
