//! Authentication to registries: answers challenges, shares tokens and renews them.
//!
//! Tokens are cached by source host, realm, service, scope and credential. Requests share one refresh, unless it hangs
//! ([`SharedWait`]). The scheme that a registry required is remembered per repository, only to save a round trip. Any
//! 401 forgets it, so a bad response never outlives its request. An authorization is sent only to the server for which
//! it was obtained, and only under the same settings.

pub(crate) mod challenge;
pub(crate) mod shared_wait;
mod token;

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use docker_config::Scope;
use futures::FutureExt;
use futures::future::{BoxFuture, Shared, WeakShared, select_all};
use http::HeaderValue;
use tokio::time::Instant;

use crate::address::origin::Origin;
use crate::auth::challenge::Challenge;
use crate::auth::shared_wait::SharedWait;
use crate::config::credential_state::Access;
use crate::config::realm;
use crate::config::{Credential, Timeouts};
use crate::error::{Shown, UpstreamError};
use crate::transport::Transport;
use token::{Token, TokenKey};

/// Maximum number of cached tokens. At the limit, the token that expires first is evicted.
const TOKENS_MAX: usize = 2048;
/// Maximum number of repositories whose authentication scheme is remembered.
const REMEMBERED_MAX: usize = 4096;

impl Access {
    /// Describes the credential for error messages, without its secret. This includes a credential that is held back
    /// because the registry rejected it earlier.
    pub(crate) fn shown(&self) -> Shown {
        let entry = || self.entry.as_ref().and_then(Scope::shown);
        if self.credential.is_some() || self.is_held_back() {
            Shown::Credentials(entry().map(Arc::from))
        } else {
            Shown::Nothing
        }
    }

    /// Returns true if there is a credential, which is not sent because the registry rejected it recently.
    pub(crate) fn is_held_back(&self) -> bool {
        self.credential.is_none() && self.entry.is_some()
    }

    /// Describes, for error messages, the credential that the registry receives with `authorization`.
    pub(crate) fn shown_by(&self, authorization: Option<&Authorization>) -> Shown {
        match authorization {
            Some(Authorization {
                scheme: Scheme::Delegated,
                ..
            }) => Shown::Delegated,
            Some(authorization) if !authorization.is_anonymous() => self.shown(),
            _ if self.is_held_back() => self.shown(),
            _ => Shown::Nothing,
        }
    }
}

impl Authorization {
    /// Returns true for a token that the token server gives to anonymous clients.
    pub(crate) fn is_anonymous(&self) -> bool {
        matches!(&self.scheme, Scheme::Bearer(key) if key.is_anonymous())
    }
}

/// An `Authorization` header, and how it was obtained.
#[derive(Clone, Debug)]
pub(crate) struct Authorization {
    pub(crate) header: HeaderValue,
    pub(crate) scheme: Scheme,
    /// The token server rejected the credential, and returned an anonymous token instead.
    pub(crate) is_rejected: bool,
    /// This request sent the credential. False if it reuses the token of an earlier request.
    pub(crate) is_new: bool,
}

/// The authentication scheme of a registry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Scheme {
    /// A delegated token: a cache node authenticated for this client.
    Delegated,
    Basic,
    /// The credential is itself a bearer token.
    RegistryToken,
    Bearer(Box<TokenKey>),
}

/// The tokens of one client.
#[derive(Debug)]
pub(crate) struct Authenticator {
    transport: Transport,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    tokens: HashMap<TokenKey, Slot>,
    /// The scheme that worked last. The key contains everything that the scheme depends on. So a token for one
    /// credential is never used for another credential. After a change of the settings, no authorization goes to a
    /// host's new server, or to a token server that is no longer trusted.
    remembered: HashMap<Access, Scheme>,
}

type Fetch = BoxFuture<'static, Result<Token, UpstreamError>>;

#[derive(Debug)]
enum Slot {
    Ready(Token),
    /// Weak: when no request waits any more, the fetch is cancelled, and the next request starts a new one.
    Fetching(WeakShared<Fetch>, SharedWait),
}

