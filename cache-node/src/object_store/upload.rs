//! Uploads the blobs on this disk that should be in the object store but are not.
//!
//! The owner of a blob starts immediately. Other nodes with a replica wait for their turn, and for running uploads. If
//! two nodes still upload the same blob, one of the objects becomes garbage.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use daemon::backoff::Backoff;
use daemon::kill_point;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{StreamExt, TryStreamExt};
use meta::{BeginUpload, BlobHome, BlobRecord, Change, Command, EndUpload, Gen, ObjectName, Read, ReadError, view};
use metrics::counter;
use oci::Digest;
use raft::{ChangeFollower, Changes};
use tokio::time::{Instant, sleep_until};

use super::upload_queue::UploadQueue;
use super::{ObjectError, Objects};
use crate::blob_store::{BlobKey, BlobStat};
use crate::object_store_client::checksums::Checksums;
use crate::object_store_client::{Activity, ErrorKind};
use crate::worker::{Next, Worker, WorkerError};

/// Maximum number of concurrent uploads. Small blobs wait for round trips, and large blobs for the memory budget.
const UPLOADS_MAX: usize = 8;
/// Each node in a blob's ranking waits this much longer than the node before it.
const TURN: Duration = Duration::from_secs(20);
/// Pause before a blob is tried again.
const RETRY_AFTER: Duration = Duration::from_secs(5);
/// After a failure, there is one upload at a time, each after a pause.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));
/// Replicas that a scan reads per tick, and the interval between periodic scans.
const PAGE: usize = 1000;
const SCAN_EVERY: Duration = Duration::from_secs(6 * 3600);
/// Bad objects that are looked up per tick. Objects whose blobs are lost stay bad for a long time.
const BAD_PAGE: usize = 200;

/// The outcome of an attempt that did not fail.
enum Attempt {
    Uploaded,
    /// This node has nothing to do for the blob.
    Unneeded,
    /// The replica has not arrived yet, or another node is uploading the blob.
    Later,
}

/// A running upload, which ends with the blob's digest and the outcome.
type Upload = BoxFuture<'static, (Digest, Result<Attempt, ObjectError>)>;

/// The worker that uploads blobs. Its steps fill the queue, and the uploads run between the steps.
pub(super) struct Uploader {
    objects: Arc<Objects>,
    uploads: FuturesUnordered<Upload>,
    queue: UploadQueue,
    changes: ChangeFollower,
    home: BlobHome,
    /// The last replica that the scan under way has read, if any.
    scan: Option<Option<BlobKey>>,
    next_scan_at: Instant,
    /// The last bad object that was looked up, if more may follow it.
    last_bad: Option<ObjectName>,
    /// The pause after the last failure, and its end. `None` after a success.
    paused: Option<(Duration, Instant)>,
    /// The blob whose upload failed last, while that failure is reported.
    failed: Option<Digest>,
}

impl Worker for Uploader {
    const NAME: &'static str = "uploads";
    const INTERVAL: Duration = Duration::from_millis(500);

    async fn step(&mut self) -> Result<Next, WorkerError> {
        let found = self.find().await;
        if found.is_err() {
            self.objects.note(Activity::Upload, &found);
            self.next_scan_at = Instant::now();
        }
        found?;
        Ok(Next::Interval)
    }

    async fn wait(&mut self, pause: Duration) {
        let end = Instant::now() + pause;
        loop {
            while let Some(digest) = self.next(self.uploads.len()) {
                let objects = Arc::clone(&self.objects);
                self.uploads.push(Box::pin(async move {
                    let attempt = attempt(&objects, &digest).await;
                    (digest, attempt)
                }));
            }
            self.objects.n_waiting.store(self.queue.len() as u64, Ordering::Relaxed);
            tokio::select! {
                Some((digest, attempt)) = self.uploads.next() => self.end(digest, attempt),
                () = sleep_until(end) => return,
            }
        }
    }
}

impl Uploader {
    pub(super) fn new(objects: Arc<Objects>) -> Self {
        let is_blob = |change: &Change| matches!(change, Change::Blob(_));
        Self {
            changes: objects.parts.metadata.follow_changes(is_blob),
            objects,
            uploads: FuturesUnordered::new(),
            queue: UploadQueue::default(),
            home: BlobHome::Nodes,
            scan: None,
            next_scan_at: Instant::now(),
            last_bad: None,
            paused: None,
            failed: None,
        }
    }

