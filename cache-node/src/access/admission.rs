//! Decides whether a namespace's pods may pull an image through the cache.
//!
//! A public repository is open to all, and a private repository needs a grant. For an unknown repository, the source is
//! queried without credentials. Repositories for which the cache itself has a configured credential are open to
//! everyone: that credential was configured for the whole cache. An access rule takes precedence: its repositories are
//! for the namespaces that it names, and for those with a grant. An image is admitted only if the cache can serve it a
//! moment later.

mod decision;
mod mirrors;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use daemon::runtime::one_line;
use daemon::task::TaskSet;
use futures::{StreamExt, TryStreamExt, stream};
use meta::{Command, Read, ReadError, SetVisibility, Visibility, view};
use oci::{ImageReference, ManifestReference, Repository};
use raft::MetaHandle;
use tokio::time::{Instant, timeout};
use upstream::{Identity, RegistryClient, RetryPolicy, Timeouts, UpstreamError};

use super::controller_heartbeat::ControllerHeartbeat;
use super::hosts::HostsWithPort;
use super::keys::KeyRing;
use super::rules::Rules;
use crate::proposals::Proposals;
use crate::request::Urgency;
use crate::sources::Sources;
use crate::sources::coalesce::Coalescer;
use crate::sources::health::{Health, Query};
pub(crate) use decision::Admission;
use decision::{Facts, KnownAccess, SourceAnswer};
use meta::view::completeness;

/// Timeout of a request to a source. The webhook waits for little more than a second.
const SOURCE_TIMEOUT: Duration = Duration::from_millis(900);
/// How long a source's answer is reused for other requests about the same image.
const ANSWER_REUSED_FOR: Duration = Duration::from_secs(2);
/// Maximum number of parallel requests to sources for one pod.
const AT_ONCE: usize = 16;
/// Maximum number of answers that are pending or kept for reuse.
const ANSWERS_MAX: usize = 4096;
/// Timeout for all images of a pod, including a request to the source and one commit that records its host. The
/// webhook's own timeout is only slightly longer.
const ADMIT_TIMEOUT: Duration = Duration::from_millis(1100);
/// Maximum number of grants of one repository that are searched for a credential that can be decrypted.
const GRANTS_MAX: usize = 256;

/// Decides which namespaces may pull which images.
pub(crate) struct Admissions {
    parts: AdmissionParts,
    client: RegistryClient,
    /// The answers by image, and by whether the request had the cache's credentials.
    answers: Coalescer<(Repository, ManifestReference, bool), SourceAnswer>,
}

/// The parts of the node that [`Admissions`] uses.
pub(crate) struct AdmissionParts {
    pub metadata: MetaHandle,
    /// Queried when the replicated state is not enough to decide.
    pub sources: Arc<Sources>,
    /// Records that a private repository has become public.
    pub proposals: Proposals,
    pub rules: Rules,
    /// Decrypts the credentials of grants.
    pub keys: Arc<KeyRing>,
    /// Tells whether a controller gives nodes access to private images. `None` where access is not enforced.
    pub controller_heartbeat: Option<Arc<ControllerHeartbeat>>,
    /// Records hosts with a port, so that all nodes understand `host-port` in a path.
    pub hosts: Arc<HostsWithPort>,
}

impl Admissions {
    /// Creates the decider. Requests to sources run in `tasks`.
    pub(crate) fn new(parts: AdmissionParts, tasks: &TaskSet) -> Self {
        let timeouts = Timeouts {
            headers: SOURCE_TIMEOUT,
            no_progress: SOURCE_TIMEOUT,
            retry: RetryPolicy::NEVER,
        };
        let client = parts.sources.client().with_timeouts(timeouts);
        let answers = Coalescer::new("admission", tasks.clone(), ANSWERS_MAX);
        Self { parts, client, answers }
    }

