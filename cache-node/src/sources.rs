//! The source registries as this node sees them: which are down, what their rate limits allow, and coalesced
//! [`requests`] to them.
//!
//! A caller never waits for a source longer than its own timeout. A source that is known to be down gets only probes.
//! Content may come from its [`mirrors`] instead, which changes nothing about its health.

pub(crate) mod coalesce;
pub(crate) mod downloads;
pub(crate) mod health;
pub(crate) mod last_answers;
pub(crate) mod mirrors;
mod rate_limit;
mod requests;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use daemon::task::TaskSet;
use oci::{Digest, ImageReference, ManifestReference, RawManifest, Repository, SourceHost, Tag};
use proto::report::SourceCheck;
use tokio::time::Instant;
use upstream::{
    BlobHead, Fetched, ManifestHead, MirrorPolicy, MirroredClient, RegistryClient, TagsPage, UpstreamError,
};

use crate::error::PullError;
use crate::sources::coalesce::Coalescer;
use crate::sources::downloads::Downloads;
use crate::sources::health::{Health, Query, SourceHealth};
use crate::sources::last_answers::{LastAnswer, LastAnswers};

pub(crate) use requests::{CHECK_URGENCY, TAG_CHECK_TTL};

/// Maximum number of requests of each kind that are in flight or whose result is cached.
const REQUESTS_MAX: usize = 10_000;

/// A page of tags: the repository, the maximum number of tags, and the tag before the first.
type PageKey = (Repository, Option<usize>, Option<Tag>);
type HeadResult = Result<Fetched<ManifestHead>, UpstreamError>;
type ManifestResult = Result<RawManifest, UpstreamError>;

/// The client to the source registries. Callers that request the same thing at the same time share one request.
pub(crate) struct Sources {
    client: RegistryClient,
    mirrors: Arc<dyn MirrorPolicy>,
    health: Arc<Mutex<SourceHealth>>,
    last_answers: Arc<LastAnswers>,
    downloads: Arc<Downloads>,
    /// The checks of `kuik check`. The flag says whether a check has outlasted the call that started it.
    pub(crate) checks: Coalescer<ImageReference, (Result<SourceCheck, PullError>, bool)>,
    /// The checks of only copies that clients pull. The result is whether the registry still lacks the image.
    pub(crate) rechecks: Coalescer<ImageReference, bool>,
    /// The lookups of a tag at the mirror to which its repository has moved. The digest in the key is the image that
    /// the tag serves.
    pub(crate) successors: Coalescer<(Repository, Tag, Digest), Option<RawManifest>>,
    /// The last part of the key is whether a mirror may answer.
    tag_heads: Coalescer<(Repository, Tag, bool), HeadResult>,
    mirror_heads: Coalescer<(Repository, ManifestReference), bool>,
    /// Whether a mirror delivers a manifest that its source refuses.
    replacements: Coalescer<(Repository, ManifestReference), bool>,
    announcements: Coalescer<(Repository, Tag, Digest), ()>,
    manifests: Coalescer<(Repository, Digest), ManifestResult>,
    tag_manifests: Coalescer<(Repository, Tag), ManifestResult>,
    blob_heads: Coalescer<(Repository, Digest), Result<BlobHead, UpstreamError>>,
    pings: Coalescer<SourceHost, bool>,
    tag_pages: Coalescer<PageKey, Result<TagsPage, UpstreamError>>,
}

