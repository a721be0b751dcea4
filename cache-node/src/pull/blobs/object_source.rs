//! The object store as the source of a fill. Its timeout is short, since the source registry may be faster.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use meta::ObjectName;
use metrics::counter;
use tokio::time::{Instant, timeout};

use super::copy_rate::LimitedCopy;
use crate::error::PullError;
use crate::fill::{RangeSource, Source, SourceName, SourceStream};
use crate::object_store_client::{Activity, Bucket, BucketError, ErrorKind, ObjectStream, checksums};

/// Timeout for each checksummed chunk from the object store, chosen so that no pull waits for three seconds.
const STEP_MAX: Duration = Duration::from_millis(2500);
/// Timeout for progress if no other source is left.
const LAST_RESORT_TIMEOUT: Duration = Duration::from_secs(10);

/// The object of one blob.
#[derive(Clone)]
pub(super) struct ObjectSource {
    pub(super) bucket: Arc<Bucket>,
    pub(super) object: ObjectName,
    pub(super) size_bytes: u64,
    /// Whether cache nodes keep replicas of the blob as well.
    pub(super) has_replicas: bool,
    pub(super) sums: Option<Arc<[u32]>>,
    /// The error of the source registry, if it has failed. The object store then gets a longer timeout, and if it fails
    /// too, clients get this error.
    pub(super) last_resort_after: Option<PullError>,
    /// The rate limit; `None` if a client waits for the blob.
    pub(super) limit: Option<LimitedCopy>,
}

/// The time that is left for the next step. Only time spent waiting for the object store counts.
struct Allowance {
    left: Duration,
}

impl Allowance {
    fn new(source: &ObjectSource) -> Self {
        let left = match source.last_resort_after {
            Some(_) => LAST_RESORT_TIMEOUT,
            None => STEP_MAX,
        };
        Self { left }
    }

    async fn wait<T>(&mut self, progress: impl Future<Output = Result<T, BucketError>>) -> Result<T, BucketError> {
        let began_at = Instant::now();
        let result = timeout(self.left, progress).await;
        self.left = self.left.saturating_sub(began_at.elapsed());
        let slow = "a read made too little progress, so pulls ask the source registries first";
        result.map_err(|_| BucketError::new(ErrorKind::Slow, slow))?
    }
}

impl ObjectSource {
    /// Whether the object store is worth trying now: it is healthy, or it is the last resort.
    pub(super) fn is_promising(&self) -> bool {
        self.last_resort_after.is_some() || self.bucket.health.is_readable(&self.object)
    }

    /// Returns the source for a last attempt after the source registry has failed; `None` if the object store does not
    /// respond.
    pub(super) fn as_last_resort(&self, after: &PullError) -> Option<Self> {
        self.bucket.health.responds().then(|| Self {
            last_resort_after: Some(after.clone()),
            ..self.clone()
        })
    }

    fn failed(&self, problem: &BucketError) -> PullError {
        match problem.kind {
            ErrorKind::Corrupt => self.note_wrong_bytes(),
            _ => self.bucket.health.note(Activity::Download, Some(problem)),
        }
        self.error(problem.to_string())
    }

    fn error(&self, why: String) -> PullError {
        self.last_resort_after
            .clone()
            .unwrap_or_else(|| PullError::unavailable(why))
    }

    /// Requests the bytes from `offset` on. `None` if there is no object of the right length.
    async fn request(&self, offset: u64) -> Result<Option<ObjectStream>, BucketError> {
        let path = self.bucket.layout.blob(&self.object);
        let opened = self.bucket.open(&path, offset).await?;
        Ok(opened.and_then(|(size_bytes, content)| (size_bytes == self.size_bytes).then_some(content)))
    }
}

/// The bytes of an object, read within the timeout of an [`Allowance`].
struct Download {
    source: ObjectSource,
    content: ObjectStream,
    allowance: Allowance,
    /// The first byte of the current response, and the next one to be read.
    requested_from: u64,
    offset: u64,
}

impl Download {
    fn into_stream(self) -> ObjectStream {
        let pieces = stream::try_unfold(self, |mut download| async move {
            Ok(download.next().await?.map(|piece| (piece, download)))
        });
        pieces.boxed()
    }

    async fn next(&mut self) -> Result<Option<Bytes>, BucketError> {
        let piece = loop {
            let can_resume = (self.requested_from + 1..self.source.size_bytes).contains(&self.offset);
            match self.allowance.wait(self.content.try_next()).await {
                Ok(Some(piece)) => break piece,
                Err(problem) if problem.kind == ErrorKind::Slow => return Err(problem),
                // The object store client resumes a broken response only during the response's first seconds, so later
                // breaks are resumed here.
                Ok(None) | Err(_) if can_resume => self.resume().await?,
                end => return end,
            }
        };
        count_read(&piece);
        let chunk_start = checksums::chunk_start(self.offset);
        self.offset += piece.len() as u64;
        if self.source.last_resort_after.is_some() || checksums::chunk_start(self.offset) > chunk_start {
            self.allowance = Allowance::new(&self.source);
        }
        Ok(Some(piece))
    }

    async fn resume(&mut self) -> Result<(), BucketError> {
        let content = self.allowance.wait(self.source.request(self.offset)).await?;
        self.content =
            content.ok_or_else(|| BucketError::new(ErrorKind::Corrupt, "an object vanished during a read"))?;
        self.requested_from = self.offset;
        Ok(())
    }
}

