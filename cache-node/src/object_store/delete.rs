//! The only place that deletes the objects of blobs. An object is deleted only if [`reason`] finds a reason.
//!
//! The replicated state lists its garbage. Only orphans require a listing of the object store: objects that a restored
//! state never knew, and objects whose upload finished after it was abandoned.

use daemon::defect::Defect;
use futures::{StreamExt, TryStreamExt, stream};
use meta::{Command, ForgetObjects, OBJECTS_AT_ONCE_MAX, ObjectName, Read, ReadError, view};
use metrics::counter;
use tokio::task::yield_now;

use super::{ObjectError, Objects};

/// Maximum number of objects that one round deletes.
const FOUND_MAX: usize = 20_000;
const PAGE: usize = 1000;
const DELETIONS_AT_ONCE: usize = 8;

/// An object to delete, with the id of its unfinished upload.
pub(super) type Garbage = (ObjectName, Option<String>);

/// Why an object is deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reason {
    /// The state lists it: its blob was removed or has another object, or its upload has failed.
    Garbage,
    /// The state does not know it.
    Orphan,
}

/// Returns why an object may be deleted now. Objects of other epochs are kept until the uptime reaches `until_s`,
/// because an earlier owner of the object store may need them.
fn reason(state: &impl Read, object: &ObjectName, until_s: u64) -> Result<Option<Reason>, ReadError> {
    let is_own = view::cluster(state)?.is_some_and(|cluster| cluster.epoch == object.generation.epoch);
    if !is_own && view::collection(state)?.uptime_s < until_s {
        return Ok(None);
    }
    Ok(match view::loose_object(state, object)? {
        Some(record) => (!view::is_uploading(state, object, &record)?).then_some(Reason::Garbage),
        None => {
            (!view::is_object_known(state, object)? || Defect::EarlyObjectDeletion.is_on()).then_some(Reason::Orphan)
        }
    })
}

fn reason_now(objects: &Objects, object: &ObjectName) -> Result<Option<Reason>, ReadError> {
    let until_s = objects.ownership.borrow().inherited_until_s;
    reason(&objects.parts.metadata.local(), object, until_s)
}

/// Returns the garbage that the state lists. A lagging state is good enough: only a merge makes garbage needed again.
pub(super) async fn find(objects: &Objects) -> Result<Vec<Garbage>, ReadError> {
    let state = objects.parts.metadata.local();
    let (mut garbage, mut after) = (Vec::new(), None);
    while garbage.len() < FOUND_MAX {
        let page = view::list_loose_objects(&state, after.as_ref(), PAGE)?;
        let Some((last, _)) = page.last() else { break };
        after = Some(last.clone());
        for (object, record) in page {
            if reason_now(objects, &object)?.is_some() {
                garbage.push((object, record.upload_id));
            }
        }
        yield_now().await;
    }
    if Defect::EarlyObjectDeletion.is_on() {
        for (digest, blob) in view::list_blobs(&state, None, PAGE)? {
            garbage.extend(blob.object.map(|generation| (ObjectName { digest, generation }, None)));
        }
    }
    Ok(garbage)
}

/// Deletes objects and records the deletions. An object that cannot be deleted does not block the rest.
pub(super) async fn delete(objects: &Objects, garbage: Vec<Garbage>) -> Result<(), ObjectError> {
    let (bucket, mut failure) = (&objects.parts.bucket, None);
    for some in garbage.chunks(OBJECTS_AT_ONCE_MAX) {
        let deletions = stream::iter(some.to_vec()).map(|(object, upload_id)| async move {
            // A merge may have made the object needed again since it was found.
            let Some(reason) = reason_now(objects, &object)?.filter(|_| objects.may_delete()) else {
                return Ok(None);
            };
            bucket.delete(&bucket.layout.blob(&object), upload_id.as_ref()).await?;
            tracing::debug!(%object, ?reason, "object deleted");
            Ok::<_, ObjectError>(Some(object))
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
    failure.map_or(Ok(()), Err)
}

/// Deletes the objects of one shard that the state does not know.
pub(super) async fn delete_orphans(objects: &Objects, shard: u8) -> Result<(), ObjectError> {
    let (bucket, metadata) = (&objects.parts.bucket, &objects.parts.metadata);
    let mut pages = bucket.list(&bucket.layout.shard(shard)).try_chunks(PAGE);
    while let Some(page) = pages.try_next().await.map_err(|error| error.1)? {
        // Each upload is recorded before it begins, so a state from after the listing knows it.
        metadata.linearizable().await?;
        let mut orphans = Vec::new();
        for object in page.iter().filter_map(|(path, _)| bucket.layout.blob_at(path)) {
            if reason_now(objects, &object)? == Some(Reason::Orphan) {
                orphans.push((object, None));
            }
        }
        delete(objects, orphans).await?;
    }
    Ok(())
}
