//! Uploads an object of any size, in equal parts, within one memory budget for all uploads of the node.

use std::time::Duration;

use bytes::Bytes;
use daemon::kill_point;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use object_store::multipart::PartId;
use object_store::path::Path;
use object_store::{ObjectStoreExt, PutPayload};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep};

use super::{Bucket, BucketError, ErrorKind};

const MIB: u64 = 1 << 20;
/// The smallest part that S3 and GCS accept.
pub(super) const PART_BYTES_MIN: u64 = 5 * MIB;
/// The maximum number of parts that S3 and GCS accept.
const PARTS_MAX: u64 = 10_000;
/// The maximum number of parts that Scaleway accepts.
const PARTS_PREFERRED: u64 = 1000;
/// Parts in memory, of all uploads together.
const PARTS_AT_ONCE: usize = 4;
const BUDGET_MIB: u32 = 20;
/// A part is retried for this long, so that a restart of the object store does not waste the parts already sent.
const PART_RETRIED_FOR: Duration = Duration::from_secs(120);
const PART_RETRY_AFTER: Duration = Duration::from_secs(5);

/// The bytes of an object, or the error that ends its upload.
type Content<'a, E> = BoxStream<'a, Result<Bytes, E>>;

/// The memory for parts, in MiB.
pub(super) struct Budget(Semaphore);

impl Default for Budget {
    fn default() -> Self {
        Self(Semaphore::new(BUDGET_MIB as usize))
    }
}

impl Budget {
    /// Waits for the memory of a part. A part that is larger than the budget takes the whole budget.
    async fn reserve(&self, bytes: u64) -> SemaphorePermit<'_> {
        let mebibytes = u32::try_from(bytes.div_ceil(MIB)).unwrap_or(u32::MAX);
        let permit = self.0.acquire_many(mebibytes.clamp(1, BUDGET_MIB)).await;
        permit.expect("it is never closed")
    }
}

/// An upload that has sent no content yet. If it fails, [`Bucket::delete`] removes its remains.
pub(crate) struct Upload<'bucket> {
    bucket: &'bucket Bucket,
    path: Path,
    part_bytes: u64,
    /// Whether an earlier object may have the same name.
    may_replace: bool,
    /// The object store's id of the upload, if it is a multipart upload.
    pub(crate) id: Option<String>,
}

impl Bucket {
    /// Begins to upload an object. An object of unknown size may have up to 50 GB, and may replace an existing object.
    pub(crate) async fn begin_upload(&self, path: Path, size_bytes: Option<u64>) -> Result<Upload<'_>, BucketError> {
        let (part_bytes, id) = match size_bytes {
            Some(size_bytes @ ..=PART_BYTES_MIN) => (size_bytes, None),
            _ => {
                let id = self.client()?.call(|api| api.create_multipart(&path)).await?;
                (part_bytes(size_bytes.unwrap_or(0)), Some(id))
            }
        };
        Ok(Upload {
            bucket: self,
            path,
            part_bytes,
            may_replace: size_bytes.is_none(),
            id,
        })
    }
}

/// Returns the part size for an object. It keeps the number of parts within every object store's limit, provided that
/// such a part fits into the budget.
fn part_bytes(size_bytes: u64) -> u64 {
    let in_parts = |n_parts| size_bytes.div_ceil(n_parts).next_multiple_of(MIB).max(PART_BYTES_MIN);
    match in_parts(PARTS_PREFERRED) {
        preferred if preferred <= u64::from(BUDGET_MIB) * MIB => preferred,
        _ => in_parts(PARTS_MAX),
    }
}

