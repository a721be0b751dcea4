//! Tracks which configured credentials registries have rejected.
//!
//! A registry may lock an account after a few wrong passwords. So a rejected password is held back for a while instead
//! of being sent with every request: for as long as a kubelet would pause before its next attempt. An account that must
//! not read one repository may still read others: for that repository, other credentials are only tried first.
//!
//! This module has no clock of its own: the caller passes the time.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use daemon::backoff::Backoff;
use docker_config::{Entry, Scope};
use oci::Repository;
use tokio::sync::OwnedMutexGuard;
use tokio::time::{Instant, timeout};

use crate::address::origin::Origin;
use crate::config::Credential;

/// How long a credential is held back after its rejections.
const HELD_FOR: Backoff = Backoff::new(Duration::from_secs(10), Duration::from_secs(300));
/// How long requests wait for the first request that sends a credential, so that concurrent requests do not send a
/// wrong password many times. The admission of a pod has to be decided within a second.
const TURN_MAX: Duration = Duration::from_millis(500);
/// Hosts may come from patterns, and repositories from requests, so both numbers need a limit.
const CREDENTIALS_MAX: usize = 1024;
const REPOSITORIES_MAX: usize = 4096;

/// The state of all credentials at all registries. A changed credentials file resets it.
#[derive(Debug, Default)]
pub(crate) struct CredentialStates(Mutex<HashMap<Key, CredentialState>>);

/// A registry, and a credential for it.
type Key = (Origin, Arc<Credential>);

/// The state of one credential at one registry.
#[derive(Debug, Default)]
struct CredentialState {
    /// The registry has accepted it, so requests need not wait for a first request to try it.
    has_worked: bool,
    /// Rejections of the password since it last worked.
    n_rejections: u32,
    /// The credential is not sent at all before this time.
    held_until: Option<Instant>,
    /// The repositories to which the registry denied access.
    denials: HashMap<Box<str>, Denial>,
    /// Locked by the request that sends the credential first.
    turn: Arc<tokio::sync::Mutex<()>>,
}

/// A repository to which the registry denied access with a credential.
#[derive(Clone, Copy, Debug)]
struct Denial {
    /// The credential is not sent for this repository before this time.
    until: Instant,
    /// Number of denials that may have been caused by a wrong password.
    n_logins: u32,
}

/// A rejection by a registry or its token server. Each variant names the rejected part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rejection {
    /// The password, rejected by the token server.
    Password,
    /// The password or the repository: 401 may mean either at a registry without tokens.
    Login,
    /// Only access to the repository.
    Repository,
    /// No new rejection: the response is for an anonymous token, obtained when the password was rejected before.
    Earlier,
}

impl CredentialStates {
    /// Returns the `entries` that may be sent for `access`, in their order, and whether each was rejected before.
    pub(crate) fn usable(&self, access: &Access, entries: &[Entry], now: Instant) -> Vec<(bool, Entry)> {
        let known = self.lock();
        let was_denied = |entry: &Entry| {
            let state = known.get(&(access.registry.clone(), Arc::clone(&entry.credential)));
            state.map_or(Some(false), |state| state.was_denied(&access.remote_name, now))
        };
        let usable = entries
            .iter()
            .filter_map(|entry| Some((was_denied(entry)?, entry.clone())));
        usable.collect()
    }

    /// Waits while another request sends the same credential for the first time.
    pub(crate) async fn turn(&self, access: &Access) -> Turn {
        let Some(key) = key(access) else { return Turn::Free };
        let turn = {
            let mut known = self.lock();
            make_room(&mut known, &key, Instant::now());
            let state = known.entry(key.clone()).or_default();
            if state.has_worked {
                return Turn::Free;
            } else {
                Arc::clone(&state.turn)
            }
        };
        let guard = timeout(TURN_MAX, turn.lock_owned()).await.ok();
        match self.lock().get(&key) {
            Some(state) if state.has_worked => Turn::Free,
            Some(state) if state.was_denied(&access.remote_name, Instant::now()).is_none() => Turn::Over,
            _ => guard.map_or(Turn::Free, Turn::First),
        }
    }

