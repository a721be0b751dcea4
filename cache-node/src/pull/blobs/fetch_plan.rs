//! Where a missing blob is fetched from, and in which order the cache nodes and the source registry are tried.
//!
//! The source registry should see one fetch from all cache nodes together. So each blob has an owner: the first cache
//! node that is up, in a ranking that is the same on all nodes (ADR 6). The owner fetches from the source registry, and
//! the other nodes read from the owner meanwhile. A fill tries in this order, as far as [`AllowedSources`] permits:
//!
//! 1. [`FetchFrom::Copy`]: other nodes, if the replicated state says that a node has a replica. This costs the source
//!    registry nothing.
//! 2. [`FetchFrom::Owner`]: the owner, if that is another node.
//! 3. [`FetchFrom::Store`]: the object store, if it has the blob and is healthy.
//! 4. [`FetchFrom::OngoingFetch`]: other nodes, if this node is the owner and restarted recently. One of them may have
//!    taken over a fetch while it was down.
//! 5. [`FetchFrom::SourceRegistry`], if this node is the owner, or another node considers it the owner. This step
//!    includes a parent cache, which is asked before the source registry, and the mirrors of the source registry.
//! 6. [`FetchFrom::Store`] once more, even if it is slow, if the source registry has failed.
//!
//! After a failure the next source is chosen from the nodes that are up then. So if the owner dies, the next node in
//! the ranking becomes the owner and resumes from the bytes it has.

use std::collections::BTreeSet;
use std::sync::Arc;

use oci::{Digest, Repository};
use tokio::time::Duration;

use super::announce::Announcer;
use super::copy_rate::LimitedCopy;
use super::fill_sources::{PeerSource, UpstreamSource};
use super::object_source::ObjectSource;
use crate::error::PullError;
use crate::fill::{Class, FillLimits, FillStatus, Fills, Sharing, Source, SourceFailure, SourceName, SourcePlan};
use crate::peers::{Ordinal, PeerView, Peers};
use crate::request::Hops;
use crate::sources::Sources;

/// Limit of consecutive attempts, at any source, that bring no new bytes.
const ATTEMPTS_MAX: u32 = 24;
/// Limit of consecutive failures of the source registry. New bytes reset the count.
const REGISTRY_FAILURES_MAX: u32 = 3;
/// An object up to this size takes no more memory than any other fill.
const SMALL_OBJECT_BYTES: u64 = 512 << 10;
/// Timeout for reading a replica. A node that has a replica sends it immediately, and two nodes that ask each other for
/// a replica must not wait for each other.
const COPY_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for reading from a node that took over the fetch. That node should have bytes to send by now; if it has
/// none, the source registry is tried next.
const ONGOING_FETCH_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct FetchPlanParts {
    pub(super) peers: Peers,
    pub(super) sources: Arc<Sources>,
    pub(super) repository: Repository,
    pub(super) digest: Digest,
    pub(super) size_bytes: Option<u64>,
    /// `None` if a fetch from the source registry is not announced to the other replica nodes.
    pub(super) announcer: Option<Announcer>,
    pub(super) fills: Fills,
    pub(super) allowed: AllowedSources,
    /// The limit of the rate at which other cache nodes send the blob; `None` if a client waits for it.
    pub(super) limit: Option<LimitedCopy>,
    /// The blob in the object store, if it is there.
    pub(super) object: Option<ObjectSource>,
    /// See [`FillPlan::may_store`](crate::fill::FillPlan).
    pub(super) may_store: bool,
}

impl FetchPlanParts {
    /// Applies a rate limit to the replicas and to the object.
    pub(super) fn limited(mut self, limit: LimitedCopy) -> Self {
        if let Some(object) = &mut self.object {
            object.limit = Some(limit.clone());
        }
        self.limit = Some(limit);
        self
    }
}

/// The sources that a fill may use.
#[derive(Debug, Clone, Copy)]
pub(super) struct AllowedSources {
    /// Replicas on other nodes. Set if the replicated state says that a node has a replica.
    pub(super) copies: bool,
    /// The owner. Not set for requests from other cache nodes, which could otherwise be forwarded in a loop.
    pub(super) owner: bool,
    /// Fetches that other nodes may have taken over while this node was down. The other nodes do not check whether the
    /// repository has the blob, so this node must know that the repository claims it.
    pub(super) ongoing_fetches: bool,
    pub(super) source_registry: bool,
    pub(super) sharing: Sharing,
}

