//! Limits the frames of blobs that are passed on to clients.
//!
//! Large frames save wake-ups, up to a quarter of the proxy's CPU time. But a body with a slow reader keeps three frames
//! in memory. So only a few bodies at a time get large frames.

use std::num::NonZeroU64;

use futures::StreamExt;
use tokio::sync::Semaphore;

use super::body::BodyStream;
use crate::connector::ReadLimit;

/// Number of bodies that may have large frames. containerd downloads three layers at once.
const LARGE_MAX: usize = 3;
/// The sizes of large and of small frames. Each is just below a size at which hyper would double its buffer.
const LARGE_BYTES: NonZeroU64 = NonZeroU64::new((256 << 10) - 64).expect("not zero");
const SMALL_BYTES: NonZeroU64 = NonZeroU64::new((32 << 10) - 64).expect("not zero");

/// The permits for large frames. They bound the memory of the process, so all clients share them.
static LARGE: Semaphore = Semaphore::const_new(LARGE_MAX);

/// Gives `body` small frames until it gets a permit, which it keeps until it is dropped.
pub(super) fn limit(body: BodyStream, connection: ReadLimit) -> BodyStream {
    connection.set(SMALL_BYTES);
    let mut permit = None;
    BodyStream::new(body.inspect(move |frame| {
        // Larger frames help only a body that fills its small frames.
        let is_full = frame
            .as_ref()
            .is_ok_and(|frame| frame.len() as u64 == SMALL_BYTES.get());
        if is_full && permit.is_none() {
            permit = LARGE.try_acquire().ok();
            if permit.is_some() {
                connection.set(LARGE_BYTES);
            }
        }
    }))
}
