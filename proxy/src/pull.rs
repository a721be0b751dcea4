//! Finds what a runtime requests, at a cache node or at its source registry.
//!
//! Guarantees:
//! - A pull is refused only after a request to the source registry itself. The exceptions are that such a request is
//!   impossible, that the cache nodes ask for a login, that the image is recalled, and that the client is a probe or has
//!   a next host.
//! - The bytes for the client were verified here, or by a cache node behind an authenticated link.
//! - A tag never goes back to an older version while any backend knows a newer version.
//! - A client with a next host gets an error after [`Pull::next_host_limit`], so that it tries that host.

mod body;
mod download_turns;
mod hedging;
mod next_backend;
mod node_queries;
mod progress;
mod proof;
mod redirects;
mod search;

use std::sync::Arc;
use std::time::Duration;

use daemon::defect::Defect;
use distribution::{ManifestAnswer, ReferrersAnswer, TagList, Warning};
use futures::{FutureExt, TryFutureExt};
use meta::placement;
use node_client::Offer;
use oci::{ByteRange, ManifestReference, RangeHeader, Repository, ResolvedRange, Tag};
use tokio::time::Instant;

pub(crate) use body::Body;
pub(crate) use download_turns::DownloadTurns;
use search::Search;

use crate::backend_client::{
    Backend, BackendClient, BackendFuture, BlobRequest, BlobStat, Client, ClientAccess, ClientFallback,
    ManifestRequest, OpenBlob, Ordinal, Part, ReferrersRequest, TagsRequest,
};
use crate::breakers::Breakers;
use crate::cache_nodes::CacheNodes;
use crate::delegated_tokens::DelegatedTokens;
use crate::failure::Failure;
use crate::metrics::{Metrics, Outcome};
use crate::missed_manifests::MissedManifests;
use crate::recalls::Recalls;
use crate::refusal::Refusal;
use crate::swarm::{Invitation, Swarms};
use crate::tag_versions::{Judgement, TagVersions};

/// The state that all pulls share.
pub(crate) struct Pull<S> {
    pub(crate) backends: S,
    pub(crate) cache_nodes: Arc<CacheNodes>,
    pub(crate) breakers: Arc<Breakers>,
    pub(crate) tag_versions: TagVersions,
    pub(crate) delegated_tokens: Arc<DelegatedTokens>,
    pub(crate) missed_manifests: MissedManifests,
    pub(crate) recalls: Recalls,
    /// `None` without peer exchange.
    pub(crate) peers: Option<Arc<Swarms>>,
    pub(crate) metrics: Metrics,
    pub(crate) download_turns: DownloadTurns,
    /// The timeout of a request whose client has a next host.
    pub(crate) next_host_limit: Duration,
    /// The timeouts that the cache nodes use for a source registry.
    pub(crate) source_timeouts: upstream::Timeouts,
}