impl Sources {
    /// Sends requests with `client`, in `tasks`, and to the mirrors that `mirrors` allows.
    pub(crate) fn new(client: RegistryClient, mirrors: Arc<dyn MirrorPolicy>, tasks: &TaskSet) -> Self {
        Self {
            client,
            mirrors,
            health: Arc::default(),
            last_answers: Arc::default(),
            downloads: Arc::default(),
            checks: Coalescer::new("image check", tasks.clone(), REQUESTS_MAX).without_hedging(),
            rechecks: Coalescer::new("check of an only copy", tasks.clone(), REQUESTS_MAX).without_hedging(),
            successors: Coalescer::new("tag of a moved repository", tasks.clone(), REQUESTS_MAX),
            tag_heads: Coalescer::new("tag check", tasks.clone(), REQUESTS_MAX),
            mirror_heads: Coalescer::new("mirror check", tasks.clone(), REQUESTS_MAX),
            replacements: Coalescer::new("refusal check", tasks.clone(), REQUESTS_MAX),
            announcements: Coalescer::new("tag announcement", tasks.clone(), REQUESTS_MAX),
            manifests: Coalescer::new("manifest fetch", tasks.clone(), REQUESTS_MAX),
            tag_manifests: Coalescer::new("tag fetch", tasks.clone(), REQUESTS_MAX),
            blob_heads: Coalescer::new("blob check", tasks.clone(), REQUESTS_MAX),
            pings: Coalescer::new("registry check", tasks.clone(), REQUESTS_MAX),
            tag_pages: Coalescer::new("tags list", tasks.clone(), REQUESTS_MAX),
        }
    }

    /// Returns the client itself, for blobs and other requests that are not coalesced.
    pub(crate) fn client(&self) -> &RegistryClient {
        &self.client
    }

    /// Returns `client`, with the mirrors that this node may use.
    pub(crate) fn with_mirrors(&self, client: &RegistryClient) -> MirroredClient {
        client.with_mirrors(Arc::clone(&self.mirrors))
    }

    /// Whether a mirror may be asked for `digest`, or for a tag of `repository`.
    pub(crate) fn has_mirrors(&self, repository: &Repository, digest: Option<&Digest>) -> bool {
        self.with_mirrors(&self.client).has_mirrors(repository, digest)
    }

    /// Reports that a blob was wrong. Returns whether a mirror has sent it, which the next attempt leaves out.
    pub(crate) fn note_wrong_bytes(&self, digest: &Digest) -> bool {
        self.with_mirrors(&self.client).note_wrong_bytes(digest)
    }

    /// Returns the recent downloads, which decide whether a request is a miss.
    pub(crate) fn downloads(&self) -> &Downloads {
        &self.downloads
    }

    /// The timeout for a response about content that is not cached. A direct pull would wait as long while a slow
    /// source makes progress; if the source makes none, the registry client times out sooner.
    pub(crate) fn response_timeout(&self) -> Duration {
        self.client.timeouts().document()
    }

    /// Returns whether `query` is known to fail. When a probe is due, one caller gets [`Health::ProbeDue`] and must
    /// send the probe.
    pub(crate) fn health(&self, repository: &Repository, query: &Query) -> Health {
        self.lock_health().check(repository, query, Instant::now())
    }

    /// Whether `query` is known to fail, for callers that will not send a probe even if one is due.
    pub(crate) fn is_down(&self, repository: &Repository, query: &Query) -> bool {
        self.lock_health().is_down(repository, query)
    }

    /// Hosts that failed at the last request, and how long ago that was, for status reports.
    pub(crate) fn failures(&self) -> Vec<(SourceHost, Duration)> {
        self.lock_health().failures(Instant::now())
    }

    /// The last digest that the source reported to this node for a tag, for status reports.
    pub(crate) fn last_answer(&self, repository: &Repository, tag: &Tag) -> Option<LastAnswer> {
        self.last_answers.last_digest(repository, tag)
    }

    /// When the source last reported that the tag does not exist, in milliseconds since 1970. `None` if it has reported
    /// a digest since.
    pub(crate) fn missing_at_ms(&self, repository: &Repository, tag: &Tag) -> Option<u64> {
        self.last_answers.missing_at_ms(repository, tag)
    }

    fn lock_health(&self) -> MutexGuard<'_, SourceHealth> {
        lock(&self.health)
    }
}

fn lock(health: &Mutex<SourceHealth>) -> MutexGuard<'_, SourceHealth> {
    health.lock().unwrap_or_else(PoisonError::into_inner)
}
