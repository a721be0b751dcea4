//! Finds objects that are missing, and fetches the blobs of bad objects, which the uploader then replaces.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use daemon::runtime::one_line;
use futures::{StreamExt, TryStreamExt, stream};
use meta::{ObjectName, ReadError, view};
use oci::{Digest, Repository};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep};

use super::{ObjectError, Objects};
use crate::background::backoff::Backoff;
use crate::bucket::{Bucket, BucketError, Health};

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Pause before a blob is fetched once more. It doubles up to the longest, as the source may have lost it too.
const RETRY_AFTER: Duration = Duration::from_secs(10);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(3600);
/// Fetches that begin per check, so that an emptied bucket does not flood the source registries.
const FETCHES_MAX: usize = 4;
const REMEMBERED_MAX: usize = 20_000;
const PAGE: usize = 1000;
const REQUESTS_AT_ONCE: usize = 8;

/// Never returns.
pub(super) async fn run(objects: Arc<Objects>) {
    let mut retries = Backoff::new(RETRY_AFTER, RETRY_AFTER_MAX, REMEMBERED_MAX);
    loop {
        sleep(CHECK_INTERVAL).await;
        for digest in objects.parts.bucket.health.take_newly_bad() {
            note_affected(&objects, &digest);
            yield_now().await;
        }
        for object in due(&objects.parts.bucket.health, &mut retries, Instant::now()) {
            note_affected(&objects, &object.digest);
            match source_of(&objects, &object.digest) {
                Ok(Some((repository, size_bytes))) => {
                    let blobs = &objects.parts.blobs;
                    blobs
                        .fetch_if_missing(&repository, &object.digest, Some(size_bytes))
                        .await;
                }
                Ok(None) => {}
                Err(error) => tracing::error!(error = one_line(&error), "replicated state unreadable"),
            }
        }
    }
}

/// Returns the bad objects whose blobs are to be fetched now. Those that seem lost make room for the findings of the search.
fn due(health: &Health, retries: &mut Backoff<ObjectName>, now: Instant) -> Vec<ObjectName> {
    let due = health
        .bad_objects()
        .into_iter()
        .filter(|object| retries.try_now(object, now));
    let due: Vec<ObjectName> = due.take(FETCHES_MAX).collect();
    for object in &due {
        if retries.has_longest_pause(object) && !health.has_room_for_bad() {
            health.forget_bad(object);
            retries.forget(object);
        }
    }
    due
}

fn note_affected(objects: &Objects, digest: &Digest) {
    match view::images_of_blob(&objects.parts.metadata.local(), digest) {
        Ok(images) => images.iter().for_each(|image| objects.affected.add(image.canonical())),
        Err(error) => tracing::error!(error = one_line(&error), "replicated state unreadable"),
    }
}

/// Returns a repository with the blob, and its size. Any may have lost it, so the choice is random.
fn source_of(objects: &Objects, digest: &Digest) -> Result<Option<(Repository, u64)>, ReadError> {
    let state = objects.parts.metadata.local();
    let repository = fastrand::choice(view::repositories_of_blob(&state, digest)?);
    Ok(repository.zip(view::blob(&state, digest)?.map(|blob| blob.size)))
}

/// Lists a shard, unless the state has no blobs in it, and notes its missing objects.
pub(super) async fn search_shard(objects: &Objects, shard: u8) -> Result<(), ObjectError> {
    let (bucket, mut has_blobs) = (&objects.parts.bucket, false);
    for (prefix, start) in digests_of(shard) {
        let first = view::list_blobs(&objects.parts.metadata.local(), Some(&start), 1)?;
        has_blobs |= first.iter().any(|(digest, _)| digest.as_str().starts_with(&prefix));
    }
    if !has_blobs {
        return Ok(());
    }
    let paths = bucket.list(&bucket.layout.shard(shard));
    let listed = paths.try_filter_map(|path| std::future::ready(Ok(bucket.layout.blob_at(&path))));
    find_missing(objects, shard, &listed.try_collect().await?).await
}

/// Returns for each algorithm how the digests of a shard begin, and a digest that comes before them.
fn digests_of(shard: u8) -> [(String, Digest); 2] {
    [("sha256", 64), ("sha512", 128)].map(|(algorithm, n_digits)| {
        let prefix = format!("{algorithm}:{shard:02x}");
        let start = format!("{prefix}{}", "0".repeat(n_digits - 2));
        (prefix, start.parse().expect("it has all digits"))
    })
}

/// Notes the objects of a shard that the state names, and that the store has neither `listed`, nor if it is asked for them.
async fn find_missing(objects: &Objects, shard: u8, listed: &HashSet<ObjectName>) -> Result<(), ObjectError> {
    let bucket = &*objects.parts.bucket;
    for (prefix, mut after) in digests_of(shard) {
        loop {
            let mut page = view::list_blobs(&objects.parts.metadata.local(), Some(&after), PAGE)?;
            page.retain(|(digest, _)| digest.as_str().starts_with(&prefix));
            let Some((last, _)) = page.last() else { break };
            after = last.clone();
            let unlisted: Vec<ObjectName> = page
                .into_iter()
                .filter_map(|(digest, blob)| blob.object.map(|generation| ObjectName { digest, generation }))
                .filter(|object| !listed.contains(object) && !bucket.health.is_bad(object))
                .collect();
            let requests = stream::iter(unlisted).map(|object| note_if_missing(bucket, object));
            requests.buffer_unordered(REQUESTS_AT_ONCE).try_collect::<()>().await?;
            yield_now().await;
        }
    }
    Ok(())
}

async fn note_if_missing(bucket: &Bucket, object: ObjectName) -> Result<(), BucketError> {
    if bucket.size(&bucket.layout.blob(&object)).await?.is_none() {
        bucket.health.note_missing(&object);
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

    /// Returns the number of bad objects after each of so many attempts to repair the first ones.
    fn n_bad_after_attempts(health: &Health, n_attempts: u32) -> Vec<usize> {
        let (mut retries, now) = (
            Backoff::new(RETRY_AFTER, RETRY_AFTER_MAX, REMEMBERED_MAX),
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

        let numbers = (1..).take_while(|_| health.has_room_for_bad());
        numbers.for_each(|number| health.note_bad(&object(number)));
        let n_bad = n_bad_after_attempts(&health, 12);
        assert!(n_bad[0] == n_bad[8] && health.has_room_for_bad(), "{n_bad:?}");
    }
}
