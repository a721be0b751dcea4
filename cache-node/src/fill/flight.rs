//! The shared state of one fill and its readers: the progress, the bytes that may be read, and the readers' positions.
//!
//! Each change takes a short lock and then wakes waiting tasks. No method here waits.

mod sparse;
mod state;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use oci::Repository;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use self::state::{Phase, Position, State};
use super::buffers::Buffers;
use super::window::Window;
use super::{FillKey, FillPlan, FillStatus, SourceName};
use crate::blob_store::{BlobReader, BlobWriter};
use crate::error::PullError;
use crate::fill::lagged;

pub(super) use self::state::NextBytes;
#[cfg(test)]
pub(super) use self::state::TAIL_BYTES;

/// A fill in flight, shared by its task and its readers.
pub(super) struct Flight {
    pub(super) key: FillKey,
    started: Instant,
    state: Mutex<State>,
    changed: watch::Sender<()>,
    readers_changed: watch::Sender<()>,
    client_arrived: watch::Sender<()>,
    ranges_changed: Notify,
    sparse_given_up: Notify,
}

/// Whether the window has space for more bytes, while the blob cannot be stored.
pub(super) enum WindowSpace {
    Free,
    Full,
    NoReaders,
}

impl Flight {
    pub(super) fn new(key: FillKey, plan: FillPlan) -> Self {
        Self {
            key,
            started: Instant::now(),
            state: Mutex::new(State::new(plan)),
            changed: watch::Sender::new(()),
            readers_changed: watch::Sender::new(()),
            client_arrived: watch::Sender::new(()),
            ranges_changed: Notify::new(),
            sparse_given_up: Notify::new(),
        }
    }

    pub(super) fn changes(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    pub(super) fn reader_changes(&self) -> watch::Receiver<()> {
        self.readers_changed.subscribe()
    }

    /// Returns a receiver that is notified whenever a reader begins to wait for the blob's first byte. A reader that
    /// only starts the fill does not count.
    pub(super) fn client_arrivals(&self) -> watch::Receiver<()> {
        self.client_arrived.subscribe()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.lock();
        let result = change(&mut state);
        let is_receiving = matches!(state.phase, Phase::Receiving);
        for reader in state.readers.values() {
            if !is_receiving || reader.next <= state.window.end() {
                reader.wakeup.notify_one();
            }
        }
        drop(state);
        self.changed.send_replace(());
        result
    }
}

/// For the map of fills and status reports.
impl Flight {
    /// Registers a reader at the first byte, and keeps its plan in case the earlier plans fail. Returns the plan if
    /// this fill cannot serve the reader.
    pub(super) fn join(&self, plan: FillPlan, not_found_cached_for: Duration) -> Result<u64, FillPlan> {
        let mut state = self.lock();
        let joinable = match &state.phase {
            Phase::Receiving | Phase::Verified => state.has_first_byte(),
            Phase::Closing => false,
            Phase::Failed { at, .. } => at.elapsed() < not_found_cached_for && state.was_not_found(&plan.repository),
        };
        if !joinable {
            return Err(plan);
        }
        state.add_plan(plan);
        Ok(state.add_reader())
    }

    /// Registers a reader if the fill has not failed and still has the first byte.
    pub(super) fn join_in_flight(&self) -> Option<u64> {
        let mut state = self.lock();
        let going_on = matches!(state.phase, Phase::Receiving | Phase::Verified);
        (going_on && state.has_first_byte()).then(|| state.add_reader())
    }

    pub(super) fn is_failed(&self) -> bool {
        matches!(self.lock().phase, Phase::Failed { .. })
    }

    pub(super) fn status(&self) -> FillStatus {
        let extents = self.sparse().map(|sparse| sparse.extents()).unwrap_or_default();
        let state = self.lock();
        let done_bytes = state.window.end();
        FillStatus {
            digest: self.key.digest.clone(),
            done_bytes,
            ahead_bytes: extents
                .iter()
                .map(|extent| extent.end.saturating_sub(extent.start.max(done_bytes)))
                .sum(),
            total_bytes: state.total,
            repository: state.repository.clone(),
            source: state.source,
            running_for: self.started.elapsed(),
            n_readers: state.readers.len(),
            has_client: state.has_client(),
            is_storing: state.is_storing,
        }
    }
}

/// For the task of the fill.
impl Flight {
    /// Returns the next plan. It sets the expected length if no byte has arrived. After `None` no reader can join.
    pub(super) fn next_plan(&self) -> Option<FillPlan> {
        let mut state = self.lock();
        let plan = state.plans.pop_front();
        let Some(next) = &plan else {
            state.phase = Phase::Closing;
            return None;
        };
        state.repository = Some(next.repository.clone());
        if state.window.end() == 0 {
            state.announced = next.size_bytes;
            state.total = next.size_bytes;
        }
        plan
    }

    pub(super) fn set_source(&self, name: SourceName) {
        self.change(|state| state.source = Some(name));
    }

    pub(super) fn buffers(&self) -> Buffers {
        self.lock().buffers
    }

    pub(super) fn enlarge_buffers(&self) {
        self.lock().buffers = Buffers::LARGE;
    }

    pub(super) fn total(&self) -> Option<u64> {
        self.lock().total
    }

    pub(super) fn set_total(&self, total: u64) {
        self.change(|state| state.total = Some(total));
    }

    pub(super) fn received_bytes(&self) -> u64 {
        self.lock().window.end()
    }

    pub(super) fn set_stored(&self, writer: Option<&dyn BlobWriter>) {
        let mut state = self.lock();
        state.is_storing = writer.is_some();
        state.stored = writer.map(BlobWriter::partial);
        state.sparse = writer.map(BlobWriter::sparse);
    }

