//! Stores the objects of the simulated API server by kind, and the events for watches.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use tokio::sync::Notify;

/// Maximum number of stored events, for watches that reconnect: those of some minutes.
const EVENTS_MAX: usize = 100_000;

/// An object that needs little memory until it is converted to JSON.
pub(crate) trait Object: Send + 'static {
    /// Returns the object as JSON.
    fn json(&self, version: u64) -> String;

    /// Whether it is a pod in the phase `Pending`.
    fn is_pending(&self) -> bool {
        false
    }
}

/// The objects that a list or a watch is about.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Selection {
    All,
    Pending,
}

impl Selection {
    fn includes(self, is_pending: bool) -> bool {
        self == Self::All || is_pending
    }
}

/// Placeholder for the version in objects that are stored as JSON.
pub(crate) const VERSION: &str = "@VERSION@";

impl Object for String {
    fn json(&self, version: u64) -> String {
        self.replace(VERSION, &version.to_string())
    }
}

/// The type of an event.
#[derive(Clone, Copy)]
pub(crate) enum Kind {
    Added,
    Modified,
    Deleted,
}

/// The versions that objects of all kinds share.
#[derive(Clone, Default)]
pub(crate) struct Versions(Arc<AtomicU64>);

impl Versions {
    fn next(&self) -> u64 {
        self.0.fetch_add(1, Ordering::Relaxed) + 1
    }
}

/// Objects of one kind.
pub(crate) struct Collection {
    versions: Versions,
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Default)]
struct State {
    objects: BTreeMap<String, (u64, Box<dyn Object>)>,
    /// Each with its version, and whether its object is pending.
    events: VecDeque<(u64, bool, Bytes)>,
    /// Version of the last deleted event.
    compacted: u64,
    /// Version of the last change.
    version: u64,
}

/// A page of a list.
pub(crate) struct Page {
    pub(crate) items: Vec<String>,
    /// The version of the list.
    pub(crate) version: u64,
    /// Key of the last item, if there are more pages.
    pub(crate) last: Option<String>,
}

/// The events after the version of a watch are deleted.
pub(crate) struct Expired;

