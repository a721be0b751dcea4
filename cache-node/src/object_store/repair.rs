//! Fetches the blobs of bad objects, which the uploader then replaces.

use std::sync::Arc;
use std::time::Duration;

use daemon::backoff::Backoff;
use meta::{ObjectName, ReadError, view};
use oci::Digest;
use tokio::task::yield_now;
use tokio::time::Instant;

use super::Objects;
use crate::object_store_client::Health;
use crate::retries::Retries;
use crate::worker::{Next, Worker, WorkerError};

/// Pause before a blob is fetched again. It doubles up to the maximum, as the source registry may have lost the blob
/// too.
const RETRY_AFTER: Duration = Duration::from_secs(10);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(3600);
/// Fetches that begin per check, so that an emptied bucket does not flood the source registries.
const FETCHES_MAX: usize = 4;
const REMEMBERED_MAX: usize = 20_000;

/// The worker that fetches the blobs.
pub(super) struct Repair {
    objects: Arc<Objects>,
    retries: Retries<ObjectName>,
}

impl Repair {
    pub(super) fn new(objects: Arc<Objects>) -> Self {
        let retries = Retries::new(Backoff::new(RETRY_AFTER, RETRY_AFTER_MAX), REMEMBERED_MAX);
        Self { objects, retries }
    }
}

impl Worker for Repair {
    const NAME: &'static str = "object repair";
    const INTERVAL: Duration = Duration::from_secs(2);

    /// An unreadable record does not keep the step from repairing the other objects.
    async fn step(&mut self) -> Result<Next, WorkerError> {
        let (objects, health) = (&self.objects, &self.objects.parts.bucket.health);
        let mut result = Ok(());
        for digest in health.take_newly_bad() {
            result = result.and(note_affected(objects, &digest));
            yield_now().await;
        }
        for ObjectName { digest, .. } in due(health, &mut self.retries, Instant::now()) {
            result = result.and(note_affected(objects, &digest));
            result = result.and(fetch(objects, &digest).await);
        }
        result?;
        Ok(Next::Interval)
    }
}

/// Returns the bad objects whose blobs should be fetched now. If the list of bad objects is too full for the scan to
/// continue, drops the due objects that have reached the maximum backoff.
fn due(health: &Health, retries: &mut Retries<ObjectName>, now: Instant) -> Vec<ObjectName> {
    let due = health
        .bad_objects()
        .into_iter()
        .filter(|object| retries.try_now(object, now));
    let due: Vec<ObjectName> = due.take(FETCHES_MAX).collect();
    for object in &due {
        if retries.has_longest_pause(object) && !health.can_note_more_bad() {
            health.forget_bad(object);
            retries.forget(object);
        }
    }
    due
}

fn note_affected(objects: &Objects, digest: &Digest) -> Result<(), ReadError> {
    let images = view::images_of_blob(&objects.parts.metadata.local(), digest)?;
    images.iter().for_each(|image| objects.affected.add(image.canonical()));
    Ok(())
}

/// Starts to fetch a blob. Any of its repositories may have lost it, so the choice is random.
async fn fetch(objects: &Objects, digest: &Digest) -> Result<(), ReadError> {
    let (state, blobs) = (objects.parts.metadata.local(), &objects.parts.blobs);
    let repository = fastrand::choice(view::repositories_of_blob(&state, digest)?);
    if let Some((repository, blob)) = repository.zip(view::blob(&state, digest)?) {
        blobs.fetch_if_missing(&repository, digest, Some(blob.size)).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object(number: u32) -> ObjectName {
        format!("{}/1-1-1-1", Digest::sha256(&number.to_le_bytes()))
            .parse()
            .unwrap()
    }

    /// Returns the number of bad objects after each of `n_attempts` attempts to repair the first objects in the list.
    fn n_bad_after_attempts(health: &Health, n_attempts: u32) -> Vec<usize> {
        let (mut retries, now) = (
            Retries::new(Backoff::new(RETRY_AFTER, RETRY_AFTER_MAX), REMEMBERED_MAX),
            Instant::now(),
        );
        let attempt = |number| {
            assert!(!due(health, &mut retries, now + RETRY_AFTER_MAX * number).is_empty());
            health.bad_objects().len()
        };
        (0..n_attempts).map(attempt).collect()
    }

    #[test]
    fn blobs_that_stay_lost_are_forgotten_only_to_let_the_search_go_on() {
        let health = Health::default();
        health.note_bad(&object(0));
        assert_eq!(n_bad_after_attempts(&health, 12), [1; 12]);

        let numbers = (1..).take_while(|_| health.can_note_more_bad());
        numbers.for_each(|number| health.note_bad(&object(number)));
        let n_bad = n_bad_after_attempts(&health, 12);
        assert!(n_bad[0] == n_bad[8] && health.can_note_more_bad(), "{n_bad:?}");
    }
}