    /// Brings the queue up to date.
    async fn find(&mut self) -> Result<(), ObjectError> {
        let objects = Arc::clone(&self.objects);
        let (changes, state, now) = (self.changes.take(), objects.parts.metadata.local(), Instant::now());
        let home = view::blob_home(&state)?;
        let is_other_home = std::mem::replace(&mut self.home, home) != home;
        let changed: BTreeSet<Digest> = match changes {
            Changes::Records(records) if !is_other_home => records.into_iter().filter_map(blob_of).collect(),
            _ => {
                self.queue.retain(|_| home != BlobHome::Nodes);
                (self.scan, self.next_scan_at) = (None, now);
                BTreeSet::new()
            }
        };
        let (mut unneeded, bad) = (BTreeSet::new(), self.bad_blobs(&state)?);
        for digest in changed.into_iter().chain(bad) {
            match blob_to_upload(&objects, &state, &digest)? {
                Some(blob) => self.enqueue(&digest, &blob),
                None => drop(unneeded.insert(digest)),
            }
        }
        if !unneeded.is_empty() {
            self.queue.retain(|digest| !unneeded.contains(digest));
        }
        if !self.failed.as_ref().is_some_and(|failed| self.queue.contains(failed)) {
            objects.parts.bucket.health.note(Activity::Upload, None);
        }
        if self.scan.is_none() && now >= self.next_scan_at && home != BlobHome::Nodes {
            (self.scan, self.next_scan_at) = (Some(None), now + SCAN_EVERY);
        }
        self.scan_page(&state).await
    }

    /// Returns the next blobs whose objects are missing or corrupt, and forgets the objects that were replaced.
    fn bad_blobs(&mut self, state: &impl Read) -> Result<Vec<Digest>, ReadError> {
        let (health, mut blobs) = (&self.objects.parts.bucket.health, Vec::new());
        let page = health.list_bad(self.last_bad.as_ref(), BAD_PAGE);
        self.last_bad = page.get(BAD_PAGE - 1).cloned();
        for object in page {
            match view::blob(state, &object.digest)?.and_then(|blob| blob.object) {
                Some(generation) if generation == object.generation => blobs.push(object.digest),
                _ => health.forget_bad(&object),
            }
        }
        Ok(blobs)
    }

    async fn scan_page(&mut self, state: &(impl Read + Sync)) -> Result<(), ObjectError> {
        let Some(after) = self.scan.as_ref().filter(|_| self.queue.has_space(PAGE)) else {
            return Ok(());
        };
        let page = self.objects.parts.store.list(after.as_ref(), PAGE).await?;
        self.scan = page.last().map(|copy| Some(copy.key.clone()));
        for BlobStat { key, .. } in page {
            if let Some(blob) = blob_to_upload(&self.objects, state, &key.digest)? {
                self.enqueue(&key.digest, &blob);
            }
        }
        Ok(())
    }

    fn enqueue(&mut self, digest: &Digest, blob: &BlobRecord) {
        let (peers, now) = (self.objects.parts.peers.view(), Instant::now());
        let ranking = peers.ranking(digest.as_str()).into_iter();
        let before = ranking.take_while(|ordinal| *ordinal != peers.own());
        // Only this node knows that an object is bad.
        let n_before = before.filter(|ordinal| peers.is_up(*ordinal) && blob.object.is_none());
        let due_at = now + TURN * u32::try_from(n_before.count()).unwrap_or(0);
        if !self.queue.add(digest, due_at) {
            self.next_scan_at = now;
        }
    }

    fn next(&mut self, n_running: usize) -> Option<Digest> {
        let (parts, now) = (&self.objects.parts, Instant::now());
        let has_turn = match self.paused {
            Some((_, until)) => n_running == 0 && now >= until,
            None => n_running < UPLOADS_MAX,
        };
        let can_upload = parts.bucket.health.is_owned() && parts.metadata.status().borrow().has_quorum;
        (has_turn && can_upload).then(|| self.queue.take(now))?
    }

