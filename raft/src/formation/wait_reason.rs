//! The reason why a node is not a member of a cluster yet.

use tokio::sync::watch;

/// Logs and publishes the reason whenever it changes. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct WaitReason(watch::Sender<String>);

impl WaitReason {
    /// Replaces the reason.
    pub(super) fn set(&self, reason: String) {
        self.0.send_if_modified(|known| {
            let is_new = *known != reason;
            if is_new {
                tracing::info!(reason, "waiting to join or bootstrap a cluster");
                *known = reason;
            }
            is_new
        });
    }

    /// Returns a watch on the reason.
    pub(super) fn watch(&self) -> watch::Receiver<String> {
        self.0.subscribe()
    }
}
