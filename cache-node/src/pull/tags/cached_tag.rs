//! The cached state of a tag on this node, and whether this node may answer from it.

use std::time::Duration;

use daemon::defect::Defect;
use distribution::CacheIndex;
use meta::{Read, ReadError, TagRecord, TagSettings, view};
use oci::{Digest, Repository, Tag};
use tokio::time::{Instant, timeout_at};

use super::{TagAnswer, Tags};
use crate::clock::now_ms;
use crate::error::PullError;
use crate::pull::manifests::ManifestEntry;
use crate::request::RequestScope;

/// How long a node waits to catch up with a cache index that the client has received from another node.
const CATCH_UP: Duration = Duration::from_millis(200);
/// How many log entries a node may be behind its leader and still answer for tags. A busy cluster writes this number in
/// a few seconds.
pub(crate) const LAG_ENTRIES_MAX: u64 = 5000;

/// A cached tag.
pub(super) struct CachedTag {
    pub(super) record: TagRecord,
    /// The image to serve while the source registry is unavailable.
    pub(super) image: Digest,
    pub(super) cache_index: CacheIndex,
    /// Whether a rule holds the candidate back, so that no client has received it.
    pub(super) is_held_back: bool,
}

impl CachedTag {
    /// Whether every pull checks the tag, whatever its policy. A mirror's image may be old, and an index that was never
    /// complete may have been published before its platforms.
    pub(super) fn is_provisional(&self) -> bool {
        self.record.is_from_mirror() || self.record.serving.is_none()
    }

    /// Whether a client, perhaps this one, has already received a newer image.
    pub(super) fn is_outdated(&self, request: RequestScope) -> bool {
        let candidate = self.record.candidate.as_ref().filter(|_| !self.is_held_back);
        candidate.is_some_and(|candidate| *candidate != self.image) || Some(self.cache_index) < request.cache_index
    }

    /// Whether this node's record of the tag is newer than the answer of an owner that could not check it at the
    /// source.
    pub(super) fn is_newer_than(&self, answer: &Result<TagAnswer, PullError>) -> bool {
        let stale = answer.as_ref().ok().filter(|answer| answer.warning.is_some());
        stale.is_some_and(|answer| answer.cache_index < Some(self.cache_index))
    }

    /// Time since the last check at the source.
    pub(super) fn checked_ago(&self) -> Duration {
        let now_ms = now_ms();
        Duration::from_millis(now_ms.saturating_sub(self.record.checked_before(now_ms)))
    }
}

impl Tags {
    /// Returns an error while this node's state is unfit for answers. A state far behind the leader's has tags that
    /// moved long ago, and a state that differs from the other nodes' may have tags that never existed.
    pub(super) fn check_own_state(&self) -> Result<(), PullError> {
        let status = self.parts.metadata.status();
        let status = status.borrow();
        if status.state_differs {
            return Err(PullError::unavailable(
                "the state of this node differs from that of the other nodes",
            ));
        }
        let behind = status.behind();
        if status.leader.is_some() && behind > LAG_ENTRIES_MAX {
            return Err(PullError::unavailable(format!(
                "this node is behind the cluster by {behind} entries"
            )));
        }
        Ok(())
    }

    /// Returns the tag's settings and the cached tag, after waiting briefly to catch up with the cache index that the
    /// client has `seen`. If this node does not catch up, it returns the older tag: the client can tell by the index,
    /// and may find no node with a newer state.
    pub(super) async fn cached_since(
        &self,
        repository: &Repository,
        tag: &Tag,
        seen: Option<CacheIndex>,
    ) -> Result<(TagSettings, Option<CachedTag>), PullError> {
        let deadline = Instant::now() + CATCH_UP;
        let mut applied = self.parts.metadata.applied();
        loop {
            applied.borrow_and_update();
            let (cache_index, settings, cached) = self.read_state(repository, tag).await?;
            if seen.is_none_or(|seen| seen <= cache_index) {
                return Ok((settings, cached));
            }
            if !matches!(timeout_at(deadline, applied.changed()).await, Ok(Ok(()))) {
                // Fail, so that the client tries another node. A node that has the tag answers immediately, whereas the
                // source registry may not.
                let why = "this node is behind what the client has seen of the tag";
                let cached = cached.ok_or_else(|| PullError::unavailable(why))?;
                return Ok((settings, Some(cached)));
            }
        }
    }

    async fn read_state(&self, repository: &Repository, tag: &Tag) -> Result<TagState, PullError> {
        let state = self.parts.metadata.local();
        let found = match state.read_from_memory(|state| read_tag(&state, repository, tag)) {
            Some(found) => found,
            None => {
                let (repository, tag) = (repository.clone(), tag.clone());
                let read = state.read_from_disk(move |state| read_tag_and_manifest(&state, &repository, &tag));
                read.await.map_err(|error| PullError::unreadable_state(&error))?
            }
        };
        found.map_err(|error| PullError::unreadable_state(&error))
    }
}

/// How much of a tag's history this node has, the tag's settings, and the image that the node can serve.
type TagState = (CacheIndex, TagSettings, Option<CachedTag>);

/// Reads a tag and also loads its manifest into memory. The manifest is needed next, and is as unlikely to be in memory
/// as the tag was.
fn read_tag_and_manifest(state: &impl Read, repository: &Repository, tag: &Tag) -> Result<TagState, ReadError> {
    let (cache_index, settings, cached) = read_tag(state, repository, tag)?;
    if let Some(cached) = &cached {
        ManifestEntry::read(state, repository, &cached.image)?;
    }
    Ok((cache_index, settings, cached))
}

fn read_tag(state: &impl Read, repository: &Repository, tag: &Tag) -> Result<TagState, ReadError> {
    let cluster = view::cluster(state)?;
    let (epoch, n_changes) = cluster.map_or((0, 0), |cluster| (cluster.epoch, cluster.serving_changes));
    let record = view::tag_by_name(state, repository, tag)?;
    let settings = view::tag_settings(state, repository, tag)?;
    let index = record.as_ref().map_or(0, |record| record.serving_index);
    let cache_index = CacheIndex { epoch, index };
    // A tag that serves nothing may have been removed. Use the cluster's count of changes as the index then, since it
    // covers every earlier state of the tag that a client may have seen.
    let known = match index {
        0 => CacheIndex {
            epoch,
            index: n_changes,
        },
        _ => cache_index,
    };
    let Some(record) = record else {
        return Ok((known, settings, None));
    };
    let too_early = record
        .candidate
        .as_ref()
        .filter(|_| Defect::EarlyTagMove.is_on() && !settings.holds_back(&record));
    let cached = too_early.or(record.image_to_serve()).cloned().map(|image| CachedTag {
        is_held_back: settings.holds_back(&record),
        record,
        image,
        cache_index,
    });
    Ok((known, settings, cached))
}
