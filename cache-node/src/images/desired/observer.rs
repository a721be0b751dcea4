//! Keeps the status of every desired image up to date, tells the replica counter which blobs to count, and passes the
//! images that this node owns to the filler.
//!
//! All desired images are read at the start, and after a snapshot. After that, an image is rechecked when an input of
//! its status or of the filler's next step changes. The inputs that are compared in each round are in
//! [`status_inputs`](super::status_inputs).
//!
//! The observer learns of changed inputs in four ways:
//!
//! - Changes of the state report the image's own record, its tag, whether it is an only copy, and its repository's
//!   readers and rules.
//! - Changes of the manifests, blobs and links that were read for the image are traced back to it
//!   ([`noted_reads`](super::noted_reads)).
//! - Each round compares the platforms, the wanted replica count, the configured registries, the image's owner, and the
//!   failures of its source and of the object store.
//! - The [`ReplicaCounter`] reports the replicas of the image's blobs.
//!
//! The observer is not notified of downloads, of the end of a backoff, or of newly recorded hosts. These matter only
//! while an image is unfinished, and unfinished images are rechecked continually, a limited number per round.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use daemon::policy_timer::scaled;
use meta::{Read, ReadError, Visibility, view};
use oci::{Digest, ImageReference};
use proto::v1::{ImagePhase, ImageState};
use raft::{ChangeFollower, Changes, MetaHandle};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, timeout};

use super::assess::{Assessment, RequiredBlob};
use super::filler::Filler;
use super::images::{DesiredImage, DesiredImages, ImageName, Look};
use super::recorded::RecordedImage;
use super::replica_count::{CounterParts, DesiredBlob, ReplicaCounter};
use super::state::{Facts, image_state};
use super::status_inputs::StatusInputs;
use super::status_log::ImageStatusLog;
use crate::access::hosts::{HostsWithPort, PathMeaning};
use crate::object_store_client::Bucket;
use crate::peers::{Owner, Peers};
use crate::proposals::Proposals;
use crate::pull::blobs::Blobs;
use crate::recalls;
use crate::sources::Sources;
use crate::worker::{Next, Worker, WorkerError, Workers};

/// Changes of the state within this time are processed together.
const DEBOUNCE: Duration = Duration::from_millis(200);
/// Desired images per read of the state.
const DESIRED_PAGE: usize = 1000;
/// Maximum number of grants per repository whose changes are detected.
const GRANTS_MAX: usize = 64;
/// How long the object store must fail before the status of images shows it. One failed request should not change every
/// CachedImage twice.
const STORE_DOWN_AFTER: Duration = Duration::from_secs(15);

/// Dependencies of the observer.
pub(crate) struct ObserverParts {
    pub metadata: MetaHandle,
    pub peers: Peers,
    pub blobs: Arc<Blobs>,
    pub proposals: Proposals,
    /// Records the registry hosts of fetched images in the replicated state.
    pub hosts: Arc<HostsWithPort>,
    pub sources: Arc<Sources>,
    pub bucket: Option<Arc<Bucket>>,
    pub filler: Filler,
    pub status_log: Arc<ImageStatusLog>,
}

/// Starts the observer.
pub(crate) fn start(parts: ObserverParts, workers: &Workers) {
    let counter = ReplicaCounter::new(CounterParts {
        metadata: parts.metadata.clone(),
        peers: parts.peers.clone(),
        blobs: Arc::clone(&parts.blobs),
        proposals: parts.proposals.clone(),
    });
    workers.start(Observer {
        arrived: Changes::Everything,
        changes: parts.metadata.follow_changes(|_| true),
        parts,
        counter,
        images: DesiredImages::default(),
        status_inputs: StatusInputs::default(),
        store_fails_since: None,
    });
}

struct Observer {
    parts: ObserverParts,
    changes: ChangeFollower,
    /// The changes for the next step.
    arrived: Changes,
    counter: ReplicaCounter,
    images: DesiredImages,
    /// The status inputs of the last round.
    status_inputs: StatusInputs,
    store_fails_since: Option<Instant>,
}

impl Worker for Observer {
    const NAME: &'static str = "desired images";
    /// How often unfinished images are rechecked without a change.
    const INTERVAL: Duration = Duration::from_secs(1);