impl<S: BackendClient> Pull<S> {
    /// Finds a manifest by tag or digest.
    pub(crate) async fn manifest(&self, mut request: ManifestRequest) -> Result<ManifestAnswer, Refusal> {
        let tag = tag_of(&request.reference).cloned();
        request.cache_index = tag
            .as_ref()
            .and_then(|tag| self.tag_versions.get(&request.repository, tag));
        let key = manifest_key(&request.repository, &request.reference);
        let mut search = self.search(&self.cache_nodes.ranked(&key), &request.repository, &request.client);
        if tag.is_some() {
            search = search.for_tag();
        }
        let mut behind = None;
        loop {
            let result = self
                .find(&mut search, &|backend| self.backends.manifest(backend, &request))
                .await;
            match result {
                Ok((backend, answer)) if self.is_behind(&request, tag.as_ref(), &answer) => {
                    search.failed(backend, Failure::Outdated);
                    behind.get_or_insert((backend, answer));
                }
                // The caller refuses it, with the reason.
                Ok((_, answer)) if self.recalls.refusal(&answer.digest).is_some() => {
                    self.refused(&search, Refusal::Recalled);
                    return Ok(answer);
                }
                Ok((backend, answer)) => {
                    if backend == Backend::Upstream && !request.continues_pull {
                        self.recalls
                            .note_fallback(&request.repository, &request.reference, &answer.digest);
                    }
                    match backend {
                        Backend::Node(_) if !search.uses_tokens() => {}
                        Backend::Node(_) => self.delegated_tokens.request(&request.repository, Instant::now()),
                        Backend::Upstream if self.cache_nodes.is_empty() => {}
                        Backend::Upstream => {
                            self.missed_manifests
                                .add(&request.repository, &request.reference, Instant::now());
                        }
                    }
                    return Ok(self.answered(&search, backend, answer));
                }
                // No backend has a newer state: an old answer with a warning is better than none.
                Err(refusal) if behind.is_some() && refusal != Refusal::Recalled => {
                    let (backend, mut answer) = behind.ok_or(Refusal::Unavailable)?;
                    answer.notes.warning = Some(Warning::Stale);
                    return Ok(self.answered(&search, backend, answer));
                }
                Err(refusal) => {
                    // The client will pull the image from its next host, but the image should still be cached.
                    if refusal == Refusal::TimedOut && request.client.fallback != ClientFallback::None {
                        self.missed_manifests
                            .add(&request.repository, &request.reference, Instant::now());
                    }
                    return Err(self.refused(&search, refusal));
                }
            }
        }
    }

    /// Finds a blob and opens it at the start of `range`. The reader then selects what it sends.
    pub(crate) async fn blob(
        self: &Arc<Self>,
        mut request: BlobRequest,
        range: Option<RangeHeader>,
    ) -> Result<(BlobStat, Body<S>), Refusal> {
        let mut search = self.blob_search(&request);
        let part = match range {
            None => Part::WHOLE,
            Some(range) if range.start().is_none() => self.part_by_size(&mut search.clone(), &request, range).await?,
            Some(range) => part_from_start(range),
        };
        let peers = self
            .peers
            .as_ref()
            .filter(|_| range.is_none() && !request.client.is_probe);
        let invitation = peers.and_then(|peers| peers.invite(&request.digest));
        request.offer.swarm = invitation.as_ref().and_then(Invitation::header);
        let result = self
            .find(&mut search, &|backend| {
                self.open_balanced(backend, &request, part).boxed()
            })
            .await;
        request.offer = Offer::default();
        let (_, (backend, opened)) = result.map_err(|refusal| self.refused(&search, refusal))?;
        let stat = BlobStat {
            size: opened.size,
            source: opened.source,
        };
        self.metrics
            .answered(Outcome::Found(backend, opened.source), search.elapsed());
        let member = invitation.and_then(|invitation| invitation.accept(&request, &opened, (backend, search.nodes())));
        Ok((
            stat,
            Body::new(Arc::clone(self), request, search, (backend, opened), member),
        ))
    }

    /// Finds a blob's properties without its bytes.
    pub(crate) async fn stat(&self, request: &BlobRequest) -> Result<BlobStat, Refusal> {
        let mut search = self.blob_search(request);
        let result = self
            .find(&mut search, &|backend| self.backends.stat(backend, request))
            .await;
        let (backend, stat) = result.map_err(|refusal| self.refused(&search, refusal))?;
        self.metrics
            .answered(Outcome::Found(backend, stat.source), search.elapsed());
        Ok(stat)
    }

    /// Lists tags.
    pub(crate) async fn tags(&self, request: &TagsRequest) -> Result<TagList, Refusal> {
        let nodes = self.cache_nodes.ranked(request.repository.to_string().as_bytes());
        let mut search = self.search(&nodes, &request.repository, &request.client);
        let result = self
            .find(&mut search, &|backend| self.backends.tags(backend, request))
            .await;
        result.map(|(_, list)| list)
    }

    /// Lists a manifest's referrers. `None` if its source registry does not support that.
    pub(crate) async fn referrers(&self, request: &ReferrersRequest) -> Result<Option<ReferrersAnswer>, Refusal> {
        let nodes = self.cache_nodes.ranked(&placement::digest_key(&request.digest));
        let mut search = self.search(&nodes, &request.repository, &request.client);
        let result = self
            .find(&mut search, &|backend| self.backends.referrers(backend, request))
            .await;
        result.map(|(_, answer)| answer)
    }

