//! Stores the objects of one kind, as reported by a watch.

use std::borrow::Borrow;
use std::collections::HashMap;
use std::hash::Hash;

use kube::ResourceExt;

use crate::kubernetes::partial::version;

#[derive(Debug)]
pub(crate) struct Store<K, V> {
    objects: HashMap<K, Entry<V>>,
    /// Number of the latest list. When that list is complete, objects that it does not contain are deleted.
    list: u32,
    synced: bool,
}

/// An object, and the number of the last list that contained it. Collecting each new list in a second map would double
/// the memory usage.
#[derive(Debug)]
struct Entry<V> {
    object: V,
    list: u32,
    /// Whether the object is only known from a list that is not complete yet.
    is_hidden: bool,
}

/// An event of a watch.
#[derive(Debug)]
pub(crate) enum WatchEvent<K, V> {
    /// A new list of all objects starts.
    ListBegins,
    Listed(K, V),
    /// The list is complete.
    ListEnds,
    Changed(K, V),
    Deleted(K),
}

impl<K, V> WatchEvent<K, V> {
    pub(crate) fn map<W>(self, convert: impl FnOnce(V) -> W) -> WatchEvent<K, W> {
        match self {
            Self::ListBegins => WatchEvent::ListBegins,
            Self::Listed(key, object) => WatchEvent::Listed(key, convert(object)),
            Self::ListEnds => WatchEvent::ListEnds,
            Self::Changed(key, object) => WatchEvent::Changed(key, convert(object)),
            Self::Deleted(key) => WatchEvent::Deleted(key),
        }
    }
}

impl<K, V> Default for Store<K, V> {
    fn default() -> Self {
        Self {
            objects: HashMap::new(),
            list: 0,
            synced: false,
        }
    }
}

impl<K: Hash + Eq, V> Store<K, V> {
    /// Applies an event. Calls `changed` for each object that was added, changed or deleted, with its old and new
    /// value.
    pub(crate) fn apply(&mut self, event: WatchEvent<K, V>, mut changed: impl FnMut(&K, Option<&V>, Option<&V>)) {
        match event {
            WatchEvent::ListBegins => self.list = self.list.wrapping_add(1),
            WatchEvent::Listed(key, object) => self.put(key, object, true, changed),
            WatchEvent::ListEnds => {
                let list = self.list;
                self.objects.retain(|key, entry| {
                    let (stays, was_hidden) = (entry.list == list, std::mem::take(&mut entry.is_hidden));
                    match (was_hidden, stays) {
                        (true, true) => changed(key, None, Some(&entry.object)),
                        (false, false) => changed(key, Some(&entry.object), None),
                        (true, false) | (false, true) => {}
                    }
                    stays
                });
                self.synced = true;
            }
            WatchEvent::Changed(key, object) => self.put(key, object, false, changed),
            WatchEvent::Deleted(key) => {
                let entry = self.objects.remove(&key);
                if let Some(entry) = entry.filter(|entry| !entry.is_hidden) {
                    changed(&key, Some(&entry.object), None);
                }
            }
        }
    }

    fn put(&mut self, key: K, object: V, is_hidden: bool, mut changed: impl FnMut(&K, Option<&V>, Option<&V>)) {
        let list = self.list;
        let Some((known_key, entry)) = self.objects.get_key_value(&key) else {
            if !is_hidden {
                changed(&key, None, Some(&object));
            }
            let entry = Entry {
                object,
                list,
                is_hidden,
            };
            self.objects.insert(key, entry);
            return;
        };
        let is_hidden = entry.is_hidden && is_hidden;
        if !is_hidden {
            let before = (!entry.is_hidden).then_some(&entry.object);
            // Pass the stored key, so that indexes share its memory.
            changed(known_key, before, Some(&object));
        }
        let entry = Entry {
            object,
            list,
            is_hidden,
        };
        self.objects.insert(key, entry);
    }

