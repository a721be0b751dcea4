//! The object store as the source of a fill. A pull soon gives up on it, since the source registry may be faster.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::{StreamExt, TryStreamExt, stream};
use meta::ObjectName;
use metrics::counter;
use tokio::time::{Instant, timeout};

use super::copy_rate::LimitedCopy;
use crate::bucket::{Activity, Bucket, BucketError, ErrorKind, ObjectStream, checksums};
use crate::error::PullError;
use crate::fill::{Source, SourceStream};

/// The store has this long for its response, and then for each [`STEP_BYTES`], so that no pull waits for three seconds.
const STEP_MAX: Duration = Duration::from_millis(2500);
const STEP_BYTES: u64 = 1 << 20;
/// Timeout for progress if no other source is left.
const LAST_RESORT_PATIENCE: Duration = Duration::from_secs(10);

/// The object of one blob.
#[derive(Clone)]
pub(super) struct ObjectSource {
    pub(super) bucket: Arc<Bucket>,
    pub(super) object: ObjectName,
    pub(super) size_bytes: u64,
    pub(super) sums: Option<Arc<[u32]>>,
    /// The error of the source registry, if that has failed. The store may be slow then, and clients get this error.
    pub(super) last_resort_after: Option<PullError>,
    /// The limit of the rate; `None` if a client waits for the blob.
    pub(super) limit: Option<LimitedCopy>,
}

/// The time that is left for the next step. Only waiting for the store counts.
struct Allowance {
    left: Duration,
    n_bytes: u64,
}

impl Allowance {
    fn new(source: &ObjectSource) -> Self {
        let left = match source.last_resort_after {
            Some(_) => LAST_RESORT_PATIENCE,
            None => STEP_MAX,
        };
        Self { left, n_bytes: 0 }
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
    /// Whether the store is worth a try before the source registry.
    pub(super) fn is_promising(&self) -> bool {
        self.bucket.health.is_readable(&self.object)
    }

    /// Returns the source for a last try after the source registry has failed, unless the store does not respond.
    pub(super) fn as_last_resort(&self, after: &PullError) -> Option<Self> {
        self.bucket.health.responds().then(|| Self {
            last_resort_after: Some(after.clone()),
            ..self.clone()
        })
    }

    fn failed(&self, problem: &BucketError) -> PullError {
        match problem.kind {
            ErrorKind::Corrupt => self.note_wrong_bytes(),
            _ => self.bucket.health.note(Activity::Read, Some(problem)),
        }
        self.error(problem.to_string())
    }

    fn error(&self, why: String) -> PullError {
        self.last_resort_after
            .clone()
            .unwrap_or_else(|| PullError::unavailable(why))
    }

    fn paced(&self, content: ObjectStream, allowance: Allowance) -> ObjectStream {
        let pieces = stream::try_unfold(
            (content, allowance, self.clone()),
            |(mut content, mut allowance, source)| async move {
                let Some(piece) = allowance.wait(content.try_next()).await? else {
                    return Ok(None);
                };
                counter!("kube_image_keeper_node_store_read_bytes_total").increment(piece.len() as u64);
                allowance.n_bytes += piece.len() as u64;
                if source.last_resort_after.is_some() || allowance.n_bytes >= STEP_BYTES {
                    allowance = Allowance::new(&source);
                }
                Ok(Some((piece, (content, allowance, source))))
            },
        );
        pieces.boxed()
    }
}

#[async_trait]
impl Source for ObjectSource {
    fn label(&self) -> String {
        "store".to_owned()
    }

    async fn open(&self, offset: u64) -> Result<SourceStream, PullError> {
        let (path, mut allowance) = (self.bucket.layout.blob(&self.object), Allowance::new(self));
        let start = self.sums.as_ref().map_or(offset, |_| checksums::chunk_start(offset));
        let opened = match self.limit.is_none() && self.last_resort_after.is_none() {
            true => allowance.wait(self.bucket.open_with_read_ahead(&path, start)).await,
            false => allowance.wait(self.bucket.open(&path, start)).await,
        };
        let opened = opened.map_err(|problem| self.failed(&problem))?;
        let Some((_, content)) = opened.filter(|(size_bytes, _)| *size_bytes == self.size_bytes) else {
            self.bucket.health.note_missing(&self.object);
            return Err(self.error("the object store lacks the blob".to_owned()));
        };
        let source = self.clone();
        let stream = match self.sums.clone() {
            Some(sums) => checksums::verified(self.paced(content, allowance), sums, offset),
            None => self.paced(content, allowance),
        };
        let stream = stream.map_err(move |problem| source.failed(&problem)).boxed();
        Ok(SourceStream {
            total: Some(self.size_bytes),
            stream: match self.limit.clone() {
                Some(limit) => limit.limit(stream),
                None => stream,
            },
        })
    }

    fn note_wrong_bytes(&self) {
        self.bucket.health.note_bad(&self.object);
    }
}

#[cfg(test)]
mod tests {
    use oci::Digest;
    use upstream::RawUpstreamConfig;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn pull_gives_up_on_a_silent_store_within_three_seconds_and_keeps_the_error_of_the_source() {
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
            size_bytes: 4,
            sums: None,
            last_resort_after: None,
            limit: None,
        };
        let began_at = Instant::now();

        assert!(source.is_promising() && source.open(0).await.is_err());

        assert!(began_at.elapsed() < Duration::from_secs(3) && !source.is_promising());
        let last = source.as_last_resort(&PullError::NotFound).unwrap();
        assert!(matches!(last.open(0).await, Err(PullError::NotFound)));
    }
}
