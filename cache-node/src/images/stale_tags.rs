//! Runs on the leader: checks stale tags (tags whose last check at the source registry failed) again, so that they do
//! not stay stale until their next pull.
//!
//! A round ends for a registry at the first check that gets no answer. So a registry that is still down gets one check
//! in each round, however many of its tags are stale. A tag that its registry denies or does not have is checked with
//! exponential backoff.
//!
//! A round reads a limited number of tags, and the next round continues after them. That bounds the CPU time of a round,
//! however large the cache is.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use daemon::backoff::Backoff;
use daemon::policy_timer::scaled;
use futures::future::join_all;
use meta::view::ImageCursor;
use meta::{Read, ReadError, view};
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
/// Maximum number of pages that one round reads.
const PAGES_PER_ROUND: usize = 20;
/// Maximum number of tags that one round checks at a registry.
const PER_REGISTRY_MAX: usize = 1000;
/// Timeout of one check.
const CHECK_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a round waits at a registry's gate. That is longer than a turn behind a full queue of other routine work.
/// A slower registry must not hold up the next round.
const ROUND_MAX: Duration = Duration::from_mins(2);
/// The backoff for a tag that its registry denies or does not have, and how many such tags are remembered at most.
const REFUSED_BACKOFF: Backoff = Backoff::new(Duration::from_mins(5), Duration::from_hours(24));
const REFUSED_MAX: usize = 10_000;

pub(crate) struct StaleTags {
    metadata: MetaHandle,
    sources: Arc<Sources>,
    tags: Arc<Tags>,
    refused: Mutex<Retries<(Repository, Tag)>>,
    /// The next round begins after this tag.
    after: Option<ImageCursor>,
}

impl Worker for StaleTags {
    const NAME: &'static str = "stale tags";
    const INTERVAL: Duration = Duration::from_secs(30);
    const IS_CRITICAL: bool = false;

    async fn step(&mut self) -> Result<Next, WorkerError> {
        if !self.is_leader() {
            return Ok(Next::Standby);
        }
        let by_registry = self.list().await?;
        join_all(by_registry.into_values().map(|tags| self.check(tags))).await;
        Ok(Next::After(scaled(Self::INTERVAL)))
    }
}

impl StaleTags {
    pub(crate) fn new(metadata: MetaHandle, sources: Arc<Sources>, tags: Arc<Tags>) -> Self {
        Self {
            metadata,
            sources,
            tags,
            refused: Mutex::new(Retries::new(REFUSED_BACKOFF, REFUSED_MAX)),
            after: None,
        }
    }

    fn refused(&self) -> MutexGuard<'_, Retries<(Repository, Tag)>> {
        self.refused.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_leader(&self) -> bool {
        self.metadata.status().borrow().is_leader()
    }

    /// Returns the stale tags of this round by registry. Skips tags of registries that are set offline, only copies and
    /// frozen tags, because their check cannot succeed or would change nothing.
    async fn list(&mut self) -> Result<BTreeMap<SourceHost, Vec<(Repository, Tag)>>, ReadError> {
        let mut by_registry = BTreeMap::<_, Vec<_>>::new();
        let state = self.metadata.local();
        for (repository, tag) in read_round(&state, &mut self.after, PAGE).await? {
            let host = &repository.host;
            let image = ImageReference::new(repository.clone(), ManifestReference::Tag(tag.clone()));
            let tags = by_registry.entry(host.clone()).or_default();
            let is_skipped = tags.len() >= PER_REGISTRY_MAX
                || self.sources.client().is_offline(host)
                || view::only_copy(&state, &image)?.is_some()
                || view::is_frozen(&state, &image)?;
            if !is_skipped {
                tags.push((repository, tag));
            }
        }
        Ok(by_registry)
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

/// Reads the tags of one round in pages of `n_per_page`, and returns the stale tags. Moves `after` to where the next
/// round begins, which is `None` after the last tag.
async fn read_round(
    state: &impl Read,
    after: &mut Option<ImageCursor>,
    n_per_page: usize,
) -> Result<Vec<(Repository, Tag)>, ReadError> {
    let mut stale = Vec::new();
    for _ in 0..PAGES_PER_ROUND {
        let page = view::list_images(state, after.as_ref(), n_per_page)?;
        *after = page.get(n_per_page - 1).map(|last| last.cursor.clone());
        let images = page.into_iter().filter(|image| image.record.stale_since_ms.is_some());
        stale.extend(images.map(|image| (image.repository, image.tag)));
        if after.is_none() {
            break;
        }
        tokio::task::yield_now().await;
    }
    Ok(stale)
}

#[cfg(test)]
mod tests {
    use meta::{Command, TagCheck, TagChecked};

    use super::*;
    use crate::images::gc::fixture::{State, manifest, put_image, reference};

    #[tokio::test]
    async fn rounds_take_turns_with_the_tags_of_a_large_cache() {
        // With pages of two tags, the first round reads v100 to v139, and the second round reads the last five tags.
        let mut state = State::new();
        for number in 100..145 {
            state.apply(put_image(number, manifest([b"config", b"layer"])));
        }
        for number in [100, 139, 140, 144] {
            let ImageReference { repository, tag, .. } = reference(number);
            state.apply(Command::TagChecked(TagChecked {
                repository,
                tag: tag.unwrap(),
                at_ms: u64::MAX,
                check: TagCheck::Failed,
            }));
        }

        let mut after = None;
        for expected in [["v100", "v139"], ["v140", "v144"], ["v100", "v139"]] {
            let stale = read_round(&state.records, &mut after, 2).await.unwrap();
            assert_eq!(Vec::from_iter(stale.iter().map(|(_, tag)| tag.to_string())), expected);
        }
    }
}