impl Upload<'_> {
    /// Sends the content. Returns its length when the object store confirms that it has an object of that length.
    pub(crate) async fn send<E: From<BucketError> + Send + 'static>(&self, content: Content<'_, E>) -> Result<u64, E> {
        let mut parts = Parts::new(content, self.part_bytes);
        let sent = match &self.id {
            Some(id) => {
                let sent_parts = self.send_parts(id, &mut parts).await?;
                if !self.may_replace {
                    kill_point!("object-parts-sent");
                }
                let client = self.bucket.client()?;
                client
                    .call(|api| api.complete_multipart(&self.path, id, sent_parts))
                    .await
            }
            None => {
                let _memory = self.bucket.budget.reserve(self.part_bytes).await;
                let whole = parts.next().await?;
                self.bucket.client()?.call(|api| api.put(&self.path, whole)).await
            }
        };
        // The object may exist even though the response was lost. Object stores refuse a second completion.
        match (self.bucket.size(&self.path).await, sent) {
            (_, Err(error)) if self.may_replace => Err(BucketError::from(error).into()),
            (Ok(Some(size_bytes)), _) if size_bytes == parts.read_bytes => Ok(size_bytes),
            (_, Err(error)) => Err(BucketError::from(error).into()),
            (Err(error), Ok(_)) => Err(error.into()),
            (Ok(size_bytes), Ok(_)) => {
                let (sent, kept) = (parts.read_bytes, size_bytes.unwrap_or(0));
                let detail = format!("it acknowledged an object of {sent} bytes, and has {kept}");
                Err(BucketError::new(ErrorKind::Corrupt, detail).into())
            }
        }
    }

    /// Deletes the parts after a failure, if the object store allows it. An earlier object of the same name stays.
    pub(crate) async fn abort(&self) {
        if let (Some(id), Ok(client)) = (&self.id, self.bucket.client()) {
            client.call(|api| api.abort_multipart(&self.path, id)).await.ok();
        }
    }

    fn send_parts<'a, E: From<BucketError> + Send + 'static>(
        &'a self,
        id: &'a String,
        parts: &'a mut Parts<'_, E>,
    ) -> BoxFuture<'a, Result<Vec<PartId>, E>> {
        let requests = stream::try_unfold((parts, 0), move |(parts, number)| async move {
            let memory = self.bucket.budget.reserve(self.part_bytes).await;
            let part = parts.next().await?;
            let is_end = part.content_length() == 0;
            let request = async move {
                let _memory = memory;
                Ok(self.send_part(id, number, part).await?)
            };
            Ok::<_, E>((!is_end).then_some((request, (parts, number + 1))))
        });
        requests.try_buffered(PARTS_AT_ONCE).try_collect().boxed()
    }

    async fn send_part(&self, id: &String, number: usize, part: PutPayload) -> Result<PartId, BucketError> {
        let began_at = Instant::now();
        loop {
            let client = self.bucket.client()?;
            let sent = client
                .call(|api| api.put_part(&self.path, id, number, part.clone()))
                .await;
            match sent.map_err(BucketError::from) {
                Err(error) if error.kind.is_temporary() && began_at.elapsed() < PART_RETRIED_FOR => {
                    sleep(PART_RETRY_AFTER).await;
                }
                sent => return sent,
            }
        }
    }
}

/// Cuts a stream into parts of equal length, without copying. Cloudflare R2 refuses unequal parts.
struct Parts<'a, E> {
    content: stream::Fuse<Content<'a, E>>,
    part_bytes: usize,
    rest: Bytes,
    read_bytes: u64,
}

impl<'a, E> Parts<'a, E> {
    fn new(content: Content<'a, E>, part_bytes: u64) -> Self {
        Self {
            content: content.fuse(),
            part_bytes: usize::try_from(part_bytes).unwrap_or(usize::MAX),
            rest: Bytes::new(),
            read_bytes: 0,
        }
    }

    /// Returns the next part. The last part may be shorter, and further calls return empty parts.
    async fn next(&mut self) -> Result<PutPayload, E> {
        let (mut pieces, mut missing_bytes) = (Vec::new(), self.part_bytes);
        while missing_bytes > 0 {
            if self.rest.is_empty() {
                let Some(piece) = self.content.try_next().await? else {
                    break;
                };
                self.rest = piece;
            }
            let piece = self.rest.split_to(missing_bytes.min(self.rest.len()));
            missing_bytes -= piece.len();
            self.read_bytes += piece.len() as u64;
            pieces.push(piece);
        }
        Ok(pieces.into_iter().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn parts_are_equal_whatever_the_pieces() {
        let pieces = ["a", "", "bcdefgh", "ij"].map(|piece| Ok::<_, ()>(Bytes::from(piece)));
        let mut parts = Parts::new(stream::iter(pieces).boxed(), 3);
        for expected in ["abc", "def", "ghi", "j", "", ""] {
            assert_eq!(Bytes::from(parts.next().await.unwrap()), expected);
        }
        assert_eq!(parts.read_bytes, 10);
    }

    #[test]
    fn object_has_at_most_a_thousand_parts_while_those_fit_into_the_budget() {
        for (size_mib, part_mib) in [(0, 5), (5000, 5), (5001, 6), (20_000, 20), (20_001, 5), (100_001, 11)] {
            assert_eq!(part_bytes(size_mib * MIB), part_mib * MIB, "{size_mib}");
        }
    }
}
