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
use tokio::time::{MissedTickBehavior, interval};

/// File name in the data directory.
const FILE: &str = "feature-level.json";
/// Length of the rollback window. It is longer than the time after which an upgrade that does not become ready is
/// rolled back: `helm upgrade --atomic` waits 5 minutes.
const TRIAL: Duration = Duration::from_secs(15 * 60);
/// How often the levels of the nodes are checked. An upgraded node is detected when it starts.
const CHECK_EVERY: Duration = Duration::from_secs(2);
/// How often the progress is saved. A killed process may lose this much progress.
const SAVE_EVERY: Duration = Duration::from_secs(30);

/// The rollback window before one level.
#[derive(Debug)]
pub(super) struct Trial {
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

impl Trial {
    /// Resumes the rollback window that the previous boot saved, if any.
    pub(super) async fn resume(data_dir: &Path, boot_count: u64) -> Self {
        let file = data_dir.join(FILE);
        let saved = tokio::fs::read(&file).await.ok();
        let saved = saved.and_then(|bytes| serde_json::from_slice::<Saved>(&bytes).ok());
        let saved = saved.filter(|saved| saved.boot_count + 1 == boot_count);
        let mut trial = Self {
            file,
            boot_count,
            level: saved.as_ref().map(|saved| FeatureLevel::new(saved.level)),
            elapsed: Duration::from_secs(saved.map_or(0, |saved| saved.seconds)),
        };
        trial.save().await;
        trial
    }

    /// Waits until `supported` has returned the same level for the whole rollback window, and returns that level.
    pub(super) async fn end(&mut self, supported: impl Fn() -> Option<FeatureLevel>) -> FeatureLevel {
        let mut checks = interval(CHECK_EVERY);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        checks.tick().await;
        loop {
            checks.tick().await;
            let level = supported();
            if level != self.level {
                self.begin(level).await;
            } else if let Some(level) = level {
                self.add_interval().await;
                if self.elapsed >= TRIAL {
                    return level;
                }
            }
        }
    }

    async fn begin(&mut self, level: Option<FeatureLevel>) {
        if let Some(level) = level {
            let minutes = TRIAL.as_secs() / 60;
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
        self.elapsed += CHECK_EVERY;
        if self.elapsed.as_secs() / SAVE_EVERY.as_secs() > saved && self.elapsed <= TRIAL {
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
            tracing::debug!(%error, "trial of the feature level not saved");
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, timeout};

    use super::*;

    const NEW: FeatureLevel = FeatureLevel::SUPPORTED;

    /// Returns how much longer the rollback window takes.
    async fn remaining(trial: &mut Trial, supported: impl Fn() -> Option<FeatureLevel>) -> Duration {
        let started = Instant::now();
        assert_eq!(trial.end(supported).await, NEW);
        started.elapsed()
    }

    fn is_about(duration: Duration, expected: Duration) -> bool {
        duration.abs_diff(expected) <= SAVE_EVERY + 2 * CHECK_EVERY
    }

    #[tokio::test(start_paused = true)]
    async fn trial_starts_with_the_last_upgrade_and_restarts_after_a_downgrade() {
        let dir = tempfile::tempdir().unwrap();
        let mut trial = Trial::resume(dir.path(), 1).await;
        let (started, minutes) = (Instant::now(), |n: u64| Duration::from_secs(n * 60));
        let last_is_new = || match started.elapsed() {
            passed if passed < minutes(10) => None,
            passed if passed > minutes(20) && passed < minutes(22) => None,
            _ => Some(NEW),
        };
        let elapsed = remaining(&mut trial, last_is_new).await;
        assert!(is_about(elapsed, minutes(22) + TRIAL), "{elapsed:?}");
        // A node that is not the leader calls it repeatedly.
        assert!(remaining(&mut trial, || Some(NEW)).await <= 2 * CHECK_EVERY);
    }

    #[tokio::test(start_paused = true)]
    async fn restarts_continue_a_trial_and_an_older_program_resets_it() {
        let dir = tempfile::tempdir().unwrap();
        let life = TRIAL / 3;
        for boot in 1..=2 {
            let mut trial = Trial::resume(dir.path(), boot).await;
            timeout(life, trial.end(|| Some(NEW))).await.unwrap_err();
        }
        let mut third = Trial::resume(dir.path(), 3).await;
        let elapsed = remaining(&mut third, || Some(NEW)).await;
        assert!(elapsed < TRIAL / 2, "{elapsed:?}");

        let mut after_another_program = Trial::resume(dir.path(), 5).await;
        let elapsed = remaining(&mut after_another_program, || Some(NEW)).await;
        assert!(is_about(elapsed, TRIAL), "{elapsed:?}");
    }
}
