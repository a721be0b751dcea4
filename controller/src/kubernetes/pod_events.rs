//! Writes the events of which a rollout causes one for each pod. They share one budget of writes, and a pod has at most one for
//! each reason and subject.

use std::time::Duration;

use jiff::Timestamp;
use kube::Client;
use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, interval};

use super::events::{Events, Notice};
use super::pod::PodKey;

/// The budget of the whole cluster, in writes a second. The default limit of a single kubelet is 50.
pub(crate) const WRITES_PER_SECOND: u8 = 8;

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct PodEvent {
    pub(crate) pod: PodKey,
    pub(crate) uid: String,
    /// Distinguishes the pod's events that have the same reason.
    pub(crate) subject: String,
    pub(crate) notice: Notice,
    /// When the notice was true.
    pub(crate) at: Timestamp,
}

/// Runs until `queue` is closed.
pub(crate) async fn keep_writing(client: Client, mut queue: mpsc::Receiver<PodEvent>) {
    let (events, mut turns) = (
        Events::new(client),
        interval(Duration::from_secs(1) / u32::from(WRITES_PER_SECOND)),
    );
    turns.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while let Some(event) = queue.recv().await {
        turns.tick().await;
        let pod = event.pod.reference(&event.uid);
        events.replace(&pod, &event.subject, &event.notice, event.at).await;
    }
}
