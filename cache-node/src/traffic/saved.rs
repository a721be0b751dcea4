//! Keeps the history of the traffic in the data directory. The file is not synced, and no problem with it costs more
//! than history.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use proto::traffic::{Period, TrafficStep};
use tokio::fs::File;
use tokio::io::AsyncReadExt;
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::history::History;
use super::{TrafficMeter, now_s};
use crate::worker::{Next, Worker, WorkerError, Workers};

/// File name in the data directory.
const FILE: &str = "traffic.json";
/// Limit of bytes read, more than a full history has.
const FILE_BYTES_MAX: u64 = 2 << 20;
/// Timeout for reading or writing. A disk that hangs must not delay the start or the shutdown.
const DISK_TIMEOUT: Duration = Duration::from_secs(1);

/// The content of the file.
type Periods = BTreeMap<Period, Vec<TrafficStep>>;

/// The file with the history.
#[derive(Clone)]
pub(super) struct SavedHistory {
    path: PathBuf,
    /// Held until a write has ended, even after its timeout, so that a disk that hangs blocks only one thread.
    writing: Arc<Mutex<()>>,
}

#[derive(Clone)]
struct Saving {
    file: SavedHistory,
    meter: Arc<TrafficMeter>,
}

impl SavedHistory {
    pub(super) fn new(data_dir: &Path) -> Self {
        Self {
            path: data_dir.join(FILE),
            writing: Arc::default(),
        }
    }

    /// Returns the saved history; it is empty if the file is missing or damaged.
    pub(super) async fn read(&self, now_s: u64) -> History {
        let periods = within_timeout(self.read_periods()).await.unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(%error, "saved history of the traffic unreadable, starting without it");
            }
            Periods::new()
        });
        let mut history = History::new();
        for (period, steps) in periods {
            history.restore(period, &steps, now_s);
        }
        history
    }

    /// Saves the history of `meter` regularly, and when the node has served its last request.
    pub(super) fn start_saving(self, meter: &Arc<TrafficMeter>, workers: &Workers) {
        let (file, meter) = (self, Arc::clone(meter));
        let (saving, stop) = (Saving { file, meter }, workers.tasks().stop_token());
        workers.start(saving.clone());
        workers.tasks().spawn("last traffic history", async move {
            stop.cancelled().await;
            saving.save().await;
        });
    }

    async fn read_periods(&self) -> io::Result<Periods> {
        let (file, mut text) = (File::open(&self.path).await?, Vec::new());
        file.take(FILE_BYTES_MAX).read_to_end(&mut text).await?;
        Ok(serde_json::from_slice(&text)?)
    }

    async fn replace(&self, periods: &Periods) -> io::Result<()> {
        let (path, text) = (self.path.clone(), serde_json::to_vec(periods)?);
        let writing = Arc::clone(&self.writing).lock_owned().await;
        let written = spawn_blocking(move || {
            let (_writing, unfinished) = (writing, path.with_extension("tmp"));
            std::fs::write(&unfinished, text).and_then(|()| std::fs::rename(&unfinished, &path))
        });
        written.await?
    }
}

impl Saving {
    async fn save(&self) {
        let periods = periods(&self.meter.lock().history, now_s());
        if periods.values().all(Vec::is_empty) {
            return;
        }
        // The checks of the disk report why it cannot be written.
        if let Err(error) = within_timeout(self.file.replace(&periods)).await {
            tracing::debug!(%error, "history of the traffic not saved");
        }
    }
}

impl Worker for Saving {
    const NAME: &'static str = "traffic history";
    /// A crash loses the counts of at most this time.
    const INTERVAL: Duration = Duration::from_mins(5);
    const FIRST_STEP_AFTER: Duration = Self::INTERVAL;
    const IS_CRITICAL: bool = false;

    async fn step(&mut self) -> Result<Next, WorkerError> {
        self.save().await;
        Ok(Next::Interval)
    }
}

fn periods(history: &History, now_s: u64) -> Periods {
    Period::ALL.map(|period| (period, history.steps(period, now_s))).into()
}

async fn within_timeout<T>(operation: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(DISK_TIMEOUT, operation).await?
}

#[cfg(test)]
mod tests {
    use proto::traffic::{OTHER_REGISTRIES, Traffic};

    use super::*;

    const NOW_S: u64 = 1_800_000_000;

    #[tokio::test]
    async fn write_that_hangs_is_not_followed_by_another() {
        let directory = tempfile::tempdir().unwrap();
        let (file, periods) = (SavedHistory::new(directory.path()), Periods::new());
        // A write to a pipe hangs until somebody reads it.
        let pipe = file.path.with_extension("tmp");
        rustix::fs::mkfifoat(rustix::fs::CWD, &pipe, rustix::fs::Mode::RWXU).unwrap();
        for _ in 0..3 {
            assert!(
                timeout(Duration::from_millis(20), file.replace(&periods))
                    .await
                    .is_err()
            );
        }
        assert_eq!(std::fs::read(&pipe).unwrap(), b"{}");
    }

    #[tokio::test]
    async fn history_is_restored_unless_it_is_too_old_or_damaged() {
        let directory = tempfile::tempdir().unwrap();
        let (file, mut history) = (SavedHistory::new(directory.path()), History::new());
        let place = history.add_registry("source.test");
        let traffic = Traffic {
            hits: 1,
            saved_bytes: 100,
            ..Traffic::default()
        };
        history.add(place, NOW_S - 100, traffic);
        history.add(place, NOW_S, traffic);
        let saved = periods(&history, NOW_S);
        file.replace(&saved).await.unwrap();
        assert_eq!(periods(&file.read(NOW_S).await, NOW_S), saved);

        let is_empty = async |now_s| file.read(now_s).await.registries().eq([OTHER_REGISTRIES]);
        assert!(
            is_empty(NOW_S + 8 * 24 * 3600).await,
            "the registry's place is free again"
        );
        assert!(is_empty(0).await, "the clock was set back");
        for damaged in ["", "[]", r#"{"5m":[{"start_s":-1}]}"#] {
            std::fs::write(&file.path, damaged).unwrap();
            assert!(is_empty(NOW_S).await, "{damaged}");
        }
    }
}
