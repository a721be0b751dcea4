//! Remembers what registries have said about the images that the leader wants to delete, and decides when to ask
//! again. Pure.

use std::num::NonZeroUsize;
use std::time::Duration;

use daemon::backoff::Backoff;
use daemon::policy_timer::scaled;
use lru::LruCache;
use oci::{ImageReference, SourceHost};
use tokio::time::Instant;

/// How long an answer decides about a deletion. A lost image has its mark by then.
const VALID_FOR: Duration = Duration::from_mins(2);
/// Pause before an image without an answer is asked for again.
const RETRY: Backoff = Backoff::new(Duration::from_secs(15), Duration::from_mins(10));
/// After this many checks in a row without an answer, a registry gets no request for the first pause of [`RETRY`].
const FAILURES_MAX: u32 = 8;
/// Limits of the remembered images and registries. A forgotten image is asked for again.
pub(super) const IMAGES_MAX: NonZeroUsize = NonZeroUsize::new(20_000).expect("not zero");
const HOSTS_MAX: NonZeroUsize = NonZeroUsize::new(1000).expect("not zero");

/// What a registry has said about an image.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Answer {
    /// The registry has all that a deletion would take.
    Confirmed,
    /// The registry does not confirm the image, but the cache never had all of it either.
    Worthless,
    /// The registry has lost the image, or denies access.
    Lost,
    None,
}

#[derive(Debug, Clone, Copy)]
struct Entry {
    /// `None` if it is void, and after a survey, which does not check everything that a deletion would take.
    answer: Option<Answer>,
    at: Instant,
    /// Number of checks in a row without an answer, and the time of the first one.
    n_failures: u32,
    failing_since: Instant,
}

/// The latest answers.
#[derive(Debug)]
pub(super) struct Answers {
    images: LruCache<ImageReference, Entry>,
    /// The number of checks in a row without an answer, and the time of the last one.
    hosts: LruCache<SourceHost, (u32, Instant)>,
}

impl Default for Answers {
    fn default() -> Self {
        Self {
            images: LruCache::sparse(IMAGES_MAX),
            hosts: LruCache::sparse(HOSTS_MAX),
        }
    }
}

impl Answers {
    /// Returns the answer that still holds; `None` if the registry has to be asked.
    pub(super) fn get(&self, image: &ImageReference, now: Instant) -> Option<Answer> {
        let entry = self.images.peek(image)?;
        let valid_for = match entry.answer? {
            Answer::None => scaled(RETRY.pause(entry.n_failures)),
            _ => VALID_FOR,
        };
        entry.answer.filter(|_| now < entry.at + valid_for)
    }

    /// Whether a registry has failed so often that it gets no request now.
    pub(super) fn is_paused(&self, host: &SourceHost, now: Instant) -> bool {
        let failures = self.hosts.peek(host);
        failures.is_some_and(|(n_failures, at)| *n_failures >= FAILURES_MAX && now < *at + scaled(RETRY.first))
    }

    /// Returns when the registry was last asked for an image.
    pub(super) fn asked_at(&self, image: &ImageReference) -> Option<Instant> {
        self.images.peek(image).map(|entry| entry.at)
    }

    /// Voids all confirmations. The check that has admitted an image must not approve its eviction a minute later.
    pub(super) fn void_confirmations(&mut self) {
        for (_, entry) in &mut self.images {
            entry.answer.take_if(|answer| *answer == Answer::Confirmed);
        }
    }

    /// Records whether a registry has answered a check.
    pub(super) fn note_host(&mut self, host: &SourceHost, has_answered: bool, now: Instant) {
        let n_failures = self.hosts.pop(host).map_or(0, |(n_failures, _)| n_failures);
        if !has_answered {
            self.hosts.put(host.clone(), (n_failures.saturating_add(1), now));
        }
    }

    /// Records an answer, or with `None` a survey.
    pub(super) fn note(&mut self, image: &ImageReference, answer: Option<Answer>, now: Instant) {
        let failing = self.images.peek(image).filter(|entry| entry.n_failures > 0);
        let (n_failures, failing_since) = match (answer, failing) {
            (Some(Answer::None), Some(entry)) => (entry.n_failures.saturating_add(1), entry.failing_since),
            (Some(Answer::None), None) => (1, now),
            _ => (0, now),
        };
        let entry = Entry {
            answer,
            at: now,
            n_failures,
            failing_since,
        };
        self.images.put(image.clone(), entry);
    }

    /// Returns the images that stay for lack of an answer, each with the time of its first failed check. An image that
    /// nobody has asked for again is no longer about to be deleted.
    pub(super) fn unanswered(&self, now: Instant) -> impl Iterator<Item = (&ImageReference, Instant)> {
        let is_current = move |entry: &Entry| entry.n_failures > 0 && now < entry.at + RETRY.max * 2;
        let failing = self.images.iter().filter(move |(_, entry)| is_current(entry));
        failing.map(|(image, entry)| (image, entry.failing_since))
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixture::reference;
    use super::*;

    #[test]
    fn confirmation_is_only_good_for_a_deletion_right_afterwards() {
        let (mut answers, now) = (Answers::default(), Instant::now());
        answers.note(&reference(0), Some(Answer::Confirmed), now);
        answers.note(&reference(1), None, now);
        assert_eq!(answers.get(&reference(0), now), Some(Answer::Confirmed));
        assert_eq!(answers.get(&reference(0), now + VALID_FOR), None);
        assert_eq!(answers.get(&reference(1), now), None, "a survey confirms nothing");
    }

    #[test]
    fn image_without_an_answer_is_asked_for_less_and_less_often() {
        let (mut answers, began, image) = (Answers::default(), Instant::now(), reference(0));
        let mut asked_at = Vec::new();
        for second in 0..3600 {
            let now = began + Duration::from_secs(second);
            if answers.get(&image, now).is_none() {
                answers.note(&image, Some(Answer::None), now);
                asked_at.push(second);
            }
            assert_eq!(answers.unanswered(now).collect::<Vec<_>>(), [(&image, began)]);
        }
        assert_eq!(asked_at[..4], [0, 15, 45, 105]);
        assert_eq!(asked_at.len(), 11);
    }

    #[test]
    fn registry_is_paused_after_several_failures_in_a_row() {
        let (mut answers, now, host) = (Answers::default(), Instant::now(), reference(0).repository.host);
        for has_answered in [[false; 7].as_slice(), &[true], &[false; 7]].concat() {
            answers.note_host(&host, has_answered, now);
            assert!(!answers.is_paused(&host, now));
        }
        answers.note_host(&host, false, now);
        assert!(answers.is_paused(&host, now) && !answers.is_paused(&host, now + RETRY.first));
    }
}
