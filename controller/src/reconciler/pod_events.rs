//! Shares the budget for events between the pods that wait for an image and the pods that got an older one. Both are checked
//! whenever the states of the proxies arrive, which is once a second.

use std::collections::BTreeSet;

use jiff::Timestamp;
use proto::progress::ProxyStates;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use super::Reconciler;
use super::older_images::OlderImages;
use super::pull_progress::PullProgress;
use crate::kubernetes::pod_events::{PodEvent, WRITES_PER_SECOND};
use crate::state::{Change, State, WatchEvent};

#[derive(Default)]
pub(super) struct PodEvents {
    progress: PullProgress,
    older_images: OlderImages,
    /// Holds the events of one second, so that a slow API server gets fewer events, and no outdated ones.
    queue: Option<mpsc::Sender<PodEvent>>,
    /// The nodes whose proxies are of interest.
    awaited_nodes: watch::Sender<Vec<String>>,
}

impl Reconciler {
    /// Returns a receiver for the events to write.
    pub(crate) fn follow_pod_events(&mut self) -> mpsc::Receiver<PodEvent> {
        let (queue, receiver) = mpsc::channel(WRITES_PER_SECOND.into());
        self.pod_events.queue = Some(queue);
        receiver
    }

    /// Returns a receiver for the nodes that have the startup taint, or a pod that has waited long for an image.
    pub(crate) fn follow_awaited_nodes(&self) -> watch::Receiver<Vec<String>> {
        self.pod_events.awaited_nodes.subscribe()
    }
}

impl PodEvents {
    /// Must see each change before `state` has it.
    pub(super) fn observe(&mut self, change: &Change, state: &State) {
        match change {
            Change::Pod(WatchEvent::Changed(key, pod) | WatchEvent::Listed(key, pod)) => {
                self.progress.observe(key, pod, Instant::now());
                self.older_images.observe(key, state.pods.get(key), pod, Instant::now());
            }
            Change::ProxyStates(proxies) => self.send(state, proxies),
            _ => {}
        }
    }

    fn send(&mut self, state: &State, proxies: &ProxyStates) {
        let Some(queue) = &self.queue else { return };
        let (now, room) = ((Instant::now(), Timestamp::now()), queue.capacity());
        let n_older = self.older_images.check(state, now);
        let mut events = self.progress.events(state, proxies, room - n_older.min(room / 2), now);
        events.extend(self.older_images.take(room - events.len()));
        for event in events {
            queue.try_send(event).ok();
        }
        let tainted = state.startup.nodes().map(|node| node.name.as_str());
        let nodes: BTreeSet<&str> = self.progress.nodes(state, now.0).chain(tainted).collect();
        self.awaited_nodes
            .send_replace(nodes.into_iter().map(str::to_owned).collect());
    }
}

#[cfg(test)]
mod tests;
