//! The leader's chores for the store: saves the state, and then deletes the garbage that the saved state no longer needs.

use std::sync::Arc;
use std::time::Duration;

use meta::{BlobHome, StoreClaim, view};
use raft::ChangeFollower;
use tokio::time::{Instant, sleep};

use super::{ObjectError, Objects, garbage, repair, saved_state};
use crate::bucket::{Activity, ErrorKind};

/// The pause after a round is a second for so many bytes of the state, within these bounds. The longest leaves five minutes for
/// the save, if the saved state is to be at most 15 minutes old.
const STATE_BYTES_PER_SECOND: u64 = 500_000;
const PAUSE_MIN: Duration = Duration::from_secs(10);
const PAUSE_MAX: Duration = Duration::from_secs(600);
/// How often a node looks whether it has become responsible.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// One 256th of the store is searched for orphans and for missing objects per hour of uptime.
const SHARD_EVERY_S: u64 = 3600;
const N_SHARDS: u16 = 256;
/// The part of a round for the search of all shards, which must not delay the next save for long.
const SEARCH_PER_ROUND: Duration = Duration::from_secs(10);

struct Upkeep {
    objects: Arc<Objects>,
    changes: ChangeFollower,
    /// Whether the store may have an older state.
    has_changed: bool,
    saved_home: Option<BlobHome>,
    /// The hour of uptime of the last such search.
    searched_hour: Option<u64>,
    /// The shards that are still to be searched for missing objects since this node became responsible. A restored state may
    /// name deleted objects, the bucket may be another one, and the findings of an earlier leader are lost.
    n_unsearched: u16,
    next_shard: u8,
    pause: Duration,
}

/// Never returns.
pub(super) async fn run(objects: Arc<Objects>) {
    let mut upkeep = Upkeep {
        changes: objects.parts.metadata.follow_changes(|_| true),
        objects,
        has_changed: true,
        saved_home: None,
        searched_hour: None,
        n_unsearched: N_SHARDS,
        next_shard: fastrand::u8(..),
        pause: PAUSE_MIN,
    };
    loop {
        upkeep.has_changed |= !upkeep.changes.take().is_empty();
        if upkeep.is_responsible() {
            let result = upkeep.round().await;
            upkeep.objects.note(Activity::Upkeep, &result);
            sleep(upkeep.pause).await;
        } else {
            upkeep.objects.saved_at.send_if_modified(|at| at.take().is_some());
            upkeep.objects.parts.bucket.health.note(Activity::Upkeep, None);
            (upkeep.has_changed, upkeep.n_unsearched) = (true, N_SHARDS);
            sleep(CHECK_INTERVAL).await;
        }
    }
}

impl Upkeep {
    fn is_responsible(&self) -> bool {
        let parts = &self.objects.parts;
        let store = view::object_store(&parts.metadata.local()).ok().flatten();
        let is_held = store.is_some_and(|store| store.claim == StoreClaim::Held) && parts.bucket.health.is_owned();
        is_held && self.objects.leads() && !parts.metadata.status().borrow().state_differs
    }

    async fn round(&mut self) -> Result<(), ObjectError> {
        let (objects, began_at) = (&*self.objects, Instant::now());
        let garbage = garbage::find(objects).await?;
        // Not all changes can be followed, such as those of the cluster's settings.
        let home = Some(view::blob_home(&objects.parts.metadata.local())?);
        let is_old = objects.saved_at.borrow().is_none_or(|at| at.elapsed() >= PAUSE_MAX);
        let saved = match self.has_changed || is_old || home != self.saved_home || !garbage.is_empty() {
            true => saved_state::save(objects).await,
            false => return self.compare_with_store().await,
        };
        match &saved {
            Ok(size_bytes) => {
                objects.saved_at.send_replace(Some(began_at));
                (self.has_changed, self.saved_home) = (false, home);
                self.pause = Duration::from_secs(size_bytes / STATE_BYTES_PER_SECOND).clamp(PAUSE_MIN, PAUSE_MAX);
            }
            // Only deletions can make room for the state.
            Err(ObjectError::Bucket(problem)) if problem.kind == ErrorKind::Full => {}
            Err(_) => {
                self.pause = (self.pause / 2).max(PAUSE_MIN);
                return saved.map(drop);
            }
        }
        garbage::delete(objects, garbage).await?;
        saved?;
        self.compare_with_store().await
    }

    async fn compare_with_store(&mut self) -> Result<(), ObjectError> {
        let hour = view::collection(&self.objects.parts.metadata.local())?.uptime_s / SHARD_EVERY_S;
        if self.searched_hour != Some(hour) {
            let shard = hour.to_le_bytes()[0];
            let listed = garbage::delete_orphans(&self.objects, shard).await?;
            repair::find_missing(&self.objects, shard, &listed).await?;
            self.searched_hour = Some(hour);
        }
        let began_at = Instant::now();
        while self.n_unsearched > 0
            && began_at.elapsed() < SEARCH_PER_ROUND
            && self.is_responsible()
            && self.objects.parts.bucket.health.has_room_for_bad()
        {
            repair::search_shard(&self.objects, self.next_shard).await?;
            (self.n_unsearched, self.next_shard) = (self.n_unsearched - 1, self.next_shard.wrapping_add(1));
        }
        Ok(())
    }
}
