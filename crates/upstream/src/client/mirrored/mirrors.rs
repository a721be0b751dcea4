//! The mirrors that one request may still use, and the order in which they are tried.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use oci::{Digest, Repository};
use tokio::time::{Instant, timeout};

use super::{MirrorOutcome, MirrorPolicy, MirroredClient, Reach, silence};
use crate::client::{Identity, RegistryClient};
use crate::config::{Mirror, RetryPolicy, Timeouts};
use crate::error::{Phase, Target, UpstreamError};

/// Timeout for a mirror's response. It is long because a pull-through cache first fetches the image itself. If the
/// source has failed, its error is held back for up to this long.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for more data of a mirror's body.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(5);

/// The mirrors of a repository that have not delivered anything for a request yet.
pub(super) struct Mirrors {
    unused: Vec<MirrorRepository>,
    policy: Arc<dyn MirrorPolicy>,
    silence_max: Duration,
}

/// A repository at a mirror, and the client for it.
struct MirrorRepository {
    client: RegistryClient,
    repository: Repository,
    is_of_prefix: bool,
}

impl Mirrors {
    /// Returns the mirrors that may be asked for `digest`, or for a tag. Those that have failed recently come last.
    pub(super) fn of(client: &MirroredClient, repository: &Repository, digest: Option<&Digest>) -> Self {
        let (source, policy) = (&client.source, Arc::clone(&client.policy));
        let config = source.shared.config();
        let configured = config.rule(&repository.host).map_or(&[][..], |rule| &rule.mirrors);
        let mut unused = Vec::new();
        if !configured.is_empty() && client.reach != Reach::Source {
            let is_public = policy.allows(repository, digest);
            let at = |mirror: &Mirror| {
                let mut mirror = mirror.clone();
                match &mut mirror.parent {
                    Some(access) => *access = policy.parent_access(repository, digest)?,
                    None if is_public => {}
                    None => return None,
                }
                MirrorRepository::of(source, &mirror, repository)
            };
            unused.extend(configured.iter().filter_map(at));
            // A mirror of a prefix has the repository under another name. If that name is private, it must not become
            // readable through this one.
            unused.retain(|at| !at.is_of_prefix || policy.allows(&at.repository, digest));
            if client.reach == Reach::NotLimitedSource {
                unused.retain(|at| at.client.budget(&at.repository).blocked_until(Instant::now()).is_none());
            }
            let wrong_blobs = &source.shared.wrong_blobs;
            unused.retain(|at| !digest.is_some_and(|digest| wrong_blobs.is_wrong(&at.repository, digest)));
            unused.sort_by_cached_key(|at| {
                let has_broken = digest.is_some_and(|digest| wrong_blobs.has_broken(&at.repository, digest));
                (has_broken, source.last_failure(&at.repository).is_some())
            });
        }
        Self {
            unused,
            policy,
            silence_max: client.silence_max(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.unused.is_empty()
    }

    /// Returns the client for the parent cache, and the repository there.
    pub(super) fn into_parent(self) -> Option<(RegistryClient, Repository)> {
        let parent = self.unused.into_iter().find(|at| at.client.is_for_parent())?;
        Some((parent.client, parent.repository))
    }

    pub(super) fn has_one_of_prefix(&self) -> bool {
        self.unused.iter().any(|at| at.is_of_prefix)
    }

    /// Keeps only the mirrors of the whole registry, and drops those of a prefix of repository names.
    pub(super) fn keep_only_of_registry(&mut self) {
        self.unused.retain(|at| !at.is_of_prefix);
    }

    /// Keeps only the mirrors of a prefix of repository names, and drops those of the whole registry.
    pub(super) fn keep_only_of_prefix(&mut self) {
        self.unused.retain(|at| at.is_of_prefix);
    }

    /// Sends no credentials to the mirrors. A parent needs its login, and is told to send only public content.
    pub(super) fn make_anonymous(&mut self) {
        for at in self.unused.iter_mut().filter(|at| !at.client.is_for_parent()) {
            at.client.identity = Identity::Anonymous;
        }
    }

    /// Returns the first success, and does not use its mirror again. The next mirror is tried when the one before has
    /// failed or is silent. `target` is the request to the source.
    pub(super) async fn first<T, F>(
        &mut self,
        target: &Target,
        request: impl Fn(RegistryClient, Repository) -> F,
    ) -> Option<T>
    where
        F: Future<Output = Result<T, UpstreamError>>,
    {
        let mut running = FuturesUnordered::new();
        // When each request began, until it ends.
        let mut started: Vec<Option<Instant>> = Vec::new();
        let (winner, content) = loop {
            if let Some(at) = self.unused.get(started.len()) {
                let (index, response) = (started.len(), self.ask(at, &request));
                running.push(async move { (index, response.await) });
                started.push(Some(Instant::now()));
            }
            if let Ok(ended) = timeout(self.silence_max, running.next()).await {
                let (index, content) = ended?;
                started[index] = None;
                if let Some(content) = content {
                    break (index, content);
                }
            }
        };
        drop(running);
        for (at, since) in self.unused[..winner].iter().zip(started) {
            if let Some(since) = since {
                let target = Target::new(at.repository.host.as_str(), target.thing());
                self.record(at, Some(&silence(&target, Phase::Headers, since)));
            }
        }
        self.unused.remove(winner);
        Some(content)
    }

    /// Sends the request to all mirrors at once, and returns true at the first success.
    pub(super) async fn any<T, F>(&self, request: impl Fn(RegistryClient, Repository) -> F) -> bool
    where
        F: Future<Output = Result<T, UpstreamError>>,
    {
        let mut running: FuturesUnordered<_> = self.unused.iter().map(|at| self.ask(at, &request)).collect();
        while let Some(content) = running.next().await {
            if content.is_some() {
                return true;
            }
        }
        false
    }

    async fn ask<T, F>(&self, at: &MirrorRepository, request: &impl Fn(RegistryClient, Repository) -> F) -> Option<T>
    where
        F: Future<Output = Result<T, UpstreamError>>,
    {
        let result = Box::pin(request(at.client.clone(), at.repository.clone())).await;
        self.record(at, result.as_ref().err());
        result.ok()
    }

    fn record(&self, at: &MirrorRepository, failure: Option<&UpstreamError>) {
        let outcome = match failure {
            None => MirrorOutcome::Found,
            Some(UpstreamError::NotFound { .. }) => MirrorOutcome::Missing,
            Some(failure) => {
                at.client.note(&at.repository, failure);
                MirrorOutcome::Failed
            }
        };
        tracing::debug!(repository = %at.repository, ?outcome, "mirror queried");
        self.policy.count(outcome);
    }
}

impl MirrorRepository {
    /// Creates the client for a mirror. It has only the configured credentials of the mirror's host, and none of the
    /// source's.
    fn of(source: &RegistryClient, mirror: &Mirror, repository: &Repository) -> Option<Self> {
        let is_of_prefix = mirror.is_of_prefix();
        let client = RegistryClient {
            shared: Arc::clone(&source.shared),
            timeouts: Timeouts {
                headers: source.timeouts.headers.min(RESPONSE_TIMEOUT),
                no_progress: source.timeouts.no_progress.min(STALL_TIMEOUT),
                retry: RetryPolicy::NEVER,
            },
            delegated: None,
            identity: Identity::Known,
            granted: None,
            mirror: (!is_of_prefix).then(|| Arc::new(mirror.clone())),
        };
        let repository = mirror.repository(repository)?;
        Some(Self {
            client,
            repository,
            is_of_prefix,
        })
    }
}
