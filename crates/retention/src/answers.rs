//! Remembers what registries have said, and decides when to ask again.

use std::num::NonZeroUsize;

use lru::LruCache;
use oci::{Digest, ImageReference, SourceHost};

use crate::rules::Rules;

/// How long a "yes" or "no" is valid. An image that its registry has lost is marked as an only copy within this time,
/// so it stays protected afterwards.
const VALID_S: u64 = 120;
/// The pause before a question without an answer is repeated. It doubles up to the maximum.
const RETRY_S: u64 = 15;
const RETRY_MAX_S: u64 = 600;
/// After this many checks in a row without an answer, a registry gets no request for [`RETRY_S`].
const FAILURES_MAX: u32 = 8;
/// Maximum numbers of remembered images and registries. If an answer is forgotten, the question is asked again.
const IMAGES_MAX: NonZeroUsize = NonZeroUsize::new(20_000).expect("not zero");
const HOSTS_MAX: NonZeroUsize = NonZeroUsize::new(1000).expect("not zero");

/// Something to ask a registry.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Question {
    /// What is asked.
    pub topic: Topic,
    /// The image, by tag or by digest.
    pub image: ImageReference,
    /// The blobs that the image lacks. Only for [`Topic::Admission`].
    pub blobs: Vec<Digest>,
}

/// What a question is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Topic {
    /// Could a pull get the image from its source registry again, with all its layers?
    Deletion,
    /// The same question as `Deletion`, but asked only to find only copies early. The answer does not allow a deletion.
    Survey,
    /// Would a pull get the missing blobs now, from the source registry, a mirror or a parent cache? Other images are
    /// evicted for a waiting image only if so.
    Admission,
}

/// What a registry has said.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Answer {
    /// It has everything that was asked for.
    Yes,
    /// It has lost something, or denies access.
    No,
    /// It has not answered, or limits the rate of requests.
    Unknown,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    /// `None` after a survey, whose answer must not allow a deletion.
    answer: Option<Answer>,
    at_s: u64,
    /// The number of checks in a row without an answer, and the time of the first one.
    n_failures: u32,
    failing_since_s: u64,
}

/// The latest answers to one kind of question.
#[derive(Debug)]
pub(crate) struct Answers {
    rules: Rules,
    images: LruCache<ImageReference, Entry>,
    /// For each registry, the number of checks in a row without an answer, and the time of the last such check.
    hosts: LruCache<SourceHost, (u32, u64)>,
}

impl Question {
    pub(crate) fn new(topic: Topic, image: ImageReference) -> Self {
        let blobs = Vec::new();
        Self { topic, image, blobs }
    }
}

impl Entry {
    /// Whether the image is kept for lack of an answer. A failed check that has not been repeated for a long time does
    /// not count, because the image is then no longer about to be deleted.
    fn is_unanswered(&self, now_s: u64) -> bool {
        self.n_failures > 0 && now_s < self.at_s + 2 * RETRY_MAX_S
    }
}

impl Answers {
    pub(crate) fn new(rules: Rules) -> Self {
        Self {
            rules,
            images: LruCache::sparse(IMAGES_MAX),
            hosts: LruCache::sparse(HOSTS_MAX),
        }
    }

    /// Returns the last answer, if it was still valid at `at_s`.
    pub(crate) fn get(&self, image: &ImageReference, at_s: u64) -> Option<Answer> {
        self.answer_of(self.images.peek(image)?, at_s)
    }

    /// Whether the last answer was "no" or "unknown", and was still valid at `at_s`.
    pub(crate) fn is_negative(&self, image: &ImageReference, at_s: u64) -> bool {
        self.get(image, at_s).is_some_and(|answer| answer != Answer::Yes)
    }

    /// Returns the images for which [`Self::get`] gives this answer.
    pub(crate) fn all(&self, answer: Answer, at_s: u64) -> impl Iterator<Item = &ImageReference> {
        let entries = self.images.iter();
        entries.filter_map(move |(image, entry)| (self.answer_of(entry, at_s) == Some(answer)).then_some(image))
    }

    fn answer_of(&self, entry: &Entry, at_s: u64) -> Option<Answer> {
        let valid_s = match entry.answer? {
            Answer::Unknown => {
                let pause_s = RETRY_S << (entry.n_failures - 1).min(FAILURES_MAX);
                self.rules.scaled(pause_s.min(RETRY_MAX_S))
            }
            Answer::Yes | Answer::No => VALID_S,
        };
        entry.answer.filter(|_| at_s < entry.at_s + valid_s)
    }

    /// Whether a registry has failed so often that it gets no request now.
    pub(crate) fn is_paused(&self, host: &SourceHost, now_s: u64) -> bool {
        let pause_s = self.rules.scaled(RETRY_S);
        let failures = self.hosts.peek(host);
        failures.is_some_and(|(n_failures, at_s)| *n_failures >= FAILURES_MAX && now_s < at_s + pause_s)
    }