impl Authenticator {
    pub(crate) fn new(transport: Transport) -> Self {
        Self {
            transport,
            state: Arc::default(),
        }
    }

    /// Returns the authorization that worked last time for this repository, renewed if it has expired.
    ///
    /// # Errors
    /// The errors of the token server. The scheme is then forgotten, and the next request starts unauthenticated.
    pub(crate) async fn remembered(
        &self,
        access: &Access,
        timeouts: &Timeouts,
    ) -> Result<Option<Authorization>, UpstreamError> {
        let Some(scheme) = lock(&self.state).remembered.get(access).cloned() else {
            return Ok(None);
        };
        let authorized = self.authorize(access, scheme, timeouts).await;
        if authorized.is_err() {
            lock(&self.state).remembered.remove(access);
        }
        authorized
    }

    /// Answers a 401: picks a challenge and obtains an authorization for it. Returns `None` if it can answer no
    /// challenge, or only with a scheme that this request has `tried` already.
    ///
    /// # Errors
    /// The errors of the token server.
    pub(crate) async fn respond(
        &self,
        access: &Access,
        challenges: &[Challenge],
        tried: &[Scheme],
        timeouts: &Timeouts,
    ) -> Result<Option<Authorization>, UpstreamError> {
        let Some(scheme) = choose(access, challenges).filter(|scheme| !tried.contains(scheme)) else {
            return Ok(None);
        };
        let authorized = self.authorize(access, scheme, timeouts).await?;
        if let Some(authorization) = &authorized {
            let mut state = lock(&self.state);
            if state.remembered.len() >= REMEMBERED_MAX {
                state.remembered.clear();
            }
            state.remembered.insert(access.clone(), authorization.scheme.clone());
        }
        Ok(authorized)
    }

    /// Returns when `authorization` expires, `None` if it never does.
    pub(crate) fn expires(&self, authorization: &Authorization) -> Option<Instant> {
        let Scheme::Bearer(key) = &authorization.scheme else {
            return None;
        };
        match lock(&self.state).tokens.get(&**key) {
            Some(Slot::Ready(token)) => Some(token.expires),
            _ => Some(Instant::now()),
        }
    }

    /// Forgets an authorization that the registry rejected with a 401.
    pub(crate) fn reject(&self, access: &Access, refused: &Authorization) {
        let mut state = lock(&self.state);
        state.remembered.remove(access);
        let Scheme::Bearer(key) = &refused.scheme else { return };
        if matches!(state.tokens.get(&**key), Some(Slot::Ready(token)) if token.header == refused.header) {
            state.tokens.remove(&**key);
        }
    }

    async fn authorize(
        &self,
        access: &Access,
        scheme: Scheme,
        timeouts: &Timeouts,
    ) -> Result<Option<Authorization>, UpstreamError> {
        let (header, is_rejected, is_new) = match (&scheme, access.credential.as_deref()) {
            (Scheme::Bearer(key), _) => {
                let (token, is_new) = self.token(key, timeouts).await?;
                (Some(token.header), token.is_rejected, is_new)
            }
            (Scheme::Basic, Some(Credential::Basic { username, password })) => {
                (token::basic(username, password), false, true)
            }
            (Scheme::RegistryToken, Some(Credential::RegistryToken(token))) => (token::bearer(token), false, true),
            _ => (None, false, false),
        };
        Ok(header.map(|header| Authorization {
            header,
            scheme,
            is_rejected,
            is_new,
        }))
    }

    /// Returns a token, and whether it had to be requested from the token server.
    async fn token(&self, key: &TokenKey, timeouts: &Timeouts) -> Result<(Token, bool), UpstreamError> {
        let (running, fetch) = {
            let (mut state, now) = (lock(&self.state), Instant::now());
            let running = match state.tokens.get(key) {
                Some(Slot::Ready(token)) if now < token.expires => return Ok((token.clone(), false)),
                Some(Slot::Fetching(fetch, wait)) => fetch.upgrade().map(|fetch| (fetch, *wait)),
                _ => None,
            };
            let mut wait = running.as_ref().map_or(SharedWait::since(now), |(_, wait)| *wait);
            let is_own = running.is_none() || wait.take_repeat(now);
            let fetch = is_own.then(|| self.start_fetch(&mut state, key, timeouts, wait));
            (running.map(|(fetch, _)| fetch), fetch)
        };
        let (token, ..) = select_all(running.into_iter().chain(fetch)).await;
        Ok((token?, true))
    }