    async fn step(&mut self) -> Result<Next, WorkerError> {
        let changes = std::mem::take(&mut self.arrived);
        self.update(changes).await?;
        self.parts.status_log.set_number(self.images.len());
        for blob in self.counter.update().await {
            self.images.concern_content(&blob);
        }
        Ok(Next::Interval)
    }

    fn after_failure(&mut self) -> Duration {
        // The failed step may have dropped some changes, so read all desired images again.
        self.arrived = Changes::Everything;
        Self::INTERVAL
    }

    async fn wait(&mut self, pause: Duration) {
        if matches!(self.arrived, Changes::Everything) {
            sleep(pause).await;
        } else if self.images.has_concerned() {
            yield_now().await;
        } else {
            self.arrived = timeout(pause, self.changes.next()).await.unwrap_or_default();
            sleep(DEBOUNCE).await;
        }
    }
}

impl Observer {
    /// Processes `changes` and any later changes, and checks the next images.
    async fn update(&mut self, changes: Changes) -> Result<(), ReadError> {
        for changes in [changes, self.changes.take()] {
            match changes {
                Changes::Everything => self.read_desired().await?,
                Changes::Records(records) => {
                    let state = self.parts.metadata.local();
                    for change in &records {
                        if let Some(dropped) = self.images.follow(change, &state)? {
                            self.remove(&dropped.to_string());
                        }
                    }
                }
            }
        }
        self.update_images()
    }

    async fn read_desired(&mut self) -> Result<(), ReadError> {
        let mut dropped = self.images.names();
        let mut after: Option<ImageReference> = None;
        loop {
            let page = view::list_desired(&self.parts.metadata.local(), after.as_ref(), DESIRED_PAGE)?;
            let is_last = page.len() < DESIRED_PAGE;
            after = page.last().map(|(reference, _)| reference.clone());
            for (reference, record) in page {
                dropped.remove(&self.images.put(reference, record));
            }
            if is_last {
                break;
            }
            yield_now().await;
        }
        dropped.iter().for_each(|name| self.remove(name));
        self.images.concern_all();
        Ok(())
    }

    fn remove(&mut self, name: &str) {
        if let Some(image) = self.images.remove(name) {
            self.counter.replace(&image.last_look.blobs, Vec::new());
            self.parts.filler.remove(&image.reference);
            self.parts.status_log.remove(name);
        }
    }

    fn is_store_down(&mut self) -> bool {
        let fails = self
            .parts
            .bucket
            .as_ref()
            .is_some_and(|bucket| !bucket.health.can_supply());
        self.store_fails_since = fails.then(|| self.store_fails_since.unwrap_or_else(Instant::now));
        self.store_fails_since
            .is_some_and(|since| since.elapsed() >= scaled(STORE_DOWN_AFTER))
    }

    fn update_images(&mut self) -> Result<(), ReadError> {
        let is_store_down = self.is_store_down();
        let state = self.parts.metadata.local();
        let (nodes, sources) = (self.parts.peers.view(), self.parts.sources.client());
        let status_inputs = StatusInputs::read(&state, &nodes, sources, is_store_down)?;
        let is_own = |name: &str| nodes.owner(name) == Owner::ThisNode;
        status_inputs.compare(&self.status_inputs, &mut self.images, is_own);
        self.status_inputs = status_inputs;

        let round = self.images.next_round();
        if round.is_empty() {
            return Ok(());
        }
        let fills = self.parts.blobs.fills().into_iter();
        let in_flight = fills.map(|fill| (fill.digest, fill.done_bytes)).collect();
        for name in round {
            if let Some(image) = self.images.get(&name) {
                let (look, blobs, mut status) = self.look_at(&state, &name, image, &in_flight)?;
                status.offline = self.parts.sources.client().is_offline(&image.reference.repository.host);
                let before = self.images.note(&name, look);
                self.counter.replace(&before.blobs, blobs);
                self.parts.status_log.put(status);
            }
        }
        Ok(())
    }

