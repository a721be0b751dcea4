//! Gives cached blobs priority over downloads, if the proxy is short of CPU time.
//!
//! The scheduler runs all ready bodies in turn. So a cached blob would wait at each frame until hundreds of downloads have
//! hashed theirs. Instead, the downloads wait in a queue of their own, and only a few of them are ready at a time.

use tokio::sync::Semaphore;
use tokio::task::yield_now;

/// Maximum number of downloads that are ready to run at once: one for each thread of the proxy.
const READY_MAX: usize = 4;

/// The queue of the bodies that have a frame to hash.
pub(crate) struct DownloadTurns(Semaphore);

impl Default for DownloadTurns {
    fn default() -> Self {
        Self(Semaphore::new(READY_MAX))
    }
}

impl DownloadTurns {
    /// Lets all other ready tasks run first. It never waits for I/O, so an idle proxy continues at once.
    pub(super) async fn wait(&self) {
        let _turn = self.0.acquire().await;
        yield_now().await;
    }
}