    fn end(&mut self, digest: Digest, attempt: Result<Attempt, ObjectError>) {
        let now = Instant::now();
        let is_done = matches!(attempt, Ok(Attempt::Uploaded | Attempt::Unneeded));
        if attempt.is_err() {
            self.failed = Some(digest.clone())
        } else {
            drop(self.failed.take_if(|failed| *failed == digest))
        }
        let retry_after = match &attempt {
            // Other kinds of error affect all blobs, and uploads should resume as soon as the object store works.
            Err(ObjectError::Bucket(problem)) if problem.kind == ErrorKind::Failing => {
                let pause = self.queue.note_rejection(&digest);
                tracing::warn!(%digest, error = %problem, pause_s = pause.as_secs(), "object store rejected a blob");
                pause
            }
            _ => RETRY_AFTER,
        };
        self.queue.end(digest, (!is_done).then_some(now + retry_after));
        self.paused = match &attempt {
            Ok(Attempt::Unneeded | Attempt::Later) => return,
            Ok(Attempt::Uploaded) => None,
            Err(_) => {
                let pause = self.paused.map_or(BACKOFF.first, |(pause, _)| BACKOFF.next(pause));
                Some((pause, now + pause))
            }
        };
        self.objects.note(Activity::Upload, &attempt);
    }
}

fn blob_of(change: Change) -> Option<Digest> {
    match change {
        Change::Blob(digest) => Some(digest),
        _ => None,
    }
}

/// Returns the record of a blob if the object store should have the blob but has no good object for it.
fn blob_to_upload(objects: &Objects, state: &impl Read, digest: &Digest) -> Result<Option<BlobRecord>, ReadError> {
    if view::blob_home(state)? == BlobHome::Nodes {
        return Ok(None);
    }
    let is_bad = |generation| {
        let digest = digest.clone();
        objects.parts.bucket.health.is_bad(&ObjectName { digest, generation })
    };
    Ok(view::blob(state, digest)?.filter(|blob| blob.present().is_some() && blob.object.is_none_or(is_bad)))
}

async fn attempt(objects: &Objects, digest: &Digest) -> Result<Attempt, ObjectError> {
    let state = objects.parts.metadata.local();
    let (Some(blob), Some(cluster)) = (blob_to_upload(objects, &state, digest)?, view::cluster(&state)?) else {
        return Ok(Attempt::Unneeded);
    };
    let Some(copy) = objects.parts.store.find(digest).await? else {
        let will_arrive = blob.object.is_some() || objects.parts.peers.view().is_replica_node(digest);
        return Ok(if will_arrive { Attempt::Later } else { Attempt::Unneeded });
    };
    if is_uploaded_elsewhere(objects, &state, digest)? {
        return Ok(Attempt::Later);
    }
    // An open view keeps old records on the disk, so release it before the upload.
    drop(state);
    let generation = Gen {
        epoch: cluster.epoch,
        ..objects.parts.generations.next()
    };
    let digest = digest.clone();
    upload(objects, &copy, ObjectName { digest, generation }, blob.object).await?;
    Ok(Attempt::Uploaded)
}

fn is_uploaded_elsewhere(objects: &Objects, state: &impl Read, digest: &Digest) -> Result<bool, ReadError> {
    let (uploads, peers) = (view::uploads_of(state, digest)?, objects.parts.peers.view());
    let others = view::layout(state)?.slots.into_iter();
    let mut others = others.filter(|(ordinal, _)| *ordinal != peers.own() && peers.is_up(*ordinal));
    Ok(others.any(|(_, node)| uploads.iter().any(|upload| upload.generation.node == node)))
}

async fn upload(
    objects: &Objects,
    copy: &BlobStat,
    object: ObjectName,
    replaces: Option<Gen>,
) -> Result<(), ObjectError> {
    let bucket = &objects.parts.bucket;
    let reader = objects.parts.store.open(&copy.key).await?;
    let upload = bucket.begin_upload(bucket.layout.blob(&object), Some(copy.size_bytes));
    let upload = upload.await?;
    let begin = Command::BeginUpload(BeginUpload {
        object: object.clone(),
        upload_id: upload.id.clone(),
    });
    if let Err(error) = objects.write(begin).await {
        upload.abort().await;
        return Err(error);
    }
    let mut sums = Checksums::default();
    let content = reader.read(0..copy.size_bytes).inspect_ok(|piece| sums.add(piece));
    let sent = upload.send(content.err_into::<ObjectError>().boxed()).await;
    kill_point!("object-uploaded");
    let end = Command::EndUpload(EndUpload {
        object,
        is_complete: sent.is_ok(),
        replaces,
        sums: sums.finish(),
    });
    let ended = objects.write(end).await;
    sent.and(ended)?;
    counter!("kube_image_keeper_node_store_uploaded_bytes_total").increment(copy.size_bytes);
    Ok(())
}
