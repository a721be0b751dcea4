//! Adds the images of a backup or a saved state to the running cluster (ADR 32).

use std::io;
use std::panic::resume_unwind;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt, TryStreamExt, stream};
use meta::merge::{Missing, Plan, missing_recalls};
use meta::{
    BlobHome, Command, ExtendedCommand, Gen, Merge, MergeStep, MergedObject, ObjectName, RECALLS_AT_ONCE_MAX,
    ReadError, Rejected, view,
};
use raft::{MetaHandle, RestoreError, Unpacked};
use tokio::sync::mpsc;
use tokio::task::{spawn_blocking, yield_now};
use tokio::time::{Instant, timeout};

use crate::object_store_client::{Bucket, BucketError};
use crate::pipe::{PIECES_MAX, PipeReader};

/// Maximum number of concurrent requests to the object store.
const REQUESTS_AT_ONCE: usize = 32;
/// Timeout between two pieces of a backup. A node unpacks one backup at a time, so a sender that hangs would block all
/// merges.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// A merge waits this long for a quorum at each step, so that it outlasts an election or a slow disk.
const QUORUM_WAIT: Duration = Duration::from_secs(20);

/// Why a merge has stopped. It has removed nothing, and can be repeated.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MergeError {
    #[error("ask the object store for the blobs")]
    Bucket(#[from] BucketError),
    #[error("read the state")]
    State(#[from] ReadError),
    #[error("no quorum")]
    NoQuorum(#[from] raft::ReadError),
    #[error("record the images")]
    Write(#[from] raft::WriteError),
    #[error("record the images")]
    Rejected(#[from] Rejected),
}

/// Where the state to merge comes from. That decides how far its records of objects in the object store are trusted.
#[derive(Clone, Copy)]
pub(crate) enum Origin<'a> {
    /// The object store for which this cluster holds the lease. Nobody else deletes its objects.
    Store(&'a Bucket),
    /// A backup, of any age and cluster. Its objects are only used for blobs that this cluster does not have.
    Backup(Option<&'a Bucket>),
}

/// Unpacks the backup that arrives in `pieces` into the data directory.
///
/// # Errors
/// [`RestoreError`].
pub(crate) async fn unpack(
    data_dir: &Path,
    mut pieces: impl Stream<Item = io::Result<Bytes>> + Unpin,
) -> Result<Unpacked, RestoreError> {
    let ((sender, receiver), path) = (mpsc::channel(PIECES_MAX), data_dir.to_owned());
    let unpacking = spawn_blocking(move || Unpacked::read(&path, &mut PipeReader::new(receiver)));
    let silent = |_| Some(Err(io::Error::new(io::ErrorKind::TimedOut, "its sender is silent")));
    // Stop after an error, or when the unpacking task has rejected the backup and no longer receives.
    while let Some(piece) = timeout(SILENCE_MAX, pieces.next()).await.unwrap_or_else(silent) {
        let has_failed = piece.is_err();
        if sender.send(piece).await.is_err() || has_failed {
            break;
        }
    }
    drop(sender);
    unpacking.await.map_err(io::Error::other)?
}

/// Merges `other` into the replicated state. Returns the number of images that the replicated state did not have.
///
/// # Errors
/// [`MergeError`].
pub(crate) async fn merge(metadata: &MetaHandle, other: &Unpacked, origin: Origin<'_>) -> Result<u64, MergeError> {
    catch_up(metadata).await?;
    // The recalls come first, so that no merged image is served before its recall is known.
    for recalls in missing_recalls(&other.state(), &metadata.local())?.chunks(RECALLS_AT_ONCE_MAX) {
        metadata
            .write(ExtendedCommand::PutRecalls(recalls.to_vec()).into())
            .await?
            .accepted()?;
    }
    let n_new = n_missing(metadata, other).await?;
    // A GC run may remove an image that both states have before the merge reaches it. Another round adds it again.
    let mut n_before = u64::MAX;
    loop {
        merge_once(metadata, other, origin).await?;
        match n_missing(metadata, other).await? {
            n_left if n_left == 0 || n_left >= n_before => return Ok(n_new),
            n_left => n_before = n_left,
        }
    }
}

/// Waits for a quorum, and until the local state has every acknowledged write.
///
/// # Errors
/// [`raft::ReadError`].
pub(crate) async fn catch_up(metadata: &MetaHandle) -> Result<(), raft::ReadError> {
    let is_timeout = |error: &_| matches!(error, raft::ReadError::TimedOut);
    retry_timeouts(|| metadata.linearizable(), is_timeout).await
}

/// Repeats an attempt that times out, until [`QUORUM_WAIT`] has passed.
async fn retry_timeouts<T, E, F: Future<Output = Result<T, E>>>(
    attempt: impl Fn() -> F,
    is_timeout: fn(&E) -> bool,
) -> Result<T, E> {
    let deadline = Instant::now() + QUORUM_WAIT;
    loop {
        match attempt().await {
            Err(error) if is_timeout(&error) && Instant::now() < deadline => {}
            result => return result,
        }
    }
}

async fn n_missing(metadata: &MetaHandle, other: &Unpacked) -> Result<u64, ReadError> {
    let (theirs, ours) = (other.state(), metadata.local());
    let counted = spawn_blocking(move || Missing::of(&theirs, &ours)).await;
    Ok(counted.unwrap_or_else(|error| resume_unwind(error.into_panic()))?.count)
}

async fn merge_once(metadata: &MetaHandle, other: &Unpacked, origin: Origin<'_>) -> Result<(), MergeError> {
    let mut plan = Plan::new(&metadata.local())?;
    while let Some(planned) = plan.next(&other.state(), &metadata.local())? {
        let checked = stream::iter(planned.steps).map(|step| checked(metadata, step, origin));
        let steps: Vec<_> = checked.buffered(REQUESTS_AT_ONCE).try_collect().await?;
        let steps: Vec<_> = steps.into_iter().flatten().collect();
        if !steps.is_empty() {
            let command = Command::Merge(Merge { steps });
            let is_timeout = |error: &_| matches!(error, raft::WriteError::TimedOut);
            let outcome = retry_timeouts(|| metadata.write(command.clone()), is_timeout).await?;
            outcome.accepted()?;
            catch_up(metadata).await?;
        }
        yield_now().await;
    }
    Ok(())
}

/// Checks a step that records an object against the object store. Returns `None` if the object is gone or not needed.
/// Other steps pass unchanged.
async fn checked(metadata: &MetaHandle, step: MergeStep, origin: Origin<'_>) -> Result<Option<MergeStep>, MergeError> {
    let MergeStep::Object(object) = &step else {
        return Ok(Some(step));
    };
    let bucket = match origin {
        Origin::Store(bucket) => bucket,
        Origin::Backup(Some(bucket)) if bucket.health.responds() && is_wanted(metadata, object)? => bucket,
        Origin::Backup(_) => return Ok(None),
    };
    if let Some(ours) = object.replaces
        && exists(bucket, object, ours).await?
    {
        return Ok(None);
    }
    Ok(exists(bucket, object, object.generation).await?.then_some(step))
}

fn is_wanted(metadata: &MetaHandle, object: &MergedObject) -> Result<bool, ReadError> {
    let state = metadata.local();
    let is_present = view::blob(&state, &object.digest)?.is_some_and(|blob| blob.present().is_some());
    Ok(!is_present && view::blob_home(&state)? != BlobHome::Nodes)
}

async fn exists(bucket: &Bucket, object: &MergedObject, generation: Gen) -> Result<bool, BucketError> {
    let digest = object.digest.clone();
    let size = bucket
        .size(&bucket.layout.blob(&ObjectName { digest, generation }))
        .await?;
    Ok(size == Some(object.size))
}
