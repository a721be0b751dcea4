//! Remembers the latest requests, so that a retry gets the same outcome as the first attempt.

use super::transaction::Transaction;
use crate::family::Family;
use crate::id::RequestId;
use crate::outcome::Outcome;
use crate::read::{Read, ReadError};
use crate::record::{self, RequestRecord, request_key, ring_key};

/// How many requests are remembered: more than a minute's worth at the design rate of 100 entries/s, which is longer
/// than any retry takes.
pub const REQUESTS_REMEMBERED_MAX: u64 = 8192;

/// Returns the outcome of `request`, if it is still remembered.
pub(super) fn remembered(state: &impl Read, request: RequestId) -> Result<Option<Outcome>, ReadError> {
    let record: Option<RequestRecord> = record::get(state, &request_key(request))?;
    Ok(record.map(|record| record.outcome))
}

/// Remembers the outcome of `request` and, if the ring is full, forgets the oldest request. Before the cluster is
/// created, nothing is remembered.
pub(super) fn remember<R: Read>(
    tx: &mut Transaction<R>,
    request: RequestId,
    outcome: &Outcome,
) -> Result<(), ReadError> {
    let Ok(cluster) = tx.cluster_mut() else {
        return Ok(());
    };
    let slot = ring_key(cluster.requests_remembered % REQUESTS_REMEMBERED_MAX);
    cluster.requests_remembered += 1;
    let oldest: Option<RequestId> = record::get(tx, &slot)?;
    if let Some(oldest) = oldest {
        tx.delete(Family::Requests, request_key(oldest).to_vec());
    }
    tx.put(&slot, &request);
    let record = RequestRecord {
        outcome: outcome.clone(),
    };
    tx.put(&request_key(request), &record);
    Ok(())
}