    /// Returns the registries whose last `FAILURES_MAX` checks have all failed, however long ago that was.
    pub(crate) fn failing_hosts(&self) -> impl Iterator<Item = &SourceHost> {
        let failing = self
            .hosts
            .iter()
            .filter(|(_, (n_failures, _))| *n_failures >= FAILURES_MAX);
        failing.map(|(host, _)| host)
    }

    /// Returns when the last check of an image ended.
    pub(crate) fn asked_at_s(&self, image: &ImageReference) -> Option<u64> {
        self.images.peek(image).map(|entry| entry.at_s)
    }

    /// Records whether a registry has answered a check.
    pub(crate) fn note_host(&mut self, host: &SourceHost, answer: Answer, now_s: u64) {
        let n_failures = self.hosts.pop(host).map_or(0, |(n_failures, _)| n_failures);
        if answer == Answer::Unknown {
            self.hosts.put(host.clone(), (n_failures.saturating_add(1), now_s));
        }
    }

    pub(crate) fn note(&mut self, question: &Question, answer: Answer, now_s: u64) {
        let last = self.images.peek(&question.image);
        let failing = last.filter(|entry| entry.is_unanswered(now_s));
        let still_fails = answer == Answer::Unknown && failing.is_some();
        let answer = (question.topic != Topic::Survey).then_some(answer);
        if answer.is_none() && (still_fails || self.get(&question.image, now_s).is_some()) {
            return;
        }
        let (n_failures, failing_since_s) = match (answer, failing) {
            (Some(Answer::Unknown), Some(entry)) => (entry.n_failures.saturating_add(1), entry.failing_since_s),
            (Some(Answer::Unknown), None) => (1, now_s),
            _ => (0, now_s),
        };
        let entry = Entry {
            answer,
            at_s: now_s,
            n_failures,
            failing_since_s,
        };
        self.images.put(question.image.clone(), entry);
    }

    /// Returns the images that stay for lack of an answer, each with the time of its first failed check.
    pub(crate) fn unanswered(&self, now_s: u64) -> impl Iterator<Item = (&ImageReference, u64)> {
        let failing = self.images.iter().filter(move |(_, entry)| entry.is_unanswered(now_s));
        failing.map(|(image, entry)| (image, entry.failing_since_s))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{name, rules};

    #[test]
    fn confirmation_is_only_good_for_a_deletion_right_afterwards() {
        let mut answers = Answers::new(rules());
        answers.note(&Question::new(Topic::Deletion, name(0)), Answer::Yes, 1000);
        answers.note(&Question::new(Topic::Survey, name(1)), Answer::Yes, 1000);
        assert_eq!(answers.get(&name(0), 1000), Some(Answer::Yes));
        assert_eq!(answers.get(&name(0), 1000 + VALID_S), None);
        assert_eq!(answers.get(&name(1), 1000), None, "a survey confirms nothing");
    }

    #[test]
    fn image_without_an_answer_is_asked_for_less_and_less_often() {
        let (mut answers, question) = (Answers::new(rules()), Question::new(Topic::Deletion, name(0)));
        let mut asked_at = Vec::new();
        for now_s in 0..3600 {
            if answers.get(&name(0), now_s).is_none() {
                answers.note(&question, Answer::Unknown, now_s);
                asked_at.push(now_s);
            }
            assert_eq!(answers.unanswered(now_s).collect::<Vec<_>>(), [(&name(0), 0)]);
        }
        assert_eq!(asked_at[..4], [0, 15, 45, 105]);
        assert_eq!(asked_at.len(), 11);
    }

    #[test]
    fn survey_ends_a_series_of_failures_only_with_an_answer() {
        let mut answers = Answers::new(rules());
        let question = |topic| Question::new(topic, name(0));
        answers.note(&question(Topic::Deletion), Answer::Unknown, 0);
        answers.note(&question(Topic::Survey), Answer::Unknown, 300);
        answers.note(&question(Topic::Deletion), Answer::Unknown, 600);
        assert_eq!(answers.unanswered(600).collect::<Vec<_>>(), [(&name(0), 0)]);
        answers.note(&question(Topic::Survey), Answer::No, 900);
        assert_eq!(answers.unanswered(900).count(), 0);
    }

    #[test]
    fn registry_is_paused_after_several_failures_in_a_row() {
        let (mut answers, host) = (Answers::new(rules()), name(0).repository.host);
        for answer in [[Answer::Unknown; 7].as_slice(), &[Answer::No], &[Answer::Unknown; 7]].concat() {
            answers.note_host(&host, answer, 0);
            assert!(!answers.is_paused(&host, 0));
        }
        answers.note_host(&host, Answer::Unknown, 0);
        assert!(answers.is_paused(&host, 0) && !answers.is_paused(&host, RETRY_S));
    }
}
