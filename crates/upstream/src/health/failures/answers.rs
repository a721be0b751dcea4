//! Remembers when registries last responded for a repository: a failure that one cache node reports may be over if
//! another cache node has received a response since.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use oci::Repository;
use tokio::time::Instant;

use super::REMEMBERED_FOR;

/// Maximum number of remembered repositories. At the limit, the repository with the oldest response is evicted.
const REPOSITORIES_MAX: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Answers {
    last: Mutex<HashMap<Repository, Instant>>,
}

impl Answers {
    pub(super) fn note(&self, repository: &Repository, now: Instant) {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(at) = last.get_mut(repository) {
            *at = now;
            return;
        }
        if last.len() >= REPOSITORIES_MAX {
            let oldest = last.iter().min_by_key(|(_, at)| **at);
            if let Some(oldest) = oldest.map(|(repository, _)| repository.clone()) {
                last.remove(&oldest);
            }
        }
        last.insert(repository.clone(), now);
    }

    /// Returns the repositories with a recent response, and its age, sorted by name.
    pub(super) fn all(&self, now: Instant) -> Vec<(Repository, Duration)> {
        let last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        let ago = last
            .iter()
            .map(|(repository, at)| (repository.clone(), now.saturating_duration_since(*at)));
        let mut recent: Vec<_> = ago.filter(|(_, ago)| *ago < REMEMBERED_FOR).collect();
        recent.sort();
        recent
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recent_responses_are_remembered() {
        let (answers, start) = (Answers::default(), Instant::now());
        let repository = |n: usize| format!("reg.test/app{n:03}").parse::<Repository>().unwrap();
        for n in 0..=REPOSITORIES_MAX {
            answers.note(&repository(n), start + Duration::from_millis(n as u64));
        }
        let now = start + Duration::from_secs(1);
        let all = answers.all(now);
        assert_eq!(all.len(), REPOSITORIES_MAX);
        assert_eq!(all[0], (repository(1), Duration::from_millis(999)));
        assert_eq!(answers.all(now + REMEMBERED_FOR), []);
    }
}
