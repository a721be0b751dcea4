//! The ranges that the readers of a fill want, and the ranges that have arrived ahead of the bytes before them.

use std::ops::Range;
use std::sync::Arc;

use super::{Flight, Phase};
use crate::blob_store::SparseBlob;
use crate::fill::ranges::Forwarder;

impl Flight {
    pub(in crate::fill) fn sparse(&self) -> Option<Arc<dyn SparseBlob>> {
        self.lock().sparse.clone()
    }

    /// Discards the ranges that have arrived. All further bytes arrive in order.
    pub(in crate::fill) fn give_up_sparse(&self) {
        self.lock().sparse = None;
        self.sparse_given_up.notify_waiters();
    }

    /// Asks for the bytes from the reader's position up to `end` before all other bytes.
    pub(in crate::fill) fn want_until(&self, reader: u64, end: u64) {
        if let Some(position) = self.lock().readers.get_mut(&reader) {
            position.wanted_until = Some(end);
        }
        self.ranges_changed.notify_one();
    }

    /// Returns the unread part of each wanted range, the oldest request first.
    pub(in crate::fill) fn wanted(&self) -> Vec<Range<u64>> {
        let state = self.lock();
        let readers = state.readers.values();
        readers
            .filter_map(|reader| Some(reader.next..reader.wanted_until?))
            .collect()
    }

    /// Wakes the tasks that wait for bytes which are now in the [`SparseBlob`].
    pub(in crate::fill) fn note_written(&self, range: &Range<u64>) {
        self.wake_readers(|next| range.contains(&next));
        if range.contains(&self.received_bytes()) {
            self.ranges_changed.notify_one();
        }
    }

    pub(in crate::fill) fn wake_readers(&self, has_arrived: impl Fn(u64) -> bool) {
        for reader in self.lock().readers.values().filter(|reader| has_arrived(reader.next)) {
            reader.wakeup.notify_one();
        }
    }

    /// Waits until another range is wanted, or a range has the fill's next byte. Only the task of the fill may wait.
    pub(in crate::fill) async fn ranges_changed(&self) {
        self.ranges_changed.notified().await;
    }

    pub(in crate::fill) fn set_forwarder(&self, forwarder: Option<Forwarder>) {
        self.lock().forwarder = forwarder;
    }

    /// Waits until the fill cannot store ranges. Returns the forwarder and the blob's length, unless the fill has reached
    /// `offset`.
    pub(in crate::fill) async fn forwarder_for(&self, offset: u64) -> Option<(Forwarder, u64)> {
        let given_up = self.sparse_given_up.notified();
        if self.sparse().is_some() {
            given_up.await;
        }
        let state = self.lock();
        if offset <= state.window.end() || !matches!(state.phase, Phase::Receiving) {
            return None;
        }
        state.forwarder.clone().zip(state.total)
    }
}
