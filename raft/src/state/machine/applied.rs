//! The applied record: the last applied entry, the membership and the state hash.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use meta::StateHash;
use prost::Message;
use proto::v1 as pb;
use tokio::sync::watch;

use crate::codec::{self, CodecError};
use crate::types::{LogId, StoredMembership};

/// Number of recent state hashes to keep, so that nodes at different indexes can still compare their state at the same
/// index.
const HASHES_LEN_MAX: usize = 4096;

/// The record that a state store commits together with the state.
#[derive(Debug, Clone, Default)]
pub(crate) struct AppliedState {
    pub(crate) last: Option<LogId>,
    pub(crate) membership: StoredMembership,
    pub(crate) hash: StateHash,
}

impl AppliedState {
    pub(crate) fn index(&self) -> u64 {
        self.last.map_or(0, |last| last.index)
    }

    pub(super) fn to_record(&self) -> pb::AppliedState {
        pb::AppliedState {
            last_applied: self.last.as_ref().map(codec::log_id_to_wire),
            membership: Some(codec::stored_membership_to_wire(&self.membership)),
            state_hash: self.hash.to_bytes().to_vec().into(),
        }
    }

    pub(crate) fn encode(&self) -> Bytes {
        self.to_record().encode_to_vec().into()
    }

    pub(crate) fn decode(record: Bytes) -> Result<Self, CodecError> {
        let record = codec::decode::<pb::AppliedState>(record, "applied state")?;
        let membership = codec::required(record.membership, "membership of the applied state")?;
        let hash = <[u8; 16]>::try_from(record.state_hash.as_ref()).ok();
        Ok(AppliedState {
            last: record.last_applied.map(codec::log_id_from_wire),
            membership: codec::stored_membership_from_wire(membership)?,
            hash: StateHash::from_bytes(codec::required(hash, "state hash of 16 bytes")?),
        })
    }
}

/// The current [`AppliedState`], shared between the task that applies entries and its readers.
#[derive(Debug)]
pub(crate) struct AppliedCell {
    current: Mutex<Current>,
    index: watch::Sender<u64>,
}

#[derive(Debug)]
struct Current {
    applied: AppliedState,
    hashes: VecDeque<(u64, StateHash)>,
}

impl AppliedCell {
    pub(super) fn new(applied: AppliedState) -> Self {
        let index = watch::Sender::new(applied.index());
        let hashes = VecDeque::from([(applied.index(), applied.hash)]);
        AppliedCell {
            current: Mutex::new(Current { applied, hashes }),
            index,
        }
    }

    pub(super) fn get(&self) -> AppliedState {
        self.current().applied.clone()
    }

    pub(super) fn watch(&self) -> watch::Receiver<u64> {
        self.index.subscribe()
    }

    pub(super) fn hash_at(&self, index: u64) -> Option<StateHash> {
        let current = self.current();
        let at = current.hashes.binary_search_by_key(&index, |(index, _)| *index).ok()?;
        Some(current.hashes[at].1)
    }

    /// Replaces the record by `applied`; `hashes` are the state hashes after each entry applied since, in order.
    pub(super) fn advance(&self, applied: AppliedState, hashes: Vec<(u64, StateHash)>) {
        let index = applied.index();
        let mut current = self.current();
        current.applied = applied;
        current.hashes.extend(hashes);
        let surplus = current.hashes.len().saturating_sub(HASHES_LEN_MAX);
        current.hashes.drain(..surplus);
        drop(current);
        self.index.send_replace(index);
    }

    fn current(&self) -> MutexGuard<'_, Current> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
