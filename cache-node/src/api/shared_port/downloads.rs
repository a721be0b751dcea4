//! Limits the fills that clients of the shared port start, so that the fills of pods find free slots.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use oci::{Digest, Repository, SourceHost};

/// With the half of all slots that the background may take, this is no more than any class of fills may use.
const DOWNLOADS_MAX: usize = 32;

/// Has the registry that must send the blob; `None` for a replica or an object. Each request holds a clone until its
/// response begins.
pub(super) type Ticket = Arc<Option<SourceHost>>;

#[derive(Default)]
pub(super) struct Downloads(Mutex<HashMap<(Repository, Digest), Ticket>>);

impl Downloads {
    /// A blob counts once for each repository, and as long as it `is_filling`: a fill outlives its clients. Each `origin`
    /// leaves as many places free as it takes, so a registry that hangs blocks nothing else.
    pub(super) fn try_start(
        &self,
        (repository, digest): (&Repository, &Digest),
        origin: Option<SourceHost>,
        is_filling: impl Fn(&Repository, &Digest) -> bool,
    ) -> Option<Ticket> {
        let mut running = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        running.retain(|(repository, digest), ticket| Arc::strong_count(ticket) > 1 || is_filling(repository, digest));
        let blob = (repository.clone(), digest.clone());
        let n_of_origin = running.values().filter(|ticket| ***ticket == origin).count();
        let has_room = running.len() + n_of_origin < DOWNLOADS_MAX || running.contains_key(&blob);
        has_room.then(|| Arc::clone(running.entry(blob).or_insert_with(|| Arc::new(origin))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blob_counts_once_until_its_requests_and_its_fill_have_ended() {
        let downloads = Downloads::default();
        let start = |number: u8, host: &str, are_filling| {
            let blob = (&meta::view::reserved_repository(), &Digest::sha256(&[number]));
            downloads.try_start(blob, host.parse().ok(), |_, _| are_filling)
        };
        let tickets = Vec::from_iter((0..100).map(|number| start(number % 16, "a.test", false).unwrap()));
        assert!(start(16, "a.test", false).is_none());
        drop(tickets);
        assert!(start(16, "a.test", true).is_none());
        assert!(start(17, "b.test", true).is_some());
        assert!(start(16, "a.test", false).is_some());
    }
}
