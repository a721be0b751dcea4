//! The client for source registries: manifests, blobs, tags, referrers.
//!
//! Every call is bounded by its [`Timeouts`] and safe to cancel: dropping the future ends the request and leaves
//! nothing behind. The retry policy covers failures before the first byte; if a body breaks later, the caller resumes
//! it with an offset. The client caches only tokens, rate limits and the registries' links to the next page of a list.

mod authorization;
mod blob;
mod candidates;
mod exchange;
mod hedging;
mod identity;
mod limits;
mod listing;
mod manifest;
mod mirrored;
mod redirected;
mod reload;
pub(crate) mod retry;
mod stale;

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use docker_config::Entry;
use http::{HeaderValue, Uri};
use oci::{Endpoint, Repository, SourceHost};
use proto::reason::Reason;
use proto::report::OFFLINE;
use tokio::time::Instant;

use crate::address::origin::Origin;
use crate::auth::Authenticator;
use crate::client::retry::Verdict;
use crate::config::credential_state::Access;
use crate::config::{BaseUrl, ConfigError, DownloadLimits, Mirror, Timeouts, UpstreamConfig};
use crate::connector::Connector;
use crate::error::explanation::Diagnosis;
use crate::error::{Phase, Shown, Target, UpstreamError};
use crate::health::failures::{Failure, RegistryFailures};
use crate::health::gate::Gates;
use crate::transport::Transport;
use listing::{Cursors, NextTags, PageAddress};

pub use authorization::Authorized;
pub use blob::{BlobHead, BlobPart, BlobStream};
pub use blob::{content_length, found, range_headers};
use hedging::hedged;
pub use identity::{GrantedCredentials, Identity};
pub use listing::{ReferrersPage, TagsPage};
pub use manifest::ManifestHead;
use mirrored::WrongBlobs;
pub use mirrored::{Fetched, MirrorOutcome, MirrorPolicy, MirroredClient, ParentReport};

/// Maximum number of idle connections per registry: as many as one pull uses in parallel, so that the next manifest or
/// blob can reuse a connection.
const IDLE_CONNECTIONS_MAX: usize = 8;

/// A client for source registries. Cheap to clone; clones share connections, tokens and rate limits.
#[derive(Clone, Debug)]
pub struct RegistryClient {
    shared: Arc<Shared>,
    timeouts: Timeouts,
    delegated: Option<Arc<dyn DelegatedAuthorizations>>,
    identity: Identity,
    granted: Option<Arc<dyn GrantedCredentials>>,
    /// The mirror that gets all requests of this client, in place of the address of their host.
    mirror: Option<Arc<Mirror>>,
}

/// Delegated tokens, which a cache node with credentials obtained for this client.
pub trait DelegatedAuthorizations: std::fmt::Debug + Send + Sync {
    /// Returns the value of the `Authorization` header for a repository at `server` (scheme, host and port), if there
    /// is one that has not expired. Called before each request, so it must not wait.
    fn get(&self, repository: &Repository, server: &str) -> Option<HeaderValue>;
}

#[derive(Debug)]
struct Shared {
    config: RwLock<Arc<UpstreamConfig>>,
    /// Why the last reload of the settings failed, if it did.
    rejection: RwLock<Option<String>>,
    transport: Transport,
    authenticator: Authenticator,
    gates: Gates,
    tag_cursors: Cursors<NextTags>,
    referrer_cursors: Cursors<PageAddress>,
    failures: RegistryFailures,
    wrong_blobs: WrongBlobs,
    stale: stale::StaleAnswers,
    parent: mirrored::ParentState,
}

