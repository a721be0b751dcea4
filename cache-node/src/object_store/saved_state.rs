//! Saves the replicated state to the object store, in the format of a backup, and merges the states that it finds there
//! (ADR 32).

use std::io::{self, BufWriter, Write};

use daemon::runtime::one_line;
use futures::{StreamExt, TryStreamExt};
use meta::snapshot::SnapshotError;
use meta::{ClusterRecord, Command, FeatureLevel, NoteSaves, view};
use object_store::path::Path;
use raft::RestoreError;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio_stream::wrappers::ReceiverStream;

use super::{ObjectError, Objects};
use crate::images::merge::{Origin, merge, unpack};
use crate::object_store_client::{Bucket, BucketError, ErrorKind};
use crate::pipe::{PIECE_BYTES, PIECES_MAX, PipeWriter};

/// The cluster record, which comes first in a saved state, ends before this offset.
const BEGINNING_BYTES: usize = 4096;
/// Maximum number of merges in a row, as a clone may save again during a merge. A clone that outlasts them is still
/// running, and will save its images again.
const MERGES_MAX: usize = 3;

/// Ensures that the replicated state contains the last saved state, and the saved state that the next save replaces.
/// Then gives that save a new id. Nothing may be saved or deleted unless this has just succeeded.
pub(super) async fn catch_up(objects: &Objects) -> Result<(), ObjectError> {
    for _ in 0..MERGES_MAX {
        if !merge_and_note(objects).await? {
            break;
        }
    }
    Ok(())
}

/// Returns whether a state was merged.
async fn merge_and_note(objects: &Objects) -> Result<bool, ObjectError> {
    let (bucket, metadata) = (&objects.parts.bucket, &objects.parts.metadata);
    let Some(ours) = view::cluster(&metadata.local())? else {
        return Ok(false);
    };
    let can_merge = ours.feature_level >= FeatureLevel::KEEPING;
    let saved_epoch = objects.ownership.borrow().saved_epoch;
    let last = match saved_epoch {
        Some(epoch) => Some(epoch),
        None => bucket.latest_saved_epoch().await?,
    };
    let (mut ids, mut has_merged) = (Vec::new(), false);
    for epoch in last.filter(|last| *last != ours.epoch).into_iter().chain([ours.epoch]) {
        let path = bucket.layout.state(epoch);
        let Some(theirs) = cluster_of(bucket, &path).await? else {
            continue;
        };
        ids.push(theirs.save_id());
        match ours.contains(&theirs) {
            true => {}
            false if can_merge => {
                merge_saved(objects, &path).await?;
                has_merged = true;
            }
            false => {
                let detail =
                    format!("the images of {path} are added once the upgrade has ended: run kuik finalize-upgrade");
                return Err(BucketError::new(ErrorKind::Foreign, detail).into());
            }
        }
    }
    ids.push(fastrand::u64(..));
    if can_merge {
        objects.write(Command::NoteSaves(NoteSaves { ids })).await?;
    }
    Ok(has_merged)
}

/// Reads only the beginning of a saved state. Returns `None` if there is none.
async fn cluster_of(bucket: &Bucket, path: &Path) -> Result<Option<ClusterRecord>, BucketError> {
    let Some((_, mut content)) = bucket.open(path, 0).await? else {
        return Ok(None);
    };
    let mut beginning = Vec::new();
    while beginning.len() < BEGINNING_BYTES
        && let Some(piece) = content.try_next().await?
    {
        beginning.extend(piece);
    }
    meta::snapshot::cluster(&mut beginning.as_slice()).map_err(|error| unusable(path, &error))
}

async fn merge_saved(objects: &Objects, path: &Path) -> Result<(), ObjectError> {
    let parts = &objects.parts;
    let Some((_, content)) = parts.bucket.open(path, 0).await? else {
        return Ok(());
    };
    let mut failed_download = None;
    let pieces = content.map_err(|problem| io::Error::other(failed_download.insert(problem).to_string()));
    let saved = unpack(&parts.data_dir, pieces).await;
    let saved =
        saved.map_err(|error| failed_download.map_or_else(|| not_unpacked(path, error), ObjectError::Bucket))?;
    let n_images = merge(&parts.metadata, &saved, Origin::Store(&parts.bucket)).await?;
    tracing::warn!(%path, n_images, "added the images of a saved state that this cluster does not descend from");
    Ok(())
}

/// Blames the saved state only if its own bytes are at fault: following the advice to move it away loses its images.
fn not_unpacked(path: &Path, error: RestoreError) -> ObjectError {
    match error {
        RestoreError::Backup(SnapshotError::Corrupt { .. } | SnapshotError::UnknownFormat)
        | RestoreError::TooLong
        | RestoreError::Empty
        | RestoreError::TooNew { .. } => unusable(path, &error).into(),
        _ => ObjectError::Unpack(error),
    }
}

fn unusable(path: &Path, error: &(dyn std::error::Error + 'static)) -> BucketError {
    let detail = format!(
        "the saved state {path} cannot be used ({}), so nothing is saved or deleted; to go on without its images, move that \
         object away",
        one_line(error)
    );
    BucketError::new(ErrorKind::Corrupt, detail)
}

/// Replaces the saved state of this epoch, completely or not at all. Returns its length.
pub(super) async fn save(objects: &Objects) -> Result<u64, ObjectError> {
    let (bucket, state) = (&objects.parts.bucket, objects.parts.metadata.local());
    let Some(cluster) = view::cluster(&state)? else {
        return Ok(0);
    };
    let upload = bucket.begin_upload(bucket.layout.state(cluster.epoch), None).await?;
    let (sender, pieces) = mpsc::channel(PIECES_MAX);
    let writing = spawn_blocking(move || {
        let mut writer = BufWriter::with_capacity(PIECE_BYTES, PipeWriter::new(sender, |piece| piece));
        meta::snapshot::write(&state, &mut writer).map_err(io::Error::other)?;
        writer.flush()
    });
    // The stream ends successfully only if the whole state was written.
    let end = futures::stream::once(async {
        let written = writing.await.map_err(io::Error::other).flatten();
        written.map_err(ObjectError::Save)?;
        // Another leader may have saved a newer state by now.
        if objects.leads() && bucket.health.is_owned() {
            Ok(bytes::Bytes::new())
        } else {
            Err(ObjectError::Deposed)
        }
    });
    let sent = upload
        .send(ReceiverStream::new(pieces).map(Ok).chain(end).boxed())
        .await;
    if sent.is_err() {
        upload.abort().await;
    }
    sent
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_disk_is_no_reason_to_move_the_saved_state_away() {
        let advises = |error| {
            let message = one_line(&not_unpacked(&Path::from("v1/state/1"), RestoreError::Backup(error)));
            message.contains("move that object away")
        };
        assert!(!advises(SnapshotError::Io(io::ErrorKind::StorageFull.into())));
        assert!(advises(SnapshotError::Corrupt { reason: "state hash" }));
    }
}
