//! Remembers the registries' links to the page after an entry.

use std::collections::HashMap;
use std::mem;
use std::sync::{Mutex, MutexGuard, PoisonError};

use oci::Repository;

/// Minimum number of pages remembered, for all lists together: enough for a list of 100,000 tags in pages of a hundred.
/// The maximum is twice as many.
const REMEMBERED_MIN: usize = 1024;

/// Maps a repository and the last entry of a page to the address of the next page. Losing a cursor costs only some
/// extra requests.
#[derive(Debug)]
pub(in crate::client) struct Cursors<T> {
    generations: Mutex<Generations<T>>,
}

#[derive(Debug)]
struct Generations<T> {
    recent: HashMap<(Repository, Box<str>), T>,
    old: HashMap<(Repository, Box<str>), T>,
}

impl<T: Clone> Cursors<T> {
    /// Returns the page after `entry`, if it was listed recently.
    pub(super) fn get(&self, repository: &Repository, entry: &str) -> Option<T> {
        let key = (repository.clone(), entry.into());
        let generations = self.lock();
        generations
            .recent
            .get(&key)
            .or_else(|| generations.old.get(&key))
            .cloned()
    }

    /// Remembers the page that follows `entry`.
    pub(super) fn put(&self, repository: &Repository, entry: &str, next: T) {
        let mut generations = self.lock();
        if generations.recent.len() >= REMEMBERED_MIN {
            generations.old = mem::take(&mut generations.recent);
        }
        generations.recent.insert((repository.clone(), entry.into()), next);
    }

    fn lock(&self) -> MutexGuard<'_, Generations<T>> {
        self.generations.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T> Default for Cursors<T> {
    fn default() -> Self {
        let generations = Generations {
            recent: HashMap::new(),
            old: HashMap::new(),
        };
        Self {
            generations: Mutex::new(generations),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recent_pages_are_remembered_and_old_ones_are_evicted() {
        let (cursors, repository) = (Cursors::default(), "r.example/a".parse().unwrap());
        let n_entries = 10 * REMEMBERED_MIN;
        for entry in 0..n_entries {
            cursors.put(&repository, &entry.to_string(), entry);
        }
        for entry in n_entries - REMEMBERED_MIN..n_entries {
            assert_eq!(cursors.get(&repository, &entry.to_string()), Some(entry));
        }
        assert_eq!(cursors.get(&repository, "0"), None);
        assert_eq!(
            cursors.get(&"r.example/b".parse().unwrap(), &(n_entries - 1).to_string()),
            None
        );
        let generations = cursors.lock();
        assert!(generations.recent.len() + generations.old.len() <= 2 * REMEMBERED_MIN);
    }
}
