//! The source registries as this node sees them: which are down, what their rate limits allow, and coalesced
//! [`requests`] to them.
//!
//! A caller never waits for a source longer than its own timeout. A source that is known to be down gets only probes.

pub(crate) mod coalesce;
pub(crate) mod downloads;
pub(crate) mod health;
pub(crate) mod last_answers;
mod rate_limit;
mod requests;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use daemon::task::TaskSet;
use oci::{Digest, RawManifest, Repository, SourceHost, Tag};
use tokio::time::Instant;
use upstream::{BlobHead, ManifestHead, RegistryClient, TagsPage, UpstreamError};

use crate::sources::coalesce::Coalescer;
use crate::sources::downloads::Downloads;
use crate::sources::health::{Health, Query, SourceHealth};
use crate::sources::last_answers::{LastAnswer, LastAnswers};

/// Maximum number of requests of each kind that are in flight or whose result is cached.
const REQUESTS_MAX: usize = 10_000;

/// A page of tags: the repository, the maximum number of tags, and the tag before the first.
type PageKey = (Repository, Option<usize>, Option<Tag>);
type HeadResult = Result<ManifestHead, UpstreamError>;
type ManifestResult = Result<RawManifest, UpstreamError>;

/// The client to the source registries. Callers that request the same thing at the same time share one request.
pub(crate) struct Sources {
    client: RegistryClient,
    health: Arc<Mutex<SourceHealth>>,
    last_answers: Arc<LastAnswers>,
    downloads: Arc<Downloads>,
    tag_heads: Coalescer<(Repository, Tag), HeadResult>,
    manifests: Coalescer<(Repository, Digest), ManifestResult>,
    tag_manifests: Coalescer<(Repository, Tag), ManifestResult>,
    blob_heads: Coalescer<(Repository, Digest), Result<BlobHead, UpstreamError>>,
    tag_pages: Coalescer<PageKey, Result<TagsPage, UpstreamError>>,
}

impl Sources {
    /// Sends requests with `client`, in `tasks`.
    pub(crate) fn new(client: RegistryClient, tasks: &TaskSet) -> Self {
        Self {
            client,
            health: Arc::default(),
            last_answers: Arc::default(),
            downloads: Arc::default(),
            tag_heads: Coalescer::new("tag check", tasks.clone(), REQUESTS_MAX),
            manifests: Coalescer::new("manifest fetch", tasks.clone(), REQUESTS_MAX),
            tag_manifests: Coalescer::new("tag fetch", tasks.clone(), REQUESTS_MAX),
            blob_heads: Coalescer::new("blob check", tasks.clone(), REQUESTS_MAX),
            tag_pages: Coalescer::new("tags list", tasks.clone(), REQUESTS_MAX),
        }
    }

    /// Returns the client itself, for blobs and other requests that are not coalesced.
    pub(crate) fn client(&self) -> &RegistryClient {
        &self.client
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
