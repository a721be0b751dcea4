//! Records which images are pulled through this node, so that the least recently used images are evicted first.
//!
//! A client that pulls a tag goes on to request manifests by digest. These requests must not count as pulls by digest,
//! or each digest would become an image of its own and outlive its tag. A proxy marks them, and they are not noted here
//! ([`distribution::RequestContext::continues_pull`]). A client without a proxy does not mark them, and its requests
//! may reach different nodes. Such a request counts as part of a tag's pull if the replicated state shows that a tag
//! with this digest was just pulled.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use meta::view::Keeper;
use meta::{
    Candidate, Command, ExtendedCommand, FeatureLevel, NoteUsage, Read, ReadError, USAGE_AT_ONCE_MAX, Usage, view,
};
use oci::{Digest, ImageReference, ManifestReference, Repository};
use raft::MetaHandle;
use retention::Rules;
use tokio::time::Instant;

use super::contents::tag_of;
use crate::clock::now_ms;
use crate::proposals::Proposals;
use crate::pull::manifests::Manifests;
use crate::worker::{Next, Worker, WorkerError};

/// A pull is recorded only if the last recorded pull is older than the time for which an image counts as in use,
/// divided by this number. That limits the writes for an image that is pulled often.
const RECORDS_PER_USE: u64 = 20;
const RECORDED_EVERY_MIN_S: u64 = 3;
/// A pull is also recorded if the last recorded pull is older than the expiry time divided by this number, so that an
/// image that is pulled regularly never expires.
const RECORDS_PER_EXPIRY: u64 = 4;
/// How long a noted pull of a new digest waits for its manifest to be recorded.
const STORED_WITHIN: Duration = Duration::from_secs(10);
/// How long a request by digest waits for another node to record the pull of its tag.
const TAG_RECORDED_WITHIN: Duration = Duration::from_secs(5);
/// A request by digest counts as part of a tag's pull if the tag's last recorded pull is at most this old. Not every
/// pull is recorded, so this must be longer than the pause between two records.
const TAG_PULLED_WITHIN_S: u64 = 60;
/// How long the pull of a blob is remembered while the blob is still being downloaded.
const DOWNLOADED_WITHIN: Duration = Duration::from_mins(15);
/// How much the age of a removal can be overestimated. The uptime is rounded down to seconds twice, jumps at a GC run,
/// and depends on the clocks of two nodes.
const REMOVAL_AGE_ERROR_S: u64 = 5;
/// Maximum number of pulled images in memory between two flushes.
const PULLED_MAX: usize = 5000;

/// The images that were pulled since the last flush. Clones share them.
#[derive(Clone)]
pub(crate) struct UsageLog {
    /// A use is recorded if the last recorded use is older than this.
    recorded_every_s: u64,
    pulled: Arc<Mutex<HashMap<ImageReference, Pulled>>>,
    /// Pulled blobs, with the times of their pulls. A blob that no manifest names counts as an image of its own.
    blobs: Arc<Mutex<HashMap<ImageReference, Instant>>>,
}

/// A manifest that a client got.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Pulled {
    digest: Digest,
    /// Whether the state had the image at the time of the first pull.
    was_stored: bool,
    /// Whether the state had a removal of the image at that time.
    was_removed: bool,
    /// Whether all pulls came from clients without a proxy, so that it is unknown whether they continue a tag's pull.
    is_direct: bool,
    /// Times of the first and the last pull.
    since: Instant,
    at: Instant,
}

impl UsageLog {
    pub(crate) fn new(rules: Rules) -> Self {
        let while_in_use_s = (rules.in_use_s() / RECORDS_PER_USE).max(RECORDED_EVERY_MIN_S);
        let before_expiry_s = rules
            .expiry_s
            .map_or(u64::MAX, |expiry_s| expiry_s / RECORDS_PER_EXPIRY);
        Self {
            recorded_every_s: while_in_use_s.min(before_expiry_s),
            pulled: Arc::default(),
            blobs: Arc::default(),
        }
    }

    /// Returns how much older than the last pull of an image its last recorded pull can be.
    pub(crate) fn recorded_every_s(&self) -> u64 {
        self.recorded_every_s
    }

    /// Notes that a client got a blob.
    pub(crate) fn note_blob(&self, repository: &Repository, digest: &Digest) {
        let blob = image(repository, &ManifestReference::Digest(digest.clone()));
        let mut blobs = self.lock_blobs();
        if blobs.len() < PULLED_MAX {
            blobs.insert(blob, Instant::now());
        }
    }

