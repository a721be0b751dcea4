//! The error of all reports and changes.

use std::error::Error;
use std::fmt;

/// Why a cluster cannot be queried or changed. The text names the way out.
#[derive(Debug)]
pub struct ReportError {
    error: Box<dyn Error + Send + Sync>,
    reason: Option<ApiReason>,
}

/// The reasons of the Kubernetes API server that callers act on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ApiReason {
    NotFound,
    AlreadyExists,
    /// The object has changed since it was read.
    Conflict,
    /// Any other failure, such as `Forbidden` or a timeout.
    Other,
}

impl ApiReason {
    /// Classifies the field `reason` of a Kubernetes `Status`.
    pub fn of(reason: &str) -> Self {
        match reason {
            "NotFound" => Self::NotFound,
            "AlreadyExists" => Self::AlreadyExists,
            "Conflict" => Self::Conflict,
            _ => Self::Other,
        }
    }
}

impl ReportError {
    /// Wraps an error or a text.
    pub fn new(error: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self {
            error: error.into(),
            reason: None,
        }
    }

    /// Wraps the error of a request to the API server.
    pub fn with_reason(reason: ApiReason, error: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self {
            error: error.into(),
            reason: Some(reason),
        }
    }

    /// Returns why a request to the API server failed, if that is known.
    pub fn reason(&self) -> Option<ApiReason> {
        self.reason
    }
}

impl fmt::Display for ReportError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.error.fmt(f)
    }
}

impl Error for ReportError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        self.error.source()
    }
}
