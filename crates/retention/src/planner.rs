//! Keeps the facts for [`decide`] from one step to the next.

use std::collections::HashSet;

use oci::{ImageReference, SourceHost};

use crate::answers::{Answer, Question, Topic};
use crate::decide::{Decision, Facts, decide};
use crate::expiry::RESCAN_S;
use crate::image::Image;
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
}

impl Planner {
    /// Begins without any knowledge, so that a scan is due.
    pub fn new(rules: Rules) -> Self {
        Self {
            rules,
            inventory: Inventory::default(),
            memory: Memory::new(rules),
            survey: Survey::default(),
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

    /// Records the only copies that nothing else keeps, and whether images are being evicted or soon will be. Returns
    /// whether users have to be warned that only copies may be evicted.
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
        self.survey
            .advance(&self.inventory.lineup, &self.memory.deletions, &self.rules, now_s);
        loop {
            let mut decision = decide(Facts {
                inventory: &self.inventory,
                memory: &self.memory,
                rules: &self.rules,
                now_s,
            });
            decision.ask.extend(self.survey.open.iter().cloned());
            if !self.skip_paused(&decision.ask, now_s) {
                self.note_decision(&decision, now_s);
                return decision;
            }
        }
    }

    fn note_decision(&mut self, decision: &Decision, now_s: u64) {
        let Inventory { due, lineup, .. } = &mut self.inventory;
        let deleted = decision
            .delete
            .iter()
            .chain(&decision.evict)
            .map(|(image, _)| &image.name);
        let settled: HashSet<&ImageReference> = deleted.chain(&decision.unexpired).collect();
        if !settled.is_empty() {
            due.removed.clear();
            due.expired.retain(|image| !settled.contains(&image.name));
            self.memory.expired_at_s = Some(now_s);
        }
        if !decision.is_evicting {
            lineup.disks.clear();
        }
        self.memory.note_rejected_blob(decision.rejected_blob_bytes, now_s);
    }

    /// Records the answer "unknown" for each question to a registry that is paused after repeated failures. Returns
    /// whether there was such a question. During an eviction, this covers all candidates from that registry at once, so
    /// that the next plan does not pick them one after another.
    fn skip_paused(&mut self, questions: &[Question], now_s: u64) -> bool {
        let is_paused = |question: &&Question| {
            let answers = self.memory.answers(question.topic);
            answers.is_paused(&question.image.repository.host, now_s)
        };
        let mut skipped: HashSet<Question> = questions.iter().filter(is_paused).cloned().collect();
        let of_deletions = skipped.iter().filter(|question| question.topic == Topic::Deletion);
        let hosts: HashSet<SourceHost> = of_deletions
            .map(|question| question.image.repository.host.clone())
            .collect();
        if self.is_evicting() && !hosts.is_empty() {
            let subjects = self.inventory.candidates().map(Image::subject);
            let is_open = |image: &ImageReference| self.memory.deletions.get(image, now_s).is_none();
            let open = subjects.filter(|image| hosts.contains(&image.repository.host) && is_open(image));
            skipped.extend(open.map(|image| Question::new(Topic::Deletion, image)));
        }
        for question in &skipped {
            self.memory
                .answers(question.topic)
                .note(question, Answer::Unknown, now_s);
        }
        self.survey.open.retain(|open| !skipped.contains(open));
        !skipped.is_empty()
    }
}
