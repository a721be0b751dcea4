//! Limits the frames of blobs that are passed on to clients.
//!
//! Large frames save wake-ups, up to a quarter of the proxy's CPU time. But a body with a slow reader keeps three frames
//! in memory. So only a few bodies at a time get large frames.

use std::num::NonZeroU64;
use std::sync::Arc;

use futures::StreamExt;
use tokio::sync::Semaphore;

use super::body::BodyStream;

/// Number of bodies that may have large frames. containerd downloads three layers at once.
const LARGE_MAX: usize = 3;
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
    /// Gives `body` small frames until it gets a permit, which it keeps until it is dropped.
    pub fn limit(&self, body: BodyStream) -> BodyStream {
        let Some(connection) = body.connection() else {
            return body;
        };
        connection.set(SMALL_BYTES);
        let (permits, mut permit) = (Arc::clone(&self.0), None);
        BodyStream::new(body.inspect(move |frame| {
            // Larger frames help only a body that fills its small frames.
            let is_full = frame
                .as_ref()
                .is_ok_and(|frame| frame.len() as u64 == SMALL_BYTES.get());
            if is_full && permit.is_none() {
                permit = Arc::clone(&permits).try_acquire_owned().ok();
                if permit.is_some() {
                    connection.set(LARGE_BYTES);
                }
            }
        }))
    }
}
