//! The health of the object store, as seen by this node's requests.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, Range};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use meta::ObjectName;
use oci::Digest;
use tokio::time::Instant;

use super::{BucketError, ErrorKind};

/// Maximum number of missing or corrupt objects in memory. Omitted objects are found again later.
const BAD_OBJECTS_MAX: usize = 10_000;
/// Limit of the findings between two calls of [`Health::take_newly_bad`].
const NEWLY_BAD_MAX: usize = 20;
/// An object store that was slow twice within this time is reported as slow, even while pulls try it again.
const SLOW_WITHIN: Duration = Duration::from_secs(180);

/// A kind of request. An object store may serve one kind and refuse another. If several kinds have a problem, the
/// problem of the earliest variant is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Activity {
    /// Reading the lease, which shows whether the object store responds.
    Read,
    /// Reading blobs. A problem may concern only one blob, and lasts until the lease has been read again.
    Download,
    /// Holding the lease.
    Own,
    Upload,
    /// Saving the state, and deleting garbage.
    Maintenance,
    /// Scanning for missing objects.
    Search,
}

/// The health of the object store.
#[derive(Default)]
pub(crate) struct Health(Mutex<Known>);

#[derive(Default)]
struct Known {
    problems: BTreeMap<Activity, BucketError>,
    bad_objects: BTreeSet<ObjectName>,
    newly_bad: Vec<Digest>,
    has_newly_missing: bool,
    /// The period for which this cluster holds the lease without a gap.
    owned: Option<Range<Instant>>,
    /// The last two times at which the object store became slow, oldest first.
    slow: [Option<(Instant, BucketError)>; 2],
}

