//! Loads the policy file, and reloads it when it changes.
//!
//! An invalid file changes nothing. Before the first valid file nothing is rewritten, and the webhook is not ready. In
//! that first file, invalid patterns are skipped, so that a restarted webhook still works.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use daemon::readiness::Gate;
use daemon::reload::{self, Current, Reloader, Source};
use daemon::runtime::one_line;
use daemon::task::TaskSet;

use crate::metrics::Metrics;
use crate::policy::{Policy, PolicyError};

/// The policy in use; `None` before the first valid file.
pub(crate) type CurrentPolicy = Current<Policy>;

/// Reasons why the file cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PolicyFileError {
    /// The file cannot be read.
    #[error("read policy {}", path.display())]
    Read {
        /// Path of the file.
        path: PathBuf,
        /// Error of the system.
        source: io::Error,
    },
    /// The file has no valid policy.
    #[error("policy file {}", path.display())]
    Policy {
        /// Path of the file.
        path: PathBuf,
        /// The reason why the policy is invalid.
        source: PolicyError,
    },
}

struct PolicyFile {
    path: PathBuf,
    metrics: Metrics,
}

/// Reloads the file regularly until `tasks` stop; opens `gate` at the first valid policy.
pub(crate) fn start(path: &Path, gate: Gate, metrics: Metrics, tasks: &TaskSet) -> CurrentPolicy {
    let path = path.to_owned();
    Reloader::new(PolicyFile { path, metrics }).start(Some(gate), tasks)
}

impl Source for PolicyFile {
    const NAME: &'static str = "policy";
    /// Kubernetes itself takes up to a minute to bring a changed ConfigMap to a pod.
    const PERIOD: Duration = Duration::from_secs(2);

    type Content = String;
    type Value = Policy;
    type Error = PolicyFileError;

    fn read(&self) -> Result<String, PolicyFileError> {
        let text = reload::read(&self.path).and_then(|bytes| String::from_utf8(bytes).map_err(io::Error::other));
        text.map_err(|source| PolicyFileError::Read {
            path: self.path.clone(),
            source,
        })
    }

    fn parse(&self, text: &String, old: Option<&Policy>) -> Result<Policy, PolicyFileError> {
        let policy = match old {
            Some(_) => Policy::parse(text),
            None => self.parse_first(text),
        };
        let policy = policy.map_err(|source| PolicyFileError::Policy {
            path: self.path.clone(),
            source,
        })?;
        self.metrics.policy_loaded();
        Ok(policy)
    }

    fn on_error(&self) {
        self.metrics.policy_refused();
    }
}

impl PolicyFile {
    fn parse_first(&self, text: &str) -> Result<Policy, PolicyError> {
        let (policy, errors) = Policy::parse_in_part(text)?;
        for error in errors {
            let (file, error) = (self.path.display(), one_line(&error));
            tracing::warn!(%file, error, "policy pattern invalid, ignoring it");
            self.metrics.policy_refused();
        }
        Ok(policy)
    }
}
