//! Follows the pulls of images through this proxy: their bytes, and what they wait for (ADR 56).
//!
//! No request says which pull it belongs to. A request for a tag, or for a digest that no known manifest lists, begins a pull.
//! Any other request belongs to the pull whose manifests list its digest, or else to the latest pull of its repository.

mod meter;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use distribution::ManifestAnswer;
use oci::{Digest, ManifestReference, RawManifest, Repository};
use proto::progress::{Limit, PULLS_MAX, RunningPull};
use tokio::time::Instant;

use meter::Meter;

/// A pull is reported for this long after its last request, while the runtime may be unpacking the image.
const REPORTED_FOR: Duration = Duration::from_secs(20);
/// A pull is remembered for this long after its last request, because its client may still come back for another layer.
const KEPT_FOR: Duration = Duration::from_mins(10);
/// Maximum number of digests that are remembered for a pull. An image has at most 127 layers.
const DIGESTS_MAX: usize = 256;
/// Maximum number of open blobs that are reported for a pull. A runtime requests three layers at once by default.
const OPEN_BLOBS_MAX: usize = 16;

/// The recent pulls, the latest first.
#[derive(Default)]
pub(crate) struct RunningPulls(Mutex<VecDeque<Arc<ImagePull>>>);

struct ImagePull {
    repository: Repository,
    reference: ManifestReference,
    state: Mutex<State>,
}

struct State {
    meter: Meter,
    /// The manifest that the reference names.
    digest: Option<Digest>,
    /// The manifests whose content is known, and the digests that they list.
    parsed: HashSet<Digest>,
    listed: HashSet<Digest>,
    bytes_total: Option<u64>,
    /// The bytes that were sent of each.
    open_blobs: BTreeMap<Digest, u64>,
    /// The last blob whose request has ended while it waited for a backend. Until the client requests the blob again, it may be
    /// pulling the blob from its next host.
    failed_blob: Option<Digest>,
}

/// An open request of a pull. It counts as waiting for the source registry until its response says otherwise.
pub(crate) struct OpenRequest {
    pull: Arc<ImagePull>,
    waits_for: Limit,
    blob: Option<Digest>,
}

impl RunningPulls {
    pub(crate) fn manifest(&self, repository: &Repository, reference: &ManifestReference) -> OpenRequest {
        let (mut pulls, now) = (self.lock(), Instant::now());
        let is_named = |pull: &Arc<ImagePull>| pull.reference == *reference && pull.repository == *repository;
        if let Some(pull) = pulls.iter().position(is_named).and_then(|at| pulls.remove(at)) {
            pull.lock().restart_if_unused(now);
            pulls.push_front(pull);
        } else if let Some(pull) = reference.digest().and_then(|digest| owner(&pulls, repository, digest)) {
            return OpenRequest::new(pull, None);
        } else {
            if pulls.len() >= PULLS_MAX {
                let unused = pulls.iter().rposition(|pull| !pull.lock().meter.has_requests());
                pulls.remove(unused.unwrap_or(PULLS_MAX - 1));
            }
            pulls.push_front(Arc::new(ImagePull::new(repository, reference, now)));
        }
        OpenRequest::new(&pulls[0], None)
    }

    /// Returns `None` if no pull of the repository is known, as after a restart of the proxy.
    pub(crate) fn blob(&self, repository: &Repository, digest: &Digest) -> Option<OpenRequest> {
        let pulls = self.lock();
        let latest = || pulls.iter().find(|pull| pull.repository == *repository);
        let pull = owner(&pulls, repository, digest).or_else(latest)?;
        Some(OpenRequest::new(pull, Some(digest)))
    }

    /// Returns the pulls that run or have just ended. Their rates and limits are those since the last call.
    pub(crate) fn report(&self) -> Vec<RunningPull> {
        let (mut pulls, now) = (self.lock(), Instant::now());
        pulls.retain(|pull| pull.lock().meter.unused_for(now) < KEPT_FOR);
        pulls.iter().filter_map(|pull| pull.report(now)).collect()
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<Arc<ImagePull>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the latest pull whose manifests have or list `digest`.
fn owner<'a>(
    pulls: &'a VecDeque<Arc<ImagePull>>,
    repository: &Repository,
    digest: &Digest,
) -> Option<&'a Arc<ImagePull>> {
    let mut of_repository = pulls.iter().filter(|pull| pull.repository == *repository);
    of_repository.find(|pull| {
        let state = pull.lock();
        state.digest.as_ref() == Some(digest) || state.listed.contains(digest)
    })
}

