//! Implements the registry API: checks access, and answers requests for manifests, blobs and lists from the cache or
//! the source registry.

use std::sync::Arc;

use daemon::runtime::one_line;
use distribution::{
    BlobAnswer, BlobQuery, ManifestAnswer, ManifestQuery, Notes, ReferrersAnswer, ReferrersQuery, RegistryError,
    RequestContext, Source, TagList, TagsQuery,
};
use meta::view::RESERVED_HOST;
use oci::{Digest, ManifestReference, RawManifest, Repository, RepositoryName, SourceHost};
use proto::swarm::{Assignment, Join, Report};
use raft::MetaHandle;
use tokio::time::timeout;
use upstream::RegistryClient;

use crate::access::hosts;
use crate::access::read_access::{ReadAccess, Reader};
use crate::access::share::Share;
use crate::api::metrics::Answers;
use crate::balance::Balancer;
use crate::error::{PullError, RequestedObject, SOURCE_RETRY_AFTER};
use crate::images::gc::usage_log::UsageLog;
use crate::pull::blobs::Blobs;
use crate::pull::listings::Listings;
use crate::pull::manifests::Manifests;
use crate::pull::referrers::{Referrers, ReferrersRequest};
use crate::pull::tags::Tags;
use crate::pull_log::PullLog;
use crate::recalls::Recalls;
use crate::request::{NEXT_HOST_TIMEOUT, RequestScope};
use crate::sources::Sources;
use crate::swarms::Swarms;
use crate::traffic::requests::RequestCounter;

/// The registry API of this cache node.
pub(crate) struct Registry {
    parts: Arc<RegistryParts>,
    metrics: Answers,
    /// Set behind the shared port, which checks access and limits the wait itself.
    share: Option<Arc<Share>>,
}

/// The dependencies of [`Registry`].
pub(crate) struct RegistryParts {
    /// The replicated state.
    pub metadata: MetaHandle,
    /// Has the configured hosts that a path `host-port` may refer to. The state has the other known hosts.
    pub client: RegistryClient,
    /// Whether the cluster has no certificates, so that requests without TLS may come from kuik's own components.
    pub trusts_plain: bool,
    /// Decides which clients may read which repositories.
    pub read_access: ReadAccess,
    pub manifests: Arc<Manifests>,
    pub tags: Arc<Tags>,
    pub blobs: Arc<Blobs>,
    pub balancer: Arc<Balancer>,
    pub swarms: Arc<Swarms>,
    pub listings: Listings,
    pub referrers: Arc<Referrers>,
    /// Takes note of the images that clients pull.
    pub usage: UsageLog,
    /// Counts hits and misses.
    pub traffic: RequestCounter,
    pub recalls: Arc<Recalls>,
    pub pulls: Arc<PullLog>,
}

impl Registry {
    pub(crate) fn new(parts: RegistryParts) -> Self {
        Self {
            parts: Arc::new(parts),
            metrics: Answers::new(),
            share: None,
        }
    }

    /// Returns the API for requests that the shared port has authorized.
    pub(super) fn for_shared_port(&self, share: Arc<Share>) -> Self {
        Self {
            parts: Arc::clone(&self.parts),
            metrics: Answers::new(),
            share: Some(share),
        }
    }

    pub(super) fn sources(&self) -> Arc<Sources> {
        Arc::clone(&self.parts.traffic.sources)
    }

    /// Returns the repository that a request names, if the client may read it.
    async fn repository(
        &self,
        name: &RepositoryName,
        context: &RequestContext,
        by_digest: bool,
    ) -> Result<Repository, PullError> {
        let repository = self.parse_name(name, context)?;
        self.authorize(&repository, context, by_digest).await?;
        Ok(repository)
    }

    async fn authorize(
        &self,
        repository: &Repository,
        context: &RequestContext,
        by_digest: bool,
    ) -> Result<(), PullError> {
        // Blobs that are copied between nodes are recorded under this host. It would give clients access to blobs of
        // any repository.
        if repository.host.as_str() == RESERVED_HOST && self.scope(context).needs_proof() {
            return Err(PullError::NotFound);
        }
        if self.share.is_some() {
            return Ok(());
        }
        let (reader, read_access) = (Reader::of(context), &self.parts.read_access);
        if reader == Reader::CacheNode && context.login.is_some() && !read_access.is_open(repository) {
            return Err(PullError::unavailable(
                "the requesting cache node does not know yet that the repository is private",
            ));
        }
        read_access.authorize(&reader, repository, by_digest).await
    }

