//! The loop that completes images and promotes their tags.
//!
//! It follows the changes of the state: each image waits for changes of its own records.

pub(super) mod promotion;
mod search;

use std::collections::{BTreeSet, HashMap, HashSet};
use std::slice;
use std::time::Duration;

use daemon::backoff::Backoff;
use daemon::runtime::one_line;
use futures::future::join_all;
use meta::{Change, Command, CompleteManifest, Link, Outcome, ReadError, view};
use oci::{Digest, Repository};
use raft::{ChangeFollower, Changes};
use tokio::time::{Instant, sleep, sleep_until};

use self::promotion::PendingTag;
use super::CompletionParts;
use super::plan::{MissingBlob, NextStep, awaited, next_step};
use super::scan::Scan;
use super::waitlist::Waitlist;
use crate::peers::{Ordinal, Owner};
use crate::pull::blobs::FetchOutcome;
use crate::pull::completion_queue::{CompletionItems, ToComplete};
use crate::retries::Retries;
use crate::worker::{Next, Worker, WorkerError};

/// Pause before a missing blob is requested again. It doubles up to the maximum, as the source may not have the blob.
const RETRY_AFTER: Duration = Duration::from_secs(10);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(120);
/// Number of images, newest first, that are retried on every tick while they wait for free space. Older images are
/// retried after `RETRY_AFTER_MAX`.
const FIRST_IN_LINE: usize = 16;
/// Maximum number of blobs per image with a remembered backoff. No stored manifest names this many.
const RETRIES_MAX: usize = 16_384;
/// Maximum number of blobs or manifests of one image that are requested at once. Whenever one arrives, the worker
/// requests more. With a higher limit, the blobs would exceed their owner's limit of background downloads, and would
/// have to wait for a retry.
const REQUESTS_AT_ONCE_MAX: usize = 64;
/// Pause before a proposal is repeated.
const PROPOSE_AGAIN_AFTER: Duration = Duration::from_secs(1);
/// An item is rechecked after this time even if none of its records has changed, in case a change was missed.
const LOOK_AGAIN_AFTER: Duration = Duration::from_secs(15 * 60);
/// Changes of the state within this time are processed together.
const DEBOUNCE: Duration = Duration::from_millis(50);
/// Pause between the pages of a scan of all tags, which limits the scan to about a tenth of a core.
const PAGE_PAUSE: Duration = Duration::from_millis(200);
/// Maximum number of indexes that are updated when a child becomes complete. A scan finds the remaining indexes.
const PARENTS_MAX: usize = 64;

pub(super) struct Completion {
    parts: CompletionParts,
    queue: CompletionItems,
    changes: ChangeFollower,
    /// The changes for the next step.
    arrived: Changes,
    /// When the images that wait for free space are retried next, and the scan continues.
    next_tick_at: Instant,
    images: Waitlist<PendingImage, Retries<Digest>>,
    tags: Waitlist<PendingTag, Retries<Digest>>,
    /// The images that wait for free space: none of their missing blobs fits on its owner's disk.
    without_space: HashSet<PendingImage>,
    scan: Scan,
    /// The peers that can currently own images.
    owners: BTreeSet<Ordinal>,
}

/// A manifest that is to be complete in a repository.
#[derive(Clone, PartialEq, Eq, Hash)]
struct PendingImage {
    repository: Repository,
    digest: Digest,
}

/// The progress of fetching an image's blobs.
enum Fetching {
    /// Some blobs are being fetched, or wait for a retry.
    UnderWay,
    NoRoom,
}

impl Worker for Completion {
    const NAME: &'static str = "image completion";
    /// How often the worker checks for items that are due.
    const INTERVAL: Duration = Duration::from_secs(1);

    /// Processes all items that are due. If a record is unreadable, the error is returned only after the remaining
    /// items have been processed.
    async fn step(&mut self) -> Result<Next, WorkerError> {
        let mut result = Ok(());
        if Instant::now() >= self.next_tick_at {
            result = self.tick().await;
        }
        while let Ok(item) = self.queue.receiver.try_recv() {
            self.add(item);
        }
        let mut changed = Vec::new();
        for changes in [std::mem::take(&mut self.arrived), self.changes.take()] {
            result = result.and(self.note(changes, &mut changed));
        }
        result.and(self.process(&changed).await)?;
        Ok(Next::Interval)
    }

