//! The state of a fill. Decides which bytes a reader may get, and which bytes may be dropped from memory.
//!
//! Pure: no clock, no waiting, no locks.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use oci::Repository;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::blob_store::{BlobReader, SparseBlob};
use crate::error::PullError;
use crate::fill::buffers::Buffers;
use crate::fill::lagged;
use crate::fill::ranges::Forwarder;
use crate::fill::window::Window;
use crate::fill::{FillPlan, SourceName};

/// Bytes at the end of a blob that no reader gets before the digest is verified.
pub(in crate::fill) const TAIL_BYTES: u64 = 64 << 10;
/// Maximum number of plans that wait to be tried if the current plan fails. More would hardly help.
const PLANS_MAX: usize = 8;

pub(super) struct State {
    pub(super) total: Option<u64>,
    /// The length from the descriptor, regardless of the sources.
    pub(super) announced: Option<u64>,
    pub(super) window: Window,
    pub(super) buffers: Buffers,
    /// Reads the part of the blob that is already in the blob store.
    pub(super) stored: Option<Arc<dyn BlobReader>>,
    /// The ranges that have arrived ahead of `window`; `None` if ranges cannot be stored.
    pub(super) sparse: Option<Arc<dyn SparseBlob>>,
    /// Bytes are being stored, so `window` only needs the bytes that cannot be read from disk yet.
    pub(super) is_storing: bool,
    pub(super) phase: Phase,
    pub(super) failures: Vec<(Repository, PullError)>,
    pub(super) readers: BTreeMap<u64, Position>,
    pub(super) n_readers_ever: u64,
    pub(super) plans: VecDeque<FillPlan>,
    /// The repositories of all plans so far that include the source registry.
    pub(super) repositories: Vec<Repository>,
    pub(super) repository: Option<Repository>,
    pub(super) source: Option<SourceName>,
    pub(super) forwarder: Option<Forwarder>,
}

pub(super) enum Phase {
    /// Waiting for bytes, or receiving them.
    Receiving,
    /// No plan is left, so the fill is about to fail. No reader can join.
    Closing,
    Verified,
    Failed {
        error: PullError,
        at: Instant,
    },
}

#[derive(Default)]
pub(super) struct Position {
    pub(super) next: u64,
    pub(super) lagged: bool,
    /// Whether a client waits for the bytes, and not only another replica.
    pub(super) is_client: bool,
    /// The end of the reader's range, if that range is to be fetched first.
    pub(super) wanted_until: Option<u64>,
    /// Wakes only this reader: a hundred ranges may be waiting for other bytes.
    pub(super) wakeup: Arc<Notify>,
}

/// The next bytes for a reader.
pub(in crate::fill) enum NextBytes {
    Bytes(Bytes),
    /// Read up to this offset from the blob store.
    Stored(Arc<dyn BlobReader>, u64),
    /// The next byte has not arrived, or may not be returned yet.
    Wait,
    End,
}

impl State {
    pub(super) fn new(plan: FillPlan) -> Self {
        Self {
            total: None,
            announced: None,
            window: Window::default(),
            buffers: Buffers::SMALL,
            stored: None,
            sparse: None,
            is_storing: true,
            phase: Phase::Receiving,
            failures: Vec::new(),
            readers: BTreeMap::new(),
            n_readers_ever: 0,
            repositories: Vec::from_iter(plan.sources.has_registry().then(|| plan.repository.clone())),
            plans: VecDeque::from([plan]),
            repository: None,
            source: None,
            forwarder: None,
        }
    }

    /// Keeps the plan of a later reader if it adds a repository to ask. Plans without a registry are dropped: readers that
    /// retry could otherwise prolong the fill for ever.
    pub(super) fn add_plan(&mut self, plan: FillPlan) {
        if plan.sources.has_registry() && !self.repositories.contains(&plan.repository) && self.plans.len() < PLANS_MAX
        {
            self.repositories.push(plan.repository.clone());
            self.plans.push_back(plan);
        }
    }

    pub(super) fn add_reader(&mut self) -> u64 {
        let id = self.n_readers_ever;
        self.n_readers_ever += 1;
        self.readers.insert(id, Position::default());
        id
    }

    pub(super) fn has_client(&self) -> bool {
        self.readers.values().any(|reader| reader.is_client)
    }

    /// Returns how many bytes of the blob readers may get.
    pub(super) fn readable_bytes(&self) -> u64 {
        let received = self.window.end();
        match (&self.phase, self.total) {
            (Phase::Verified, total) => total.unwrap_or(received),
            (_, Some(total)) => received.min(total.saturating_sub(TAIL_BYTES)),
            (_, None) => received.saturating_sub(TAIL_BYTES),
        }
    }

    pub(super) fn next_bytes(&self, at: u64, end: Option<u64>) -> Result<NextBytes, PullError> {
        let verified = matches!(self.phase, Phase::Verified);
        let readable = self.readable_bytes();
        if verified && at > readable {
            return Err(PullError::unavailable(format!("the blob ends at {readable} bytes")));
        }
        if verified && at == readable {
            return Ok(NextBytes::End);
        }
        let limit = end.map_or(readable, |end| end.min(readable));
        if at >= limit {
            return Ok(NextBytes::Wait);
        }
        if let Some(bytes) = self.window.get(at, limit) {
            return Ok(NextBytes::Bytes(bytes));
        }
        match &self.stored {
            Some(stored) if at < stored.readable_bytes() => Ok(NextBytes::Stored(
                Arc::clone(stored),
                limit.min(stored.readable_bytes()),
            )),
            _ => Err(lagged()),
        }
    }

    fn stored_bytes(&self) -> u64 {
        self.stored.as_ref().map_or(0, |stored| stored.readable_bytes())
    }

    pub(super) fn has_first_byte(&self) -> bool {
        self.stored_bytes() >= self.window.start()
    }

    /// Drops bytes from memory that no reader needs there. Returns whether the window has space for more.
    pub(super) fn trim(&mut self) -> bool {
        let (window_bytes, needed_from) = if self.is_storing {
            (self.buffers.window, self.stored_bytes())
        } else {
            let next = self.readers.values().filter(|reader| !reader.lagged);
            let slowest = next.map(|reader| reader.next).min().unwrap_or(u64::MAX);
            (self.buffers.unstored_window, slowest.max(self.stored_bytes()))
        };
        self.window.shrink(window_bytes, needed_from);
        // A single piece may be larger than the window's limit and cannot be dropped in part, so only the bytes that
        // are still needed count.
        self.window.len().min(self.window.end().saturating_sub(needed_from)) <= window_bytes
    }

    pub(super) fn was_not_found(&self, repository: &Repository) -> bool {
        self.failures
            .iter()
            .any(|(failed, error)| failed == repository && *error == PullError::NotFound)
    }

    /// Returns the error of the reader's own plan if it was tried, else the last error of the fill.
    pub(super) fn failure(&self, repository: Option<&Repository>, error: &PullError) -> PullError {
        let own = self
            .failures
            .iter()
            .rev()
            .find(|(failed, _)| Some(failed) == repository);
        own.map_or(error, |(_, own)| own).clone()
    }
}
