//! Delegated tokens: credentials from the cache nodes, with which this proxy can pull a private repository from its
//! source itself.
//!
//! The proxy requests them in the background when a repository is pulled through the cache, and keeps them in memory
//! until they expire, so pulls continue when the cache nodes are down. A token is used only if the latest answer of the
//! cache nodes allows this node to pull its repository. A pull that the cache can serve never waits for a token.

use std::collections::{HashMap, HashSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use http::HeaderValue;
use oci::Repository;
use proto::access::{AUTHORIZATION_SECONDS_MAX, SourceAuthorization};
use tokio::sync::mpsc;
use tokio::time::Instant;
use upstream::DelegatedAuthorizations;

use crate::failure::Failure;

/// Maximum number of repositories: a Kubernetes node runs some hundred images.
const TOKENS_MAX: usize = 1024;
/// Maximum number of queued requests; a dropped one is repeated by the next pull.
const REQUESTS_MAX: usize = 64;
/// Pause between two requests for one repository without a token.
const RETRY_AFTER: Duration = Duration::from_secs(30);

/// The delegated tokens by repository.
#[derive(Debug)]
pub(crate) struct DelegatedTokens {
    tokens: Mutex<HashMap<Repository, DelegatedToken>>,
    requests: mpsc::Sender<Repository>,
}

#[derive(Debug, Clone)]
struct DelegatedToken {
    /// The `Authorization` header; `None` if the source needs none, or the cache nodes sent none.
    header: Option<HeaderValue>,
    /// The only server that may get the header; `None` if the cache node is too old to name it.
    server: Option<String>,
    expires: Instant,
    /// Whether this node may pull the repository, as far as the proxy knows.
    is_allowed: bool,
    /// The time from which a pull requests a new token.
    renew_at: Instant,
}

impl DelegatedTokens {
    /// Creates an empty set of tokens, and the queue of repositories whose tokens are to be requested.
    pub(crate) fn new() -> (Self, mpsc::Receiver<Repository>) {
        let (requests, receiver) = mpsc::channel(REQUESTS_MAX);
        let tokens = Self {
            tokens: Mutex::default(),
            requests,
        };
        (tokens, receiver)
    }

    /// Queues a request for the token of a repository that is in use. Does not wait.
    pub(crate) fn request(&self, repository: &Repository, now: Instant) {
        let mut tokens = self.lock();
        if tokens.get(repository).is_some_and(|token| now < token.renew_at) {
            return;
        }
        if self.requests.try_send(repository.clone()).is_err() {
            return;
        }
        match tokens.get_mut(repository) {
            Some(token) => token.renew_at = now + RETRY_AFTER,
            None => tokens.insert_bounded(repository, DelegatedToken::none(now), now),
        }
    }

    /// Stores the answer of a cache node for a repository.
    pub(crate) fn store(&self, repository: &Repository, answer: Result<&SourceAuthorization, Failure>, now: Instant) {
        match answer.map(|answer| DelegatedToken::of(answer, now)) {
            Ok(Some(token)) => self.lock().insert_bounded(repository, token, now),
            Err(Failure::Denied) => self.revoke(repository, now),
            // The previous token stays valid.
            Ok(None) | Err(_) => {}
        }
    }

    /// Drops a token: the cache nodes say that this node may not use the repository.
    pub(crate) fn revoke(&self, repository: &Repository, now: Instant) {
        if let Some(token) = self.lock().get_mut(repository) {
            *token = DelegatedToken::none(now);
        }
    }

    /// Suspends the tokens of all repositories but `allowed`. They are not dropped: the list may be from a cache node that
    /// lags, and the next list corrects that.
    pub(crate) fn allow_only(&self, allowed: &[String]) {
        let allowed: HashSet<&str> = allowed.iter().map(String::as_str).collect();
        for (repository, token) in self.lock().iter_mut() {
            token.is_allowed = allowed.contains(repository.to_string().as_str());
        }
    }

    /// Returns whether the answer for a repository is still valid: a token, or that none is needed.
    pub(crate) fn has_valid(&self, repository: &Repository, now: Instant) -> bool {
        self.lock().get(repository).is_some_and(|token| token.is_usable(now))
    }

    /// Returns the header that may be sent to `server` for `repository`.
    fn header(&self, repository: &Repository, server: &str, now: Instant) -> Option<HeaderValue> {
        let mut tokens = self.lock();
        let token = tokens.get_mut(repository).filter(|token| token.is_usable(now))?;
        if token.server.as_deref().is_some_and(|other| other != server) {
            // The registry's settings have changed, and the cache nodes will soon know the new server.
            token.renew_at = token.renew_at.min(now + RETRY_AFTER);
            return None;
        }
        token.header.clone()
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<Repository, DelegatedToken>> {
        self.tokens.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl DelegatedAuthorizations for DelegatedTokens {
    fn get(&self, repository: &Repository, server: &str) -> Option<HeaderValue> {
        self.header(repository, server, Instant::now())
    }
}

impl DelegatedToken {
    fn none(now: Instant) -> Self {
        Self {
            header: None,
            server: None,
            expires: now,
            is_allowed: false,
            renew_at: now + RETRY_AFTER,
        }
    }

    fn is_usable(&self, now: Instant) -> bool {
        self.is_allowed && now < self.expires
    }

    /// Returns `None` if the header is invalid.
    fn of(answer: &SourceAuthorization, now: Instant) -> Option<Self> {
        let header = answer
            .authorization
            .as_ref()
            .map(|text| HeaderValue::from_bytes(text.as_bytes()));
        let mut header = header.transpose().ok()?;
        if let Some(header) = &mut header {
            header.set_sensitive(true);
        }
        let life = Duration::from_secs(answer.seconds.min(AUTHORIZATION_SECONDS_MAX));
        Some(Self {
            header,
            server: answer.server.clone(),
            expires: now + life,
            is_allowed: true,
            // Renew at half the lifetime, so that enough time is left if the cache nodes become unavailable. The
            // minimum avoids a renewal at every pull if the lifetime is short.
            renew_at: now + (life / 2).max(Duration::from_secs(1)),
        })
    }
}

trait Bounded {
    fn insert_bounded(&mut self, repository: &Repository, token: DelegatedToken, now: Instant);
}

impl Bounded for HashMap<Repository, DelegatedToken> {
    /// Inserts a token. If the map is full, the one that expires first is dropped.
    fn insert_bounded(&mut self, repository: &Repository, token: DelegatedToken, now: Instant) {
        if self.len() >= TOKENS_MAX && !self.contains_key(repository) {
            self.retain(|_, token| now < token.expires);
        }
        if self.len() >= TOKENS_MAX && !self.contains_key(repository) {
            let first = self.iter().min_by_key(|(_, token)| token.expires);
            if let Some(first) = first.map(|(repository, _)| repository.clone()) {
                self.remove(&first);
            }
        }
        self.insert(repository.clone(), token);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SERVER: &str = "https://quay.io:443";

    fn repository(name: &str) -> Repository {
        Repository::new("quay.io".parse().unwrap(), name.parse().unwrap())
    }

    fn bearer(token: &str, seconds: u64) -> SourceAuthorization {
        SourceAuthorization {
            authorization: Some(format!("Bearer {token}")),
            seconds,
            server: Some(SERVER.to_owned()),
        }
    }

    fn seconds(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[tokio::test(start_paused = true)]
    async fn token_is_requested_once_and_renewed_at_half_its_life() {
        let (tokens, mut requests) = DelegatedTokens::new();
        let (repository, now) = (repository("a"), Instant::now());
        tokens.request(&repository, now);
        tokens.request(&repository, now);
        assert_eq!(requests.try_recv().as_ref(), Ok(&repository));
        assert!(requests.try_recv().is_err(), "requested once");
        tokens.store(&repository, Ok(&bearer("t", 100)), now);
        assert_eq!(
            tokens.header(&repository, SERVER, now + seconds(99)).unwrap(),
            "Bearer t"
        );
        assert!(tokens.header(&repository, SERVER, now + seconds(100)).is_none());
        tokens.request(&repository, now + seconds(49));
        assert!(requests.try_recv().is_err(), "too early");
        tokens.request(&repository, now + seconds(50));
        assert!(requests.try_recv().is_ok());
        tokens.store(&repository, Err(Failure::Unavailable), now + seconds(51));
        assert!(
            tokens.header(&repository, SERVER, now + seconds(52)).is_some(),
            "a failing cache node revokes nothing"
        );
        tokens.revoke(&repository, now + seconds(53));
        assert!(tokens.header(&repository, SERVER, now + seconds(53)).is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn token_is_sent_to_its_own_server_only() {
        let (tokens, mut requests) = DelegatedTokens::new();
        let (repository, now) = (repository("a"), Instant::now());
        tokens.store(&repository, Ok(&bearer("t", 3600)), now);
        assert!(tokens.header(&repository, SERVER, now).is_some());
        assert!(tokens.header(&repository, "https://mirror.test:443", now).is_none());
        tokens.request(&repository, now + RETRY_AFTER);
        assert!(requests.try_recv().is_ok());
        let from_older_node = SourceAuthorization {
            server: None,
            ..bearer("t", 3600)
        };
        tokens.store(&repository, Ok(&from_older_node), now);
        assert!(tokens.header(&repository, "https://mirror.test:443", now).is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn token_life_is_limited_and_invalid_headers_are_ignored() {
        let (tokens, _wanted) = DelegatedTokens::new();
        let (repository, now) = (repository("a"), Instant::now());
        tokens.store(&repository, Ok(&bearer("new\nline", 10)), now);
        assert!(tokens.header(&repository, SERVER, now).is_none());
        tokens.store(&repository, Ok(&bearer("t", u64::MAX)), now);
        let limit = seconds(AUTHORIZATION_SECONDS_MAX);
        assert!(tokens.header(&repository, SERVER, now + limit - seconds(1)).is_some());
        assert!(tokens.header(&repository, SERVER, now + limit).is_none());
        assert!(!format!("{tokens:?}").contains("Bearer"), "never in a log");
    }

    #[tokio::test(start_paused = true)]
    async fn memory_is_bounded() {
        let (tokens, _wanted) = DelegatedTokens::new();
        let now = Instant::now();
        for n in 0..2 * TOKENS_MAX {
            tokens.store(&repository(&format!("r{n}")), Ok(&bearer("t", 10)), now);
        }
        assert_eq!(tokens.lock().len(), TOKENS_MAX);
    }
}
