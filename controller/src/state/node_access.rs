//! Tracks whether the cache nodes accept node access. While they do not, no private image may be admitted.

use jiff::Timestamp;

#[derive(Debug, Default)]
pub(crate) struct NodeAccessSync {
    /// Since when changes of node access have been pending without any acknowledgement.
    waits_since: Option<Timestamp>,
    /// Whether the last attempt to send node access failed.
    is_failing: bool,
}

impl NodeAccessSync {
    /// Records whether a plan contains node access that must be sent.
    pub(crate) fn plan(&mut self, has_node_access: bool, now: Timestamp) {
        if has_node_access {
            self.waits_since.get_or_insert(now);
        } else {
            *self = Self::default();
        }
    }

    /// Records whether the cache nodes acknowledged the node access.
    pub(crate) fn finish(&mut self, is_confirmed: bool) {
        if is_confirmed {
            *self = Self::default()
        } else {
            self.is_failing = true
        }
    }

    /// Whether new pods would be scheduled to nodes without access to their private images.
    pub(crate) fn is_failing(&self) -> bool {
        self.is_failing
    }

    /// Returns since when changes of node access have been pending, if there are any.
    pub(crate) fn waits_since(&self) -> Option<Timestamp> {
        self.waits_since
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn node_access_waits_until_it_is_acknowledged_or_empty() {
        let now = Timestamp::UNIX_EPOCH;
        let later = now + Duration::from_secs(5);
        let mut node_access_sync = NodeAccessSync::default();
        node_access_sync.plan(true, now);
        node_access_sync.finish(false);
        node_access_sync.plan(true, later);
        assert!(node_access_sync.is_failing() && node_access_sync.waits_since() == Some(now));
        node_access_sync.finish(true);
        assert!(!node_access_sync.is_failing() && node_access_sync.waits_since().is_none());
        node_access_sync.plan(true, later);
        node_access_sync.finish(false);
        node_access_sync.plan(false, later);
        assert!(!node_access_sync.is_failing() && node_access_sync.waits_since().is_none());
    }
}