    /// Notes that a client got the manifest of this `digest`. `is_direct` means that the client does not use a proxy.
    ///
    /// # Errors
    /// [`ReadError`].
    pub(crate) fn note(
        &self,
        state: &impl Read,
        (repository, reference): (&Repository, &ManifestReference),
        digest: &Digest,
        is_direct: bool,
    ) -> Result<(), ReadError> {
        let image = image(repository, reference);
        let mut pulled = self.lock();
        if let Some(known) = pulled.get_mut(&image) {
            known.at = Instant::now();
            known.is_direct &= is_direct;
            return Ok(());
        }
        if pulled.len() >= PULLED_MAX {
            return Ok(());
        }
        drop(pulled);
        let pulled = Pulled {
            digest: digest.clone(),
            was_stored: is_stored(state, &image)?,
            was_removed: is_removed(state, &image)?,
            is_direct,
            since: Instant::now(),
            at: Instant::now(),
        };
        self.lock().insert(image, pulled);
        Ok(())
    }

    /// Drains the pulls that can be evaluated now, and returns the pulls that need a record.
    fn take_news(&self, state: &impl Read, now_ms: u64) -> Result<News, ReadError> {
        let (pulls, mut news) = (std::mem::take(&mut *self.lock()), News::default());
        let blobs = std::mem::take(&mut *self.lock_blobs());
        let level = view::feature_level(state)?;
        if level < FeatureLevel::COLLECTION {
            return Ok(news);
        }
        let collection = view::collection(state)?;
        // The state dates uses at 0 until the first GC run, so the uptime to compare them with must be 0 too.
        let has_begun = collection.at_ms > 0 || level < FeatureLevel::KEEPING;
        let uptime_s = if has_begun { collection.uptime_at(now_ms) } else { 0 };
        let is_recorded = |usage: Usage| uptime_s.saturating_sub(usage.used_at_s) < self.recorded_every_s;
        if level >= FeatureLevel::KEEPING {
            news.used = self.lone_blobs(state, blobs, |usage| usage.by_digest && is_recorded(usage))?;
        }
        for (image, pulled) in pulls {
            if pulled.was_stored && !is_stored(state, &image)? {
                news.removed.push((image, pulled.digest));
                continue;
            }
            let is_own_reason = image.digest.is_some() && level >= FeatureLevel::KEEPING;
            let may_be_for_tag = is_own_reason && pulled.is_direct;
            if may_be_for_tag && has_pulled_tag(state, &image.repository, &pulled.digest, uptime_s)? {
                continue;
            }
            let waited = pulled.since.elapsed();
            if (may_be_for_tag && waited < TAG_RECORDED_WITHIN)
                || (is_own_reason && waited < STORED_WITHIN && !is_stored(state, &image)?)
            {
                self.lock().entry(image).or_insert(pulled);
                continue;
            }
            let is_news = match view::usage(state, &image)? {
                // A pull before the removal does not bring the image back.
                Some(usage) if usage.released_at_s.is_some() => pulled.is_after_removal(usage, uptime_s),
                Some(usage) => !is_recorded(usage) || (is_own_reason && !usage.by_digest),
                // The image has no usage record: only another repository keeps the manifest, or it is still being
                // stored.
                None => is_own_reason && is_stored(state, &image)?,
            };
            if is_news {
                news.used.push(image);
            }
        }
        Ok(news)
    }

    /// Returns the blobs that no manifest names, and whose use needs a record.
    fn lone_blobs(
        &self,
        state: &impl Read,
        pulled: HashMap<ImageReference, Instant>,
        is_recorded: impl Fn(Usage) -> bool,
    ) -> Result<Vec<ImageReference>, ReadError> {
        let mut lone = Vec::new();
        for (blob, at) in pulled {
            let Some(digest) = &blob.digest else { continue };
            if view::is_blob_named(state, digest)? {
                continue;
            }
            if view::blob(state, digest)?.is_none() {
                // The blob is still being downloaded. Remember the pull, because a blob without a manifest and without
                // a recorded pull counts as the leftover of a failed load.
                if at.elapsed() < DOWNLOADED_WITHIN {
                    self.lock_blobs().entry(blob).or_insert(at);
                }
            } else if !view::usage(state, &blob)?.is_some_and(&is_recorded) {
                lone.push(blob);
            }
        }
        Ok(lone)
    }