    fn start_fetch(&self, state: &mut State, key: &TokenKey, timeouts: &Timeouts, wait: SharedWait) -> Shared<Fetch> {
        let (shared_state, cache_key) = (Arc::clone(&self.state), key.clone());
        let fetching = token::fetch(self.transport.for_host(&key.host), key.clone(), timeouts.clone());
        let fetch: Fetch = Box::pin(async move {
            let fetched = fetching.await;
            lock(&shared_state).finish(cache_key, fetched.as_ref().ok());
            fetched
        });
        let fetch = fetch.shared();
        if let Some(weak) = fetch.downgrade() {
            state.make_room();
            state.tokens.insert(key.clone(), Slot::Fetching(weak, wait));
        }
        fetch
    }
}

impl State {
    fn finish(&mut self, key: TokenKey, fetched: Option<&Token>) {
        match fetched {
            Some(token) => self.tokens.insert(key, Slot::Ready(token.clone())),
            // A repeated request may have got a token meanwhile.
            None if matches!(self.tokens.get(&key), Some(Slot::Ready(_))) => None,
            None => self.tokens.remove(&key),
        };
    }

    fn make_room(&mut self) {
        if self.tokens.len() < TOKENS_MAX {
            return;
        }
        let now = Instant::now();
        self.tokens.retain(|_, slot| match slot {
            Slot::Ready(token) => now < token.expires,
            Slot::Fetching(fetch, _) => fetch.upgrade().is_some(),
        });
        if self.tokens.len() >= TOKENS_MAX {
            let expires = |slot: &Slot| match slot {
                Slot::Ready(token) => Some(token.expires),
                Slot::Fetching(..) => None,
            };
            let first = self
                .tokens
                .iter()
                .filter_map(|(key, slot)| Some((expires(slot)?, key)))
                .min_by_key(|(end, _)| *end);
            if let Some(key) = first.map(|(_, key)| key.clone()) {
                self.tokens.remove(&key);
            }
        }
    }
}

/// Prefers Bearer to Basic, since a token reveals less than a password.
fn choose(access: &Access, challenges: &[Challenge]) -> Option<Scheme> {
    let credential = access.credential.as_deref();
    if let Some(bearer) = challenges.iter().find(|challenge| challenge.is("bearer")) {
        if let Some(Credential::RegistryToken(_)) = credential {
            return Some(Scheme::RegistryToken);
        }
        if let Some(key) = token_key(access, bearer) {
            return Some(Scheme::Bearer(Box::new(key)));
        }
    }
    let basic = challenges.iter().any(|challenge| challenge.is("basic"));
    (basic && matches!(credential, Some(Credential::Basic { .. }))).then_some(Scheme::Basic)
}

fn token_key(access: &Access, challenge: &Challenge) -> Option<TokenKey> {
    let realm = challenge.parameter("realm")?.parse().ok()?;
    let realm_origin = Origin::of(&realm)?;
    let is_withheld = access.is_for_registry_only && realm_origin != access.registry;
    let trusted = !is_withheld && realm::may_see_credentials(&access.registry, &realm_origin, &access.realms);
    if is_withheld {
        let (registry, realm) = (&access.registry, &realm_origin);
        tracing::warn!(%registry, %realm, "separate token server, credentials not sent");
    } else if access.credential.is_some() && !trusted {
        realm::warn_of_untrusted(&access.registry, &realm_origin);
    }
    let scope = challenge.parameter("scope").map(str::to_owned);
    Some(TokenKey {
        host: access.repository.host.clone(),
        realm,
        service: challenge.parameter("service").map(str::to_owned),
        scope: scope.unwrap_or_else(|| format!("repository:{}:pull", access.remote_name)),
        credential: access.credential.clone().filter(|_| trusted),
    })
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}