    /// Refuses a recalled digest. Other cache nodes get it: they keep its replicas, and would take a refusal for a reason
    /// to serve an older image of the tag.
    fn check_recall(&self, digest: &Digest, request: RequestScope) -> Result<(), PullError> {
        match self.parts.recalls.refusal(digest) {
            Some(why) if !request.is_from_cache_node() => Err(PullError::Denied(why)),
            _ => Ok(()),
        }
    }

    /// Takes the report of a swarm's member. A proxy that is not a member yet passes the checks of a request for the blob.
    ///
    /// # Errors
    /// [`PullError`], as for that request.
    pub(crate) async fn report(&self, context: &RequestContext, report: &Report) -> Result<Assignment, PullError> {
        let repository = report.repository.parse().map_err(PullError::Name)?;
        let blob = (repository, report.digest.parse().map_err(|_| PullError::NotFound)?);
        let swarms = &self.parts.swarms;
        if !swarms.is_member(&blob, &report.member) {
            self.authorize(&blob.0, context, true).await?;
            // A report must not cost the source a request.
            let request = self.scope(context).limited_to_proxy().cached_only();
            let size_bytes = self.parts.blobs.stat(&blob.0, &blob.1, request).await?.size;
            swarms.take_over(&blob, size_bytes.ok_or(PullError::NotFound)?, &report.member);
        }
        let not_tracked = || PullError::unavailable("this node does not track the blob");
        let (assignment, peer_bytes) = swarms.report(&blob, report).ok_or_else(not_tracked)?;
        self.parts.traffic.sent_by_peers(&blob.0, peer_bytes);
        Ok(assignment)
    }

    /// Adds a proxy to the blob's swarm if it asks for that. Returns the referral if it is to read from peers.
    fn referral(&self, query: &BlobQuery, answer: &BlobAnswer) -> Option<RegistryError> {
        let is_whole = !query.head && query.range.is_none();
        let join = query
            .context
            .swarm
            .as_ref()
            .filter(|_| is_whole && self.scope(&query.context).is_from_proxy())?;
        let join: Join = serde_json::from_slice(join.as_bytes()).ok()?;
        let blob = (self.parse_name(&query.name, &query.context).ok()?, query.digest.clone());
        let (size_bytes, notes) = (answer.size?, answer.notes);
        self.parts
            .swarms
            .join(&blob, size_bytes, &join)
            .then_some(RegistryError::Referred { size_bytes, notes })
    }

    fn parse_name(&self, name: &RepositoryName, context: &RequestContext) -> Result<Repository, PullError> {
        if let Some(share) = &self.share {
            return share.repository(name, context.ns.as_ref());
        }
        Repository::from_path(name, context.ns.as_ref(), |host| self.is_known_host(host)).map_err(PullError::Name)
    }

    fn is_known_host(&self, host: &SourceHost) -> bool {
        let known = hosts::is_known(
            &self.parts.metadata.local(),
            &self.parts.client.configured_hosts(),
            host,
        );
        known.unwrap_or_else(|error| {
            tracing::error!(error = one_line(&error), "cannot read the replicated state");
            false
        })
    }

    fn scope(&self, context: &RequestContext) -> RequestScope {
        let read_access = &self.parts.read_access;
        let request = RequestScope::from_context(context, self.parts.trusts_plain);
        if self.share.is_some() {
            request.on_shared_port()
        } else if read_access.is_enforced() && Reader::of(context) != Reader::CacheNode {
            // Otherwise a client that claims to be a cache node would get blobs without proof.
            request.limited_to_proxy()
        } else {
            request
        }
    }

    /// Notes that a client has pulled an image.
    fn note_use(&self, repository: &Repository, query: &ManifestQuery, digest: &Digest, request: RequestScope) {
        // The pull was noted where it began.
        if !request.counts_as_use() || query.context.continues_pull {
            return;
        }
        let state = self.parts.metadata.local();
        let image = (repository, &query.reference);
        let noted = self.parts.usage.note(&state, image, digest, !request.is_from_proxy());
        if let Err(error) = noted {
            tracing::error!(error = one_line(&error), "cannot read the replicated state");
        }
    }

    /// Stale answers raise the alert about outages, and an offline registry has none.
    fn counted_notes(&self, query: &ManifestQuery, mut notes: Notes) -> Notes {
        let is_offline = |repository: Repository| self.parts.client.is_offline(&repository.host);
        if notes.warning.is_some() && self.parse_name(&query.name, &query.context).is_ok_and(is_offline) {
            notes.warning = None;
        }
        notes
    }

    /// Counts a request that has failed, unless the error is the client's.
    fn count_failure(
        &self,
        name: &RepositoryName,
        reference: &ManifestReference,
        context: &RequestContext,
        error: &RegistryError,
    ) {
        if error.status().0.is_server_error()
            && let Ok(repository) = self.parse_name(name, context)
        {
            self.parts.traffic.failure(&repository, reference, self.scope(context));
        }
    }