impl AllowedSources {
    pub(super) const REPLICAS_ONLY: Self = Self {
        copies: true,
        owner: false,
        ongoing_fetches: false,
        source_registry: false,
        sharing: Sharing::Shared,
    };
}

/// Whether a node that asks for a replica or an ongoing fetch may read from this node's `fill`.
///
/// A fill that reads from another node may be waiting for the very node that asks. If the blob is not cached yet, the
/// fill's bytes may also be those of a download that the asking node has just rejected.
pub(super) fn may_relay(fill: &FillStatus, is_cached: bool) -> bool {
    fill.source == Some(SourceName::Registry) || (is_cached && fill.done_bytes > 0)
}

/// Selects the sources of one fill, one after the other.
pub(super) struct FetchPlan {
    parts: FetchPlanParts,
    attempts: Attempts,
}

/// The attempts of this fill so far, and how they ended.
struct Attempts {
    limits: FillLimits,
    /// Attempts since the last new bytes.
    n_without_bytes: u32,
    /// Failures of the source registry since the last new bytes.
    n_registry_failures: u32,
    /// Bytes received from all sources.
    received_bytes: u64,
    /// Nodes that were asked for a replica or an ongoing fetch. Each is asked once.
    tried_peers: BTreeSet<Ordinal>,
    /// Nodes that aborted their response or were unreachable. They are not used again.
    failed_peers: BTreeSet<Ordinal>,
    last: Option<FetchFrom>,
    /// Whether this fill has turned to the source registry. Other nodes may be reading from this node since.
    has_asked_registry: bool,
    /// Whether a node timed out when it was tried for an ongoing fetch.
    has_peer_timed_out: bool,
    /// Whether the object store is still to be tried before the source registry.
    is_store_next: bool,
}

/// The source of the next attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FetchFrom {
    /// A node that may have a complete replica.
    Copy(Ordinal),
    /// The owner, which fetches the blob if it does not have it.
    Owner(Ordinal),
    /// A node that may have taken over the fetch while this one was down.
    OngoingFetch(Ordinal),
    Store,
    SourceRegistry,
}

impl FetchPlan {
    pub(super) fn new(parts: FetchPlanParts) -> Self {
        let attempts = Attempts {
            is_store_next: true,
            ..Attempts::new(*parts.fills.limits())
        };
        Self { parts, attempts }
    }

    fn source(&self, from: FetchFrom) -> Option<Box<dyn Source>> {
        let (repository, digest) = (self.parts.repository.clone(), self.parts.digest.clone());
        let peer = |peer, hop, wait_max| PeerSource {
            peers: self.parts.peers.clone(),
            sources: Arc::clone(&self.parts.sources),
            fills: self.parts.fills.clone(),
            peer,
            repository: repository.clone(),
            digest: digest.clone(),
            hop,
            wait_max,
            limit: self.parts.limit.clone(),
        };
        Some(match from {
            FetchFrom::Store => Box::new(self.parts.object.clone()?),
            FetchFrom::Copy(ordinal) => Box::new(peer(ordinal, Hops::LocalOnly, Some(COPY_TIMEOUT))),
            FetchFrom::Owner(ordinal) => Box::new(peer(ordinal, Hops::Peer, None)),
            FetchFrom::OngoingFetch(ordinal) => Box::new(peer(ordinal, Hops::LocalOnly, Some(ONGOING_FETCH_TIMEOUT))),
            FetchFrom::SourceRegistry => Box::new(UpstreamSource {
                sources: Arc::clone(&self.parts.sources),
                limits: *self.parts.fills.limits(),
                announcer: self.parts.announcer.clone(),
                size_bytes: self.parts.size_bytes,
                repository,
                digest,
            }),
        })
    }

