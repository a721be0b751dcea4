//! Reports the images that cannot be deleted because their registries have lost them, deny access, or do not answer.

use std::collections::BTreeSet;
use std::time::Duration;

use daemon::policy_timer::scaled;
use meta::{Read, ReadError, view};
use oci::ImageReference;
use proto::irreplaceable::Irreplaceable;
use retention::Planner;
use tokio::time::Instant;

use super::collector::{CollectorParts, off_thread};
use super::contents::{is_only_desired, only_copy, stored_bytes};
use super::requests::GcRequests;
use crate::worker::WorkerError;

const INTERVAL: Duration = Duration::from_secs(5);
/// The time between two counts is at least this multiple of the duration of a count.
const TIME_SHARE: u32 = 20;
/// Maximum number of only copies that are counted.
const ONLY_COPIES_MAX: usize = 20_000;

#[derive(Debug, Default)]
pub(super) struct Counter {
    next_at: Option<Instant>,
}

/// The images that could be deleted if their registries confirmed that they still have them.
struct Count {
    only_copies: Vec<ImageReference>,
    /// The number and the total size of these images: the only copies, and the images whose registries do not answer.
    n_images: usize,
    bytes: u64,
}

impl Counter {
    /// Updates the report, and tells the planner about the only copies.
    pub(super) async fn count_if_due(
        &mut self,
        parts: &CollectorParts,
        planner: &mut Planner,
        now_s: u64,
    ) -> Result<(), WorkerError> {
        let began_at = Instant::now();
        if !parts.rules.keeps_only_copies || self.next_at > Some(began_at) {
            return Ok(());
        }
        let unanswered = planner.unanswered(now_s).cloned().collect();
        let (state, requests) = (parts.metadata.local(), parts.requests.clone());
        let count = off_thread(move || count(&state, &requests, unanswered)).await?;
        self.next_at = Some(began_at + scaled(INTERVAL).max(began_at.elapsed() * TIME_SHARE));
        let n_images = count.only_copies.len();
        let at_risk = planner.note_only_copies(count.only_copies, parts.requests.is_filling(), now_s);
        let report = (count.n_images > 0).then_some(Irreplaceable {
            count: count.n_images as u64,
            bytes: count.bytes,
            at_risk,
        });
        let before = parts.requests.irreplaceable.send_replace(report);
        if at_risk && !before.is_some_and(|before| before.at_risk) {
            tracing::warn!(n_images, "the cache is filling up, and may have to evict only copies");
        }
        Ok(())
    }
}

fn count(state: &impl Read, requests: &GcRequests, unanswered: Vec<ImageReference>) -> Result<Count, ReadError> {
    let could_go = |image: &ImageReference| {
        let is_removed = view::usage(state, image)?.is_none_or(|usage| usage.released_at_s.is_some());
        let is_offered = requests.offers().get(image, Instant::now()).is_some();
        let is_kept = view::must_stay(state, image)? && !(is_offered && is_only_desired(state, image)?);
        Ok::<_, ReadError>(!is_removed && !is_kept)
    };
    let (mut only_copies, mut all) = (Vec::new(), BTreeSet::new());
    for image in view::only_copies(state, ONLY_COPIES_MAX)? {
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