    /// Proxies and cache nodes take one node's refusal for that of all nodes. Without a quorum, this node may lack
    /// credentials that the other nodes have, so it reports the source's refusal as a failure of the source.
    fn soften_refusal(&self, error: PullError, request: RequestScope) -> PullError {
        let may_lag = || self.parts.read_access.is_enforced() && !self.parts.metadata.status().borrow().has_quorum;
        let has_other_nodes = request.is_from_proxy() || request.is_from_cache_node();
        match error {
            PullError::Denied(why) if has_other_nodes && may_lag() => PullError::Unavailable {
                why,
                after: Some(SOURCE_RETRY_AFTER),
            },
            other => other,
        }
    }

    async fn find_blob(&self, query: &BlobQuery, request: RequestScope) -> Result<(Repository, BlobAnswer), PullError> {
        self.check_recall(&query.digest, request)?;
        let repository = self.repository(&query.name, &query.context, true).await?;
        let answer = if query.head {
            self.parts.blobs.stat(&repository, &query.digest, request).await
        } else {
            self.parts.blobs.answer(&repository, &query.digest, request).await
        };
        let answer = answer.map_err(|error| self.soften_refusal(error, request))?;
        // This node may have learned meanwhile that the repository is private, and have used its credentials.
        self.authorize(&repository, &query.context, true).await?;
        Ok((repository, answer))
    }

    async fn find_manifest(&self, query: &ManifestQuery) -> Result<ManifestAnswer, PullError> {
        let (digest, request) = (query.reference.digest(), self.scope(&query.context));
        digest.map_or(Ok(()), |digest| self.check_recall(digest, request))?;
        let repository = self.repository(&query.name, &query.context, digest.is_some()).await?;
        if let Some(answer) = self.head_only(&repository, query, request).await? {
            self.check_recall(&answer.digest, request)?;
            self.note_pull(&repository, query, &answer, request);
            return Ok(answer);
        }
        // In a cluster, the reserve of a source's rate limit is for pods.
        let may_harm_pods = self.share.is_some() && self.parts.read_access.is_enforced();
        if !may_harm_pods || self.parts.traffic.sources.leaves_reserve(&repository, digest) {
            return self.manifest_in(repository, query, request).await;
        }
        let why = format!(
            "not cached, and the rest of the rate limit of {} is reserved for pods",
            repository.host
        );
        match self.manifest_in(repository, query, request.cached_only()).await {
            Err(PullError::Timeout(_)) => Err(PullError::RateLimited { why, after: None }),
            answer => answer,
        }
    }

    /// Answers `HEAD` for a tag without its manifest, if the source's limits call for that.
    async fn head_only(
        &self,
        repository: &Repository,
        query: &ManifestQuery,
        request: RequestScope,
    ) -> Result<Option<ManifestAnswer>, PullError> {
        let Some(tag) = query.reference.tag().filter(|_| query.head) else {
            return Ok(None);
        };
        let Some(head) = Box::pin(self.parts.tags.head_only(repository, tag, request)).await? else {
            return Ok(None);
        };
        // This node may have learned meanwhile that the repository is private, and have used its credentials.
        self.authorize(repository, &query.context, false).await?;
        Ok(head.size_bytes.map(|size| ManifestAnswer {
            media_type: head.media_type,
            digest: head.digest,
            size,
            bytes: bytes::Bytes::new(),
            notes: Notes::from_source(Source::Upstream),
        }))
    }

    async fn manifest_in(
        &self,
        repository: Repository,
        query: &ManifestQuery,
        request: RequestScope,
    ) -> Result<ManifestAnswer, PullError> {
        let answer = match &query.reference {
            ManifestReference::Digest(digest) => {
                let found = self.parts.manifests.by_digest(&repository, digest, request).await;
                let found = found.map_err(|error| self.soften_refusal(error, request))?;
                manifest_answer(&found.raw, Notes::from_source(found.source), query.head)
            }
            ManifestReference::Tag(tag) => {
                let answer = self.parts.tags.by_tag(&repository, tag, request).await;
                let answer = answer.map_err(|error| self.soften_refusal(error, request))?;
                let notes = Notes {
                    cache_index: answer.cache_index,
                    warning: answer.warning,
                    source: Some(answer.source),
                    fresh_for: self.parts.tags.fresh_for((&repository, tag), &answer, request),
                };
                manifest_answer(&answer.raw, notes, query.head)
            }
        };
        // This node may have learned meanwhile that the repository is private, and have used its credentials.
        let by_digest = query.reference.digest().is_some();
        self.authorize(&repository, &query.context, by_digest).await?;
        if !by_digest {
            self.check_recall(&answer.digest, request)?;
        }
        self.note_use(&repository, query, &answer.digest, request);
        self.note_pull(&repository, query, &answer, request);
        self.parts.traffic.manifest(&repository, query, &answer, request);
        Ok(answer)
    }

