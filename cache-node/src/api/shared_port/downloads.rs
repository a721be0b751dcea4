//! Limits the downloads that clients of the shared port start, so that the fills of pods find free slots.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use oci::Digest;

/// With the half of all slots that the background may take, this is less than any class of fills may use.
const DOWNLOADS_MAX: usize = 24;

/// Each request holds a clone until its response begins.
pub(super) type Ticket = Arc<()>;

#[derive(Default)]
pub(super) struct Downloads(Mutex<HashMap<Digest, Ticket>>);

impl Downloads {
    /// A blob counts once for all its requests, and as long as it `is_filling`: a fill outlives its clients.
    pub(super) fn try_start(&self, digest: &Digest, is_filling: impl Fn(&Digest) -> bool) -> Option<Ticket> {
        let mut running = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        running.retain(|digest, ticket| Arc::strong_count(ticket) > 1 || is_filling(digest));
        let has_room = running.len() < DOWNLOADS_MAX || running.contains_key(digest);
        has_room.then(|| Arc::clone(running.entry(digest.clone()).or_default()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blob_counts_once_until_its_requests_and_its_fill_have_ended() {
        let downloads = Downloads::default();
        let start =
            |number: usize, are_filling| downloads.try_start(&Digest::sha256(&number.to_be_bytes()), |_| are_filling);
        let tickets = Vec::from_iter((0..100).map(|number| start(number % DOWNLOADS_MAX, false).unwrap()));
        assert!(start(DOWNLOADS_MAX, false).is_none());
        drop(tickets);
        assert!(start(DOWNLOADS_MAX, true).is_none());
        assert!(start(DOWNLOADS_MAX, false).is_some());
    }
}