    fn lock_blobs(&self) -> MutexGuard<'_, HashMap<ImageReference, Instant>> {
        self.blobs.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<ImageReference, Pulled>> {
        self.pulled.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Pulled {
    /// Whether an image of this `usage` had been removed before the last pull. The times decide only if the state did
    /// not have the removal at the first pull, for example because this node was behind.
    fn is_after_removal(&self, usage: Usage, uptime_s: u64) -> bool {
        let removed_ago_s = usage.released_at_s.map(|at_s| uptime_s.saturating_sub(at_s));
        self.was_removed || removed_ago_s.is_some_and(|ago_s| self.at.elapsed().as_secs() + REMOVAL_AGE_ERROR_S < ago_s)
    }
}

/// Whether a recently pulled tag currently points to this manifest, directly or through an index.
fn has_pulled_tag(
    state: &impl Read,
    repository: &Repository,
    digest: &Digest,
    uptime_s: u64,
) -> Result<bool, ReadError> {
    for Keeper { image, root } in view::keepers(state, digest, Some(repository))? {
        if let Some(tag) = tag_of(state, &image)?
            && (tag.candidate.as_ref() == Some(&root) || view::served_digest(state, &image)? == Some(root))
            && uptime_s <= tag.usage.unwrap_or_default().used_at_s + TAG_PULLED_WITHIN_S
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether the state has a tag, or the manifest of a digest.
fn is_stored(state: &impl Read, image: &ImageReference) -> Result<bool, ReadError> {
    match &image.digest {
        Some(digest) => Ok(view::manifest(state, digest)?.is_some()),
        None => Ok(view::usage(state, image)?.is_some()),
    }
}

/// Whether an image is in the grace period of a removal.
fn is_removed(state: &impl Read, image: &ImageReference) -> Result<bool, ReadError> {
    // The first check spares a pull by digest the search for the tags and indexes that have its manifest.
    Ok(view::is_image(state, image)? && view::usage(state, image)?.is_some_and(|usage| usage.released_at_s.is_some()))
}

fn image(repository: &Repository, reference: &ManifestReference) -> ImageReference {
    ImageReference::new(repository.clone(), reference.clone())
}

/// The worker that records the pulled images.
pub(crate) struct UsageRecorder {
    pub(crate) log: UsageLog,
    pub(crate) metadata: MetaHandle,
    pub(crate) manifests: Arc<Manifests>,
    pub(crate) proposals: Proposals,
}

impl Worker for UsageRecorder {
    const NAME: &'static str = "image usage";
    const INTERVAL: Duration = Duration::from_secs(1);

    async fn step(&mut self) -> Result<Next, WorkerError> {
        if self.log.lock().is_empty() && self.log.lock_blobs().is_empty() {
            return Ok(Next::Interval);
        }
        // Catch up first, so that the local state has every removal that was committed before these pulls.
        self.metadata.linearizable().await?;
        let state = self.metadata.local();
        let News { used, removed } = self.log.take_news(&state, now_ms())?;
        for command in usage_commands(&state, used)? {
            self.proposals.propose(command);
        }
        for (image, digest) in removed {
            let candidate = image.tag.map(|tag| Candidate {
                tag,
                upstream_etag: None,
            });
            self.manifests.store_again(&image.repository, &digest, candidate);
        }
        Ok(Next::Interval)
    }
}

/// Returns the commands that record the pulls of the `used` images. They cancel only the removals that `state` has,
/// because a removal that is committed before these commands, but after `state`, is newer than the pulls.
fn usage_commands(state: &impl Read, used: Vec<ImageReference>) -> Result<Vec<Command>, ReadError> {
    let has_note_pulls = view::feature_level(state)? >= FeatureLevel::RECALLS;
    let (mut pulls, mut cancelling) = (Vec::new(), Vec::new());
    for image in used {
        if has_note_pulls && !is_removed(state, &image)? {
            pulls.push(image);
        } else {
            cancelling.push(image);
        }
    }
    let note_pulls = |images: &[ImageReference]| ExtendedCommand::NotePulls(images.to_vec()).into();
    let cancel_removals = |images: &[ImageReference]| {
        let (used, released) = (images.to_vec(), Vec::new());
        Command::NoteUsage(NoteUsage { used, released })
    };
    let pulls = pulls.chunks(USAGE_AT_ONCE_MAX).map(note_pulls);
    Ok(pulls
        .chain(cancelling.chunks(USAGE_AT_ONCE_MAX).map(cancel_removals))
        .collect())
}

/// The pulled images that need a record.
#[derive(Debug, Default, PartialEq, Eq)]
struct News {
    used: Vec<ImageReference>,
    /// Images that were removed as unused just as they were pulled. They are stored again.
    removed: Vec<(ImageReference, Digest)>,
}

#[cfg(test)]
mod tests;
