//! Tracks when each of many keys may be retried.
//!
//! Pure: the time is an argument.

use std::collections::HashMap;
use std::hash::Hash;
use std::time::Duration;

use daemon::backoff::Backoff;
use tokio::time::Instant;

/// Tracks when each key may be retried.
#[derive(Debug)]
pub(crate) struct Retries<K> {
    backoff: Backoff,
    keys_max: usize,
    attempts: HashMap<K, Attempt>,
}

#[derive(Debug, Clone, Copy)]
struct Attempt {
    next_at: Instant,
    pause: Duration,
}

impl<K: Hash + Eq + Clone> Retries<K> {
    /// Creates an empty tracker. Once it holds `keys_max` keys, it forgets the keys whose pause is over.
    pub(crate) fn new(backoff: Backoff, keys_max: usize) -> Self {
        Self {
            backoff,
            keys_max,
            attempts: HashMap::new(),
        }
    }

    /// Returns whether `key` may be tried now. If so, the next pause starts, so the caller must try.
    pub(crate) fn try_now(&mut self, key: &K, now: Instant) -> bool {
        let pause = match self.attempts.get(key) {
            Some(last) if now < last.next_at => return false,
            Some(last) => self.backoff.next(last.pause),
            None => self.backoff.first,
        };
        if self.attempts.len() >= self.keys_max {
            self.attempts.retain(|_, last| now < last.next_at);
        }
        if self.attempts.len() < self.keys_max {
            let next_at = now + pause;
            self.attempts.insert(key.clone(), Attempt { next_at, pause });
        }
        true
    }

    /// Returns whether the last attempt for `key` began less than the shortest pause ago.
    pub(crate) fn was_just_tried(&self, key: &K, now: Instant) -> bool {
        let last = self.attempts.get(key);
        last.is_some_and(|last| now + last.pause < last.next_at + self.backoff.first)
    }

    /// Returns whether `key` has been tried so often that its pause no longer grows.
    pub(crate) fn has_longest_pause(&self, key: &K) -> bool {
        self.attempts
            .get(key)
            .is_some_and(|last| last.pause >= self.backoff.max)
    }

    /// Resets the pauses of a key after a success.
    pub(crate) fn forget(&mut self, key: &K) {
        self.attempts.remove(key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn pauses_double_up_to_the_longest_and_restart_after_success() {
        let (mut backoff, start) = (Retries::new(Backoff::new(SECOND, 3 * SECOND), 8), Instant::now());
        let tried: Vec<u32> = (0..=12)
            .filter(|second| backoff.try_now(&"a", start + *second * SECOND))
            .collect();
        assert_eq!(tried, [0, 1, 3, 6, 9, 12]);
        assert!(backoff.was_just_tried(&"a", start + 12 * SECOND));
        assert!(!backoff.was_just_tried(&"a", start + 13 * SECOND));
        backoff.forget(&"a");
        assert!(backoff.try_now(&"a", start));
        assert!(!backoff.try_now(&"a", start));
    }

    #[test]
    fn number_of_keys_is_limited_and_unknown_keys_are_tried() {
        let (mut backoff, start) = (Retries::new(Backoff::new(SECOND, SECOND), 2), Instant::now());
        assert!([1, 2, 3, 3].iter().all(|key| backoff.try_now(key, start)));
        assert_eq!(backoff.attempts.len(), 2);
        assert!(backoff.try_now(&3, start + SECOND));
        assert!(!backoff.try_now(&3, start + SECOND));
    }
}
