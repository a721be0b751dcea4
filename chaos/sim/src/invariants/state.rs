//! Replicas at the same index have the same state, and this state is consistent.

use std::collections::BTreeMap;

use meta::{Read, StateHash};
use raft::MetaHandle;

use super::Violation;

/// The entries between two checks of consistency, which read the whole state. The property tests of `meta` check it after
/// every command.
const CONSISTENCY_INTERVAL: u64 = 10;

#[derive(Default)]
pub(super) struct SameStateAtSameIndex {
    hashes: BTreeMap<u64, StateHash>,
    seen: BTreeMap<String, u64>,
    consistent_at: u64,
}

impl SameStateAtSameIndex {
    pub(super) fn check(&mut self, name: &str, handle: &MetaHandle) -> Result<(), Violation> {
        let (applied, _) = handle.state_hash();
        let is_new = self.compare(name, applied, |index| handle.state_hash_at(index))?;
        // Other replicas with the same hash have the same state, so it is checked once.
        if !is_new || applied < self.consistent_at + CONSISTENCY_INTERVAL {
            return Ok(());
        }
        self.consistent_at = applied;
        is_consistent(name, applied, &handle.local())
    }

    /// Returns the last entry that any node has ever applied.
    pub(super) fn last_applied(&self) -> u64 {
        self.hashes.keys().next_back().copied().unwrap_or(0)
    }

    /// Compares the state after each new entry. Returns whether there was one.
    fn compare(
        &mut self,
        name: &str,
        applied: u64,
        hash_at: impl Fn(u64) -> Option<StateHash>,
    ) -> Result<bool, Violation> {
        let seen = self.seen.get(name).copied().unwrap_or(0);
        if applied == seen {
            return Ok(false);
        }
        self.seen.insert(name.to_owned(), applied);
        // A node that lost its state applies entries again from an earlier index. The results must be the same.
        let from = if applied > seen { seen + 1 } else { 0 };
        for index in from..=applied {
            let Some(hash) = hash_at(index) else {
                continue;
            };
            let known = *self.hashes.entry(index).or_insert(hash);
            if known != hash {
                return Err(format!(
                    "{name} has state {hash} at entry {index}, another node had {known}"
                ));
            }
        }
        Ok(true)
    }
}

fn is_consistent(name: &str, applied: u64, state: &impl Read) -> Result<(), Violation> {
    meta::invariant::check_all(state).map_err(|violation| format!("{name} at {applied}: {violation}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the hash of the state after entry `index`, or another one if this is the `wrong` entry.
    fn hash(index: u64, wrong: u64) -> Option<StateHash> {
        let byte = u8::try_from(index).expect("a small index");
        Some(StateHash::from_bytes([byte + u8::from(index == wrong); 16]))
    }

    #[test]
    fn replicas_with_the_same_state_pass() {
        let mut invariant = SameStateAtSameIndex::default();
        for (name, applied) in [("a", 5), ("b", 2), ("b", 7), ("a", 7), ("c", 1)] {
            assert!(invariant.compare(name, applied, |index| hash(index, 0)).unwrap());
        }
        assert!(!invariant.compare("c", 1, |index| hash(index, 0)).unwrap());
    }

    #[test]
    fn one_different_state_is_found_even_if_later_ones_agree() {
        let mut invariant = SameStateAtSameIndex::default();
        invariant.compare("a", 5, |index| hash(index, 0)).unwrap();
        let violation = invariant.compare("b", 5, |index| hash(index, 3)).unwrap_err();
        assert!(
            violation.starts_with("b has state 04") && violation.contains("at entry 3, another node had 03"),
            "{violation}"
        );
    }

    #[test]
    fn node_that_applies_entries_again_must_have_the_same_state() {
        let mut invariant = SameStateAtSameIndex::default();
        invariant.compare("a", 5, |index| hash(index, 0)).unwrap();
        // The node has no hashes for purged entries.
        let again = |wrong| move |index: u64| (index > 1).then(|| hash(index, wrong)).flatten();
        invariant.compare("a", 2, again(0)).unwrap();
        invariant.compare("a", 1, again(0)).unwrap();
        assert!(invariant.compare("a", 4, again(4)).is_err());
    }
}