    async fn wait(&mut self, _pause: Duration) {
        tokio::select! {
            Some(item) = self.queue.receiver.recv() => self.add(item),
            changes = self.changes.next() => self.arrived = changes,
            () = sleep_until(self.next_tick_at) => return,
        }
        sleep(DEBOUNCE).await;
    }
}

impl Completion {
    pub(super) fn new(parts: CompletionParts, queue: CompletionItems) -> Self {
        let is_followed = |change: &Change| {
            matches!(
                change,
                Change::Tag(..) | Change::Manifest(_) | Change::Blob(_) | Change::Link(..) | Change::TagRules(_)
            )
        };
        Self {
            changes: parts.metadata.follow_changes(is_followed),
            arrived: Changes::default(),
            next_tick_at: Instant::now(),
            queue,
            parts,
            images: Waitlist::default(),
            tags: Waitlist::default(),
            without_space: HashSet::new(),
            scan: Scan::new(),
            owners: BTreeSet::new(),
        }
    }

    async fn tick(&mut self) -> Result<(), ReadError> {
        self.next_tick_at = Instant::now() + Self::INTERVAL;
        if self.queue.has_overflowed() {
            self.scan.request_later(Instant::now());
        }
        let result = self.use_space().await.and(self.continue_scan());
        if self.scan.is_under_way() {
            self.next_tick_at = Instant::now() + PAGE_PAUSE;
        }
        result
    }

    fn add(&mut self, item: ToComplete) {
        let now = Instant::now();
        let retries = Retries::new(Backoff::new(RETRY_AFTER, RETRY_AFTER_MAX), RETRIES_MAX);
        let has_space = match item {
            ToComplete::Manifest { repository, digest } => {
                self.images.add(PendingImage { repository, digest }, retries, now)
            }
            ToComplete::Tag {
                repository,
                tag,
                candidate,
            } => {
                let pending = PendingTag {
                    repository,
                    tag,
                    candidate,
                };
                self.tags.add(pending, retries, now)
            }
        };
        if !has_space {
            self.scan.request_later(now);
        }
    }

    /// Processes the items that are due, or that wait for a `changed` manifest or blob.
    async fn process(&mut self, changed: &[Digest]) -> Result<(), ReadError> {
        let mut result = Ok(());
        let mut due: Vec<PendingImage> = self.images.due(changed, Instant::now()).into_iter().collect();
        while let Some(image) = due.pop() {
            match self.advance(&image).await {
                Ok(parents) => due.extend(parents),
                Err(error) => {
                    tracing::warn!(digest = %image.digest, "image not completed, a record is unreadable");
                    result = Err(error);
                    self.images.wait(&image, Vec::new(), Instant::now() + RETRY_AFTER);
                }
            }
        }
        for key in self.tags.due(changed, Instant::now()) {
            if let Err(error) = self.promote(&key).await {
                tracing::warn!(repository = %key.repository, tag = %key.tag, "tag not updated, a record is unreadable");
                result = Err(error);
                self.tags.wait(&key, Vec::new(), Instant::now() + RETRY_AFTER);
            }
        }
        result
    }

    /// Retries the images that wait for free space, newest first, and stops at the first one that fits. Older images
    /// wait for the next tick, so that they do not compete with that image for the reclaimed space.
    async fn use_space(&mut self) -> Result<(), ReadError> {
        let (images, now) = (&self.images, Instant::now());
        self.without_space.retain(|image| images.age(image, now).is_some());
        let mut line: Vec<PendingImage> = self.without_space.iter().cloned().collect();
        line.sort_by_key(|image| images.age(image, now));
        for image in line.iter().take(FIRST_IN_LINE) {
            self.advance(image).await?;
            if !self.without_space.contains(image) {
                break;
            }
        }
        Ok(())
    }

    /// Takes the next step of an image. Once it is complete, returns the indexes that have to be updated for it.
    async fn advance(&mut self, image: &PendingImage) -> Result<Vec<PendingImage>, ReadError> {
        let PendingImage { repository, digest } = image.clone();
        self.without_space.remove(image);
        let state = self.parts.metadata.local();
        let step = next_step(&state, &repository, &digest)?;
        let awaited = awaited(&state, &digest, &step)?;
        drop(state);
        let look_again_after = match step {
            NextStep::AwaitManifest | NextStep::AwaitChildren(_) => LOOK_AGAIN_AFTER,
            NextStep::Fetch(blobs) => match self.fetch(image, blobs).await {
                Fetching::NoRoom => {
                    self.without_space.insert(image.clone());
                    RETRY_AFTER_MAX
                }
                Fetching::UnderWay => RETRY_AFTER,
            },
            NextStep::Link => {
                self.propose(Command::Link(Link { repository, digest })).await;
                PROPOSE_AGAIN_AFTER
            }
            NextStep::Complete(children) => {
                if children.is_empty()
                    || !self
                        .parts
                        .attestations
                        .are_awaited(&repository, &digest, &children)
                        .await
                {
                    self.propose(Command::CompleteManifest(CompleteManifest { digest, children }))
                        .await;
                }
                PROPOSE_AGAIN_AFTER
            }
            NextStep::Done => {
                let parents = self.add_parents(image)?;
                self.images.remove(image);
                return Ok(parents);
            }
        };
        self.images.wait(image, awaited, Instant::now() + look_again_after);
        Ok(Vec::new())
    }

