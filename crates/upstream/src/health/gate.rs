//! The gate of a registry: all that a client knows about the registry's limits, and who may send a request (ADR 53).
//!
//! The client reports every response to the gate. Work that a direct pull would not cause waits for a [`Pass`] before
//! it sends a request. It waits outside the client, so no timeout runs meanwhile, and no pull can join a request that
//! is held back. [`schedule`] has the rules.

mod schedule;

use std::num::NonZeroUsize;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use http::StatusCode;
use lru::LruCache;
use oci::SourceHost;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use self::schedule::{Closed, Schedule};
pub use self::schedule::{LearnedLimit, Work};
use super::rate_limits::Budget;
use crate::config::Credential;

/// Hosts come from requests, so their number needs a limit. Beyond it, the least recently used gate is forgotten.
const HOSTS_MAX: NonZeroUsize = NonZeroUsize::new(1024).expect("not zero");
/// Maximum number of accounts at one registry. Beyond it, the least recently used account is forgotten.
const ACCOUNTS_MAX: NonZeroUsize = NonZeroUsize::new(256).expect("not zero");
/// A full budget of retries: enough for every request of a few pulls to fail twice.
const RETRIES_MAX: u32 = 64;

/// The account to which a registry's rate limit applies: one per credential, and one for all anonymous requests.
pub(crate) type Account = Option<Arc<Credential>>;

/// The gates of all registries in use.
#[derive(Debug)]
pub(crate) struct Gates(Mutex<LruCache<SourceHost, Gate>>);

/// Shares the limits of one registry between pulls and extra work. Clones are the same gate.
#[derive(Clone, Debug, Default)]
pub struct Gate(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    /// The waiters for each kind of work, in the order of their arrival.
    queues: [tokio::sync::Mutex<()>; Work::COUNT],
    pass_returned: Notify,
}

#[derive(Debug)]
struct State {
    schedule: Schedule,
    accounts: LruCache<Account, Budget>,
    n_spent_retries: u32,
}

/// Allows one request, and counts as an open connection until it is dropped.
#[derive(Debug)]
pub struct Pass {
    gate: Gate,
    work: Work,
}

impl Gates {
    pub(crate) fn of(&self, host: &SourceHost) -> Gate {
        self.lock().get_or_insert_ref(host, Gate::default).clone()
    }

    /// Like [`Gates::of`], but creates no gate.
    pub(crate) fn find(&self, host: &SourceHost) -> Option<Gate> {
        self.lock().peek(host).cloned()
    }

    pub(crate) fn all(&self) -> Vec<(SourceHost, Gate)> {
        let gates = self.lock();
        gates.iter().map(|(host, gate)| (host.clone(), gate.clone())).collect()
    }

    fn lock(&self) -> MutexGuard<'_, LruCache<SourceHost, Gate>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Gate {
    /// Returns a pass if `work` may begin now. `downloads_max` is the configured limit of downloads, if it applies.
    pub fn try_enter(&self, work: Work, downloads_max: Option<NonZeroUsize>) -> Option<Pass> {
        self.attempt(work, downloads_max).ok()
    }

    /// Waits until `work` may begin. Cancel safe.
    pub async fn enter(&self, work: Work, downloads_max: Option<NonZeroUsize>) -> Pass {
        let _first_in_queue = self.0.queues[work as usize].lock().await;
        loop {
            let pass_returned = pin!(self.0.pass_returned.notified());
            match self.attempt(work, downloads_max) {
                Ok(pass) => return pass,
                Err(Closed::Until(time)) => drop(timeout_at(time, pass_returned).await),
                Err(Closed::Full) => pass_returned.await,
            }
        }
    }

    /// Whether the gate remembers that the registry limits the rate of requests.
    pub fn has_rate_limit(&self) -> bool {
        self.lock().schedule.limit(Instant::now()).interval.is_some()
    }

    /// Whether a refusal since `time` has changed the limit. Work that has failed meanwhile deserves another attempt.
    pub fn has_learned_since(&self, time: Instant) -> bool {
        self.lock().schedule.has_learned_since(time)
    }

    /// Whether more connections are open than the registry is known to accept. Read-ahead has to close some then.
    pub fn is_crowded(&self) -> bool {
        self.lock().schedule.is_crowded(Instant::now())
    }

    /// Counts a response, and learns from a refusal. `after` is the response's `Retry-After`.
    pub fn note_response(&self, status: StatusCode, after: Option<Duration>) {
        self.lock().schedule.note_response(status, after, Instant::now());
    }

    /// Returns the learned limit, if it has recently held work back.
    pub(crate) fn holding_limit(&self) -> Option<LearnedLimit> {
        self.lock().schedule.holding_limit(Instant::now())
    }

    /// Returns how long a retry should wait, so that the registry notices that read-ahead has closed its connections.
    pub(crate) fn settles_in(&self) -> Duration {
        self.lock().schedule.settles_in(Instant::now())
    }

    /// Spends one retry. Returns `false` if none is left, so that a registry that fails under load does not get a multiple
    /// of that load.
    pub(crate) fn spend_retry(&self) -> bool {
        let mut state = self.lock();
        let is_allowed = state.n_spent_retries < RETRIES_MAX;
        state.n_spent_retries += u32::from(is_allowed);
        is_allowed
    }

    /// Returns one retry to the budget, after a successful request.
    pub(crate) fn refill_retry(&self) {
        let mut state = self.lock();
        state.n_spent_retries = state.n_spent_retries.saturating_sub(1);
    }

    pub(crate) fn budget(&self, account: &Account) -> Budget {
        self.lock().accounts.peek(account).cloned().unwrap_or_default()
    }

    /// Returns the rate limit of each account that has got a response.
    pub(crate) fn budgets(&self) -> Vec<Budget> {
        self.lock().accounts.iter().map(|(_, budget)| budget.clone()).collect()
    }

    pub(crate) fn update_budget(&self, account: Account, change: impl FnOnce(&mut Budget)) {
        change(self.lock().accounts.get_or_insert_mut(account, Budget::default));
    }

    fn attempt(&self, work: Work, downloads_max: Option<NonZeroUsize>) -> Result<Pass, Closed> {
        self.lock().schedule.enter(work, downloads_max, Instant::now())?;
        let gate = self.clone();
        Ok(Pass { gate, work })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Pass {
    fn drop(&mut self) {
        self.gate.lock().schedule.leave(self.work);
        self.gate.0.pass_returned.notify_waiters();
    }
}

impl Default for Gates {
    fn default() -> Self {
        Self(Mutex::new(LruCache::sparse(HOSTS_MAX)))
    }
}

impl Default for State {
    fn default() -> Self {
        Self {
            schedule: Schedule::default(),
            accounts: LruCache::sparse(ACCOUNTS_MAX),
            n_spent_retries: 0,
        }
    }
}

#[cfg(test)]
mod tests;
