//! Records which images are pulled through this node, so that the least recently used ones go first.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use daemon::runtime::one_line;
use daemon::task::TaskSet;
use meta::{Candidate, Command, FeatureLevel, NoteUsage, Read, ReadError, USAGE_AT_ONCE_MAX, Usage, view};
use oci::{Digest, ImageReference, ManifestReference, Repository};
use raft::MetaHandle;
use tokio::time::{Instant, sleep};

use crate::clock::now_ms;
use crate::proposals::Proposals;
use crate::pull::manifests::Manifests;
use crate::store::disk::Thresholds;
use crate::store::{BlobStore, Space};

/// How often the pulled images are recorded.
const FLUSH_INTERVAL: Duration = Duration::from_secs(2);
/// A use is recorded if the last recorded one is older than this.
const RECORDED_EVERY_S: u64 = 3600;
/// The same while the disk is nearly full. New images may displace all others within minutes then, and those that are pulled
/// all the time must not look unused.
const RECORDED_EVERY_IF_FULL_S: u64 = 30;
/// A use is also recorded after this fraction of the expiry delay, so that an image in use never expires.
const RECORDS_PER_EXPIRY: u64 = 4;
/// A disk is nearly full in this sense with less free space than so many reserves: more than is ever freed at a time.
const FULL_BELOW_RESERVES: u64 = 5;
/// Limit of pulled images in memory between two records.
const PULLED_MAX: usize = 5000;

/// The images that were pulled since the last record. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct UsageLog {
    /// How long an unused image stays; `None` as long as there is room.
    expiry: Option<Duration>,
    pulled: Arc<Mutex<HashMap<ImageReference, Pulled>>>,
}

/// A manifest that a client got.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Pulled {
    digest: Digest,
    /// Whether the state had the image then.
    was_stored: bool,
    /// Time of the last pull.
    at: Instant,
}

impl UsageLog {
    pub(crate) fn new(expiry: Option<Duration>) -> Self {
        let pulled = Arc::default();
        Self { expiry, pulled }
    }

    /// Notes that a client got the manifest of this `digest`.
    ///
    /// # Errors
    /// [`ReadError`].
    pub(crate) fn note(
        &self,
        state: &impl Read,
        repository: &Repository,
        reference: &ManifestReference,
        digest: &Digest,
    ) -> Result<(), ReadError> {
        let image = image(repository, reference);
        let mut pulled = self.lock();
        if let Some(known) = pulled.get_mut(&image) {
            known.at = Instant::now();
            return Ok(());
        }
        if pulled.len() >= PULLED_MAX {
            return Ok(());
        }
        drop(pulled);
        let pulled = Pulled {
            digest: digest.clone(),
            was_stored: is_stored(state, &image)?,
            at: Instant::now(),
        };
        self.lock().insert(image, pulled);
        Ok(())
    }

