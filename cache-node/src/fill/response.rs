//! Reads the response of a source in batches, with timeouts.

use std::time::Duration;

use bytes::{Buf, Bytes};
use futures::stream::{BoxStream, Fuse};
use futures::{FutureExt, StreamExt};
use tokio::time::{Instant, timeout};
use upstream::ReadLimit;

use super::FillLimits;
use super::buffers::Buffers;
use super::source::{Source, SourceStream};
use crate::error::PullError;

/// The response of a source.
pub(super) struct SourceResponse<'a> {
    source: &'a dyn Source,
    /// Timeout for the next bytes.
    timeout_left: Duration,
    /// Timeout between bytes after the first.
    no_progress: Duration,
    stream: Fuse<BoxStream<'static, Result<Bytes, PullError>>>,
    read_limit: Option<ReadLimit>,
    /// An error that followed the last batch.
    pending_error: Option<PullError>,
    /// Length of the complete blob, as reported by the source.
    pub(super) total: Option<u64>,
    pub(super) progress: Progress,
    /// Whether the response began as a range request, which is neither retried nor sent to a mirror.
    pub(super) is_standby: bool,
}

/// How far a response has come.
#[derive(Clone, Copy, Debug)]
pub(super) struct Progress {
    pub(super) requested_at: Instant,
    /// The time from the request to the response.
    pub(super) latency: Duration,
    /// The offsets of its first byte and of its next byte.
    pub(super) start: u64,
    pub(super) next: u64,
}

impl<'a> SourceResponse<'a> {
    /// Requests the bytes from `offset` on. The timeout for the first byte includes the time until the response.
    pub(super) async fn open(source: &'a dyn Source, offset: u64, limits: &FillLimits) -> Result<Self, PullError> {
        let first_byte = source.wait_max().unwrap_or(limits.first_byte);
        let requested_at = Instant::now();
        let response = within(source, first_byte, source.open(offset)).await??;
        let progress = Progress {
            requested_at,
            latency: requested_at.elapsed(),
            start: offset,
            next: offset,
        };
        Ok(Self {
            timeout_left: first_byte.saturating_sub(progress.latency),
            is_standby: false,
            ..Self::of_standby(source, response, progress, limits)
        })
    }

    /// Reads a response whose first bytes have been read already.
    pub(super) fn of_standby(
        source: &'a dyn Source,
        response: SourceStream,
        progress: Progress,
        limits: &FillLimits,
    ) -> Self {
        let no_progress = source.wait_max().unwrap_or(limits.no_progress);
        Self {
            source,
            timeout_left: no_progress,
            no_progress,
            stream: response.stream.fuse(),
            read_limit: response.read_limit,
            pending_error: None,
            total: response.total,
            progress,
            is_standby: true,
        }
    }

    /// As [`next_batch`](Self::next_batch), but skips the bytes before `offset`. Cancel safe.
    pub(super) async fn batch_at(&mut self, offset: u64, buffers: Buffers) -> Result<Vec<Bytes>, PullError> {
        loop {
            let mut batch = self.next_batch(buffers).await?;
            let is_end = batch.is_empty();
            batch.retain_mut(|piece| {
                let skipped_bytes = offset.saturating_sub(self.progress.next).min(piece.len() as u64);
                self.progress.next += piece.len() as u64;
                piece.advance(skipped_bytes as usize);
                !piece.is_empty()
            });
            if is_end || !batch.is_empty() {
                return Ok(batch);
            }
        }
    }

    /// Returns the next bytes, at least one and not much more than a batch. Empty at the end of the stream.
    async fn next_batch(&mut self, buffers: Buffers) -> Result<Vec<Bytes>, PullError> {
        if let Some(error) = self.pending_error.take() {
            return Err(error);
        }
        if let Some(limit) = &self.read_limit {
            limit.set(buffers.frame);
        }
        let mut batch = Vec::new();
        let mut n_bytes = 0;
        let mut next = self.wait().await?;
        while let Some(item) = next {
            match item {
                Ok(bytes) => {
                    self.timeout_left = self.no_progress;
                    n_bytes += bytes.len();
                    batch.extend((!bytes.is_empty()).then_some(bytes));
                }
                // Return the bytes before the error first.
                Err(error) if n_bytes > 0 => {
                    self.pending_error = Some(error);
                    break;
                }
                Err(error) => return Err(error),
            }
            if n_bytes >= buffers.batch {
                break;
            }
            next = match self.stream.next().now_or_never() {
                Some(ready) => ready,
                None if n_bytes > 0 => break,
                None => self.wait().await?,
            };
        }
        Ok(batch)
    }

    async fn wait(&mut self) -> Result<Option<Result<Bytes, PullError>>, PullError> {
        within(self.source, self.timeout_left, self.stream.next()).await
    }
}

/// Waits for `progress` of a source until the timeout.
async fn within<T>(
    source: &dyn Source,
    timeout_left: Duration,
    progress: impl Future<Output = T>,
) -> Result<T, PullError> {
    let progress = timeout(timeout_left, progress).await;
    progress.map_err(|_| PullError::Timeout(format!("{} sent nothing for {timeout_left:?}", source.name())))
}
