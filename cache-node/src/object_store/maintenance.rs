//! The leader's maintenance of the object store: merges a saved state that the cluster lacks, saves the cluster's own
//! state, and then deletes the garbage that the saved state no longer needs.
//!
//! A full object store rejects the save, so garbage is then deleted without a save. The current state needs none of it.

use std::sync::Arc;
use std::time::Duration;

use daemon::policy_timer::scaled;
use meta::{BlobHome, view};
use raft::ChangeFollower;
use tokio::time::{Instant, timeout};

use super::{ObjectError, Objects, delete, saved_state};
use crate::object_store_client::{Activity, ErrorKind};
use crate::worker::{Next, Worker, WorkerError};

/// After a save, wait one second per this many bytes of state, clamped to the bounds below. The maximum leaves five
/// minutes for the save itself, so that the saved state is at most 15 minutes old.
const STATE_BYTES_PER_SECOND: u64 = 500_000;
const PAUSE_MIN: Duration = Duration::from_secs(10);
const PAUSE_MAX: Duration = Duration::from_secs(600);
/// An object store that serves the lease but has refused every save for this long may be full. SeaweedFS reports being
/// full as a server error.
const FULL_AFTER: Duration = Duration::from_secs(60);

/// The worker that maintains the object store.
pub(super) struct Maintenance {
    objects: Arc<Objects>,
    changes: ChangeFollower,
    /// Whether the state may have changed since it was last saved.
    has_changed: bool,
    saved_home: Option<BlobHome>,
    /// The hour of uptime in which orphans were last deleted.
    cleaned_hour: Option<u64>,
    pause: Duration,
    /// When the last save ended or was skipped. Deletions run during the pause that follows.
    paused_at: Instant,
    /// Since when the object store has refused each save.
    refused_since: Option<Instant>,
}

impl Worker for Maintenance {
    const NAME: &'static str = "object store maintenance";
    /// How often a node checks whether it has become responsible for maintenance.
    const INTERVAL: Duration = Duration::from_secs(1);

    async fn step(&mut self) -> Result<Next, WorkerError> {
        self.has_changed |= !self.changes.take().is_empty();
        if !self.objects.holds_store() || !self.objects.leads() {
            self.objects.saved_at.send_if_modified(|at| at.take().is_some());
            self.objects.parts.bucket.health.note(Activity::Maintenance, None);
            (self.has_changed, self.refused_since) = (true, None);
            return Ok(Next::Standby);
        }
        let result = self.round().await;
        self.objects.note(Activity::Maintenance, &result);
        result?;
        Ok(Next::After(self.pause_left()))
    }

    fn after_failure(&mut self) -> Duration {
        self.pause_left()
    }
}

impl Maintenance {
    pub(super) fn new(objects: Arc<Objects>) -> Self {
        Self {
            changes: objects.parts.metadata.follow_changes(|_| true),
            objects,
            has_changed: true,
            saved_home: None,
            cleaned_hour: None,
            pause: PAUSE_MIN,
            paused_at: Instant::now(),
            refused_since: None,
        }
    }

    fn pause_left(&self) -> Duration {
        (self.paused_at + self.pause).saturating_duration_since(Instant::now())
    }

    async fn round(&mut self) -> Result<(), ObjectError> {
        let (objects, began_at) = (&*self.objects, Instant::now());
        self.paused_at = began_at;
        let garbage = delete::find(objects).await?;
        // Not all changes can be followed, such as those of the cluster's settings.
        let home = Some(view::blob_home(&objects.parts.metadata.local())?);
        let is_old = objects.saved_at.borrow().is_none_or(|at| at.elapsed() >= PAUSE_MAX);
        // Read before the merge: a clone that has stopped by now has made its last save, so this round merges that
        // save.
        let (may_delete, hour) = (objects.may_delete(), objects.hour_of_uptime()?);
        let has_orphans_due = may_delete && self.cleaned_hour != Some(hour);
        if !(self.has_changed || is_old || home != self.saved_home || !garbage.is_empty() || has_orphans_due) {
            return Ok(());
        }
        let caught_up = saved_state::catch_up(objects).await;
        // Each attempt may download a whole state.
        self.paused_at = Instant::now() + began_at.elapsed();
        caught_up?;
        let saved = saved_state::save(objects).await;
        self.paused_at = Instant::now();
        let is_refused = matches!(saved, Err(ObjectError::Bucket(_)));
        self.refused_since = is_refused.then(|| self.refused_since.unwrap_or(began_at));
        let may_be_full = self
            .refused_since
            .is_some_and(|since| since.elapsed() >= scaled(FULL_AFTER));
        match &saved {
            Ok(size_bytes) => {
                objects.saved_at.send_replace(Some(began_at));
                (self.has_changed, self.saved_home) = (false, home);
                self.pause = Duration::from_secs(size_bytes / STATE_BYTES_PER_SECOND).clamp(PAUSE_MIN, PAUSE_MAX);
            }
            // Only deletions can free space for the state.
            Err(ObjectError::Bucket(problem)) if problem.kind == ErrorKind::Full || may_be_full => {
                self.pause = (self.pause / 2).max(PAUSE_MIN);
            }
            Err(_) => {
                self.pause = (self.pause / 2).max(PAUSE_MIN);
                return saved.map(drop);
            }
        }
        if !may_delete {
            return saved.map(drop);
        }
        let deletions = async {
            let deleted = delete::delete(&self.objects, garbage).await;
            match saved {
                Ok(_) => deleted.and(self.delete_orphans(hour).await),
                Err(full) => deleted.and(Err(full)),
            }
        };
        until_next_save(deletions).await
    }

    /// Cleans one of the object store's 256 shards per hour.
    async fn delete_orphans(&mut self, hour: u64) -> Result<(), ObjectError> {
        // A failed listing is not repeated within its hour, since each attempt needs a save.
        if self.cleaned_hour.replace(hour) != Some(hour) {
            delete::delete_orphans(&self.objects, hour.to_le_bytes()[0]).await?;
        }
        Ok(())
    }
}

/// Stops deletions after the maximum pause, so that a slow object store does not delay the next save. The next round
/// continues them.
async fn until_next_save(deletions: impl Future<Output = Result<(), ObjectError>>) -> Result<(), ObjectError> {
    timeout(PAUSE_MAX, deletions).await.unwrap_or(Ok(()))
}