    /// Records a response that is no rejection. `is_proof` means that this request sent the password, and did not reuse
    /// an earlier token: a token stays valid after its password has changed.
    pub(crate) fn worked(&self, access: &Access, is_proof: bool) {
        let Some(key) = key(access) else { return };
        if let Some(state) = self.lock().get_mut(&key) {
            if is_proof {
                state.n_rejections = 0;
                state.held_until = None;
            }
            state.has_worked |= state.n_rejections == 0;
            state.denials.remove(&*access.remote_name);
        }
    }

    /// Records a rejection.
    pub(crate) fn refused(&self, access: &Access, rejection: Rejection, now: Instant) {
        let Some(key) = key(access) else { return };
        let mut known = self.lock();
        make_room(&mut known, &key, now);
        known
            .entry(key)
            .or_default()
            .refused(&access.remote_name, rejection, now);
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<Key, CredentialState>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether a credential may be sent.
#[derive(Debug)]
pub(crate) enum Turn {
    /// Yes, together with other requests.
    Free,
    /// Yes, as the first request; other requests wait until this is dropped.
    First(#[expect(dead_code, reason = "held")] OwnedMutexGuard<()>),
    /// No: the registry has rejected it meanwhile.
    Over,
}

impl CredentialState {
    /// Returns whether the registry denied access to `repository` before; `None` if the credential must not be sent.
    fn was_denied(&self, repository: &str, now: Instant) -> Option<bool> {
        let denial = self.denials.get(repository);
        let denied_until = denial.map(|denial| denial.until);
        let is_held = self.held_until.into_iter().chain(denied_until).any(|until| now < until);
        (!is_held).then_some(denial.is_some())
    }

    fn refused(&mut self, repository: &str, rejection: Rejection, now: Instant) {
        if self.was_denied(repository, now).is_none() {
            // Already recorded: several requests waited for this response, or it is for an earlier request.
            return;
        }
        let mut n_logins = self.denials.get(repository).map_or(0, |denial| denial.n_logins);
        let until = match rejection {
            Rejection::Password => {
                self.held_until = Some(now + pause_after(self.n_rejections));
                self.n_rejections = self.n_rejections.saturating_add(1);
                self.has_worked = false;
                now
            }
            Rejection::Earlier => {
                self.held_until = Some(now + HELD_FOR.first);
                now
            }
            // At a registry without tokens, a 401 may mean a wrong password or no access to the repository. So other
            // repositories are not held back.
            Rejection::Login => {
                n_logins = n_logins.saturating_add(1);
                now + pause_after(n_logins - 1)
            }
            Rejection::Repository => now,
        };
        if self.denials.len() >= REPOSITORIES_MAX {
            self.denials.clear();
        }
        self.denials.insert(repository.into(), Denial { until, n_logins });
    }
}

/// Returns how long to hold back a credential after `n_before` earlier rejections.
fn pause_after(n_before: u32) -> Duration {
    HELD_FOR.pause(n_before.saturating_add(1))
}

fn key(access: &Access) -> Option<Key> {
    let credential = access.credential.as_ref()?;
    Some((access.registry.clone(), Arc::clone(credential)))
}

fn make_room(known: &mut HashMap<Key, CredentialState>, key: &Key, now: Instant) {
    if known.len() >= CREDENTIALS_MAX && !known.contains_key(key) {
        known.retain(|_, state| state.held_until.is_some_and(|until| now < until));
        if known.len() >= CREDENTIALS_MAX {
            known.clear();
        }
    }
}

/// One client's access to one repository: the registry, and the credential for it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Access {
    pub(crate) repository: Repository,
    /// The repository's name as the registry knows it.
    pub(crate) remote_name: String,
    pub(crate) registry: Origin,
    pub(crate) credential: Option<Arc<Credential>>,
    /// The credential's entry in the credentials file. It is also set while the credential is held back.
    pub(crate) entry: Option<Scope>,
    /// Additional hosts whose token servers may receive the credential.
    pub(crate) realms: Vec<String>,
    /// Whether only `registry` itself may receive the credential, whatever `realms` says.
    pub(crate) is_for_registry_only: bool,
}

#[cfg(test)]
mod tests;
