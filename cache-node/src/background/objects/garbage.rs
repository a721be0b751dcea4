//! Deletes objects that no blob needs.
//!
//! The state lists its garbage. Only orphans need a listing of the store: objects that a restored state never knew, and those
//! whose upload ended after it was given up.

use futures::{StreamExt, TryStreamExt, stream};
use meta::{Command, ForgetObjects, OBJECTS_AT_ONCE_MAX, ObjectName, Read, ReadError, view};
use metrics::counter;
use tokio::task::yield_now;

use super::{ObjectError, Objects};
use crate::bucket::BucketError;

/// Most objects that one round deletes.
const FOUND_MAX: usize = 20_000;
const PAGE: usize = 1000;
const DELETIONS_AT_ONCE: usize = 8;

/// An object to delete, with the id of its unfinished upload.
pub(super) type Garbage = (ObjectName, Option<String>);

/// Whether this cluster may delete an object that it does not need. An earlier owner of the store may still need its own.
fn is_ours_to_delete(state: &impl Read, object: &ObjectName, inherited_until_s: u64) -> Result<bool, ReadError> {
    let is_own = view::cluster(state)?.is_some_and(|cluster| cluster.epoch == object.generation.epoch);
    Ok(is_own || view::collection(state)?.uptime_s >= inherited_until_s)
}

/// Returns the garbage in the state. A state that lags will do: only a merge takes an object back.
pub(super) async fn find(objects: &Objects) -> Result<Vec<Garbage>, ReadError> {
    let (state, inherited_until_s) = (
        objects.parts.metadata.local(),
        objects.tenure.borrow().inherited_until_s,
    );
    let (mut garbage, mut after) = (Vec::new(), None);
    while garbage.len() < FOUND_MAX {
        let page = view::list_loose_objects(&state, after.as_ref(), PAGE)?;
        let Some((last, _)) = page.last() else { break };
        after = Some(last.clone());
        for (object, record) in page {
            if is_ours_to_delete(&state, &object, inherited_until_s)? && !view::is_uploading(&state, &object, &record)?
            {
                garbage.push((object, record.upload_id));
            }
        }
        yield_now().await;
    }
    Ok(garbage)
}

/// Deletes objects, and records that. An object that the store keeps does not hold up the others.
pub(super) async fn delete(objects: &Objects, garbage: Vec<Garbage>) -> Result<(), ObjectError> {
    let (bucket, mut failure) = (&objects.parts.bucket, None);
    for some in garbage.chunks(OBJECTS_AT_ONCE_MAX) {
        let deletions = stream::iter(some.to_vec()).map(|(object, upload_id)| async move {
            let blob = view::blob(&objects.parts.metadata.local(), &object.digest);
            if !objects.may_delete()
                || !blob.is_ok_and(|blob| blob.is_none_or(|blob| blob.object != Some(object.generation)))
            {
                return Ok(None);
            }
            bucket.delete(&bucket.layout.blob(&object), upload_id.as_ref()).await?;
            Ok::<_, BucketError>(Some(object))
        });
        let results: Vec<_> = deletions.buffer_unordered(DELETIONS_AT_ONCE).collect().await;
        let deleted: Vec<ObjectName> = results.iter().flatten().flatten().cloned().collect();
        failure = results.into_iter().find_map(Result::err).or(failure);
        if deleted.is_empty() {
            break;
        }
        counter!("kube_image_keeper_node_store_objects_deleted_total").increment(deleted.len() as u64);
        let command = Command::ForgetObjects(ForgetObjects { objects: deleted });
        objects.write(command).await?;
    }
    failure.map_or(Ok(()), |problem| Err(problem.into()))
}

/// Deletes the objects of one shard that the state does not know.
pub(super) async fn delete_orphans(objects: &Objects, shard: u8) -> Result<(), ObjectError> {
    let (bucket, metadata) = (&objects.parts.bucket, &objects.parts.metadata);
    let mut pages = bucket.list(&bucket.layout.shard(shard)).try_chunks(PAGE);
    while let Some(page) = pages.try_next().await.map_err(|error| error.1)? {
        // Each upload is recorded before it begins, so a state from after the listing knows it.
        metadata.linearizable().await?;
        let (state, inherited_until_s) = (metadata.local(), objects.tenure.borrow().inherited_until_s);
        let mut orphans = Vec::new();
        for object in page.iter().filter_map(|(path, _)| bucket.layout.blob_at(path)) {
            if !view::is_object_known(&state, &object)? && is_ours_to_delete(&state, &object, inherited_until_s)? {
                orphans.push((object, None));
            }
        }
        delete(objects, orphans).await?;
    }
    Ok(())
}