impl ImagePull {
    fn new(repository: &Repository, reference: &ManifestReference, now: Instant) -> Self {
        let state = State {
            meter: Meter::new(now),
            digest: None,
            parsed: HashSet::new(),
            listed: HashSet::new(),
            bytes_total: None,
            open_blobs: BTreeMap::new(),
            failed_blob: None,
        };
        Self {
            repository: repository.clone(),
            reference: reference.clone(),
            state: Mutex::new(state),
        }
    }

    fn report(&self, now: Instant) -> Option<RunningPull> {
        let mut state = self.lock();
        let mut pull = state.meter.read(now);
        let has_ended_well =
            pull.bytes_done > 0 && state.failed_blob.is_none() && state.meter.unused_for(now) < REPORTED_FOR;
        if !state.meter.has_requests() && !has_ended_well {
            return None;
        }
        let separator = if self.reference.tag().is_some() { ':' } else { '@' };
        pull.image = format!("{}{separator}{}", self.repository, self.reference);
        // A client that repeats a request gets more bytes than the image has.
        pull.bytes_total = state.bytes_total.map(|total| total.max(pull.bytes_done));
        pull.open_blobs = state.open_blobs.clone().into_iter().take(OPEN_BLOBS_MAX).collect();
        Some(pull)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// Begins a new pull, unless a request is open: then a second client joins the first.
    fn restart_if_unused(&mut self, now: Instant) {
        if !self.meter.has_requests() {
            (self.meter, self.failed_blob) = (Meter::new(now), None);
        }
    }
}

impl OpenRequest {
    fn new(pull: &Arc<ImagePull>, blob: Option<&Digest>) -> Self {
        let (mut state, waits_for) = (pull.lock(), Limit::Registry);
        state.meter.change(None, Some(waits_for), Instant::now());
        state.failed_blob.take_if(|failed| Some(&*failed) == blob);
        state.open_blobs.extend(blob.map(|blob| (blob.clone(), 0)));
        Self {
            pull: Arc::clone(pull),
            waits_for,
            blob: blob.cloned(),
        }
    }

    /// Learns the size and the parts of the image from the answer to a request for `reference`.
    pub(crate) fn found(self, reference: &ManifestReference, answer: &ManifestAnswer) {
        let (mut state, digest) = (self.pull.lock(), &answer.digest);
        if *reference == self.pull.reference && state.digest.as_ref() != Some(digest) {
            (state.digest, state.bytes_total) = (Some(digest.clone()), None);
            (state.parsed, state.listed) = Default::default();
        }
        if answer.bytes.is_empty() || !state.parsed.insert(digest.clone()) {
            return;
        }
        let raw = RawManifest::new(answer.bytes.clone(), answer.media_type.clone());
        let Ok(manifest) = raw.and_then(|raw| raw.parse()) else {
            return;
        };
        let room = DIGESTS_MAX.saturating_sub(state.listed.len());
        let listed = manifest.children().iter().chain(manifest.blobs()).take(room);
        state.listed.extend(listed.map(|descriptor| descriptor.digest.clone()));
        let sizes = manifest.blobs().map(|blob| blob.size).chain(state.bytes_total);
        state.bytes_total = sizes.reduce(u64::saturating_add).filter(|total| *total > 0);
    }

    /// Notes that the request waits for the next bytes. `is_direct` says that they do not come through the cache.
    pub(crate) fn waits_for(&mut self, limit: Limit, is_direct: bool) {
        let mut state = self.pull.lock();
        if is_direct {
            state.open_blobs.clear();
        }
        let before = std::mem::replace(&mut self.waits_for, limit);
        state.meter.change(Some(before), Some(limit), Instant::now());
    }

    /// Counts bytes for the client, and notes that the request waits until the client has taken them.
    pub(crate) fn sent(&mut self, n_bytes: usize) {
        let (mut state, before) = (self.pull.lock(), std::mem::replace(&mut self.waits_for, Limit::Node));
        state.meter.add(n_bytes as u64);
        if let Some(sent) = self.blob.as_ref().and_then(|blob| state.open_blobs.get_mut(blob)) {
            *sent += n_bytes as u64;
        }
        state.meter.change(Some(before), Some(Limit::Node), Instant::now());
    }
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        let mut state = self.pull.lock();
        state.meter.change(Some(self.waits_for), None, Instant::now());
        if let Some(blob) = &self.blob {
            state.open_blobs.remove(blob);
            if self.waits_for != Limit::Node {
                state.failed_blob = Some(blob.clone());
            }
        }
    }
}
