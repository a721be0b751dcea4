//! Finds missing and truncated objects without a pull, by comparing the state with listings of the object store.

mod plan;

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use meta::{ObjectName, view};
use oci::Digest;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep};

use self::plan::Plan;
use super::{ObjectError, Objects};
use crate::object_store_client::{Activity, Bucket, BucketError};
use crate::worker::{Next, Worker, WorkerError};

const RETRY_AFTER: Duration = Duration::from_secs(10);
const PAGE: usize = 1000;
const REQUESTS_AT_ONCE: usize = 8;

/// The worker that scans the object store.
pub(super) struct Scan {
    objects: Arc<Objects>,
    plan: Plan,
}

impl Scan {
    pub(super) fn new(objects: Arc<Objects>) -> Self {
        let plan = Plan::new(fastrand::u8(..));
        Self { objects, plan }
    }
}

impl Worker for Scan {
    const NAME: &'static str = "object scan";
    const INTERVAL: Duration = Duration::from_secs(1);

    async fn step(&mut self) -> Result<Next, WorkerError> {
        let result = search_due_shards(&self.objects, &mut self.plan).await;
        self.objects.note(Activity::Search, &result);
        result?;
        Ok(Next::Interval)
    }

    fn after_failure(&mut self) -> Duration {
        RETRY_AFTER
    }
}

async fn search_due_shards(objects: &Objects, plan: &mut Plan) -> Result<(), ObjectError> {
    let health = &objects.parts.bucket.health;
    loop {
        if health.take_newly_missing() {
            plan.search_all();
        }
        plan.update(
            objects.hour_of_uptime()?,
            health.owned_since().filter(|_| objects.leads()),
        );
        let Some(shard) = plan
            .due()
            .filter(|_| objects.holds_store() && health.can_note_more_bad())
        else {
            return Ok(());
        };
        let began_at = Instant::now();
        search_shard(objects, shard).await.inspect_err(|_| plan.postpone())?;
        plan.advance();
        health.note(Activity::Search, None);
        // The scan takes at most half of the time.
        sleep(began_at.elapsed()).await;
    }
}

/// Lists a shard, unless the state has no blobs in it, and notes its missing objects.
async fn search_shard(objects: &Objects, shard: u8) -> Result<(), ObjectError> {
    let (bucket, mut has_blobs) = (&objects.parts.bucket, false);
    for (prefix, start) in digests_of(shard) {
        let first = view::list_blobs(&objects.parts.metadata.local(), Some(&start), 1)?;
        has_blobs |= first.iter().any(|(digest, _)| digest.as_str().starts_with(&prefix));
    }
    if !has_blobs {
        return Ok(());
    }
    let paths = bucket.list(&bucket.layout.shard(shard));
    let listed = paths.try_filter_map(|(path, size_bytes)| {
        let object = bucket.layout.blob_at(&path);
        std::future::ready(Ok(object.map(|object| (object, size_bytes))))
    });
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

/// Notes the missing objects of a shard: objects that the state names, that are not `listed` with the right length, and
/// that a direct request does not find with that length either.
async fn find_missing(objects: &Objects, shard: u8, listed: &HashSet<(ObjectName, u64)>) -> Result<(), ObjectError> {
    let bucket = &*objects.parts.bucket;
    for (prefix, mut after) in digests_of(shard) {
        loop {
            let mut page = view::list_blobs(&objects.parts.metadata.local(), Some(&after), PAGE)?;
            page.retain(|(digest, _)| digest.as_str().starts_with(&prefix));
            let Some((last, _)) = page.last() else { break };
            after = last.clone();
            let unlisted: Vec<(ObjectName, u64)> = page
                .into_iter()
                .filter_map(|(digest, blob)| {
                    blob.object
                        .map(|generation| (ObjectName { digest, generation }, blob.size))
                })
                .filter(|expected| !listed.contains(expected) && !bucket.health.is_bad(&expected.0))
                .collect();
            let requests = stream::iter(unlisted).map(|(object, size)| note_if_missing(bucket, object, size));
            requests.buffer_unordered(REQUESTS_AT_ONCE).try_collect::<()>().await?;
            yield_now().await;
        }
    }
    Ok(())
}

async fn note_if_missing(bucket: &Bucket, object: ObjectName, size_bytes: u64) -> Result<(), BucketError> {
    if bucket.size(&bucket.layout.blob(&object)).await? != Some(size_bytes) && bucket.health.is_owned() {
        bucket.health.note_bad(&object);
    }
    Ok(())
}
