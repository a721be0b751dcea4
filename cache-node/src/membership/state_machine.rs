//! The states of a cache node from joining its cluster until it stops, and the transitions between them.
//!
//! The transitions are pure. A test keeps the diagram in `docs/design/membership.md` equal to them.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio_util::sync::CancellationToken;

/// What a node does. It serves pulls in every state but the last.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum State {
    /// The node may still lack the replicated state, its vote or its replicas.
    #[default]
    CatchingUp,
    Ready,
    /// The node was told to stop, and waits until its restart would not cost the quorum or a blob's last replica.
    AwaitingPermit,
    /// The node may stop. It transfers the only vote, and waits for news that it is no longer wanted.
    Permitted,
    /// The node will not return. It hands over its replicas and its vote.
    Decommissioning,
    /// The process shuts down.
    Stopped,
}

/// What happens to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    /// The node has what it lacked, or has waited for it in vain.
    CaughtUp,
    StopSignal,
    /// The leader has permitted the restart, or the wait has timed out.
    Permit,
    /// The wanted number of nodes no longer includes this node.
    Unwanted,
    /// The wanted number includes this node again. Kubernetes still deletes its pod.
    WantedAgain,
    /// Nothing is left to do before the stop, or nothing more can be done.
    Done,
}

impl State {
    /// Returns the state after `event`. An event that does not apply leaves the state unchanged.
    fn after(self, event: Event) -> Self {
        match (self, event) {
            (Self::CatchingUp, Event::CaughtUp) => Self::Ready,
            (Self::CatchingUp | Self::Ready, Event::StopSignal) => Self::AwaitingPermit,
            (Self::AwaitingPermit, Event::Permit) => Self::Permitted,
            (Self::AwaitingPermit | Self::Permitted, Event::Unwanted) => Self::Decommissioning,
            // The node may have the last replicas of some blobs, so it needs a permit like any restarting node.
            (Self::Decommissioning, Event::WantedAgain) => Self::AwaitingPermit,
            (Self::Permitted | Self::Decommissioning, Event::Done) => Self::Stopped,
            _ => self,
        }
    }
}

/// The state of this node. Clones share it.
#[derive(Clone)]
pub(crate) struct StateMachine {
    current: Arc<Mutex<Current>>,
    shutdown: CancellationToken,
}

#[derive(Default)]
struct Current {
    state: State,
    /// A node that is told to stop keeps catching up while it waits for its permit.
    has_caught_up: bool,
}

impl StateMachine {
    /// `shutdown` is cancelled when the shutdown begins. A second signal or a fatal error begins it in any state.
    pub(crate) fn new(shutdown: CancellationToken) -> Self {
        let current = Arc::default();
        Self { current, shutdown }
    }

    /// Applies an event, and returns the new state.
    pub(crate) fn apply(&self, event: Event) -> State {
        let mut current = self.lock();
        current.has_caught_up |= event == Event::CaughtUp;
        current.state = current.state.after(event);
        current.state
    }

    /// Whether the node keeps running until the leader permits it to stop.
    pub(crate) fn stays(&self) -> bool {
        let state = self.lock().state;
        matches!(state, State::CatchingUp | State::Ready | State::AwaitingPermit) && !self.shutdown.is_cancelled()
    }

    /// Whether other nodes can rely on this node's vote and replicas.
    pub(crate) fn is_ready(&self) -> bool {
        self.stays() && self.lock().has_caught_up
    }

    fn lock(&self) -> MutexGuard<'_, Current> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn diagram_in_the_manual_has_exactly_these_transitions() {
        let events = [
            Event::CaughtUp,
            Event::StopSignal,
            Event::Permit,
            Event::Unwanted,
            Event::WantedAgain,
            Event::Done,
        ];
        let (mut transitions, mut unvisited) = (BTreeSet::new(), vec![State::default()]);
        while let Some(state) = unvisited.pop() {
            for next in events.map(|event| state.after(event)) {
                if next != state && transitions.insert(format!("{state:?} --> {next:?}")) {
                    unvisited.push(next);
                }
            }
        }
        let page = include_str!("../../../docs/design/membership.md");
        let arrows = page
            .lines()
            .filter(|line| line.contains("-->") && !line.contains("[*]"));
        let drawn = arrows.map(|line| line.split(':').next().unwrap().trim().to_owned());
        assert_eq!(drawn.collect::<BTreeSet<_>>(), transitions);
    }

    #[test]
    fn others_rely_on_a_node_from_its_catching_up_until_it_may_stop() {
        let shutdown = CancellationToken::new();
        let node = StateMachine::new(shutdown.clone());
        for (event, is_ready) in [
            (Event::StopSignal, false),
            (Event::CaughtUp, true),
            (Event::Permit, false),
            (Event::Unwanted, false),
            (Event::WantedAgain, true),
        ] {
            node.apply(event);
            assert_eq!(node.is_ready(), is_ready, "after {event:?}");
        }
        shutdown.cancel();
        assert!(!node.is_ready());
    }
}