    fn note_pull(
        &self,
        repository: &Repository,
        query: &ManifestQuery,
        answer: &ManifestAnswer,
        request: RequestScope,
    ) {
        let is_fetched = match answer.notes.source {
            Some(Source::Peer) => self.parts.traffic.sources.downloads().is_uncharged(&answer.digest),
            source => source == Some(Source::Upstream),
        };
        self.parts.pulls.note(repository, query, (answer, is_fetched), request);
    }
}

fn manifest_answer(raw: &RawManifest, notes: Notes, head: bool) -> ManifestAnswer {
    ManifestAnswer {
        media_type: raw.media_type().clone(),
        digest: raw.digest().clone(),
        size: raw.bytes().len() as u64,
        bytes: if head { bytes::Bytes::new() } else { raw.bytes().clone() },
        notes,
    }
}

/// Limits the wait of a client that can try the next host. The fetch that was started for the client continues.
async fn within_client_timeout<T>(
    request: RequestScope,
    answer: impl Future<Output = Result<T, PullError>>,
) -> Result<T, PullError> {
    if !request.has_next_host {
        return answer.await;
    }
    match timeout(NEXT_HOST_TIMEOUT, answer).await {
        Ok(answer) => answer,
        Err(_) => Err(PullError::unavailable("not cached yet, try the next host")),
    }
}

impl distribution::Registry for Registry {
    async fn manifest(&self, query: ManifestQuery) -> Result<ManifestAnswer, RegistryError> {
        let request = self.scope(&query.context);
        let answer = within_client_timeout(request, self.find_manifest(&query)).await;
        let answer = answer.map_err(|error| {
            if request.has_client() {
                error.into_registry_error(RequestedObject::Manifest)
            } else {
                error.into_background_error(RequestedObject::Manifest)
            }
        });
        let notes = answer.as_ref().map(|found| self.counted_notes(&query, found.notes));
        self.metrics.manifest(notes.as_ref().map_err(|error| *error));
        answer.inspect_err(|error| self.count_failure(&query.name, &query.reference, &query.context, error))
    }

    async fn blob(&self, query: BlobQuery) -> Result<BlobAnswer, RegistryError> {
        let request = self.scope(&query.context);
        let found = within_client_timeout(request, self.find_blob(&query, request)).await;
        let (repository, answer) = found.map_err(|error| {
            let error = error.into_registry_error(RequestedObject::Blob);
            self.metrics.blob(Err(&error));
            let reference = ManifestReference::Digest(query.digest.clone());
            self.count_failure(&query.name, &reference, &query.context, &error);
            error
        })?;
        // A redirected request counts on the node that serves it.
        let answer = self.parts.balancer.admit(&repository, &query, answer, request)?;
        if !query.head && request.counts_as_use() {
            self.parts.usage.note_blob(&repository, &query.digest);
        }
        self.parts.traffic.blob(&repository, &query, &answer, request);
        self.metrics.blob(Ok(&answer.notes));
        self.referral(&query, &answer).map_or(Ok(answer), Err)
    }

    async fn tags(&self, query: TagsQuery) -> Result<TagList, RegistryError> {
        let request = self.scope(&query.context);
        let answer = async {
            let repository = self.repository(&query.name, &query.context, false).await?;
            let list = self.parts.listings.tags(&repository, query.limit, query.last.as_ref());
            list.await.map_err(|error| self.soften_refusal(error, request))
        };
        within_client_timeout(request, answer)
            .await
            .map_err(|error| error.into_registry_error(RequestedObject::Repository))
    }

    async fn referrers(&self, query: ReferrersQuery) -> Result<ReferrersAnswer, RegistryError> {
        let request = self.scope(&query.context);
        let answer = async {
            let repository = self.repository(&query.name, &query.context, false).await?;
            let list = ReferrersRequest {
                repository,
                subject: query.digest,
                artifact_type: query.artifact_type,
                last: query.last,
            };
            let list = self.parts.referrers.list(list, request);
            list.await.map_err(|error| self.soften_refusal(error, request))
        };
        let answer = within_client_timeout(request, answer).await;
        let answer = answer.map_err(|error| error.into_registry_error(RequestedObject::Repository))?;
        answer.ok_or(RegistryError::NoReferrersApi)
    }
}
