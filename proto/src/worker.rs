//! The status of a cache node's periodic background jobs, as a part of [`NodeStatus`](crate::report::NodeStatus).

use serde::{Deserialize, Serialize};

/// The status of one background job on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerStatus {
    /// The name of the job, such as `garbage collection`. Names may change between releases.
    pub name: String,
    /// What the job does now.
    pub state: WorkerState,
    /// Milliseconds since the current step began, or since the last step ended.
    pub since_ms_ago: u64,
    /// `None` if the last step succeeded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<WorkerFailure>,
}

/// What a background job does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WorkerState {
    /// The job waits for its next step.
    Idle,
    /// A step is under way.
    Running,
    /// The job runs only on the leader, which is another node.
    Standby,
    /// A state of a later release.
    #[serde(other)]
    Unknown,
}

/// The failed steps of a background job since its last successful step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerFailure {
    /// Why the last step failed.
    pub error: String,
    /// Milliseconds since the first of these steps failed.
    pub since_ms_ago: u64,
}
