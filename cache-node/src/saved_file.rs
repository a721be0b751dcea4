//! Keeps a history in a JSON file of the data directory. The file is not synced, and no problem with it costs more than
//! the history.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::fs::File;
use tokio::io::AsyncReadExt;
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::worker::{Next, Worker, WorkerError, Workers};

/// Limit of bytes read, more than a full history has.
const FILE_BYTES_MAX: u64 = 64 << 20;
/// Timeout for reading or writing. A disk that hangs must not delay the start or the shutdown.
const DISK_TIMEOUT: Duration = Duration::from_secs(2);

/// A history that is saved.
pub(crate) trait Saved: Send + Sync + 'static {
    /// The name of the job that saves it.
    const JOB: &'static str;
    type Content: Serialize + Send + 'static;

    /// Returns what to write; `None` if there is nothing.
    fn content(&self) -> Option<Self::Content>;
}

#[derive(Clone)]
pub(crate) struct SavedFile {
    path: PathBuf,
    /// Held until a write has ended, even after its timeout, so that a disk that hangs blocks only one thread.
    writing: Arc<Mutex<()>>,
}

struct Saving<H> {
    file: SavedFile,
    history: Arc<H>,
}

impl SavedFile {
    pub(crate) fn new(path: PathBuf) -> Self {
        let writing = Arc::default();
        Self { path, writing }
    }

    /// Returns the content; `None` if the file is missing or damaged.
    pub(crate) async fn read<T: DeserializeOwned>(&self) -> Option<T> {
        let reading = async {
            let (file, mut text) = (File::open(&self.path).await?, Vec::new());
            file.take(FILE_BYTES_MAX).read_to_end(&mut text).await?;
            Ok(text)
        };
        let content = within_timeout(reading).await;
        match content.and_then(|text| Ok(serde_json::from_slice(&text)?)) {
            Ok(content) => return Some(content),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                tracing::warn!(file = %self.path.display(), %error, "saved history unreadable, starting without it");
            }
        }
        None
    }

    /// Saves `history` regularly, and when the node has served its last request.
    pub(crate) fn start_saving<H: Saved>(self, history: &Arc<H>, workers: &Workers) {
        let saving = || Saving {
            file: self.clone(),
            history: Arc::clone(history),
        };
        let (last, stop) = (saving(), workers.tasks().stop_token());
        workers.start(saving());
        workers.tasks().spawn("last save of a history", async move {
            stop.cancelled().await;
            last.save().await;
        });
    }

    pub(crate) async fn replace(&self, content: impl Serialize + Send + 'static) -> io::Result<()> {
        let (path, writing) = (self.path.clone(), Arc::clone(&self.writing).lock_owned().await);
        let written = spawn_blocking(move || {
            let (_writing, unfinished) = (writing, path.with_extension("tmp"));
            std::fs::write(&unfinished, serde_json::to_vec(&content)?)?;
            std::fs::rename(&unfinished, &path)
        });
        written.await?
    }
}

impl<H: Saved> Saving<H> {
    async fn save(&self) {
        let Some(content) = self.history.content() else { return };
        // The checks of the disk report why it cannot be written.
        if let Err(error) = within_timeout(self.file.replace(content)).await {
            tracing::debug!(file = %self.file.path.display(), %error, "history not saved");
        }
    }
}

impl<H: Saved> Worker for Saving<H> {
    const NAME: &'static str = H::JOB;
    /// A crash loses the history of at most this time.
    const INTERVAL: Duration = Duration::from_mins(5);
    const FIRST_STEP_AFTER: Duration = Self::INTERVAL;
    const IS_CRITICAL: bool = false;

    async fn step(&mut self) -> Result<Next, WorkerError> {
        self.save().await;
        Ok(Next::Interval)
    }
}

async fn within_timeout<T>(operation: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(DISK_TIMEOUT, operation).await?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn write_that_hangs_is_not_followed_by_another() {
        let directory = tempfile::tempdir().unwrap();
        let file = SavedFile::new(directory.path().join("history.json"));
        // A write to a pipe hangs until somebody reads it.
        let pipe = file.path.with_extension("tmp");
        rustix::fs::mkfifoat(rustix::fs::CWD, &pipe, rustix::fs::Mode::RWXU).unwrap();
        for _ in 0..3 {
            assert!(timeout(Duration::from_millis(20), file.replace([1])).await.is_err());
        }
        assert_eq!(std::fs::read(&pipe).unwrap(), b"[1]");
    }
}
