//! Finds only copies (images that their registry has lost or denies) early, so that users are warned before one is
//! evicted.
//!
//! While the disks fill up, the next candidates for eviction are checked slowly. Known only copies are checked again
//! too, since their registries may provide them again.

use oci::ImageReference;

use crate::answers::{Answers, Question, Topic};
use crate::image::Rank;
use crate::lineup::Lineup;
use crate::rules::Rules;

/// At most this many only copies, and as many candidates, are checked in each [`INTERVAL_S`].
const BATCH: usize = 16;
const INTERVAL_S: u64 = 60;
/// The pause between two checks of an image that is not about to be deleted.
const RECHECK_S: u64 = 6 * 3600;
/// The pause between two checks of an only copy while the cache fills up. It is shorter, because the image is at risk
/// and its registry may have denied it only for a while.
const RECHECK_AT_RISK_S: u64 = 300;

#[derive(Debug, Default)]
pub(crate) struct Survey {
    pub(crate) only_copies: Vec<ImageReference>,
    /// Whether images are being evicted, or soon will be.
    pub(crate) is_filling: bool,
    /// The questions of the current batch that have no answer yet.
    pub(crate) open: Vec<Question>,
    next_at_s: Option<u64>,
}

impl Survey {
    /// Chooses the next batch, if it is due.
    pub(crate) fn advance(&mut self, lineup: &Lineup, answers: &Answers, rules: &Rules, now_s: u64) {
        let next_at_s = now_s + rules.scaled(INTERVAL_S);
        if !rules.keeps_only_copies || !self.open.is_empty() || now_s < *self.next_at_s.get_or_insert(next_at_s) {
            return;
        }
        self.next_at_s = Some(next_at_s);
        let is_due =
            |image: &ImageReference, pause_s| answers.asked_at_s(image).is_none_or(|at_s| now_s >= at_s + pause_s);
        // The only copies that have waited longest come first, so that each gets its turn.
        self.only_copies.sort_by_cached_key(|image| answers.asked_at_s(image));
        let pause_s = if self.is_filling {
            rules.scaled(RECHECK_AT_RISK_S)
        } else {
            RECHECK_S
        };
        let only_copies = self.only_copies.iter().filter(|image| is_due(image, pause_s));
        let unused = lineup.candidates.iter().filter(|one| one.rank == Rank::Replaceable);
        let unused = unused.filter(|one| !one.image.is_version()).map(|one| &one.image.name);
        let candidates = unused.filter(|image| self.is_filling && is_due(image, RECHECK_S));
        let images = only_copies.take(BATCH).chain(candidates.take(BATCH));
        self.open = images
            .map(|image| Question::new(Topic::Survey, image.clone()))
            .collect();
    }
}