impl Collection {
    pub(crate) fn new(versions: Versions) -> Self {
        Self {
            versions,
            state: Mutex::default(),
            changed: Notify::new(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds an object without an event, before there are watches.
    pub(crate) fn load(&self, key: String, object: impl Object) {
        let version = self.versions.next();
        let mut state = self.state();
        state.version = version;
        state.compacted = version;
        state.objects.insert(key, (version, Box::new(object)));
    }

    /// Adds or replaces an object and notifies watches. Returns it as JSON.
    pub(crate) fn put(&self, key: String, object: impl Object) -> String {
        let mut state = self.state();
        let version = self.versions.next();
        let (json, is_pending) = (object.json(version), object.is_pending());
        let kind = match state.objects.insert(key, (version, Box::new(object))) {
            Some(_) => Kind::Modified,
            None => Kind::Added,
        };
        state.add_event(kind, version, is_pending, &json);
        drop(state);
        self.changed.notify_waiters();
        json
    }

    /// Deletes an object and notifies watches. Returns it as JSON, if it existed.
    pub(crate) fn delete(&self, key: &str) -> Option<String> {
        let mut state = self.state();
        let (_, object) = state.objects.remove(key)?;
        let version = self.versions.next();
        let json = object.json(version);
        state.add_event(Kind::Deleted, version, object.is_pending(), &json);
        drop(state);
        self.changed.notify_waiters();
        Some(json)
    }

    pub(crate) fn get(&self, key: &str) -> Option<String> {
        let state = self.state();
        let (version, object) = state.objects.get(key)?;
        Some(object.json(*version))
    }

    pub(crate) fn len(&self) -> usize {
        self.state().objects.len()
    }

    /// Lists objects whose keys start with `prefix` and come after `after`.
    pub(crate) fn list(&self, prefix: &str, after: Option<&str>, limit: usize, selection: Selection) -> Page {
        let state = self.state();
        let from = after.map_or(prefix, |after| after.max(prefix)).to_owned();
        let mut following = state
            .objects
            .range(from..)
            .filter(|(key, _)| Some(key.as_str()) != after)
            .take_while(|(key, _)| key.starts_with(prefix))
            .filter(|(_, (_, object))| selection.includes(object.is_pending()));
        let mut last = None;
        let page = following.by_ref().take(limit).map(|(key, (version, object))| {
            last = Some(key.clone());
            object.json(*version)
        });
        let items: Vec<String> = page.collect();
        let more = following.next().is_some();
        Page {
            items,
            version: state.version,
            last: last.filter(|_| more),
        }
    }

    /// Returns the events after a version, and the version of the last one.
    pub(crate) fn events(&self, since: u64, selection: Selection) -> Result<(u64, Vec<Bytes>), Expired> {
        let state = self.state();
        if since < state.compacted {
            return Err(Expired);
        }
        let first = state.events.partition_point(|(version, ..)| *version <= since);
        let selected = state
            .events
            .range(first..)
            .filter(|(_, is_pending, _)| selection.includes(*is_pending));
        let events = selected.map(|(.., event)| event.clone()).collect();
        Ok((state.version.max(since), events))
    }

    /// Returns a future that completes at the next change after this call.
    pub(crate) fn changed(&self) -> impl Future<Output = ()> + '_ {
        let mut notified = Box::pin(self.changed.notified());
        notified.as_mut().enable();
        notified
    }

    /// Deletes all events, like a compaction of etcd, so that clients have to list all objects again.
    pub(crate) fn compact(&self) {
        let mut state = self.state();
        state.events.clear();
        state.version = self.versions.next();
        state.compacted = state.version;
        drop(state);
        self.changed.notify_waiters();
    }
}

impl State {
    fn add_event(&mut self, kind: Kind, version: u64, is_pending: bool, json: &str) {
        let kind = match kind {
            Kind::Added => "ADDED",
            Kind::Modified => "MODIFIED",
            Kind::Deleted => "DELETED",
        };
        let event = format!("{{\"type\":\"{kind}\",\"object\":{json}}}\n");
        self.version = version;
        self.events.push_back((version, is_pending, event.into()));
        if self.events.len() > EVENTS_MAX {
            self.compacted = self.events.pop_front().map_or(version, |(version, ..)| version);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn collection(keys: &[&str]) -> Collection {
        let collection = Collection::new(Versions::default());
        for key in keys {
            collection.load((*key).to_owned(), format!("{key}{VERSION}"));
        }
        collection
    }

    #[test]
    fn pages_of_a_list_are_complete() {
        let collection = collection(&["a/1", "b/1", "b/2", "b/3", "c/1"]);
        let first = collection.list("b/", None, 2, Selection::All);
        assert_eq!(first.items, ["b/12", "b/23"]);
        let second = collection.list("b/", first.last.as_deref(), 2, Selection::All);
        assert_eq!((second.items, second.last), (vec!["b/34".to_owned()], None));
        assert_eq!(collection.list("", None, 9, Selection::All).items.len(), 5);
    }

    #[test]
    fn watch_gets_the_events_after_its_version_or_an_error() {
        let collection = collection(&["a"]);
        let version = collection.list("", None, 9, Selection::All).version;
        collection.put("a".to_owned(), "1".to_owned());
        collection.delete("a");
        let (last, events) = collection.events(version, Selection::All).ok().unwrap();
        assert_eq!(
            events,
            [
                "{\"type\":\"MODIFIED\",\"object\":1}\n",
                "{\"type\":\"DELETED\",\"object\":1}\n"
            ]
        );
        assert_eq!(collection.events(last, Selection::All).ok().unwrap().1.len(), 0);
        collection.compact();
        assert!(collection.events(last, Selection::All).is_err());
    }
}
