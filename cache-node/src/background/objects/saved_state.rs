//! Saves the replicated state to the store, in the format of a backup, and restores it from there.

use std::io::{self, BufWriter, Write};
use std::sync::Arc;

use futures::{StreamExt, TryStreamExt};
use meta::view;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio_stream::wrappers::ReceiverStream;

use super::{ObjectError, Objects};
use crate::bucket::{BucketError, ErrorKind};
use crate::pipe::{PIECE_BYTES, PIECES_MAX, PipeWriter};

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
    // The content ends only if all of it was written.
    let end = futures::stream::once(async {
        let written = writing.await.map_err(io::Error::other).flatten();
        written.map_err(ObjectError::Save)?;
        // Another leader may have saved a newer state by now.
        match objects.leads() && bucket.health.is_owned() {
            true => Ok(bytes::Bytes::new()),
            false => Err(ObjectError::Deposed),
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

/// Restores the saved state of an epoch on this node, which then restarts.
pub(super) async fn restore(objects: &Objects, epoch: u64) -> Result<(), BucketError> {
    let bucket = &objects.parts.bucket;
    let path = bucket.layout.state(epoch);
    let unusable = |why: &str| {
        let detail =
            format!("the saved state {path} cannot be restored ({why}); kuik blobs take-over begins without it");
        BucketError::new(ErrorKind::Corrupt, detail)
    };
    let (_, mut content) = bucket.open(&path, 0).await?.ok_or_else(|| unusable("it is missing"))?;
    let (sender, pieces) = mpsc::channel(PIECES_MAX);
    let restore = Arc::clone(&objects.parts.restore);
    let restoring = spawn_blocking(move || restore(pieces));
    // After an error the backup ends too early, and is not restored. Nobody receives the rest of an invalid one.
    while let Some(piece) = content.try_next().await? {
        if sender.send(Ok(piece)).await.is_err() {
            break;
        }
    }
    drop(sender);
    let restored = restoring.await.map_err(|error| error.to_string()).flatten();
    restored.map_err(|why| unusable(&why))
}