#[async_trait]
impl Source for ObjectSource {
    fn name(&self) -> SourceName {
        SourceName::ObjectStore
    }

    async fn open(&self, offset: u64) -> Result<SourceStream, PullError> {
        let mut allowance = Allowance::new(self);
        let start = self.sums.as_ref().map_or(offset, |_| checksums::chunk_start(offset));
        let requested = allowance.wait(self.request(start)).await;
        let Some(content) = requested.map_err(|problem| self.failed(&problem))? else {
            self.bucket.health.note_missing(&self.object);
            return Err(self.error("the object store lacks the blob".to_owned()));
        };
        let download = Download {
            source: self.clone(),
            content,
            allowance,
            requested_from: start,
            offset: start,
        };
        let stream = match self.sums.clone() {
            Some(sums) => checksums::verified(download.into_stream(), sums, offset),
            None => download.into_stream(),
        };
        let source = self.clone();
        let stream = stream.map_err(move |problem| source.failed(&problem)).boxed();
        Ok(SourceStream {
            total: Some(self.size_bytes),
            read_limit: None,
            stream: match self.limit.clone() {
                Some(limit) => limit.limit(stream),
                None => stream,
            },
        })
    }

    fn note_wrong_bytes(&self) {
        self.bucket.health.note_bad(&self.object);
    }

    fn ranges(&self) -> Option<Arc<dyn RangeSource>> {
        if self.limit.is_some() || self.last_resort_after.is_some() {
            return None;
        }
        Some(Arc::new(self.clone()))
    }
}

/// The failure of a range does not count against the object store. If it persists, the request that replaces the ranges
/// reports it.
#[async_trait]
impl RangeSource for ObjectSource {
    async fn open_range(&self, range: Range<u64>) -> Result<SourceStream, PullError> {
        let failed = |problem: BucketError| PullError::unavailable(problem.to_string());
        let requested = match self.sums {
            Some(_) => checksums::chunk_start(range.start)..checksums::chunk_end(range.end).min(self.size_bytes),
            None => range.clone(),
        };
        let opened = self
            .bucket
            .open_range(&self.bucket.layout.blob(&self.object), requested)
            .await;
        let content = opened.map_err(failed)?.ok_or(PullError::NotFound)?;
        let mut content = content.inspect_ok(count_read).boxed();
        if let Some(sums) = self.sums.clone() {
            content = checksums::verified(content, sums, range.start);
        }
        Ok(SourceStream {
            total: Some(self.size_bytes),
            stream: content.map_err(failed).boxed(),
            read_limit: None,
        })
    }
}

fn count_read(piece: &Bytes) {
    counter!("kube_image_keeper_node_store_read_bytes_total").increment(piece.len() as u64);
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use oci::Digest;
    use upstream::RawUpstreamConfig;

    use super::*;

    /// Returns an object in a store that never responds, and what that store consists of.
    fn silent_source(size_bytes: u64) -> (ObjectSource, impl Sized) {
        let (silent, keys) = (
            std::net::TcpListener::bind("127.0.0.1:0").unwrap(),
            tempfile::tempdir().unwrap(),
        );
        for name in ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"] {
            std::fs::write(keys.path().join(name), "key").unwrap();
        }
        let url = format!("s3://images?endpoint=http://{}", silent.local_addr().unwrap());
        let settings = serde_json::json!({ "url": url, "credentials_dir": keys.path() });
        let upstream = RawUpstreamConfig::default().load().unwrap();
        let source = ObjectSource {
            bucket: Arc::new(Bucket::new(serde_json::from_value(settings).unwrap(), &upstream)),
            object: format!("{}/1-1-1-1", Digest::sha256(b"blob")).parse().unwrap(),
            size_bytes,
            has_replicas: false,
            sums: None,
            last_resort_after: None,
            limit: None,
        };
        (source, (silent, keys))
    }

    #[tokio::test(start_paused = true)]
    async fn stalls_within_one_chunk_share_its_time() {
        let (source, _store) = silent_source(3 << 20);
        let piece = |(stall_ms, kibibytes): (u64, usize)| async move {
            tokio::time::sleep(Duration::from_millis(stall_ms)).await;
            Ok(Bytes::from(vec![0; kibibytes << 10]))
        };
        let pieces = [(0, 1500), (0, 600), (2400, 500), (2400, 472)];
        let download = Download {
            content: stream::iter(pieces).then(piece).boxed(),
            allowance: Allowance::new(&source),
            source,
            requested_from: 0,
            offset: 0,
        };

        let read: Vec<_> = download.into_stream().map_err(|problem| problem.kind).collect().await;

        assert_matches!(read[..], [Ok(_), Ok(_), Ok(_), Err(ErrorKind::Slow)]);
    }

    #[tokio::test(start_paused = true)]
    async fn pull_gives_up_on_a_silent_store_within_three_seconds_and_keeps_the_error_of_the_source() {
        let (source, _store) = silent_source(4);
        let began_at = Instant::now();

        assert!(source.is_promising() && source.open(0).await.is_err());

        assert!(began_at.elapsed() < Duration::from_secs(3) && !source.is_promising());
        let last = source.as_last_resort(&PullError::NotFound).unwrap();
        assert_matches!(last.open(0).await.err(), Some(PullError::NotFound));
    }
}