    /// Determines the status of an image and the blobs whose replicas are counted. Passes the image to the filler if
    /// this node owns it.
    fn look_at(
        &self,
        state: &impl Read,
        name: &ImageName,
        image: &DesiredImage,
        in_flight: &HashMap<Digest, u64>,
    ) -> Result<(Look, Vec<DesiredBlob>, ImageState), ReadError> {
        let (reference, record) = (&image.reference, &image.record);
        let recorded = RecordedImage::read(state, reference, &self.status_inputs.platforms)?;
        let (is_outdated, visibility) = (recorded.is_outdated(), recorded.visibility);
        let is_store_down = self.status_inputs.is_store_down;
        let blobs = blobs_of(reference, &recorded.served, is_store_down);
        let recorded = recorded.without_lost_blobs(|digest| self.counter.is_lost(digest));
        let is_own = self.parts.peers.view().owner(name) == Owner::ThisNode;
        let mut has_work = false;
        if is_own {
            let missing = self.parts.sources.client().missing_credential(&reference.repository);
            let access = access_fingerprint(state, reference, visibility)? ^ u64::from(missing.is_some());
            let is_recorded = record.completed_at_ms.is_some() && record.error.is_none();
            if is_recorded && recorded.awaits_source() {
                self.parts.filler.confirm(reference, access);
            } else {
                self.parts
                    .filler
                    .update(reference, record, &recorded.resolved, &recorded.target, access);
            }
            let is_host_missing = !recorded.target.manifests.is_empty()
                && self.parts.hosts.learn(&reference.repository.host)? == PathMeaning::NotRecorded;
            has_work = !is_recorded || is_host_missing || recorded.awaits_source();
        }
        let recorded = recorded.without_recalled_predecessor(state)?;
        let served = &recorded.served;
        let copies_wanted = u32::try_from(self.status_inputs.copies_wanted).unwrap_or(u32::MAX);
        let in_store = served
            .blobs
            .values()
            .filter(|blob| blob.has_object && !is_store_down)
            .map(|_| copies_wanted);
        let copies = blobs
            .iter()
            .map(|blob| self.counter.copies(&blob.digest))
            .chain(in_store)
            .min();
        let mut status = image_state(&Facts {
            reference: name.to_string(),
            record,
            resolved: &recorded.resolved,
            history: &recorded.history,
            assessment: served,
            in_flight,
            copies: copies.unwrap_or(0),
            copies_wanted,
            needs_failing_store: blobs
                .iter()
                .any(|blob| blob.has_object && self.counter.is_lost(&blob.digest)),
            private: matches!(visibility, Some(Visibility::Private { .. })),
            only_copy: recorded.only_copy,
            source_error: self.parts.sources.client().last_failure(&reference.repository),
        });
        let is_cached = matches!(status.phase(), ImagePhase::Complete | ImagePhase::Ready);
        let look = Look {
            contents: recorded.contents,
            blobs: blobs.iter().map(|blob| blob.digest.clone()).collect(),
            is_own,
            is_settled: is_cached && !is_outdated && !has_work,
            shows_failure: status.stale && record.error.is_none(),
        };
        if let Some(error) = recalls::error_of(state, reference)? {
            status.set_phase(ImagePhase::Failed);
            status.error = error;
            status
                .served
                .iter_mut()
                .take(1)
                .for_each(|current| current.cached = false);
        }
        Ok((look, blobs, status))
    }
}

/// Returns the blobs whose replicas are counted: the present blobs of a complete image that the object store
/// cannot supply.
fn blobs_of(reference: &ImageReference, assessment: &Assessment, is_store_down: bool) -> Vec<DesiredBlob> {
    if !assessment.is_complete {
        return Vec::new();
    }
    let desired_blob = |(digest, blob): (&Digest, &RequiredBlob)| {
        Some(DesiredBlob {
            digest: digest.clone(),
            size_bytes: blob.size_bytes,
            generation: blob.present.filter(|_| !blob.has_object || is_store_down)?,
            has_object: blob.has_object,
            repository: reference.repository.clone(),
        })
    };
    assessment.blobs.iter().filter_map(desired_blob).collect()
}

/// Returns a hash that changes when the read permissions of an image change.
fn access_fingerprint(
    state: &impl Read,
    reference: &ImageReference,
    visibility: Option<Visibility>,
) -> Result<u64, ReadError> {
    let mut hasher = DefaultHasher::new();
    matches!(visibility, Some(Visibility::Private { .. })).hash(&mut hasher);
    for grant in view::grants_of(state, &reference.repository, GRANTS_MAX)? {
        (grant.namespace, grant.record.credential, grant.record.verified_at_ms).hash(&mut hasher);
    }
    Ok(hasher.finish())
}
