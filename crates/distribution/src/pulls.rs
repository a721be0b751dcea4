//! Distinguishes requests by digest that continue a pull from requests that start a new pull.
//!
//! containerd and Docker resolve a tag with `HEAD`, and then fetch its manifest by digest. Every client that gets an
//! index fetches its platform's manifest by digest, and some clients go on to the other platforms. So each resolved tag
//! and each served index explains one request by digest in the next seconds. For some minutes, an index then also
//! explains the first request for each of its other manifests.
//!
//! If an answer has been forgotten, the request counts as a pull by digest, which only keeps its image cached for
//! longer.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use oci::{Digest, RepositoryName};
use tokio::time::Instant;

/// How long an answer waits for its client's first request. A client that already has the manifest never fetches it.
const FIRST_REQUEST_WITHIN: Duration = Duration::from_secs(10);
/// An answer is forgotten after one to two such periods. A period ends early when its memory is full.
const PERIOD: Duration = Duration::from_mins(5);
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
    /// When the last client got it.
    at: Instant,
    /// The manifests that were requested since then.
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
        let answers = periods.present.get_mut(&name).map_or(&mut [][..], Vec::as_mut_slice);
        if let Some(same) = answers.iter_mut().find(|answer| answer.digests == digests) {
            (same.n_clients, same.at) = (same.n_waiting() + 1, Instant::now());
            same.requested.clear();
            return;
        }
        let size_bytes = digests.len().max(ANSWER_BYTES_MIN);
        if size_bytes > BYTES_MAX {
            return;
        }
        if periods.size_bytes + size_bytes > BYTES_MAX {
            periods.begin_next();
        }
        periods.size_bytes += size_bytes;
        let answers = periods.present.entry(name).or_default();
        if answers.len() == ANSWERS_MAX {
            answers.remove(0);
        }
        answers.push(Answer {
            digests,
            n_clients: 1,
            at: Instant::now(),
            requested: Vec::new(),
        });
    }

    /// Records a request for a manifest. Returns whether the request continues a pull.
    pub(crate) fn continues(&self, name: &RepositoryName, digest: &Digest) -> bool {
        // The newest answer comes first, so that an old index does not take the place of a client's own.
        self.periods()
            .answers(name)
            .rev()
            .any(|answer| answer.accounts_for(digest))
    }

    fn periods(&self) -> MutexGuard<'_, Periods> {
        let mut periods = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let age = periods.began_at.elapsed();
        if age >= PERIOD {
            periods.begin_next();
        }
        if age >= 2 * PERIOD {
            periods.previous.clear();
        }
        periods
    }
}

impl Periods {
    fn begin_next(&mut self) {
        self.previous = std::mem::take(&mut self.present);
        (self.began_at, self.size_bytes) = (Instant::now(), 0);
    }

    fn answers(&mut self, name: &RepositoryName) -> impl DoubleEndedIterator<Item = &mut Answer> {
        let periods = [self.previous.get_mut(name), self.present.get_mut(name)];
        periods.into_iter().flatten().flatten()
    }
}

impl Answer {
    fn n_waiting(&self) -> u32 {
        if self.at.elapsed() < FIRST_REQUEST_WITHIN {
            self.n_clients
        } else {
            0
        }
    }

    fn accounts_for(&mut self, digest: &Digest) -> bool {
        let is_new = !self.requested.contains(digest);
        let is_further = is_new && !self.requested.is_empty();
        let is_named = || std::str::from_utf8(&self.digests).is_ok_and(|text| text.contains(digest.as_str()));
        if !(is_further || self.n_waiting() > 0) || !is_named() {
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
    fn newest_answers_count_however_many_came_before() {
        let (pulls, name, _) = after_index(0);
        for number in 0..5000_u32 {
            let (name, digest) = (
                format!("{name}-{}", number % 7).parse().unwrap(),
                Digest::sha256(&number.to_be_bytes()),
            );
            pulls.note_answer(RepositoryName::clone(&name), digest.to_string().into());
            assert!(pulls.continues(&name, &digest), "{number}");
        }
    }

    #[test]
    fn each_answer_accounts_for_one_request_for_a_manifest_that_it_names() {
        let (pulls, name, [amd64, _, other]) = after_index(2);
        assert!(!pulls.continues(&name, &other) && !pulls.continues(&"a/c".parse().unwrap(), &amd64));
        assert_eq!([(); 3].map(|()| pulls.continues(&name, &amd64)), [true, true, false]);
    }

    #[tokio::test(start_paused = true)]
    async fn other_platforms_belong_to_the_pull_for_some_minutes() {
        for (pause, expected) in [(PERIOD, true), (2 * PERIOD, false)] {
            let (pulls, name, [amd64, arm64, _]) = after_index(1);
            assert!(pulls.continues(&name, &amd64));
            tokio::time::advance(pause).await;
            assert_eq!([(); 2].map(|()| pulls.continues(&name, &arm64)), [expected, false]);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn answer_is_forgotten_after_some_seconds() {
        let (pulls, name, [amd64, ..]) = after_index(2);
        for expected in [true, false] {
            tokio::time::advance(FIRST_REQUEST_WITHIN / 2).await;
            assert_eq!(pulls.continues(&name, &amd64), expected);
        }
    }
}