impl Health {
    fn lock(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes how the last request of a kind ended.
    pub(crate) fn note(&self, activity: Activity, problem: Option<&BucketError>) {
        let mut known = self.lock();
        let Some(problem) = problem else {
            known.problems.remove(&activity);
            if activity == Activity::Read {
                known.problems.remove(&Activity::Download);
            }
            return;
        };
        if known.problems.insert(activity, problem.clone()).is_none() && problem.kind == ErrorKind::Slow {
            known.slow = [known.slow[1].take(), Some((Instant::now(), problem.clone()))];
        }
    }

    /// Returns the most important problem.
    pub(crate) fn problem(&self) -> Option<BucketError> {
        let known = self.lock();
        let slow = known.slow[0].as_ref().filter(|(at, _)| at.elapsed() < SLOW_WITHIN);
        let first = known.problems.values().next().or(slow.map(|(_, slow)| slow)).cloned();
        first.or_else(|| {
            let (digest, n_bad) = (&known.bad_objects.first()?.digest, known.bad_objects.len());
            let detail = format!(
                "missing or corrupt blobs: {n_bad}, such as {digest}; they are uploaded again if a disk or their source \
                 has them. Check that no lifecycle rule expires or archives objects"
            );
            Some(BucketError::new(ErrorKind::Corrupt, detail))
        })
    }

    /// Whether a pull should try to read this object before it asks the source registry.
    pub(crate) fn is_readable(&self, object: &ObjectName) -> bool {
        let known = self.lock();
        let reads = [Activity::Read, Activity::Download];
        !reads.iter().any(|read| known.problems.contains_key(read)) && !known.bad_objects.contains(object)
    }

    /// Whether reads work, however slowly or rarely.
    pub(crate) fn responds(&self) -> bool {
        let known = self.lock();
        known
            .problems
            .get(&Activity::Read)
            .is_none_or(|problem| matches!(problem.kind, ErrorKind::Slow | ErrorKind::Throttling))
    }

    /// Whether reports may count on the objects: no request has lately found the object store unreachable or
    /// unreadable.
    pub(crate) fn can_supply(&self) -> bool {
        let is_unreachable = |problem: &BucketError| problem.kind == ErrorKind::Unreachable;
        self.responds() && !self.is_wrong_prefix() && !self.lock().problems.values().any(is_unreachable)
    }

    /// Whether the configured prefix differs from the prefix that has this cluster's objects.
    pub(crate) fn is_wrong_prefix(&self) -> bool {
        let known = self.lock();
        let problem = known.problems.get(&Activity::Own);
        problem.is_some_and(|problem| problem.kind == ErrorKind::Misconfigured)
    }

    /// Notes until when no other cluster can have taken over the lease. `None` if this cluster does not hold it.
    pub(crate) fn set_owned_until(&self, until: Option<Instant>) {
        let since = self.owned_since().unwrap_or_else(Instant::now);
        self.lock().owned = until.map(|until| since..until);
    }

    /// Returns since when this cluster has held the lease without a gap, if it holds the lease now.
    pub(crate) fn owned_since(&self) -> Option<Instant> {
        let owned = self.lock().owned.clone()?;
        (Instant::now() < owned.end).then_some(owned.start)
    }

    /// Whether this cluster may write and delete objects.
    pub(crate) fn is_owned(&self) -> bool {
        self.owned_since().is_some()
    }

    /// Notes that an object is missing. Ignored unless this cluster holds the lease, as the bucket might be the wrong
    /// one.
    pub(crate) fn note_missing(&self, object: &ObjectName) {
        if self.is_owned() && !self.is_bad(object) {
            self.note_bad(object);
            self.lock().has_newly_missing = true;
        }
    }

    /// Returns whether a new object was noted as missing since the last call. If so, more objects are probably lost.
    pub(crate) fn take_newly_missing(&self) -> bool {
        std::mem::take(&mut self.lock().has_newly_missing)
    }

    /// Notes that an object has to be replaced.
    pub(crate) fn note_bad(&self, object: &ObjectName) {
        let mut known = self.lock();
        if known.bad_objects.len() < BAD_OBJECTS_MAX && known.bad_objects.insert(object.clone()) {
            tracing::warn!(%object, "object missing or corrupt, replacing it");
            known.newly_bad.push(object.digest.clone());
            known.newly_bad.truncate(NEWLY_BAD_MAX);
        }
    }

    /// Returns the first blobs whose objects were found bad since the last call, even if the objects have been
    /// replaced.
    pub(crate) fn take_newly_bad(&self) -> Vec<Digest> {
        std::mem::take(&mut self.lock().newly_bad)
    }

    /// Whether a scan for bad objects can continue. Half of the limit is reserved for its next findings.
    pub(crate) fn can_note_more_bad(&self) -> bool {
        self.lock().bad_objects.len() < BAD_OBJECTS_MAX / 2
    }

    pub(crate) fn is_bad(&self, object: &ObjectName) -> bool {
        self.lock().bad_objects.contains(object)
    }

    pub(crate) fn bad_objects(&self) -> Vec<ObjectName> {
        self.lock().bad_objects.iter().cloned().collect()
    }

    /// Returns at most `limit` bad objects in their order, starting after `after`.
    pub(crate) fn list_bad(&self, after: Option<&ObjectName>, limit: usize) -> Vec<ObjectName> {
        let range = (after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        self.lock().bad_objects.range(range).take(limit).cloned().collect()
    }

    /// Forgets a bad object.
    pub(crate) fn forget_bad(&self, object: &ObjectName) {
        self.lock().bad_objects.remove(object);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn store_that_throttles_is_still_a_last_resort() {
        let responds = [ErrorKind::Throttling, ErrorKind::Unreachable].map(|kind| {
            let health = Health::default();
            health.note(Activity::Read, Some(&BucketError::new(kind, "")));
            health.responds()
        });
        assert_eq!(responds, [true, false]);
    }

    #[test]
    fn failed_download_puts_the_source_first_until_the_store_responds_again() {
        let (health, object) = (
            Health::default(),
            format!("{}/1-1-1-1", Digest::sha256(b"")).parse().unwrap(),
        );
        health.note(Activity::Download, Some(&BucketError::new(ErrorKind::Unreachable, "")));
        assert!(!health.is_readable(&object) && health.responds());
        health.note(Activity::Read, None);
        assert!(health.is_readable(&object) && health.problem().is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn ownership_begins_again_after_a_gap() {
        let (health, began_at, lease) = (Health::default(), Instant::now(), Duration::from_secs(60));
        let mut since = Vec::new();
        for pause in [Duration::ZERO, lease / 2, lease * 2] {
            tokio::time::advance(pause).await;
            health.set_owned_until(Some(Instant::now() + lease));
            since.extend(health.owned_since());
        }
        assert_eq!(since, [began_at, began_at, Instant::now()]);
    }

    #[tokio::test(start_paused = true)]
    async fn store_that_is_slow_again_and_again_stays_reported() {
        let (health, slow) = (Health::default(), BucketError::new(ErrorKind::Slow, "slow"));
        let is_reported_after_slow_reads = || {
            for problem in [Some(&slow), Some(&slow), None] {
                health.note(Activity::Read, problem);
            }
            health.problem().is_some()
        };
        assert_eq!(
            [is_reported_after_slow_reads(), is_reported_after_slow_reads()],
            [false, true]
        );
        tokio::time::advance(SLOW_WITHIN).await;
        assert_eq!(health.problem(), None);
    }
}
