//! Keeps the facts for [`decide`] from one step to the next.

use oci::ImageReference;

use crate::answers::{Answer, Question};
use crate::decide::{Decision, Facts, decide};
use crate::expiry::RESCAN_S;
use crate::memory::Memory;
use crate::rules::Rules;
use crate::scan::{Inventory, Purpose, Scan};
use crate::survey::Survey;

/// The state of retention on the leader.
#[derive(Debug)]
pub struct Planner {
    rules: Rules,
    inventory: Inventory,
    memory: Memory,
    survey: Survey,
    /// When the last batch of expired images was settled.
    expired_at_s: Option<u64>,
}

impl Planner {
    /// Begins without any knowledge, so that a scan is due.
    pub fn new(rules: Rules) -> Self {
        Self {
            rules,
            inventory: Inventory::default(),
            memory: Memory::new(rules),
            survey: Survey::default(),
            expired_at_s: None,
        }
    }

    /// Whether a scan may find something, even if nothing was removed and no disk is short of space.
    pub fn is_scan_due(&self, now_s: u64) -> bool {
        let is_surveying = self.survey.is_filling && self.rules.keeps_only_copies;
        now_s >= self.inventory.due.next_at_s
            || (is_surveying && now_s >= self.inventory.at_s + self.rules.scaled(RESCAN_S))
    }

    /// Whether an eviction waits for answers. Another scan would make it start over.
    pub fn is_evicting(&self) -> bool {
        !self.inventory.lineup.disks.is_empty()
    }

    /// Whether expired images of the last scan have yet to be checked.
    pub fn is_expiring(&self) -> bool {
        !self.inventory.due.expired.is_empty()
    }

    /// Begins a scan.
    pub fn scan(&self, purpose: Purpose, now_s: u64) -> Scan {
        Scan::new(self.rules, &self.memory, purpose, self.survey.is_filling, now_s)
    }

    /// Replaces the images with the result of a scan.
    pub fn note_images(&mut self, inventory: Inventory) {
        self.inventory = inventory;
        if self.is_evicting() {
            self.memory.note_waiting(&self.inventory.lineup);
        }
    }

    /// Records the answer to a question.
    pub fn note_answer(&mut self, question: &Question, answer: Answer, now_s: u64) {
        let answers = self.memory.answers(question.topic);
        answers.note_host(&question.image.repository.host, answer, now_s);
        answers.note(question, answer, now_s);
        self.survey.open.retain(|open| open != question);
    }

    /// Records the only copies that could be deleted otherwise, and whether images are being evicted or soon will be.
    /// Returns whether users have to be warned that only copies may be evicted.
    pub fn note_only_copies(&mut self, images: Vec<ImageReference>, is_filling: bool, now_s: u64) -> bool {
        let is_at_risk = is_filling && !images.is_empty();
        (self.survey.only_copies, self.survey.is_filling) = (images, is_filling);
        self.memory.warned_at_s = is_at_risk.then(|| self.memory.warned_at_s.unwrap_or(now_s));
        is_at_risk
    }

    /// Returns the images that stay because their registries do not answer.
    pub fn unanswered(&self, now_s: u64) -> impl Iterator<Item = &ImageReference> {
        self.memory.deletions.unanswered(now_s).map(|(image, _)| image)
    }

    /// Decides what to do next. Returns each deletion only once: if it fails, a later scan finds the image again.
    pub fn step(&mut self, now_s: u64) -> Decision {
        let is_urgent = self.is_evicting() || !self.inventory.due.removed.is_empty();
        let mut decision = if is_urgent || self.expired_at_s != Some(now_s) {
            decide(Facts {
                inventory: &self.inventory,
                memory: &self.memory,
                rules: &self.rules,
                now_s,
            })
        } else {
            Decision::default()
        };
        self.note_decision(&decision, now_s);
        self.survey
            .advance(&self.inventory.lineup, &self.memory.deletions, &self.rules, now_s);
        decision.ask.extend(self.survey.open.iter().cloned());
        decision.ask.retain(|question| self.may_ask(question, now_s));
        decision
    }

    fn note_decision(&mut self, decision: &Decision, now_s: u64) {
        let Inventory { due, lineup, .. } = &mut self.inventory;
        due.removed.clear();
        due.expired.drain(..decision.n_expired);
        if decision.n_expired > 0 {
            self.expired_at_s = Some(now_s);
        }
        if !decision.evict.is_empty() {
            // Some of these may be among the evicted images. The next scan finds the rest again.
            due.expired.clear();
        }
        if !decision.is_evicting {
            lineup.disks.clear();
        }
        self.memory.note_rejected_blob(decision.rejected_blob_bytes, now_s);
    }

    /// A question to a registry that is paused counts as unanswered at once.
    fn may_ask(&mut self, question: &Question, now_s: u64) -> bool {
        let answers = self.memory.answers(question.topic);
        if !answers.is_paused(&question.image.repository.host, now_s) {
            return true;
        }
        answers.note(question, Answer::Unknown, now_s);
        self.survey.open.retain(|open| open != question);
        false
    }
}