    /// Decides about each image. Returns the decisions in the order of `images`.
    ///
    /// A recalled image is admitted `for_webhook`, because a pod that is not rewritten would get around the recall. The
    /// controller gets no such answer, because it takes an admission as proof of access to the whole repository.
    ///
    /// # Errors
    /// [`ReadError`] if the state cannot be read.
    pub(crate) async fn admit(
        &self,
        namespace: &str,
        images: &[ImageReference],
        for_webhook: bool,
    ) -> Result<Vec<Admission>, ReadError> {
        let deadline = Instant::now() + ADMIT_TIMEOUT;
        let admissions: Vec<_> = images
            .iter()
            .map(|image| self.admit_one(namespace, image, for_webhook, deadline))
            .collect();
        stream::iter(admissions).buffered(AT_ONCE).try_collect().await
    }

    /// Returns what a user can do about `admission`, or why the cache is not ready. It may be empty.
    pub(crate) fn reason(&self, namespace: &str, repository: &Repository, admission: Admission) -> String {
        let rules = &self.parts.rules.current().rules;
        let reason = match admission {
            Admission::NotReady(reason) => Some(reason.to_string()),
            Admission::NeedsCredentials | Admission::SourceUnreachable if rules.admit(namespace, repository) => {
                self.client.last_failure(repository).map(|cause| cause.to_string())
            }
            Admission::NeedsCredentials | Admission::NoGrant => rules.advice(namespace, repository),
            Admission::Admitted | Admission::NotFound | Admission::SourceUnreachable => None,
        };
        reason.unwrap_or_default()
    }

    /// Decides about one image. If it is admitted, waits until its host is recorded, because the proxy requests the
    /// image right afterwards. The hosts of images that are not admitted are not recorded: anyone can name any host.
    async fn admit_one(
        &self,
        namespace: &str,
        image: &ImageReference,
        for_webhook: bool,
        deadline: Instant,
    ) -> Result<Admission, ReadError> {
        let admission = if for_webhook && view::recall_of_image(&self.parts.metadata.local(), image)?.is_some() {
            Admission::Admitted
        } else {
            self.decide(namespace, image).await?
        };
        if admission != Admission::Admitted {
            return Ok(admission);
        }
        let meaning = self.parts.hosts.learn_by(&image.repository.host, deadline).await?;
        Ok(admission.given_path_meaning(meaning))
    }

    async fn decide(&self, namespace: &str, image: &ImageReference) -> Result<Admission, ReadError> {
        let facts = Facts {
            access: self.known_access(namespace, &image.repository)?,
            is_cached: is_cached(&self.parts.metadata.local(), image)?,
            node_gets_access: self
                .parts
                .controller_heartbeat
                .as_ref()
                .is_none_or(|heartbeat| heartbeat.is_alive()),
        };
        let answer = if facts.need_source() {
            let reference = image.manifest();
            let query = self.query_source(facts, &image.repository, &reference);
            let answer = async { timeout(SOURCE_TIMEOUT, query).await.unwrap_or(SourceAnswer::NoAnswer) };
            if matches!(facts.access, KnownAccess::Unknown | KnownAccess::Public) && !facts.is_cached {
                mirrors::source_or_mirror(&self.parts.sources, image, facts.access, answer).await
            } else {
                answer.await
            }
        } else {
            SourceAnswer::NoAnswer
        };
        if facts.access == KnownAccess::Private && answer == SourceAnswer::Found {
            let repository = image.repository.clone();
            let public = true;
            self.parts
                .proposals
                .propose(Command::SetVisibility(SetVisibility { repository, public }));
        }
        Ok(facts.decide(answer))
    }

    fn known_access(&self, namespace: &str, repository: &Repository) -> Result<KnownAccess, ReadError> {
        let state = self.parts.metadata.local();
        if self.parts.rules.cover(repository) {
            let has_grant = view::grant(&state, repository, namespace)?.is_some();
            return Ok(
                match (has_grant, self.parts.rules.current().rules.admit(namespace, repository)) {
                    (true, _) if self.can_decrypt_any(&state, repository)? => KnownAccess::Granted,
                    (_, true) => KnownAccess::Named,
                    (true, false) => KnownAccess::Locked,
                    (false, false) => KnownAccess::Excluded,
                },
            );
        }
        Ok(match view::visibility(&state, repository)? {
            Some(Visibility::Public { .. }) => KnownAccess::Public,
            Some(Visibility::Private { .. }) if view::grant(&state, repository, namespace)?.is_none() => {
                KnownAccess::Private
            }
            Some(Visibility::Private { .. }) if self.can_decrypt_any(&state, repository)? => KnownAccess::Granted,
            Some(Visibility::Private { .. }) => KnownAccess::Locked,
            None => KnownAccess::Unknown,
        })
    }