    pub(super) fn set_not_stored(&self) {
        self.lock().is_storing = false;
        self.give_up_sparse();
    }

    pub(super) fn receive(&self, batch: &[Bytes]) {
        self.change(|state| batch.iter().for_each(|piece| state.window.push(piece.clone())));
    }

    /// Drops bytes from memory that no reader needs there.
    pub(super) fn trim(&self) {
        self.lock().trim();
    }

    /// Returns whether the window has space, while the blob cannot be stored.
    pub(super) fn window_space(&self) -> WindowSpace {
        let mut state = self.lock();
        let has_space = state.trim();
        if state.readers.values().all(|reader| reader.lagged) {
            WindowSpace::NoReaders
        } else if has_space {
            WindowSpace::Free
        } else {
            WindowSpace::Full
        }
    }

    /// Disconnects the slowest readers, if there are faster readers.
    pub(super) fn drop_slowest_readers(&self) {
        self.change(|state| {
            let next = |reader: &Position| (!reader.lagged).then_some(reader.next);
            let slowest = state.readers.values().filter_map(next).min();
            let fastest = state.readers.values().filter_map(next).max();
            if slowest != fastest {
                let behind = |reader: &&mut Position| Some(reader.next) == slowest;
                state
                    .readers
                    .values_mut()
                    .filter(behind)
                    .for_each(|reader| reader.lagged = true);
            }
        });
    }

    pub(super) fn has_readers(&self) -> bool {
        !self.lock().readers.is_empty()
    }

    pub(super) fn has_client(&self) -> bool {
        self.lock().has_client()
    }

    /// Waits until the fill has no readers.
    pub(super) async fn abandoned(&self) {
        let mut readers = self.reader_changes();
        while self.has_readers() && readers.changed().await.is_ok() {}
    }

    /// Discards all received bytes and the length from the source. Does nothing and returns `false` if a reader may
    /// have seen some of them.
    pub(super) fn restart(&self) -> bool {
        let mut state = self.lock();
        let unseen = state.readable_bytes() == 0;
        if unseen {
            state.window = Window::default();
            state.stored = None;
            state.sparse = None;
            state.total = state.announced;
        }
        unseen
    }

    pub(super) fn add_failure(&self, repository: &Repository, error: PullError) {
        self.lock().failures.push((repository.clone(), error));
    }

    /// Records that all bytes have arrived and match the digest.
    pub(super) fn verified(&self) {
        self.change(|state| {
            state.total = Some(state.window.end());
            state.sparse = None;
            state.phase = Phase::Verified;
        });
    }

    /// Records that the blob store already has the blob.
    pub(super) fn found_in_store(&self, stored: Arc<dyn BlobReader>) {
        self.change(|state| {
            state.total = Some(stored.readable_bytes());
            state.stored = Some(stored);
            state.phase = Phase::Verified;
        });
    }

    /// Records that the blob is committed, so no byte is needed in memory.
    pub(super) fn committed(&self) {
        let mut state = self.lock();
        state.window.shrink(0, u64::MAX);
    }

    /// Wakes the tasks that wait for the end of the fill.
    pub(super) fn forgotten(&self) {
        self.changed.send_replace(());
    }

    pub(super) fn failed(&self, error: PullError) {
        self.change(|state| {
            state.window = Window::default();
            state.stored = None;
            state.sparse = None;
            let at = Instant::now();
            state.phase = Phase::Failed { error, at };
        });
    }
}

/// For readers.
impl Flight {
    /// Returns the length of the blob, if known, once a first byte can be read, or the error of a failed fill. `None`
    /// means that the reader must wait.
    pub(super) fn first_byte(&self, repository: Option<&Repository>) -> Option<Result<Option<u64>, PullError>> {
        let state = self.lock();
        match &state.phase {
            Phase::Failed { error, .. } => Some(Err(state.failure(repository, error))),
            Phase::Verified => Some(Ok(state.total)),
            _ => (state.readable_bytes() > 0).then_some(Ok(state.total)),
        }
    }

    pub(super) fn note_client(&self) {
        self.client_arrived.send_replace(());
    }

    pub(super) fn mark_as_client(&self, reader: u64) {
        if let Some(position) = self.lock().readers.get_mut(&reader) {
            position.is_client = true;
        }
        self.readers_changed.send_replace(());
    }

    /// Returns the `Notify` that fires whenever this reader may be able to continue.
    pub(super) fn wakeup(&self, reader: u64) -> Arc<Notify> {
        let state = self.lock();
        let position = state.readers.get(&reader);
        position
            .map(|position| Arc::clone(&position.wakeup))
            .unwrap_or_default()
    }

    /// Updates the position of a reader.
    pub(super) fn set_position(&self, reader: u64, next: u64) {
        if let Some(position) = self.lock().readers.get_mut(&reader) {
            position.next = next;
        }
        self.readers_changed.send_replace(());
    }

    pub(super) fn leave(&self, reader: u64) {
        self.lock().readers.remove(&reader);
        self.readers_changed.send_replace(());
    }

    /// Returns the next bytes for a reader at offset `at`, before `end`.
    pub(super) fn next_bytes(
        &self,
        reader: u64,
        repository: Option<&Repository>,
        at: u64,
        end: Option<u64>,
    ) -> Result<NextBytes, PullError> {
        if Some(at) == end {
            return Ok(NextBytes::End);
        }
        let state = self.lock();
        if let Phase::Failed { error, .. } = &state.phase {
            return Err(state.failure(repository, error));
        }
        if state.readers.get(&reader).is_none_or(|position| position.lagged) {
            return Err(lagged());
        }
        state.next_bytes(at, end)
    }
}
