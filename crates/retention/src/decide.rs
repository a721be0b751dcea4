//! Decides which images to delete, and what to ask their registries first.

use meta::RemovalReason;
use oci::ImageReference;

use crate::answers::{Answer, Question, Topic};
use crate::eviction::{Eviction, Plan};
use crate::image::{Image, Kind, Rank};
use crate::lineup::{Candidate, Waiting};
use crate::memory::Memory;
use crate::rules::Rules;
use crate::scan::Inventory;

/// At most this many expired images are checked at a time. The registries' gates usually allow fewer.
const EXPIRY_BATCH: usize = 32;
/// After this time, an eviction stops waiting for all answers and deletes the images that are confirmed so far. A slow
/// registry then delays only the remaining images.
const EVICTION_S: u64 = 15;

/// What to do next.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Decision {
    /// The open questions, the most urgent first. Each is repeated until it has an answer.
    pub ask: Vec<Question>,
    /// The images to delete now.
    pub delete: Vec<(Image, RemovalReason)>,
    /// The images to delete if the disks are still short of space.
    pub evict: Vec<(Image, RemovalReason)>,
    /// Whether the eviction waits for answers.
    pub(crate) is_evicting: bool,
    /// The expired images that stay, because their registries have not confirmed them.
    pub(crate) unexpired: Vec<ImageReference>,
    /// See [`Plan::rejected_blob_bytes`].
    pub(crate) rejected_blob_bytes: u64,
}

/// Everything that a [`Decision`] depends on.
#[derive(Clone, Copy)]
pub(crate) struct Facts<'a> {
    /// The images and the space.
    pub(crate) inventory: &'a Inventory,
    /// The registries' answers.
    pub(crate) memory: &'a Memory,
    pub(crate) rules: &'a Rules,
    pub(crate) now_s: u64,
}

/// Returns what to ask and what to delete. A usable image is deleted only after its registry has confirmed that it
/// still has the image. There are two exceptions: images that somebody has removed, and only copies (images that their
/// registry has lost or denies) that must make room after a warning.
pub(crate) fn decide(facts: Facts<'_>) -> Decision {
    let Inventory { due, lineup, at_s } = facts.inventory;
    if !due.removed.is_empty() {
        // Delete removed images before evicting anything. The nodes ask for space again if that does not free enough.
        let removed = due.removed.iter().map(|image| (image.clone(), RemovalReason::Removed));
        return Decision {
            delete: removed.collect(),
            ..Decision::default()
        };
    }
    if lineup.disks.is_empty() {
        return expire(facts);
    }
    let eviction = Eviction {
        lineup,
        memory: facts.memory,
        rules: facts.rules,
        at_s: *at_s,
    };
    evict(facts, &eviction.plan())
}

fn expire(facts: Facts<'_>) -> Decision {
    let n_images = if facts.rules.keeps_only_copies {
        EXPIRY_BATCH
    } else {
        usize::MAX
    };
    let batch = || facts.inventory.due.expired.iter().take(n_images);
    let is_refused = |image: &Image| facts.memory.deletions.is_negative(&image.name, facts.inventory.at_s);
    let open = batch().filter(|image| !facts.is_confirmed(image) && !is_refused(image));
    let ask: Vec<Question> = open.map(may_it_go).collect();
    // Answered images leave the batch at most once a second, which limits the rate of checks. They do not wait for the
    // rest of the batch, so a slow check holds back no other image.
    let settled = batch().filter(|image| facts.is_confirmed(image) || is_refused(image));
    let settled = settled.filter(|_| facts.memory.expired_at_s != Some(facts.now_s));
    let (confirmed, refused): (Vec<&Image>, _) = settled.partition(|image| facts.is_confirmed(image));
    Decision {
        ask,
        delete: confirmed
            .into_iter()
            .map(|image| (image.clone(), RemovalReason::Expired))
            .collect(),
        unexpired: refused.into_iter().map(|image| image.name.clone()).collect(),
        ..Decision::default()
    }
}

fn evict(facts: Facts<'_>, plan: &Plan<'_>) -> Decision {
    let is_cleared = |victim: &&Candidate| {
        let answer = || {
            facts
                .memory
                .deletions
                .get(&victim.image.subject(), facts.inventory.at_s)
        };
        facts.is_confirmed(&victim.image) || (victim.rank == Rank::OnlyCopy && answer() == Some(Answer::No))
    };
    let admitted = plan.admitted.iter().filter(|_| !plan.victims.is_empty());
    let mut ask: Vec<Question> = admitted
        .filter_map(|waiting| facts.admission_question(waiting))
        .collect();
    let is_admitted = ask.is_empty();
    let victims = || plan.victims.iter().copied();
    ask.extend(
        victims()
            .filter(|one| !is_cleared(one))
            .map(|one| may_it_go(&one.image)),
    );
    let n_victims = if ask.is_empty() {
        plan.victims.len()
    } else if is_admitted && facts.now_s >= facts.inventory.at_s + EVICTION_S {
        // The answers are overdue, so evict the confirmed images at the front of the plan. Stop at the first only copy,
        // which may be evicted only when the whole plan is confirmed.
        victims()
            .take_while(|one| one.rank != Rank::OnlyCopy && is_cleared(one))
            .count()
    } else {
        0
    };
    let with_reason = |victim: &Candidate| match victim.image.kind {
        Kind::Removed => (victim.image.clone(), RemovalReason::Removed),
        _ => (victim.image.clone(), RemovalReason::Evicted),
    };
    Decision {
        is_evicting: n_victims == 0 && !ask.is_empty(),
        ask,
        evict: victims().take(n_victims).map(with_reason).collect(),
        rejected_blob_bytes: plan.rejected_blob_bytes,
        ..Decision::default()
    }
}

fn may_it_go(image: &Image) -> Question {
    Question::new(Topic::Deletion, image.subject())
}

impl Facts<'_> {
    /// Whether an image may be deleted: its registry has just confirmed that it has the image, or no confirmation is
    /// needed.
    fn is_confirmed(&self, image: &Image) -> bool {
        !image.needs_confirmation(self.rules)
            || self.memory.deletions.get(&image.subject(), self.now_s) == Some(Answer::Yes)
    }

    /// Returns the question whether a pull would get the blobs that a waiting image lacks. `None` if the answer is
    /// already "yes", or if the rules require no checks.
    fn admission_question(&self, waiting: &Waiting) -> Option<Question> {
        let image = &waiting.image.name;
        if !self.rules.keeps_only_copies || self.memory.admissions.get(image, self.now_s) == Some(Answer::Yes) {
            return None;
        }
        let digest = |blob: &usize| self.inventory.lineup.blobs[*blob].digest.clone();
        Some(Question {
            blobs: waiting.absent.iter().map(digest).collect(),
            ..Question::new(Topic::Admission, image.clone())
        })
    }
}
