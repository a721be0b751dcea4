//! Why a transfer has failed, and the rule for repeating it.

use std::error::Error;
use std::fmt::Display;
use std::time::Duration;

use daemon::backoff::Backoff;
use daemon::runtime::one_line;

/// With the backoff below, the retries together last longer than a leader election.
const RETRIES_MAX: u32 = 3;
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(4));

pub type Result<T> = std::result::Result<T, TransferError>;

#[derive(Clone, Debug, thiserror::Error)]
#[error("{text}")]
pub struct TransferError {
    text: String,
    is_temporary: bool,
}

impl TransferError {
    /// Returns a permanent error: the step is not retried.
    pub fn new(error: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self {
            // The text may quote an untrusted archive and is printed to a terminal, so remove control characters.
            text: one_line(&*error.into()).replace(char::is_control, " "),
            is_temporary: false,
        }
    }

    /// Returns a temporary error: the step is retried.
    pub fn temporary(error: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        let is_temporary = true;
        Self {
            is_temporary,
            ..Self::new(error)
        }
    }

    /// Whether another attempt may succeed, as after the failure of a server or a connection.
    pub fn is_temporary(&self) -> bool {
        self.is_temporary
    }

    /// Adds the name of the thing that has failed.
    pub(crate) fn of(self, thing: impl Display) -> Self {
        let text = Self::new(format!("{thing}: {}", self.text)).text;
        Self { text, ..self }
    }

    /// Adds the place in an input at which it has failed, unless that is empty.
    pub(crate) fn at(self, place: &str) -> Self {
        if place.is_empty() { self } else { self.of(place) }
    }
}

impl From<std::io::Error> for TransferError {
    fn from(error: std::io::Error) -> Self {
        Self::new(error)
    }
}

pub(crate) fn fail<T>(why: impl Into<String>) -> Result<T> {
    Err(TransferError::new(why.into()))
}

/// Repeats `attempt` a few times while its error is temporary.
pub(crate) async fn retrying<T, F: Future<Output = Result<T>>>(attempt: impl Fn() -> F) -> Result<T> {
    for n_failures in 1..=RETRIES_MAX {
        match attempt().await {
            Err(error) if error.is_temporary => tokio::time::sleep(BACKOFF.pause(n_failures)).await,
            result => return result,
        }
    }
    attempt().await
}