    fn take(&self) -> HashMap<ImageReference, Pulled> {
        std::mem::take(&mut *self.lock())
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<ImageReference, Pulled>> {
        self.pulled.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether the state has a tag, or the manifest of a digest.
fn is_stored(state: &impl Read, image: &ImageReference) -> Result<bool, ReadError> {
    match &image.digest {
        Some(digest) => Ok(view::manifest(state, digest)?.is_some()),
        None => Ok(view::usage(state, image)?.is_some()),
    }
}

fn image(repository: &Repository, reference: &ManifestReference) -> ImageReference {
    let (tag, digest) = match reference {
        ManifestReference::Tag(tag) => (Some(tag.clone()), None),
        ManifestReference::Digest(digest) => (None, Some(digest.clone())),
    };
    ImageReference {
        repository: repository.clone(),
        tag,
        digest,
    }
}

/// Starts the task that records the pulled images in `tasks`.
pub(crate) fn start(
    log: UsageLog,
    metadata: MetaHandle,
    manifests: Arc<Manifests>,
    proposals: Proposals,
    store: Arc<dyn BlobStore>,
    tasks: &TaskSet,
) {
    let stop = tasks.stop_token();
    let records = async move {
        loop {
            sleep(FLUSH_INTERVAL).await;
            let pulled = log.take();
            if pulled.is_empty() {
                continue;
            }
            let every_s = store.space().await.map_or(RECORDED_EVERY_S, recorded_every_s);
            let every_s = every_s.min(
                log.expiry
                    .map_or(u64::MAX, |expiry| expiry.as_secs() / RECORDS_PER_EXPIRY),
            );
            match news(&metadata.local(), pulled, every_s) {
                Ok(News { used, removed }) => {
                    for used in used.chunks(USAGE_AT_ONCE_MAX) {
                        proposals.propose(Command::NoteUsage(NoteUsage {
                            used: used.to_vec(),
                            released: Vec::new(),
                        }));
                    }
                    for (image, digest) in removed {
                        let candidate = image.tag.map(|tag| Candidate {
                            tag,
                            upstream_etag: None,
                        });
                        manifests.store_again(&image.repository, &digest, candidate);
                    }
                }
                Err(error) => tracing::error!(error = one_line(&error), "replicated state unreadable"),
            }
        }
    };
    tasks.spawn_critical("image usage", async move {
        stop.run_until_cancelled_owned(records).await;
    });
}

fn recorded_every_s(space: Space) -> u64 {
    match space.free_bytes < FULL_BELOW_RESERVES * Thresholds::of(space.total_bytes).low_bytes {
        true => RECORDED_EVERY_IF_FULL_S,
        false => RECORDED_EVERY_S,
    }
}

/// The pulled images that need a record.
#[derive(Debug, Default, PartialEq, Eq)]
struct News {
    used: Vec<ImageReference>,
    /// Images that were removed as unused in the moment in which they were pulled. They are stored again.
    removed: Vec<(ImageReference, Digest)>,
}

fn news(state: &impl Read, pulled: HashMap<ImageReference, Pulled>, every_s: u64) -> Result<News, ReadError> {
    let mut news = News::default();
    if view::feature_level(state)? < FeatureLevel::COLLECTION {
        return Ok(news);
    }
    let uptime_s = view::collection(state)?.uptime_at(now_ms());
    for (image, Pulled { digest, was_stored, at }) in pulled {
        if was_stored && !is_stored(state, &image)? {
            news.removed.push((image, digest));
            continue;
        }
        let is_news = match view::usage(state, &image)? {
            // A pull before the removal does not bring the image back. Both times are rounded to seconds.
            Some(Usage {
                released_at_s: Some(released_at_s),
                ..
            }) => at.elapsed().as_secs() + 1 < uptime_s.saturating_sub(released_at_s),
            Some(usage) => uptime_s.saturating_sub(usage.used_at_s) >= every_s,
            // It is being stored.
            None => false,
        };
        if is_news {
            news.used.push(image);
        }
    }
    Ok(news)
}

#[cfg(test)]
mod tests {
    use meta::CollectGarbage;

    use super::super::fixture::{State, manifest, put_image, reference};
    use super::*;

    fn content() -> Vec<u8> {
        manifest([b"config", b"layer"])
    }

    fn pull(state: &State) -> UsageLog {
        let (log, image, digest) = (UsageLog::default(), reference(1), Digest::sha256(&content()));
        log.note(&state.records, &image.repository, &image.manifest(), &digest)
            .unwrap();
        log
    }

    /// Returns what a node records whose disk has so many percent free.
    fn recorded(state: &State, log: &UsageLog, free_percent: u64) -> News {
        let space = Space {
            free_bytes: free_percent,
            total_bytes: 100,
            refused_bytes: None,
        };
        news(&state.records, log.take(), recorded_every_s(space)).unwrap()
    }

    fn collect(state: &mut State, elapsed_s: u64, removed: Option<usize>) {
        let images = removed.and_then(|number| state.unused(number)).into_iter().collect();
        state.apply(Command::CollectGarbage(CollectGarbage { elapsed_s, images }));
    }

    #[test]
    fn use_is_recorded_once_an_hour_and_sooner_on_a_full_disk() {
        let mut state = State::new();
        assert_eq!(
            recorded(&state, &pull(&state), 10),
            News::default(),
            "it is being stored"
        );
        state.apply(put_image(1, content()));
        collect(&mut state, 300, None);
        assert_eq!(recorded(&state, &pull(&state), 80), News::default());
        assert_eq!(recorded(&state, &pull(&state), 10).used, [reference(1)]);
        collect(&mut state, RECORDED_EVERY_S, None);
        assert_eq!(recorded(&state, &pull(&state), 80).used, [reference(1)]);
    }

    #[test]
    fn image_that_is_removed_while_it_is_pulled_is_stored_again() {
        let mut state = State::new();
        state.apply(put_image(1, content()));
        let log = pull(&state);
        collect(&mut state, 0, Some(1));
        assert_eq!(
            recorded(&state, &log, 80).removed,
            [(reference(1), Digest::sha256(&content()))]
        );
    }
}
