//! Limits the retries at each registry, so that a registry that fails under load does not get a multiple of that load.
//!
//! Each retry spends one unit of the registry's budget, and each successful request returns one. So occasional failures
//! are always retried, and a lasting failure gets one attempt per request.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use oci::SourceHost;

/// A full budget: enough for every request of a few pulls to fail twice.
const RETRIES_MAX: u32 = 64;
/// Limit of registries that have spent a part of their budget; a cluster pulls from a dozen.
const HOSTS_MAX: usize = 1024;

/// The spent part of each registry's budget.
#[derive(Debug, Default)]
pub(crate) struct RetryBudgets(Mutex<HashMap<SourceHost, u32>>);

impl RetryBudgets {
    /// Spends one retry. Returns `false` if none is left.
    pub(crate) fn spend(&self, host: &SourceHost) -> bool {
        let mut hosts = self.lock();
        if hosts.len() >= HOSTS_MAX {
            hosts.clear();
        }
        let n_spent = hosts.entry(host.clone()).or_default();
        let is_allowed = *n_spent < RETRIES_MAX;
        *n_spent += u32::from(is_allowed);
        is_allowed
    }

    /// Returns one retry to the budget, after a successful request.
    pub(crate) fn refill(&self, host: &SourceHost) {
        if let Some(n_spent) = self.lock().get_mut(host) {
            *n_spent = n_spent.saturating_sub(1);
        }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<SourceHost, u32>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_successes_of_the_same_registry_refill_its_budget() {
        let budgets = RetryBudgets::default();
        let [failing, healthy]: [SourceHost; 2] = ["a.test", "b.test"].map(|host| host.parse().unwrap());
        let n_retries = |host| (0..1000).filter(|_| budgets.spend(host)).count();
        assert_eq!(n_retries(&failing), RETRIES_MAX as usize);
        budgets.refill(&healthy);
        assert_eq!(n_retries(&failing), 0);
        budgets.refill(&failing);
        assert_eq!(n_retries(&failing), 1);
        assert_eq!(n_retries(&healthy), RETRIES_MAX as usize);
    }
}