    /// Whether this node can decrypt any namespace's credential for `repository`.
    fn can_decrypt_any(&self, state: &impl Read, repository: &Repository) -> Result<bool, ReadError> {
        let mut checked = BTreeSet::new();
        for grant in view::grants_of(state, repository, GRANTS_MAX)? {
            let id = grant.record.credential;
            if checked.insert(id)
                && view::credential(state, id)?.is_some_and(|stored| self.parts.keys.can_decrypt(id, &stored))
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn query_source(&self, facts: Facts, repository: &Repository, reference: &ManifestReference) -> SourceAnswer {
        // With a grant, the decision depends on whether the source is down at this very moment.
        let is_granted = matches!(facts.access, KnownAccess::Granted | KnownAccess::Locked)
            || (facts.access == KnownAccess::Named && facts.is_cached);
        if !is_granted && self.is_source_down(repository, reference).await {
            return SourceAnswer::NoAnswer;
        }
        // Without granted credentials, the client does not record its answers: anyone who can create pods could
        // otherwise fill the state with names. A repository is recorded as public when content is fetched from it.
        let client = match facts.need_credentials() {
            true => self.client.clone(),
            false if self.client.has_configured_credential(repository) => self.client.without_granted(),
            false => self.client.without_granted().with_identity(Identity::Anonymous),
        };
        let key = (repository.clone(), reference.clone(), facts.need_credentials());
        let request = {
            let (repository, reference, _) = key.clone();
            async move {
                match client.head_manifest(&repository, &reference).await {
                    Ok(_) => SourceAnswer::Found,
                    Err(error) => {
                        let reason = one_line(&error);
                        tracing::debug!(%repository, %reference, reason, "source request for admission failed");
                        answer_of(&error)
                    }
                }
            }
        };
        let reused_for = |answer: &SourceAnswer| match answer {
            SourceAnswer::NoAnswer => Duration::ZERO,
            _ => ANSWER_REUSED_FOR,
        };
        let answer = self.answers.get(key, request, reused_for).await;
        answer.unwrap_or(SourceAnswer::NoAnswer)
    }

    /// Whether the source is down. If a probe is due, waits for it, so that the first pod after an outage is rewritten.
    /// If the caller gives up, the probe continues in the background.
    async fn is_source_down(&self, repository: &Repository, reference: &ManifestReference) -> bool {
        let sources = &self.parts.sources;
        // Any tag will do: "not found" also shows that the source responds.
        let tag = match reference {
            ManifestReference::Tag(tag) => tag.clone(),
            ManifestReference::Digest(_) => "latest".parse().expect("a valid tag"),
        };
        let query = Query::Tag(tag.clone());
        let health = sources.health(repository, &query);
        if health != Health::ProbeDue {
            return health == Health::Down;
        }
        let answer = sources.head_tag(repository, &tag, Urgency::Background, sources.response_timeout());
        answer.await.ok();
        sources.is_down(repository, &query)
    }
}

/// Whether the cache can serve an image without its source.
///
/// # Errors
/// [`ReadError`] if the state cannot be read.
fn is_cached(state: &impl Read, image: &ImageReference) -> Result<bool, ReadError> {
    let Some(id) = view::repository_id(state, &image.repository)? else {
        return Ok(false);
    };
    let digest = match image.manifest() {
        // Content that only other repositories contain is not available in this repository.
        ManifestReference::Digest(digest) => view::is_linked(state, id, &digest)?.then_some(digest),
        ManifestReference::Tag(_) => view::served_digest(state, image)?,
    };
    match digest {
        Some(digest) => completeness::is_complete_in(state, &image.repository, &digest),
        None => Ok(false),
    }
}

fn answer_of(error: &UpstreamError) -> SourceAnswer {
    match error {
        UpstreamError::NotFound { .. } => SourceAnswer::NotFound,
        UpstreamError::Denied { .. } => SourceAnswer::Denied,
        UpstreamError::RateLimited { .. } => SourceAnswer::RateLimited,
        _ => SourceAnswer::NoAnswer,
    }
}
