//! Runs on the leader: checks stale tags (tags whose last check at the source registry failed) again, so that they do
//! not stay stale until their next pull.
//!
//! A round ends for a registry at the first check that gets no answer. So a registry that is still down gets one check
//! in each round, however many of its tags are stale. A tag that its registry denies or does not have is checked with
//! exponential backoff.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use daemon::backoff::Backoff;
use daemon::policy_timer::scaled;
use futures::future::join_all;
use meta::{ReadError, view};
use oci::{ImageReference, ManifestReference, Repository, SourceHost, Tag};
use raft::MetaHandle;
use tokio::time::{Instant, timeout, timeout_at};
use upstream::Work;

use crate::error::PullError;
use crate::pull::tags::Tags;
use crate::retries::Retries;
use crate::sources::Sources;
use crate::worker::{Next, Worker, WorkerError};

/// Tags per read of the state.
const PAGE: usize = 500;
/// Maximum number of tags that one round checks at a registry.
const PER_REGISTRY_MAX: usize = 1000;
/// Timeout of one check.
const CHECK_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a round waits at a registry's gate. That is longer than a turn behind a full queue of other routine work.
/// A slower registry must not hold up the next round.
const ROUND_MAX: Duration = Duration::from_mins(2);
/// The pause after a round, as a multiple of the time that reading all tags took.
const PAUSE_FACTOR: u32 = 200;
/// The backoff for a tag that its registry denies or does not have, and how many such tags are remembered at most.
const REFUSED_BACKOFF: Backoff = Backoff::new(Duration::from_mins(5), Duration::from_hours(24));
const REFUSED_MAX: usize = 10_000;

pub(crate) struct StaleTags {
    metadata: MetaHandle,
    sources: Arc<Sources>,
    tags: Arc<Tags>,
    refused: Mutex<Retries<(Repository, Tag)>>,
}

impl Worker for StaleTags {
    const NAME: &'static str = "stale tags";
    const INTERVAL: Duration = Duration::from_secs(30);
    const IS_CRITICAL: bool = false;

    async fn step(&mut self) -> Result<Next, WorkerError> {
        if !self.is_leader() {
            return Ok(Next::Standby);
        }
        let began = Instant::now();
        let by_registry = self.list().await?;
        let pause = scaled(Self::INTERVAL).max(began.elapsed() * PAUSE_FACTOR);
        join_all(by_registry.into_values().map(|tags| self.check(tags))).await;
        Ok(Next::After(pause.min(10 * Self::INTERVAL)))
    }
}

impl StaleTags {
    pub(crate) fn new(metadata: MetaHandle, sources: Arc<Sources>, tags: Arc<Tags>) -> Self {
        Self {
            metadata,
            sources,
            tags,
            refused: Mutex::new(Retries::new(REFUSED_BACKOFF, REFUSED_MAX)),
        }
    }

    fn refused(&self) -> MutexGuard<'_, Retries<(Repository, Tag)>> {
        self.refused.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_leader(&self) -> bool {
        self.metadata.status().borrow().is_leader()
    }

    /// Returns the stale tags by registry. Skips tags of registries that are set offline, only copies and frozen tags,
    /// because their check cannot succeed or would change nothing.
    async fn list(&self) -> Result<BTreeMap<SourceHost, Vec<(Repository, Tag)>>, ReadError> {
        let (mut by_registry, mut after) = (BTreeMap::<_, Vec<_>>::new(), None);
        loop {
            let state = self.metadata.local();
            let page = view::list_images(&state, after.as_ref(), PAGE)?;
            let Some(last) = page.last() else {
                return Ok(by_registry);
            };
            after = Some(last.cursor.clone());
            for stale in page.into_iter().filter(|image| image.record.stale_since_ms.is_some()) {
                let host = &stale.repository.host;
                let image = ImageReference::new(stale.repository.clone(), ManifestReference::Tag(stale.tag.clone()));
                let is_skipped = self.sources.client().is_offline(host)
                    || view::only_copy(&state, &image)?.is_some()
                    || view::is_frozen(&state, &image)?;
                let tags = by_registry.entry(host.clone()).or_default();
                if !is_skipped && tags.len() < PER_REGISTRY_MAX {
                    tags.push((stale.repository, stale.tag));
                }
            }
            tokio::task::yield_now().await;
        }
    }

    /// Checks the tags of one registry in a random order, so that a tag that always fails does not block the others.
    async fn check(&self, mut tags: Vec<(Repository, Tag)>) {
        fastrand::shuffle(&mut tags);
        let deadline = Instant::now() + ROUND_MAX;
        for stale in tags {
            if !self.is_leader() || !self.refused().try_now(&stale, Instant::now()) {
                continue;
            }
            let (repository, tag) = &stale;
            let gate = self.sources.gate_for(repository, None);
            let Ok(_pass) = timeout_at(deadline, gate.enter(Work::Routine, None)).await else {
                return self.refused().forget(&stale);
            };
            match timeout(CHECK_TIMEOUT, self.tags.refresh(repository, tag, true)).await {
                Ok(Ok(())) => self.refused().forget(&stale),
                Ok(Err(PullError::NotFound | PullError::Denied(_))) => {}
                Ok(Err(_)) | Err(_) => return self.refused().forget(&stale),
            }
        }
    }
}
