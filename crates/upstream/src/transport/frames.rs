//! Limits the frames of blobs that are passed on to clients.
//!
//! Large frames save wake-ups, up to a quarter of the proxy's CPU time. But a body with a slow reader keeps three frames
//! in memory, and an idle connection keeps its buffer. So only a few connections get large frames.

use std::num::NonZeroU64;
use std::sync::Arc;

use futures::StreamExt;
use tokio::sync::Semaphore;

use super::body::BodyStream;

/// Number of connections that may have large frames. containerd downloads three layers at once.
const LARGE_MAX: usize = 4;
/// The sizes of large and of small frames. Each is just below a size at which hyper would double its buffer.
const LARGE_BYTES: NonZeroU64 = NonZeroU64::new((256 << 10) - 64).expect("not zero");
const SMALL_BYTES: NonZeroU64 = NonZeroU64::new((32 << 10) - 64).expect("not zero");

/// The permits for large frames. Clones share them.
#[derive(Clone, Debug)]
pub struct LargeFrames(Arc<Semaphore>);

impl Default for LargeFrames {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(LARGE_MAX)))
    }
}

impl LargeFrames {
    /// Gives `body` small frames until its connection has a permit.
    pub fn limit(&self, body: BodyStream) -> BodyStream {
        let Some(connection) = body.connection() else {
            return body;
        };
        connection.set(SMALL_BYTES);
        let permits = Arc::clone(&self.0);
        BodyStream::new(body.inspect(move |frame| {
            // Larger frames help only a body that fills its small frames.
            let is_full = frame
                .as_ref()
                .is_ok_and(|frame| frame.len() as u64 == SMALL_BYTES.get());
            if is_full {
                connection.try_raise(LARGE_BYTES, &permits);
            }
        }))
    }
}
