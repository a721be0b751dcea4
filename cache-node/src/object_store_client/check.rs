//! Tests every operation that kuik needs from an object store, on one object that is deleted afterwards.

use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use object_store::path::Path;
use proto::object_store::ObjectStoreSettings;
use tokio::time::sleep;
use upstream::UpstreamConfig;

use super::upload::PART_BYTES_MIN;
use super::{Bucket, BucketError, ErrorKind};

/// Large enough for three parts: some object stores assemble parts incorrectly.
const LARGE_BYTES: u64 = 2 * PART_BYTES_MIN + 1000;
/// Pause before the object is replaced or deleted. GCS allows one change of a name per second.
const CHANGE_PAUSE: Duration = Duration::from_secs(1);

/// Checks an object store. Calls `passed` with the name of each step that worked.
///
/// # Errors
/// The step that failed, and why.
pub async fn try_store(
    settings: ObjectStoreSettings,
    upstream: &UpstreamConfig,
    passed: impl Fn(&'static str),
) -> Result<(), (&'static str, BucketError)> {
    let bucket = Bucket::new(settings, upstream);
    let path = bucket.layout.trials().join(format!("{:032x}", fastrand::u128(..)));
    let step = |name, result: Result<(), BucketError>| {
        result
            .map(|()| passed(name))
            .map_err(|error| (name, error.with_endpoint_advice()))
    };
    let mut content = vec![0; LARGE_BYTES as usize];
    fastrand::Rng::new().fill(&mut content);
    let content = Bytes::from(content);
    let small = content.slice(..1000);
    step("write", bucket.put(&path, small.clone()).await)?;
    let tried = async {
        step("read", compare(&bucket, &path, &small, 0).await)?;
        sleep(CHANGE_PAUSE).await;
        step("upload in parts", upload(&bucket, &path, &content).await)?;
        step("read the parts", compare(&bucket, &path, &content, 0).await)?;
        let offset = PART_BYTES_MIN - 1;
        step("read a range", compare(&bucket, &path, &content, offset).await)?;
        step("list", list(&bucket, &path).await)?;
        step("abort an upload", abort(&bucket, &path).await)
    };
    let tried = tried.await;
    sleep(CHANGE_PAUSE).await;
    let deleted = delete(&bucket, &path).await;
    tried.and_then(|()| step("delete", deleted))
}

async fn upload(bucket: &Bucket, path: &Path, content: &Bytes) -> Result<(), BucketError> {
    let upload = bucket.begin_upload(path.clone(), Some(LARGE_BYTES)).await?;
    let sent = upload.send(stream::iter([Ok(content.clone())]).boxed()).await;
    if sent.is_err() {
        upload.abort().await;
    }
    sent.map(drop)
}

async fn compare(bucket: &Bucket, path: &Path, content: &Bytes, offset: u64) -> Result<(), BucketError> {
    let (_, mut read) = bucket.open(path, offset).await?.ok_or_else(|| lost("it is gone"))?;
    let mut expected = &content[offset as usize..];
    while let Some(piece) = read.try_next().await? {
        expected = expected
            .strip_prefix(&*piece)
            .ok_or_else(|| lost("it has other bytes"))?;
    }
    expected.is_empty().then_some(()).ok_or_else(|| lost("it is too short"))
}

async fn list(bucket: &Bucket, path: &Path) -> Result<(), BucketError> {
    let listed = bucket.list(&bucket.layout.trials());
    let is_listed = listed
        .try_any(|(listed, _)| std::future::ready(listed == *path))
        .await?;
    is_listed.then_some(()).ok_or_else(|| lost("it is not listed"))
}

async fn abort(bucket: &Bucket, path: &Path) -> Result<(), BucketError> {
    let client = bucket.client()?;
    let id = client.call(|api| api.create_multipart(path)).await?;
    Ok(client.call(|api| api.abort_multipart(path, &id)).await?)
}

async fn delete(bucket: &Bucket, path: &Path) -> Result<(), BucketError> {
    bucket.delete(path, None).await?;
    match bucket.size(path).await? {
        None => Ok(()),
        Some(_) => Err(BucketError::new(ErrorKind::Failing, "a deleted object is still there")),
    }
}

fn lost(what: &str) -> BucketError {
    BucketError::new(ErrorKind::Corrupt, format!("an object was written, but {what}"))
}