impl Shared {
    /// Returns the current configuration.
    fn config(&self) -> Arc<UpstreamConfig> {
        Arc::clone(&self.config.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Returns the problems that occurred with the current credentials.
    fn current_failures(&self) -> &RegistryFailures {
        self.failures.follow(&self.config().credentials);
        &self.failures
    }
}

/// A repository, the address of its registry, and the credentials for it.
struct Remote {
    base: BaseUrl,
    /// The access without a credential.
    access: Access,
    /// The configured credentials for the repository, the most specific first.
    configured: Vec<Entry>,
    /// The URI to request, if it is not the path of an endpoint.
    uri: Option<Uri>,
    /// Why the host's configuration is invalid. No request is sent then.
    unusable: Option<String>,
}

impl RegistryClient {
    /// [`RegistryClient::of`] for callers that expect a `Result`.
    ///
    /// # Errors
    /// None: an invalid rule only disables its own host.
    pub fn new(config: UpstreamConfig) -> Result<Self, ConfigError> {
        Ok(Self::of(config))
    }

    /// Creates a client. Opens no connection and loads no root certificates yet. Logs the configuration's warnings.
    pub fn of(config: UpstreamConfig) -> Self {
        for warning in &config.warnings {
            tracing::warn!("upstream configuration: {warning}");
        }
        let transport = Transport::new(Connector::guarded(&config), IDLE_CONNECTIONS_MAX, &config.user_agent);
        let authenticator = Authenticator::new(transport.clone());
        let timeouts = config.timeouts.clone();
        let shared = Shared {
            config: RwLock::new(Arc::new(config)),
            rejection: RwLock::default(),
            transport,
            authenticator,
            gates: Gates::default(),
            tag_cursors: Cursors::default(),
            referrer_cursors: Cursors::default(),
            failures: RegistryFailures::default(),
            wrong_blobs: WrongBlobs::default(),
            stale: stale::StaleAnswers::default(),
            parent: mirrored::ParentState::default(),
        };
        Self {
            shared: Arc::new(shared),
            timeouts,
            delegated: None,
            identity: Identity::default(),
            granted: None,
            mirror: None,
        }
    }

    /// Returns the client with other timeouts and retries, for callers that have a fallback.
    pub fn with_timeouts(&self, timeouts: Timeouts) -> Self {
        Self {
            timeouts,
            ..self.clone()
        }
    }

    /// Returns the client with delegated tokens, which it tries before its own credentials.
    pub fn with_delegated(self, delegated: Arc<dyn DelegatedAuthorizations>) -> Self {
        Self {
            delegated: Some(delegated),
            ..self
        }
    }

    /// Returns the client with another identity.
    pub fn with_identity(&self, identity: Identity) -> Self {
        Self {
            identity,
            ..self.clone()
        }
    }

    /// Returns the client with additional credentials, which it tries after the configured credentials.
    pub fn with_granted(&self, granted: Arc<dyn GrantedCredentials>) -> Self {
        Self {
            granted: Some(granted),
            ..self.clone()
        }
    }

    /// Returns the client without granted credentials. It also reports nothing to [`GrantedCredentials`].
    pub fn without_granted(&self) -> Self {
        Self {
            granted: None,
            ..self.clone()
        }
    }

    /// Returns the timeouts and retries of this client, as a base for [`RegistryClient::with_timeouts`].
    pub fn timeouts(&self) -> &Timeouts {
        &self.timeouts
    }

    /// Returns why `repository` is unavailable at its registry now, as an explanation of the last failure.
    pub fn last_failure(&self, repository: &Repository) -> Option<Arc<str>> {
        self.shared.current_failures().of(repository)
    }

    /// Returns all registries and repositories that are unavailable now, mirrors included.
    pub fn failures(&self) -> Vec<Failure> {
        let (config, mut failures) = (self.shared.config(), self.shared.current_failures().all());
        for failure in &mut failures {
            let mut mirrors = config.hosts.values().flat_map(|rule| &rule.mirrors);
            if let Some(mirror) = mirrors.find(|mirror| mirror.host == failure.host && mirror.host != mirror.source) {
                failure.cause = match mirror.parent {
                    Some(_) => format!("{} (the parent cache)", failure.cause).into(),
                    None => format!("{} (a mirror of {})", failure.cause, mirror.source).into(),
                };
            }
        }
        failures
    }

    /// Returns the registries that respond slowly, each with a description of the wait.
    pub fn slow(&self) -> BTreeMap<SourceHost, Diagnosis> {
        self.shared.failures.slow()
    }

    /// Returns the repositories with a recent response of their registry, and its age.
    pub fn answers(&self) -> Vec<(Repository, Duration)> {
        self.shared.failures.answers()
    }

    /// Returns the current problems with the settings and the files that they name, one line each. Contains no secret.
    pub fn settings_problems(&self) -> Vec<String> {
        let config = self.shared.config();
        let rejection = self.shared.rejection.read().unwrap_or_else(PoisonError::into_inner);
        let of_files = rejection.iter().chain(&config.warnings).cloned();
        of_files.chain(config.credentials.problems()).collect()
    }

    /// Returns true if a configured credential covers this repository.
    pub fn has_configured_credential(&self, repository: &Repository) -> bool {
        !self.remote(repository).configured.is_empty()
    }

    /// Returns why a granted credential that `repository` should have is unavailable now.
    pub fn missing_credential(&self, repository: &Repository) -> Option<String> {
        self.granted.as_ref()?.why_missing(repository)
    }

    /// Returns the scheme, host and port to which requests for `host` are sent. `None` if its settings are invalid.
    pub fn server_of(&self, host: &SourceHost) -> Option<String> {
        match self.shared.config().rule(host) {
            Some(rule) => rule.unusable.is_none().then(|| rule.url.origin().to_string()),
            None => Some(BaseUrl::default_of(host).origin().to_string()),
        }
    }

    /// Whether `host` is configured as offline, and so is never contacted. That does not count as an outage.
    pub fn is_offline(&self, host: &SourceHost) -> bool {
        self.shared
            .config()
            .is_offline(self.mirror.as_ref().map_or(host, |mirror| &mirror.host))
    }

    /// Returns the limits that are currently configured for downloads from `host`.
    pub fn download_limits(&self, host: &SourceHost) -> DownloadLimits {
        let config = self.shared.config();
        config.rule(host).map(|rule| rule.download_limits).unwrap_or_default()
    }

    /// Returns the currently configured hosts.
    pub fn configured_hosts(&self) -> BTreeSet<SourceHost> {
        self.shared.config().hosts.keys().cloned().collect()
    }

    /// Returns true if this host is configured.
    pub fn knows(&self, host: &SourceHost) -> bool {
        self.shared.config().knows(host)
    }

    fn remote(&self, repository: &Repository) -> Remote {
        let config = self.shared.config();
        let rule = config.rule(&repository.host);
        let url = self
            .mirror
            .as_ref()
            .map(|mirror| &mirror.url)
            .or(rule.map(|rule| &rule.url));
        let base = url.map_or_else(|| BaseUrl::default_of(&repository.host), BaseUrl::clone);
        let remote_name = format!("{}{}", base.name_prefix(), repository.name);
        let registry = base.origin().clone();
        // If the url leads to another host, that host's own credentials come first.
        let own = host_at(&registry).map(|mirror| config.credentials.find(&mirror, &remote_name));
        let own = own.filter(|entries| !entries.is_empty());
        let configured = own.unwrap_or_else(|| config.credentials.find(&repository.host, repository.name.as_str()));
        let realms = rule.map(|rule| rule.realms.clone()).unwrap_or_default();
        Remote {
            base,
            access: Access {
                repository: repository.clone(),
                remote_name,
                registry,
                credential: None,
                entry: None,
                realms,
                is_for_registry_only: false,
            },
            configured,
            uri: None,
            unusable: if self.is_offline(&repository.host) {
                Some(format!(
                    "{OFFLINE}, so images that are not cached need kuik load {}",
                    Reason::Offline
                ))
            } else {
                rule.and_then(|rule| rule.unusable.clone())
            },
        }
    }

    /// Repeats `attempt` as the retry policy says, and records the result.
    async fn retrying<T, F>(&self, repository: &Repository, attempt: impl Fn() -> F) -> Result<T, UpstreamError>
    where
        F: Future<Output = Result<T, UpstreamError>>,
    {
        let started = Instant::now();
        let mut n_attempts = 0;
        let mut was_rate_limited = false;
        let gate = self.gate(&repository.host);
        let wait = self.shared.failures.start_wait(repository);
        loop {
            let failure = match hedged(&attempt).await {
                Ok(done) => {
                    self.shared.failures.answered(repository);
                    gate.refill_retry();
                    return Ok(done);
                }
                Err(failure) => failure,
            };
            n_attempts += 1;
            let verdict = self
                .timeouts
                .verdict(&failure, n_attempts, started.elapsed(), fastrand::f64());
            // A registry with a rate limit sets the pace of the retries itself.
            let is_rate_limited = matches!(failure, UpstreamError::RateLimited { .. });
            let verdict = match verdict {
                Verdict::After(_) if !is_rate_limited && !gate.spend_retry() => Verdict::GiveUp,
                verdict => verdict,
            };
            match verdict {
                Verdict::GiveUp => {
                    let failure = rate_limit_timeout(failure, was_rate_limited.then(|| started.elapsed()));
                    let failure = self.with_unusable_credentials(repository, failure);
                    self.note(repository, &failure);
                    return Err(failure);
                }
                Verdict::After(pause) => {
                    was_rate_limited |= is_rate_limited;
                    tracing::debug!(
                        host = %repository.host,
                        error = &failure as &dyn std::error::Error,
                        n_attempts,
                        ?pause,
                        "retrying registry request"
                    );
                    wait.failed(failure.diagnosis());
                    tokio::time::sleep(pause.max(gate.settles_in())).await;
                }
            }
        }
    }

    /// If a request without credentials was denied, adds to the error why the credentials file has no usable entry.
    fn with_unusable_credentials(&self, repository: &Repository, mut failure: UpstreamError) -> UpstreamError {
        // A credential exists but is unavailable, so the registry has not seen it. That is an outage, not a refusal.
        if let (UpstreamError::Denied { target, .. }, Identity::Known) = (&failure, &self.identity)
            && let Some(why) = self.missing_credential(repository)
        {
            return UpstreamError::protocol(target, why);
        }
        if let (UpstreamError::Denied { shown, .. }, Identity::Known) = (&mut failure, &self.identity)
            && *shown == Shown::Nothing
        {
            let config = self.shared.config();
            let access = self.remote(repository).access;
            let of_mirror = host_at(&access.registry)
                .and_then(|mirror| config.credentials.problem_of(&mirror, &access.remote_name));
            let of_host = || {
                config
                    .credentials
                    .problem_of(&repository.host, repository.name.as_str())
            };
            if let Some(problem) = of_mirror.or_else(of_host) {
                *shown = Shown::Unusable(problem.into());
            }
        }
        failure
    }

    /// Remembers a failure and logs it once. A denial is left to the caller if the caller chose the identity.
    fn note(&self, repository: &Repository, failure: &UpstreamError) {
        if self.is_offline(&repository.host) {
            return;
        }
        let is_own_identity = matches!(self.identity, Identity::Known);
        if is_own_identity || !matches!(failure, UpstreamError::Denied { .. }) {
            let config = self.shared.config();
            let span = |mirror: &Arc<Mirror>| tracing::warn_span!("mirror", mirror_of = %mirror.source).entered();
            let _span = self.mirror.as_ref().map(span);
            self.shared.failures.failed(repository, failure, &config.credentials);
        }
    }
}

/// Returns the host of `registry` in the form that credentials and images use.
fn host_at(registry: &Origin) -> Option<SourceHost> {
    registry.authority().trim_end_matches(":443").parse().ok()
}

/// Turns a rate limit that did not end in time into a timeout: the next request would only wait as long again.
fn rate_limit_timeout(failure: UpstreamError, waited: Option<Duration>) -> UpstreamError {
    match (failure, waited) {
        (UpstreamError::RateLimited { target, .. }, Some(waited)) => UpstreamError::Timeout {
            target,
            phase: Phase::RateLimit,
            waited,
        },
        (failure, _) => failure,
    }
}

fn target(repository: &Repository, endpoint: &Endpoint) -> Target {
    let thing = match endpoint {
        Endpoint::Manifest { reference, .. } => format!("manifest {reference} of {repository}"),
        Endpoint::Blob { digest, .. } => format!("blob {digest} of {repository}"),
        Endpoint::TagsList { .. } => format!("tags of {repository}"),
        Endpoint::Referrers { digest, .. } => format!("referrers of {digest} in {repository}"),
        Endpoint::Base | Endpoint::Uploads { .. } | Endpoint::Upload { .. } => format!("API for {repository}"),
    };
    Target::new(repository.host.as_str(), thing)
}