    /// Returns the object store, at most once, if the last attempt failed at the source registry or timed out at the
    /// owner.
    fn last_resort(&mut self, error: &PullError) -> Option<Box<dyn Source>> {
        let is_due = matches!(
            (self.attempts.last.take(), error),
            (Some(FetchFrom::SourceRegistry), _) | (Some(FetchFrom::Owner(_)), PullError::Timeout(_))
        );
        let object = self.parts.object.take().filter(|_| is_due)?;
        Some(Box::new(object.as_last_resort(error)?))
    }

    /// Whether the last attempt got wrong bytes or a wrong length from a mirror. The next attempt then leaves that
    /// mirror out. Once the fill has received bytes, the mirror is not blamed, because the expected length may have
    /// come from an earlier attempt and be the wrong one.
    fn is_fault_of_mirror(&self, failure: &SourceFailure) -> bool {
        self.attempts.last == Some(FetchFrom::SourceRegistry)
            && matches!(failure.error, PullError::Corrupt(_))
            && failure.received_bytes == 0
            && self.parts.sources.note_wrong_bytes(&self.parts.digest)
            && self.attempts.n_without_bytes < REGISTRY_FAILURES_MAX
    }

    /// Whether a further attempt would only repeat the failed attempt at the source registry: the fill has made no
    /// progress, and has not lost its owner.
    fn is_retry(&self, failure: &SourceFailure) -> bool {
        let was_at_source = match self.attempts.last {
            Some(FetchFrom::SourceRegistry) => true,
            Some(FetchFrom::Owner(owner)) => !self.parts.allowed.copies && self.parts.peers.view().is_up(owner),
            _ => false,
        };
        was_at_source && failure.received_bytes <= self.attempts.received_bytes
    }

    fn may_continue(&mut self, failure: &SourceFailure) -> bool {
        let is_retry = self.is_retry(failure);
        if !self.attempts.record_failure(failure) {
            return self.is_fault_of_mirror(failure);
        }
        !is_retry || self.parts.sources.client().spend_retry(&self.parts.repository.host)
    }

    fn next_in_order(&mut self, failed: Option<&SourceFailure>) -> Option<Box<dyn Source>> {
        if failed.is_some_and(|failure| !self.may_continue(failure)) {
            return None;
        }
        self.attempts.n_without_bytes += 1;
        if self.attempts.n_without_bytes > ATTEMPTS_MAX {
            return None;
        }
        // The object store may have failed since this plan was made, for example under an earlier plan of the same
        // fill.
        self.attempts.is_store_next &= self.parts.object.as_ref().is_some_and(ObjectSource::is_promising);
        let from = self
            .attempts
            .choose_next(&self.parts.peers.view(), &self.parts.digest, self.parts.allowed)?;
        if let FetchFrom::Copy(peer) | FetchFrom::OngoingFetch(peer) = from {
            self.attempts.tried_peers.insert(peer);
        }
        self.attempts.has_asked_registry |= from == FetchFrom::SourceRegistry;
        self.attempts.last = Some(from);
        self.attempts.is_store_next &= from != FetchFrom::Store;
        self.source(from)
    }
}

impl SourcePlan for FetchPlan {
    fn next(&mut self, failed: Option<&SourceFailure>) -> Option<Box<dyn Source>> {
        self.next_in_order(failed).or_else(|| self.last_resort(&failed?.error))
    }

    fn class(&self) -> Class {
        let is_large_read = |object: &ObjectSource| !object.has_replicas && object.size_bytes > SMALL_OBJECT_BYTES;
        let is_out_of_reach = |object: &ObjectSource| !object.has_replicas && !object.is_promising();
        let FetchPlanParts {
            allowed,
            object,
            peers,
            digest,
            ..
        } = &self.parts;
        let is_cached = allowed.copies && !object.as_ref().is_some_and(is_out_of_reach);
        let has_other_owner = allowed.owner && !peers.view().downloads_itself(digest.as_str());
        match (is_cached || !allowed.source_registry, has_other_owner) {
            (false, true) => Class::DownloadAtOwner,
            (false, false) => Class::Download,
            (true, true) => Class::CachedAtOwner,
            (true, false) if object.as_ref().is_some_and(is_large_read) => Class::Object,
            (true, false) => Class::Cached,
        }
    }

    fn has_registry(&self) -> bool {
        self.parts.allowed.source_registry
    }
}

