//! What the leader remembers from one scan to the next. A new leader starts without it, which only delays deletions.

use std::collections::HashMap;

use oci::ImageReference;

use crate::answers::{Answers, Topic};
use crate::lineup::Lineup;
use crate::rules::Rules;

/// How long nodes go on reporting a blob that they have refused.
const REFUSED_FOR_S: u64 = 3600;

#[derive(Debug)]
pub(crate) struct Memory {
    /// The answers about images that may be deleted. `admissions` has the answers about images that wait for space.
    pub(crate) deletions: Answers,
    pub(crate) admissions: Answers,
    /// The time at which the status began to warn that only copies may be evicted; `None` while it does not warn.
    pub(crate) warned_at_s: Option<u64>,
    /// When images were last deleted, or dropped from the list of expired images. This limits the rate of expiry
    /// checks.
    pub(crate) expired_at_s: Option<u64>,
    /// The first pull of each image that waits for space.
    pub(crate) waiting_since_s: HashMap<ImageReference, u64>,
    /// The size of the largest missing blob of an image that was denied space, and the time of that decision.
    rejected_blob: (u64, u64),
}

impl Memory {
    pub(crate) fn new(rules: Rules) -> Self {
        Self {
            deletions: Answers::new(rules),
            admissions: Answers::new(rules),
            warned_at_s: None,
            expired_at_s: None,
            waiting_since_s: HashMap::new(),
            rejected_blob: (0, 0),
        }
    }

    pub(crate) fn answers(&mut self, topic: Topic) -> &mut Answers {
        match topic {
            Topic::Deletion | Topic::Survey => &mut self.deletions,
            Topic::Admission => &mut self.admissions,
        }
    }

    pub(crate) fn note_waiting(&mut self, lineup: &Lineup) {
        let before = std::mem::take(&mut self.waiting_since_s);
        for image in lineup.waiting.iter().map(|waiting| &waiting.image) {
            let since_s = before.get(&image.name).copied().unwrap_or(image.used_at_s);
            self.waiting_since_s.insert(image.name.clone(), since_s);
        }
    }

    pub(crate) fn note_rejected_blob(&mut self, size_bytes: u64, now_s: u64) {
        if size_bytes >= self.rejected_blob_bytes(now_s) {
            self.rejected_blob = (size_bytes, now_s);
        }
    }

    /// Returns the size of the largest missing blob of an image that was recently denied space; 0 if there is none.
    pub(crate) fn rejected_blob_bytes(&self, now_s: u64) -> u64 {
        let (size_bytes, at_s) = self.rejected_blob;
        if now_s < at_s + REFUSED_FOR_S { size_bytes } else { 0 }
    }

    /// Whether only copies may be evicted. The warning must have lasted for its full period. Every unanswered check
    /// must have been failing for longer than an outage lasts: a registry that comes back may confirm an image that can
    /// be evicted instead.
    pub(crate) fn may_evict_only_copies(&self, rules: &Rules, now_s: u64) -> bool {
        let has_warned = self.warned_at_s.is_some_and(|at_s| at_s + rules.warning_s() <= now_s);
        let mut unanswered = self.deletions.unanswered(now_s);
        has_warned && unanswered.all(|(_, since_s)| since_s + rules.outage_s() <= now_s)
    }
}
