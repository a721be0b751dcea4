//! Requests a range from the source registry separately, if the fill of the blob would reach it later.
//!
//! Some clients read a few bytes near a layer's end first, and then the parts that they need: partial pulls of podman,
//! snapshotters that unpack lazily. containerd can fetch all parts of a layer concurrently, because registries limit
//! the rate of each connection. Such a range is forwarded as the source registry sends it, unverified and not stored,
//! as in a direct pull (ADR 4). The fill continues and stores the blob.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use distribution::BlobStream;
use futures::future::{Either, select};
use futures::{StreamExt, TryStreamExt, stream};
use oci::{ByteRange, Digest, Repository};
use tokio::sync::Semaphore;
use upstream::BlobPart;

use crate::sources::Sources;

/// Limit of concurrent range requests. Each is a connection to a source registry; further clients wait for the fill.
pub(super) const RANGE_REQUESTS_MAX: usize = 64;
/// A client waits for the fill if it should reach the range within this time. A separate request takes about as long.
const FILL_WAIT_MAX: Duration = Duration::from_millis(100);
/// The same limit for clients that resume after their cache node failed. They all need the rest of the blob, and should
/// still share one download.
const RESUMED_FILL_WAIT_MAX: Duration = Duration::from_secs(10);

/// Can request a range of one blob from the source registry.
pub(super) struct RangeRequest {
    pub(super) sources: Arc<Sources>,
    pub(super) slots: Arc<Semaphore>,
    pub(super) repository: Repository,
    pub(super) digest: Digest,
    pub(super) is_resumed: bool,
}

impl RangeRequest {
    /// Returns the range from the source registry or from `fill`, whichever sends its first bytes sooner. `fill` is
    /// expected to reach them after `fill_wait`.
    pub(super) fn race(self, fill: BlobStream, fill_wait: Duration, range: ByteRange) -> BlobStream {
        let wait_max = if self.is_resumed {
            RESUMED_FILL_WAIT_MAX
        } else {
            FILL_WAIT_MAX
        };
        if fill_wait <= wait_max {
            return fill;
        }
        let Ok(slot) = self.slots.try_acquire_owned() else {
            return fill;
        };
        let (sources, repository, digest) = (self.sources, self.repository, self.digest);
        let request = async move {
            let part = BlobPart {
                start: range.start(),
                end: Some(range.end_exclusive()),
            };
            let response = sources.client().get_blob(&repository, &digest, part).await;
            let bytes = response.map_err(io::Error::other)?.stream.map_err(io::Error::other);
            Ok::<_, io::Error>(bytes.inspect(move |_| {
                // The stream owns the slot until it is dropped.
                let _slot = &slot;
            }))
        };
        stream::once(first_to_send(stream::once(request).try_flatten().boxed(), fill))
            .flatten()
            .boxed()
    }
}

/// Returns the stream that has bytes first, or the other one if the first to respond fails or is empty.
async fn first_to_send(mut one: BlobStream, mut other: BlobStream) -> BlobStream {
    let first = match select(one.next(), other.next()).await {
        Either::Left((first, _)) => Either::Left(first),
        Either::Right((first, _)) => Either::Right(first),
    };
    let after = |first: io::Result<Bytes>, rest: BlobStream| stream::iter([first]).chain(rest).boxed();
    match first {
        Either::Left(Some(Ok(bytes))) => after(Ok(bytes), one),
        Either::Right(Some(Ok(bytes))) => after(Ok(bytes), other),
        Either::Left(_) => other,
        Either::Right(_) => one,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stream_of(items: Vec<io::Result<&'static str>>) -> BlobStream {
        stream::iter(items).map_ok(Bytes::from).boxed()
    }

    #[tokio::test]
    async fn the_first_stream_with_bytes_is_used_and_one_that_fails_is_not() {
        let refused = || Err(io::Error::other("refused"));
        let pending = || stream::pending().boxed();
        let table = [
            (stream_of(vec![Ok("a"), Ok("b")]), pending(), "ab"),
            (pending(), stream_of(vec![Ok("c"), Ok("d")]), "cd"),
            (stream_of(vec![refused()]), stream_of(vec![Ok("e")]), "e"),
            (stream_of(Vec::new()), stream_of(vec![Ok("f")]), "f"),
        ];
        for (one, other, expected) in table {
            let bytes: Vec<Bytes> = first_to_send(one, other).await.try_collect().await.unwrap();
            assert_eq!(bytes.concat(), expected.as_bytes());
        }
    }
}
