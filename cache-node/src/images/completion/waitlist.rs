//! Unfinished items, and the records whose changes may let each item continue. Pure: the time is an argument.

use std::collections::{HashMap, HashSet};
use std::hash::Hash;
use std::time::Duration;

use oci::Digest;
use tokio::time::Instant;

/// Maximum number of items.
const LEN_MAX: usize = 10_000;
/// When the list is full, items of at least this age are dropped in favour of new items.
const KEPT_FOR: Duration = Duration::from_secs(3600);

/// The unfinished items, each with a key `K` and a value `V` for the caller's own use.
pub(super) struct Waitlist<K, V> {
    items: HashMap<K, Item<V>>,
    /// The items that wait for a change of each manifest or blob.
    waiting: HashMap<Digest, HashSet<K>>,
}

struct Item<V> {
    value: V,
    added_at: Instant,
    awaited: Vec<Digest>,
    try_at: Instant,
}

impl<K, V> Default for Waitlist<K, V> {
    fn default() -> Self {
        Self {
            items: HashMap::new(),
            waiting: HashMap::new(),
        }
    }
}

impl<K: Clone + Eq + Hash, V> Waitlist<K, V> {
    /// Adds an item that is due immediately. An item that is already in the list becomes due, and keeps its value.
    /// Returns `false` if the list was full, so that either this item or older items were dropped.
    pub(super) fn add(&mut self, key: K, value: V, now: Instant) -> bool {
        if self.wake(&key, now).is_some() {
            return true;
        }
        let fits = self.items.len() < LEN_MAX;
        if fits || self.reclaim_space(now) {
            let item = Item {
                value,
                added_at: now,
                awaited: Vec::new(),
                try_at: now,
            };
            self.items.insert(key, item);
        }
        fits
    }

    /// Removes the items that are at least `KEPT_FOR` old. Returns whether there were any.
    fn reclaim_space(&mut self, now: Instant) -> bool {
        let old = self.items.iter().filter(|(_, item)| now - item.added_at >= KEPT_FOR);
        let old: Vec<K> = old.map(|(key, _)| key.clone()).collect();
        old.iter().for_each(|key| self.remove(key));
        !old.is_empty()
    }

    /// Returns the items whose retry time has passed, and the items that wait for a `changed` record.
    pub(super) fn due<'a>(&self, changed: impl IntoIterator<Item = &'a Digest>, now: Instant) -> HashSet<K> {
        let by_time = self.items.iter().filter(|(_, item)| item.try_at <= now);
        let by_change = changed.into_iter().filter_map(|digest| self.waiting.get(digest));
        by_time
            .map(|(key, _)| key.clone())
            .chain(by_change.flatten().cloned())
            .collect()
    }

    /// Lets an item wait until one of the `awaited` records changes, or until `try_at`.
    pub(super) fn wait(&mut self, key: &K, awaited: Vec<Digest>, try_at: Instant) {
        let Some(item) = self.items.get_mut(key) else {
            return;
        };
        item.try_at = try_at;
        if item.awaited == awaited {
            return;
        }
        let before = std::mem::replace(&mut item.awaited, awaited.clone());
        self.stop_waiting(key, &before);
        for digest in awaited {
            self.waiting.entry(digest).or_default().insert(key.clone());
        }
    }

    /// Makes an item due. `None` if it is not in the list.
    pub(super) fn wake(&mut self, key: &K, now: Instant) -> Option<&mut V> {
        let item = self.items.get_mut(key)?;
        item.try_at = now;
        Some(&mut item.value)
    }

    /// Makes every item due, because any record may have changed.
    pub(super) fn wake_all(&mut self, now: Instant) {
        self.items.values_mut().for_each(|item| item.try_at = now);
    }

    pub(super) fn remove(&mut self, key: &K) {
        if let Some(item) = self.items.remove(key) {
            self.stop_waiting(key, &item.awaited);
        }
    }

    pub(super) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        self.items.get_mut(key).map(|item| &mut item.value)
    }

    /// Returns how long an item has been in the list.
    pub(super) fn age(&self, key: &K, now: Instant) -> Option<Duration> {
        self.items.get(key).map(|item| now - item.added_at)
    }

    fn stop_waiting(&mut self, key: &K, awaited: &[Digest]) {
        for digest in awaited {
            if let Some(keys) = self.waiting.get_mut(digest) {
                keys.remove(key);
                if keys.is_empty() {
                    self.waiting.remove(digest);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    fn digests(texts: &[&str]) -> Vec<Digest> {
        texts.iter().map(|text| Digest::sha256(text.as_bytes())).collect()
    }

    #[test]
    fn item_is_due_at_its_time_or_after_a_change_that_it_waits_for() {
        let (mut list, now) = (Waitlist::default(), Instant::now());
        assert!(list.add("image", (), now));
        let is_due = |list: &Waitlist<_, _>, changed: &[&str], at| list.due(&digests(changed), at) == ["image"].into();
        assert!(is_due(&list, &[], now));
        list.wait(&"image", digests(&["a", "b"]), now + MINUTE);
        assert!(!is_due(&list, &["c"], now));
        assert!(is_due(&list, &["c", "b"], now));
        assert!(is_due(&list, &[], now + MINUTE));
        list.wait(&"image", digests(&["b", "c"]), now + MINUTE);
        assert!(!is_due(&list, &["a"], now));
        assert!(is_due(&list, &["c"], now));
        list.wake_all(now);
        assert!(is_due(&list, &[], now));
        list.remove(&"image");
        assert!(list.due(&digests(&["a", "b", "c"]), now + MINUTE).is_empty() && list.waiting.is_empty());
    }

    #[test]
    fn full_list_makes_space_after_an_hour() {
        let (mut list, now) = (Waitlist::default(), Instant::now());
        for number in 0..LEN_MAX {
            assert!(list.add(number, (), now));
        }
        let new = LEN_MAX;
        assert!(!list.add(new, (), now + MINUTE) && list.get_mut(&new).is_none());
        assert!(!list.add(new, (), now + KEPT_FOR), "the others have lost their places");
        assert!(list.get_mut(&new).is_some() && list.items.len() == 1);
    }
}