    /// Adds the indexes that are not complete for this child yet, and returns them.
    fn add_parents(&mut self, child: &PendingImage) -> Result<Vec<PendingImage>, ReadError> {
        let state = self.parts.metadata.local();
        let parents = view::list_parents(&state, &child.digest, PARENTS_MAX)?;
        if parents.len() == PARENTS_MAX {
            self.scan.request_later(Instant::now());
        }
        let mut outdated = Vec::new();
        for parent in &parents {
            let record = view::manifest(&state, parent)?;
            if record.is_some_and(|record| !record.is_complete_for(slice::from_ref(&child.digest))) {
                let (repository, digest) = (child.repository.clone(), parent.clone());
                outdated.push(PendingImage { repository, digest });
            }
        }
        for PendingImage { repository, digest } in outdated.clone() {
            self.add(ToComplete::Manifest { repository, digest });
        }
        Ok(outdated)
    }

    async fn fetch(&mut self, image: &PendingImage, blobs: Vec<MissingBlob>) -> Fetching {
        let Some(retries) = self.images.get_mut(image) else {
            return Fetching::UnderWay;
        };
        let now = Instant::now();
        let requested = blobs.iter().filter(|blob| retries.was_just_tried(&blob.digest, now));
        let n_further = REQUESTS_AT_ONCE_MAX.saturating_sub(requested.count());
        let due = blobs.into_iter().filter(|blob| retries.try_now(&blob.digest, now));
        let due: Vec<MissingBlob> = due.take(n_further).collect();
        let mut by_owner: HashMap<Owner, Vec<(Digest, Option<u64>)>> = HashMap::new();
        for blob in &due {
            let owner = self.parts.peers.view().owner(blob.digest.as_str());
            let wanted = (blob.digest.clone(), Some(blob.size_bytes));
            by_owner.entry(owner).or_default().push(wanted);
        }
        let mut n_without_space = 0;
        for (owner, blobs) in by_owner {
            n_without_space += self.request(owner, &image.repository, blobs).await;
        }
        match self.images.get_mut(image) {
            // Every blob was refused for lack of space before the source registry was asked, so no backoff is needed.
            Some(retries) if n_without_space > 0 && n_without_space == due.len() => {
                due.iter().for_each(|blob| retries.forget(&blob.digest));
                Fetching::NoRoom
            }
            _ => Fetching::UnderWay,
        }
    }

    /// Asks `owner` to fetch blobs. Returns the number of blobs for which there is not enough free space.
    async fn request(&self, owner: Owner, repository: &Repository, blobs: Vec<(Digest, Option<u64>)>) -> usize {
        if let Owner::Peer(peer) = owner {
            match self.parts.peers.keep(peer, repository, &blobs).await {
                Ok(reply) => return reply.no_room as usize,
                Err(error) => {
                    let error = one_line(&error);
                    tracing::debug!(peer, error, "peer request failed, fetching its blobs here");
                }
            }
        }
        let own = &self.parts.blobs;
        let fetches = blobs
            .iter()
            .map(|(digest, size_bytes)| own.fetch_if_missing(repository, digest, *size_bytes));
        let outcomes = join_all(fetches).await;
        outcomes
            .iter()
            .filter(|outcome| **outcome == FetchOutcome::NoRoom)
            .count()
    }

    async fn propose(&self, command: Command) -> bool {
        let name = command.name();
        match self.parts.metadata.write(command).await {
            Ok(Outcome::Rejected(reason)) => {
                tracing::debug!(command = name, reason = %reason, "proposal rejected");
                false
            }
            Ok(_) => true,
            Err(error) => {
                tracing::debug!(command = name, error = one_line(&error), "proposal failed");
                false
            }
        }
    }
}