    /// Opens a blob. A source registry may send headers and then nothing, so its answer counts only with its first
    /// bytes.
    fn open<'a>(&'a self, backend: Backend, request: &'a BlobRequest, part: Part) -> BackendFuture<'a, OpenBlob> {
        let opening = self.backends.blob(backend, request, part);
        match backend {
            Backend::Node(_) => opening,
            Backend::Upstream => opening.and_then(OpenBlob::begun).boxed(),
        }
    }

    fn search(&self, nodes: &[Ordinal], repository: &Repository, client: &Client) -> Search {
        let limit = (client.fallback != ClientFallback::None).then_some(self.next_host_limit);
        let mut search = Search::new(nodes, repository, &self.breakers, limit);
        if client.fallback == ClientFallback::NextHostImmediately {
            search.failed(Backend::Upstream, Failure::SourceTimedOut);
        }
        match client.access {
            _ if client.is_probe || Defect::NoFallback.is_on() => search.without_tokens().without_source(),
            ClientAccess::OfNode => search,
            ClientAccess::OfLogin(_) => search.without_tokens(),
        }
    }

    fn blob_search(&self, request: &BlobRequest) -> Search {
        let nodes = self.cache_nodes.nearest(&placement::digest_key(&request.digest));
        self.search(&nodes, &request.repository, &request.client).for_blob()
    }

    /// Resolves a range that counts from the end of the blob.
    async fn part_by_size(
        &self,
        search: &mut Search,
        request: &BlobRequest,
        range: RangeHeader,
    ) -> Result<Part, Refusal> {
        let (_, stat) = self
            .find(search, &|backend| self.backends.stat(backend, request))
            .await?;
        Ok(match stat.size.map(|size| range.resolve(size)) {
            Some(ResolvedRange::Partial(range)) => part(range),
            Some(ResolvedRange::Full | ResolvedRange::Unsatisfiable) | None => Part::WHOLE,
        })
    }

    fn is_behind(&self, request: &ManifestRequest, tag: Option<&Tag>, answer: &ManifestAnswer) -> bool {
        let Some((tag, index)) = tag.zip(answer.notes.cache_index) else {
            return false;
        };
        self.tag_versions.judge(&request.repository, tag, index) == Judgement::Behind
    }

    fn answered(&self, search: &Search, backend: Backend, answer: ManifestAnswer) -> ManifestAnswer {
        let source = answer.notes.source.unwrap_or(distribution::Source::Upstream);
        self.metrics.answered(Outcome::Found(backend, source), search.elapsed());
        answer
    }

    fn refused(&self, search: &Search, refusal: Refusal) -> Refusal {
        self.metrics.answered(Outcome::Refused(refusal), search.elapsed());
        refusal
    }
}

/// Returns the key that ranks the cache nodes for a manifest.
fn manifest_key(repository: &Repository, reference: &ManifestReference) -> Vec<u8> {
    match reference {
        ManifestReference::Digest(digest) => placement::digest_key(digest),
        ManifestReference::Tag(tag) => placement::tag_key(repository, tag),
    }
}

fn tag_of(reference: &ManifestReference) -> Option<&Tag> {
    match reference {
        ManifestReference::Tag(tag) => Some(tag),
        ManifestReference::Digest(_) => None,
    }
}

fn part(range: ByteRange) -> Part {
    Part {
        start: range.start(),
        end: Some(range.end_exclusive()),
    }
}

/// Returns the part for a range with a first byte, whatever the length of the blob: it is resolved against the maximum
/// length.
fn part_from_start(range: RangeHeader) -> Part {
    match range.resolve(u64::MAX) {
        ResolvedRange::Partial(range) if range.end_exclusive() < u64::MAX => part(range),
        ResolvedRange::Partial(range) => Part {
            start: range.start(),
            end: None,
        },
        ResolvedRange::Full | ResolvedRange::Unsatisfiable => Part::WHOLE,
    }
}

#[cfg(test)]
mod tests;