impl Attempts {
    fn new(limits: FillLimits) -> Self {
        Self {
            limits,
            n_without_bytes: 0,
            n_registry_failures: 0,
            received_bytes: 0,
            tried_peers: BTreeSet::new(),
            failed_peers: BTreeSet::new(),
            last: None,
            has_asked_registry: false,
            has_peer_timed_out: false,
            is_store_next: false,
        }
    }

    /// Records how the last attempt ended. Returns whether to try another source.
    fn record_failure(&mut self, failure: &SourceFailure) -> bool {
        let has_time_left = self.has_time_left(failure);
        if failure.received_bytes > self.received_bytes {
            self.received_bytes = failure.received_bytes;
            self.n_registry_failures = 0;
            self.n_without_bytes = 0;
        }
        match (self.last, &failure.error) {
            (Some(FetchFrom::SourceRegistry), PullError::Unavailable { .. } | PullError::RateLimited { .. }) => {
                self.n_registry_failures += 1;
                self.n_registry_failures < REGISTRY_FAILURES_MAX && has_time_left
            }
            (Some(FetchFrom::OngoingFetch(_)), PullError::Timeout(_)) => {
                self.has_peer_timed_out = true;
                true
            }
            // A node without a replica may still be the owner, which fetches the blob.
            (Some(FetchFrom::Copy(_) | FetchFrom::OngoingFetch(_)), PullError::NotFound | PullError::Timeout(_)) => {
                true
            }
            (Some(FetchFrom::Store), _) => true,
            // The owner passes on the answer of the source registry, which would be the same through any other node.
            (Some(FetchFrom::Owner(_)), PullError::NotFound | PullError::Denied(_) | PullError::Timeout(_)) => false,
            (Some(FetchFrom::Copy(peer) | FetchFrom::Owner(peer) | FetchFrom::OngoingFetch(peer)), _) => {
                self.failed_peers.insert(peer);
                has_time_left
            }
            (Some(FetchFrom::SourceRegistry) | None, _) => false,
        }
    }

    /// Whether there is time for another source. A node that fails after nearly the whole timeout for source registries
    /// was waiting for the source registry, and the next node would do the same.
    fn has_time_left(&self, failure: &SourceFailure) -> bool {
        let has_new_bytes = failure.received_bytes > self.received_bytes;
        let timeout = if has_new_bytes {
            self.limits.no_progress
        } else {
            self.limits.first_byte
        };
        failure.silent_for < timeout - timeout / 10
    }

    /// Whether this node may wait for another node's fetch: only before it has received bytes or begun its own
    /// fetch, and before any node failed or timed out. Later, other nodes may be waiting for this node, and two nodes
    /// must not wait for each other.
    fn may_wait_for_peers(&self) -> bool {
        self.received_bytes == 0 && self.failed_peers.is_empty() && !self.has_asked_registry && !self.has_peer_timed_out
    }

    fn choose_next(&self, view: &PeerView, digest: &Digest, allowed: AllowedSources) -> Option<FetchFrom> {
        let ranking = view.ranking(digest.as_str());
        let is_usable = |ordinal: &Ordinal| view.is_up(*ordinal) && !self.failed_peers.contains(ordinal);
        let is_untried =
            |ordinal: &&Ordinal| **ordinal != view.own() && is_usable(ordinal) && !self.tried_peers.contains(ordinal);
        let untried_peer = ranking.iter().find(is_untried).copied();
        if allowed.copies
            && let Some(&peer) = view.copy_order(digest).iter().find(is_untried)
        {
            return Some(FetchFrom::Copy(peer));
        }
        if allowed.owner
            && let Some(owner) = ranking.iter().copied().find(is_usable)
            && view.may_wait_for(owner, digest.as_str())
        {
            return Some(FetchFrom::Owner(owner));
        }
        if self.is_store_next {
            return Some(FetchFrom::Store);
        }
        if allowed.ongoing_fetches
            && self.may_wait_for_peers()
            && let Some(peer) = untried_peer
        {
            return Some(FetchFrom::OngoingFetch(peer));
        }
        allowed.source_registry.then_some(FetchFrom::SourceRegistry)
    }
}

#[cfg(test)]
mod tests;
