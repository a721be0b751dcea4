//! Distinguishes requests by digest that continue a pull from requests that start a new pull.
//!
//! containerd and Docker resolve a tag with `HEAD`, and then fetch its manifest by digest. Every client that gets an
//! index fetches its platform's manifest by digest, and some clients fetch further manifests before the first blob. So
//! each resolved tag and each served index explains one later request by digest. An index also explains the requests
//! for its other manifests that follow, until the next request for a blob.
//!
//! If an answer has been forgotten, the request counts as a pull by digest, which only keeps its image cached for
//! longer.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use oci::{Digest, RepositoryName};
use tokio::time::Instant;

/// An answer is forgotten after one to two such periods, because a client that already has the manifest never fetches
/// it.
const PERIOD: Duration = Duration::from_secs(5);
/// Maximum memory per period, and the minimum size that is counted for an answer.
const BYTES_MAX: usize = 2 << 20;
const ANSWER_BYTES_MIN: usize = 1024;
/// Maximum number of different answers per repository and period. Each request is compared with all of them.
const ANSWERS_MAX: usize = 64;

/// The pulls in progress at one server.
#[derive(Debug)]
pub(crate) struct Pulls(Mutex<Periods>);

#[derive(Debug)]
struct Periods {
    began_at: Instant,
    present: HashMap<RepositoryName, Vec<Answer>>,
    previous: HashMap<RepositoryName, Vec<Answer>>,
    /// Memory used by the current period.
    size_bytes: usize,
}

/// An answer that leads clients to other manifests.
#[derive(Debug)]
struct Answer {
    /// Text that contains the digests of those manifests. An index is searched as text, not parsed.
    digests: Bytes,
    /// Number of clients that got this answer and have not requested a manifest yet.
    n_clients: u32,
    /// The manifests that were requested since the last blob.
    requested: Vec<Digest>,
}

impl Pulls {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(Periods {
            began_at: Instant::now(),
            present: HashMap::new(),
            previous: HashMap::new(),
            size_bytes: 0,
        }))
    }

    /// Records that a client was sent manifest digests in this text: an index, or the digest of a tag.
    pub(crate) fn note_answer(&self, name: RepositoryName, digests: Bytes) {
        let periods = &mut *self.periods();
        let size_bytes = periods.size_bytes + digests.len().max(ANSWER_BYTES_MIN);
        let answers = periods.present.get_mut(&name).map_or(&mut [][..], Vec::as_mut_slice);
        if let Some(same) = answers.iter_mut().find(|answer| answer.digests == digests) {
            same.n_clients += 1;
        } else if size_bytes <= BYTES_MAX && answers.len() < ANSWERS_MAX {
            periods.size_bytes = size_bytes;
            periods.present.entry(name).or_default().push(Answer {
                digests,
                n_clients: 1,
                requested: Vec::new(),
            });
        }
    }

    /// Records a request for a blob.
    pub(crate) fn note_blob(&self, name: &RepositoryName) {
        self.periods().answers(name).for_each(|answer| answer.requested.clear());
    }

    /// Records a request for a manifest. Returns whether the request continues a pull.
    pub(crate) fn continues(&self, name: &RepositoryName, digest: &Digest) -> bool {
        self.periods().answers(name).any(|answer| answer.accounts_for(digest))
    }

    fn periods(&self) -> MutexGuard<'_, Periods> {
        let mut periods = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let age = periods.began_at.elapsed();
        if age >= PERIOD {
            let ended = std::mem::take(&mut periods.present);
            periods.previous = if age < 2 * PERIOD { ended } else { HashMap::new() };
            (periods.began_at, periods.size_bytes) = (Instant::now(), 0);
        }
        periods
    }
}

impl Periods {
    fn answers(&mut self, name: &RepositoryName) -> impl Iterator<Item = &mut Answer> {
        let periods = [self.previous.get_mut(name), self.present.get_mut(name)];
        periods.into_iter().flatten().flatten()
    }
}

impl Answer {
    fn accounts_for(&mut self, digest: &Digest) -> bool {
        let is_new = !self.requested.contains(digest);
        let is_further = is_new && !self.requested.is_empty();
        let is_named = || std::str::from_utf8(&self.digests).is_ok_and(|text| text.contains(digest.as_str()));
        if !(is_further || self.n_clients > 0) || !is_named() {
            return false;
        }
        self.n_clients -= u32::from(!is_further);
        self.requested.extend(is_new.then(|| digest.clone()));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the pulls after `n_clients` got an index of the first two manifests.
    fn after_index(n_clients: usize) -> (Pulls, RepositoryName, [Digest; 3]) {
        let (pulls, name) = (Pulls::new(), "a/b".parse::<RepositoryName>().unwrap());
        let digests = [&b"amd64"[..], b"arm64", b"other"].map(Digest::sha256);
        for _ in 0..n_clients {
            pulls.note_answer(name.clone(), format!("[{},{}]", digests[0], digests[1]).into());
        }
        (pulls, name, digests)
    }

    #[test]
    fn each_answer_accounts_for_one_request_for_a_manifest_that_it_names() {
        let (pulls, name, [amd64, _, other]) = after_index(2);
        assert!(!pulls.continues(&name, &other) && !pulls.continues(&"a/c".parse().unwrap(), &amd64));
        assert_eq!([(); 3].map(|()| pulls.continues(&name, &amd64)), [true, true, false]);
    }

    #[test]
    fn further_manifests_belong_to_the_pull_until_its_first_blob() {
        for has_blob in [false, true] {
            let (pulls, name, [amd64, arm64, _]) = after_index(1);
            assert!(pulls.continues(&name, &amd64));
            if has_blob {
                pulls.note_blob(&name);
            }
            assert_eq!(pulls.continues(&name, &arm64), !has_blob);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn answer_is_forgotten_after_some_seconds() {
        let (pulls, name, [amd64, ..]) = after_index(2);
        for expected in [true, false] {
            tokio::time::advance(PERIOD).await;
            assert_eq!(pulls.continues(&name, &amd64), expected);
        }
    }
}
