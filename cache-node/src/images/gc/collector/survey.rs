//! Reports the images that stay because their registries do not confirm them, and finds such images early.
//!
//! While the disks fill up, the next candidates for eviction are checked slowly, so that a warning precedes the eviction
//! of an only copy. Only copies are checked again too, since their registries may have them back.

use std::collections::BTreeSet;
use std::time::Duration;

use daemon::policy_timer::scaled;
use meta::{Read, ReadError, view};
use oci::ImageReference;
use proto::irreplaceable::Irreplaceable;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use super::{CHECKING_MAX, Collector, SEARCH_SHARE};
use crate::images::gc::answers::IMAGES_MAX;
use crate::images::gc::candidates::{Rank, in_use_for};
use crate::images::gc::confirmations::Question;
use crate::images::gc::contents::{only_copy, stored_bytes};
use crate::images::gc::requests::GcRequests;
use crate::images::gc::scan::offer_of;
use crate::worker::WorkerError;

const COUNT_INTERVAL: Duration = Duration::from_secs(5);
/// At most this many only copies, and as many candidates, are checked in each [`CHECK_INTERVAL`].
const BATCH: usize = 16;
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Pause between two checks of an image that is not about to be deleted.
const RECHECK_AFTER: Duration = Duration::from_hours(6);
/// The same for an only copy in a cache that fills up. Its registry may have refused it only for a while.
const RECHECK_AT_RISK_AFTER: Duration = Duration::from_mins(5);

/// The progress of this leader's survey.
#[derive(Debug, Default)]
pub(super) struct Survey {
    next_count_at: Option<Instant>,
    next_check_at: Option<Instant>,
    /// Since when the status warns that only copies may be evicted.
    warned_at: Option<Instant>,
}

/// The images that stay although nothing but their registries' answers keeps them.
struct Count {
    only_copies: Vec<ImageReference>,
    /// The number and the size of the only copies and the images without an answer.
    n_images: usize,
    bytes: u64,
}

impl Collector {
    /// Whether users have been warned for long enough, and no registry has failed so lately that it may soon confirm
    /// other images.
    pub(super) fn may_evict_only_copies(&self) -> bool {
        let is_old = |at: Instant| at.elapsed() >= in_use_for();
        let mut unanswered = self.confirmations.answers.unanswered(Instant::now());
        self.survey.warned_at.is_some_and(is_old) && unanswered.all(|(_, since)| is_old(since))
    }

    pub(super) async fn survey_if_due(&mut self) -> Result<(), WorkerError> {
        let began_at = Instant::now();
        if !self.confirmations.is_required() || self.survey.next_count_at > Some(began_at) {
            return Ok(());
        }
        let unanswered = self.confirmations.answers.unanswered(began_at);
        let unanswered = unanswered.map(|(image, _)| image.clone()).collect();
        let (state, requests) = (self.metadata.local(), self.requests.clone());
        let counted = spawn_blocking(move || count(&state, &requests, unanswered)).await;
        let count = counted.map_err(|error| WorkerError::Other(error.into()))??;
        // Counting takes at most a twentieth of the time.
        self.survey.next_count_at = Some(began_at + scaled(COUNT_INTERVAL).max(began_at.elapsed() * 20));
        self.report(&count);
        if *self
            .survey
            .next_check_at
            .get_or_insert(began_at + scaled(CHECK_INTERVAL))
            <= began_at
        {
            self.survey.next_check_at = None;
            self.check(count.only_copies).await?;
        }
        Ok(())
    }

    fn report(&mut self, count: &Count) {
        let at_risk = !count.only_copies.is_empty() && self.requests.is_filling();
        if at_risk && self.survey.warned_at.is_none() {
            let n_images = count.only_copies.len();
            tracing::warn!(n_images, "the cache is filling up, and may have to evict only copies");
        }
        self.survey.warned_at = at_risk.then(|| self.survey.warned_at.unwrap_or_else(Instant::now));
        self.requests
            .irreplaceable
            .send_replace((count.n_images > 0).then_some(Irreplaceable {
                count: count.n_images as u64,
                bytes: count.bytes,
                at_risk,
            }));
    }

    async fn check(&mut self, mut only_copies: Vec<ImageReference>) -> Result<(), WorkerError> {
        let mut candidates = Vec::new();
        if self.requests.is_filling() && self.is_search_due(SEARCH_SHARE) {
            let (_, lineup) = self.search(true).await?;
            let served = lineup.replaceable.into_iter().filter(|one| one.rank == Rank::Served);
            let unused = served.filter(|one| one.age < lineup.in_use_since_s);
            candidates.extend(unused.map(|one| one.image.reference));
        }
        let due = |images: Vec<ImageReference>, interval: Duration| {
            let answers = &self.confirmations.answers;
            let is_due =
                move |image: &ImageReference| answers.asked_at(image).is_none_or(|at| at.elapsed() >= interval);
            images.into_iter().filter(is_due).take(BATCH)
        };
        // Those that have waited longest come first, so that each gets its turn.
        only_copies.sort_by_key(|image| self.confirmations.answers.asked_at(image));
        let interval = if self.requests.is_filling() {
            scaled(RECHECK_AT_RISK_AFTER)
        } else {
            RECHECK_AFTER
        };
        let due = due(only_copies, interval).chain(due(candidates, RECHECK_AFTER));
        let questions = due.map(Question::Survey).collect();
        self.confirmations.ask(questions, Instant::now() + CHECKING_MAX).await
    }
}

fn count(state: &impl Read, requests: &GcRequests, unanswered: Vec<ImageReference>) -> Result<Count, ReadError> {
    let could_go = |image: &ImageReference| {
        let is_removed = view::usage(state, image)?.is_none_or(|usage| usage.released_at_s.is_some());
        let is_kept = view::must_stay(state, image)? && offer_of(state, requests, image)?.is_none();
        Ok::<_, ReadError>(!is_removed && !is_kept)
    };
    let (mut only_copies, mut all) = (Vec::new(), BTreeSet::new());
    for image in view::only_copies(state, IMAGES_MAX.get())? {
        if could_go(&image)? && only_copy(state, &image)?.is_some() {
            all.insert(image.clone());
            only_copies.push(image);
        }
    }
    for image in unanswered {
        if could_go(&image)? {
            all.insert(image);
        }
    }
    Ok(Count {
        only_copies,
        n_images: all.len(),
        bytes: stored_bytes(state, &Vec::from_iter(all))?,
    })
}
