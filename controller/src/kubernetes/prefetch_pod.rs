//! The pod that makes one node pull images: its task, and the results in its status.
//!
//! Each image is a container that does nothing. They are init containers, so the kubelet pulls one image at a time,
//! reports each result, and stops after the current image if the pod is deleted (ADR 39).

pub(crate) mod manifest;

use kube::ResourceExt;
use serde::{Deserialize, Serialize};

use super::partial::{Ignored, PartialObject};
use super::pod::object::{ContainerStatus, PodStatus};
use crate::node_disk::{EXIT_NO_ROOM, NodeDisk};

/// The value of the label `app.kubernetes.io/component` of prefetch pods.
pub(crate) const COMPONENT: &str = "prefetch";
/// Annotation with the [`Task`], from which a new leader learns what the pod does.
const ANNOTATION_TASK: &str = "kuik.enix.io/prefetch";
/// Name of the first container, which checks the disk.
const PREPARE: &str = "prepare";

pub(crate) type Pod = PartialObject<Ignored, PodStatus>;

/// What one pod does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Task {
    /// Name of the Prefetch.
    pub(crate) prefetch: String,
    pub(crate) node: String,
    pub(crate) pull_policy: PullPolicy,
    pub(crate) steps: Vec<Step>,
    /// The disk space that the images need, and how full the disk may be afterwards.
    pub(crate) bytes: u64,
    pub(crate) max_disk_percent: u8,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum PullPolicy {
    Always,
    IfNotPresent,
    /// The pod only finds out whether the node has the images.
    Never,
}

/// One image of a pod.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Step {
    /// The image's name on the node.
    pub(crate) name: String,
    /// The digest that the cache served when the pod was created.
    pub(crate) digest: String,
}

/// The facts about a prefetch pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PrefetchPod {
    pub(crate) name: String,
    pub(crate) uid: String,
    pub(crate) task: Task,
    pub(crate) is_deleting: bool,
    /// Whether it was deleted without a grace period. Only a finalizer can keep it then.
    pub(crate) is_forced: bool,
    /// The node's disk, once the first container has checked it.
    pub(crate) disk: Option<NodeDisk>,
    /// One for each step.
    pub(crate) results: Vec<StepResult>,
    /// Why the pod did not get to its images.
    pub(crate) problem: Option<PodProblem>,
    /// Whether the pod will have no more results.
    pub(crate) is_over: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum StepResult {
    Pending,
    /// The node has an image of this name, with the digest that the container runtime reports, if any.
    Present(String),
    /// The node lacks the image, and was not asked to pull it.
    Absent,
    /// The pull failed with this message.
    Failed(String),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum PodProblem {
    NoRoom,
    Unschedulable(String),
    Failed(String),
}

impl PrefetchPod {
    /// Returns `None` if the pod has no readable task.
    pub(crate) fn of(pod: &Pod) -> Option<Self> {
        let task: Task = serde_json::from_str(pod.annotations().get(ANNOTATION_TASK)?).ok()?;
        let status = pod.status.clone().unwrap_or_default();
        let containers = || {
            status
                .init_container_statuses
                .iter()
                .chain(&status.container_statuses)
                .flatten()
        };
        let container = |name: &str| containers().find(|container| container.name == name);
        let result = |at| container(&container_name(at)).map_or(StepResult::Pending, result);
        let results: Vec<StepResult> = (0..task.steps.len()).map(result).collect();
        let prepared = container(PREPARE).and_then(|container| container.state.as_ref()?.terminated.as_ref());
        let disk: Option<NodeDisk> = prepared.and_then(|ended| serde_json::from_str(ended.message.as_ref()?).ok());
        let has_ended = matches!(status.phase.as_deref(), Some("Succeeded" | "Failed"));
        let is_deleting = pod.metadata.deletion_timestamp.is_some();
        let has_result = |result: &StepResult| *result != StepResult::Pending;
        let problem = match prepared {
            Some(ended) if ended.exit_code == i32::from(EXIT_NO_ROOM) && disk.is_some() => Some(PodProblem::NoRoom),
            _ if is_deleting || results.iter().any(has_result) => None,
            _ => problem(&status, container(PREPARE), has_ended),
        };
        // An init container that cannot start holds up the containers after it.
        let is_stuck = status
            .init_container_statuses
            .iter()
            .flatten()
            .any(|container| obstacle(container).is_some());
        Some(Self {
            name: pod.name_any(),
            uid: pod.uid().unwrap_or_default(),
            is_over: has_ended || is_stuck || problem.is_some() || results.iter().all(has_result),
            task,
            is_deleting,
            is_forced: pod.metadata.deletion_grace_period_seconds == Some(0),
            disk,
            results,
            problem,
        })
    }

    /// Returns the steps that have no result yet.
    pub(crate) fn pending(&self) -> impl Iterator<Item = &Step> {
        let steps = self.task.steps.iter().zip(&self.results);
        steps.filter_map(|(step, result)| (*result == StepResult::Pending).then_some(step))
    }
}

fn container_name(step: usize) -> String {
    format!("image-{step}")
}

/// Returns the reason and the message of a container that waits because of an error.
fn obstacle(container: &ContainerStatus) -> Option<(&str, &str)> {
    let waiting = container.state.as_ref()?.waiting.as_ref()?;
    let reason = waiting.reason.as_deref()?;
    let message = waiting.message.as_deref().unwrap_or(reason);
    (!matches!(reason, "ContainerCreating" | "PodInitializing")).then_some((reason, message))
}

fn result(container: &ContainerStatus) -> StepResult {
    if !container.image_id.is_empty() {
        let digest = container.image_id.rsplit_once('@').map_or("", |(_, digest)| digest);
        return StepResult::Present(digest.to_owned());
    }
    match obstacle(container) {
        None => StepResult::Pending,
        Some(("ErrImageNeverPull", _)) => StepResult::Absent,
        // These errors come after the pull.
        Some(("CreateContainerError" | "CreateContainerConfigError" | "RunContainerError", _)) => {
            StepResult::Present(String::new())
        }
        Some((_, message)) => StepResult::Failed(message.to_owned()),
    }
}

fn problem(status: &PodStatus, prepare: Option<&ContainerStatus>, has_ended: bool) -> Option<PodProblem> {
    let mut conditions = status.conditions.iter().flatten();
    if let Some(condition) = conditions.find(|condition| condition.reason.as_deref() == Some("Unschedulable")) {
        return Some(PodProblem::Unschedulable(condition.message.clone().unwrap_or_default()));
    }
    let ended = prepare.and_then(|container| container.state.as_ref()?.terminated.as_ref());
    let failed = ended.filter(|ended| ended.exit_code != 0).map(|ended| {
        let why = ended.message.as_ref().or(ended.reason.as_ref());
        format!("exit code {}: {}", ended.exit_code, why.map_or("", |why| why.trim()))
    });
    let message = match prepare.and_then(obstacle) {
        Some((_, message)) => message.to_owned(),
        None if has_ended => {
            (status.message.clone().or(failed)).unwrap_or_else(|| "it ended without a pull".to_owned())
        }
        None => return None,
    };
    Some(PodProblem::Failed(format!("the prefetch pod failed: {message}")))
}