    /// Does the same as [`WatchEvent::Listed`] for an object that has not changed.
    pub(crate) fn keep_listed(&mut self, key: &K) {
        if let Some(entry) = self.objects.get_mut(key) {
            entry.list = self.list;
        }
    }

    /// Whether a list has completed at least once. Until then, an object that is missing here may still exist.
    pub(crate) fn is_synced(&self) -> bool {
        self.synced
    }

    pub(crate) fn get<Q>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ?Sized,
    {
        let entry = self.objects.get(key).filter(|entry| !entry.is_hidden);
        entry.map(|entry| &entry.object)
    }

    /// Returns the number of objects, including those from a list that is not complete yet.
    pub(crate) fn len(&self) -> usize {
        self.objects.len()
    }

    /// Returns all objects, in no particular order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&K, &V)> + Clone {
        let entry = self.objects.iter().filter(|(_, entry)| !entry.is_hidden);
        entry.map(|(key, entry)| (key, &entry.object))
    }
}

impl<V: ResourceExt> Store<String, V> {
    /// Like [`Store::apply`], but ignores changes that are older than the stored object. The result of our own write is
    /// stored immediately, and the watch may still deliver earlier versions after that.
    pub(crate) fn apply_newer(
        &mut self,
        event: WatchEvent<String, V>,
        changed: impl FnMut(&String, Option<&V>, Option<&V>),
    ) {
        if let WatchEvent::Changed(name, object) = &event {
            let entry = self.get(name).filter(|entry| entry.uid() == object.uid());
            if entry.is_some_and(|entry| version(entry) > version(object)) {
                return;
            }
        }
        self.apply(event, changed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A `Store`, and the changes that it reported.
    #[derive(Default)]
    struct Recorder {
        store: Store<&'static str, u8>,
        changes: Vec<(&'static str, Option<u8>, Option<u8>)>,
    }

    impl Recorder {
        fn apply(&mut self, event: WatchEvent<&'static str, u8>) {
            let changes = &mut self.changes;
            self.store.apply(event, |key, before, after| {
                changes.push((*key, before.copied(), after.copied()))
            });
        }
    }

    fn listing() -> Recorder {
        let mut recorder = Recorder::default();
        recorder.apply(WatchEvent::ListBegins);
        recorder.apply(WatchEvent::Listed("a", 1));
        recorder.apply(WatchEvent::Listed("b", 1));
        recorder
    }

    #[test]
    fn list_takes_effect_when_complete() {
        let mut recorder = listing();
        assert!(!recorder.store.is_synced() && recorder.store.iter().next().is_none());
        assert_eq!(recorder.changes, []);
        recorder.apply(WatchEvent::ListEnds);
        assert!(recorder.store.is_synced() && recorder.store.iter().count() == 2);
        recorder.changes.sort_unstable();
        assert_eq!(recorder.changes, [("a", None, Some(1)), ("b", None, Some(1))]);
    }

    #[test]
    fn next_list_removes_objects_deleted_in_the_meantime() {
        let mut recorder = listing();
        recorder.apply(WatchEvent::ListEnds);
        recorder.changes.clear();
        recorder.apply(WatchEvent::ListBegins);
        recorder.apply(WatchEvent::Listed("a", 2));
        assert_eq!(recorder.store.get("b"), Some(&1), "known until the list is complete");
        recorder.apply(WatchEvent::ListEnds);
        assert_eq!((recorder.store.get("a"), recorder.store.get("b")), (Some(&2), None));
        assert_eq!(recorder.changes, [("a", Some(1), Some(2)), ("b", Some(1), None)]);
    }

    #[test]
    fn listed_object_takes_effect_as_soon_as_it_changes() {
        let mut recorder = listing();
        recorder.apply(WatchEvent::Changed("a", 2));
        assert_eq!(recorder.store.get("a"), Some(&2));
        recorder.apply(WatchEvent::Deleted("b"));
        recorder.apply(WatchEvent::ListEnds);
        assert_eq!(recorder.changes, [("a", None, Some(2))]);
    }
}
