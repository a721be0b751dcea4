//! The rollback window of a new version. It counts the time during which this binary ran and every node supported a
//! feature level that the cluster does not have yet.
//!
//! Each node saves its own count on disk, so neither a new leader nor a restart resets the window. Running an older
//! binary in between does reset it, as that boot is missing from the file.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use meta::FeatureLevel;
use serde::{Deserialize, Serialize};

/// File name in the data directory.
const FILE: &str = "feature-level.json";
/// Length of the rollback window. It is longer than the time after which an upgrade that does not become ready is
/// rolled back: `helm upgrade --atomic` waits 5 minutes.
const LENGTH: Duration = Duration::from_secs(15 * 60);
/// How often the levels of the nodes are checked. An upgraded node is detected when it starts.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How often the progress is saved. A killed process may lose this much progress.
const SAVE_EVERY: Duration = Duration::from_secs(30);

/// The rollback window before one level.
#[derive(Debug)]
pub(super) struct RollbackWindow {
    file: PathBuf,
    boot_count: u64,
    level: Option<FeatureLevel>,
    elapsed: Duration,
}

#[derive(Debug, Serialize, Deserialize)]
struct Saved {
    level: u32,
    boot_count: u64,
    seconds: u64,
}

impl RollbackWindow {
    /// Resumes the rollback window that the previous boot saved, if any.
    pub(super) async fn resume(data_dir: &Path, boot_count: u64) -> Self {
        let file = data_dir.join(FILE);
        let saved = tokio::fs::read(&file).await.ok();
        let saved = saved.and_then(|bytes| serde_json::from_slice::<Saved>(&bytes).ok());
        let saved = saved.filter(|saved| saved.boot_count + 1 == boot_count);
        let mut window = Self {
            file,
            boot_count,
            level: saved.as_ref().map(|saved| FeatureLevel::new(saved.level)),
            elapsed: Duration::from_secs(saved.map_or(0, |saved| saved.seconds)),
        };
        window.save().await;
        window
    }

    /// Counts one [`CHECK_INTERVAL`], after which every node supports the new level `supported`. Returns that level
    /// once it has been the same for the whole rollback window.
    pub(super) async fn advance(&mut self, supported: Option<FeatureLevel>) -> Option<FeatureLevel> {
        if supported != self.level {
            self.begin(supported).await;
        } else if supported.is_some() {
            self.add_interval().await;
        }
        supported.filter(|_| self.elapsed >= LENGTH)
    }

    /// Returns the time until the window ends; `None` if it is not open.
    pub(super) fn time_left(&self) -> Option<Duration> {
        self.level.map(|_| LENGTH.saturating_sub(self.elapsed))
    }

    async fn begin(&mut self, level: Option<FeatureLevel>) {
        if let Some(level) = level {
            let minutes = LENGTH.as_secs() / 60;
            let next = format!(
                "it is raised in {minutes} minutes or by kuik finalize-upgrade; until then a rollback is possible"
            );
            tracing::info!(%level, next, "every node supports a new feature level");
        }
        (self.level, self.elapsed) = (level, Duration::ZERO);
        self.save().await;
    }

    async fn add_interval(&mut self) {
        let saved = self.elapsed.as_secs() / SAVE_EVERY.as_secs();
        self.elapsed += CHECK_INTERVAL;
        if self.elapsed.as_secs() / SAVE_EVERY.as_secs() > saved && self.elapsed <= LENGTH {
            self.save().await;
        }
    }

    /// Replaces the file atomically, in case the process is killed.
    async fn replace(&self, text: Vec<u8>) -> io::Result<()> {
        let unfinished = self.file.with_extension("tmp");
        tokio::fs::write(&unfinished, text).await?;
        tokio::fs::rename(&unfinished, &self.file).await
    }

    /// Errors are only logged: a full or hung disk makes the rollback window longer after the next start.
    async fn save(&mut self) {
        let result = match self.level {
            Some(level) => {
                let saved = Saved {
                    level: level.get(),
                    boot_count: self.boot_count,
                    seconds: self.elapsed.as_secs(),
                };
                self.replace(serde_json::to_vec(&saved).expect("three numbers are JSON"))
                    .await
            }
            None => match tokio::fs::remove_file(&self.file).await {
                Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
                _ => Ok(()),
            },
        };
        if let Err(error) = result {
            tracing::debug!(%error, "rollback window not saved");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEW: Option<FeatureLevel> = Some(FeatureLevel::SUPPORTED);

    /// Lets `time` pass with this level. Returns after how long the rollback window ended, if it did.
    async fn pass(window: &mut RollbackWindow, time: Duration, supported: Option<FeatureLevel>) -> Option<Duration> {
        let mut passed = Duration::ZERO;
        while passed < time {
            if window.advance(supported).await.is_some() {
                return Some(passed);
            }
            passed += CHECK_INTERVAL;
        }
        None
    }

    #[tokio::test]
    async fn window_starts_with_the_last_upgrade_and_restarts_after_a_downgrade() {
        let dir = tempfile::tempdir().unwrap();
        let mut window = RollbackWindow::resume(dir.path(), 1).await;
        assert_eq!(pass(&mut window, 2 * LENGTH, None).await, None);
        assert_eq!(pass(&mut window, LENGTH / 2, NEW).await, None);
        assert_eq!(pass(&mut window, CHECK_INTERVAL, None).await, None);
        assert_eq!(pass(&mut window, 2 * LENGTH, NEW).await, Some(LENGTH));
        // A node that is not the leader keeps asking.
        assert_eq!(window.advance(NEW).await, NEW);
    }

    #[tokio::test]
    async fn restarts_continue_a_window_and_an_older_binary_resets_it() {
        let dir = tempfile::tempdir().unwrap();
        for boot in 1..=2 {
            let mut window = RollbackWindow::resume(dir.path(), boot).await;
            assert_eq!(pass(&mut window, LENGTH / 3, NEW).await, None);
        }
        let mut third = RollbackWindow::resume(dir.path(), 3).await;
        assert!(pass(&mut third, LENGTH / 2, NEW).await.is_some());

        let mut after_an_older_binary = RollbackWindow::resume(dir.path(), 5).await;
        assert_eq!(pass(&mut after_an_older_binary, 2 * LENGTH, NEW).await, Some(LENGTH));
    }
}
