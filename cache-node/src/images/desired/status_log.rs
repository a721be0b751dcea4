//! The newest status of each desired image, and the order of their changes, for watchers.
//!
//! A watcher keeps a position in that order. When it reconnects, it gets the changes since that position. If the
//! position is too old, or comes from another node or from before a restart, the watcher gets all images again. There
//! is no queue per watcher, so a slow watcher costs no memory.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};

use proto::v1::{ImageChanges, ImagePhase, ImageState};
use tokio::sync::watch;

/// Maximum number of remembered changes: a few hours' worth in a busy cluster.
const CHANGES_MAX: usize = 16_384;
/// Images per message.
const PAGE: usize = 500;

/// A position in the order of changes. It is valid for one boot of one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LogPosition {
    node: u64,
    boot: u64,
    sequence: u64,
}

/// The newest status of every desired image.
pub(crate) struct ImageStatusLog {
    node: u64,
    boot: u64,
    inner: Mutex<Inner>,
    newest: watch::Sender<u64>,
}

#[derive(Default)]
struct Inner {
    states: BTreeMap<String, ImageState>,
    changes: VecDeque<(u64, String)>,
    sequence: u64,
    /// Whether every image has been given a status since this node started.
    is_complete: bool,
}

/// The progress of one watcher.
#[derive(Debug, Clone)]
pub(crate) struct WatchCursor {
    position: Option<LogPosition>,
    /// `Some` while the watcher is being sent the list of all images. It holds the last image sent, if there is one.
    full_list: Option<Option<String>>,
}

impl LogPosition {
    fn encode(self) -> Vec<u8> {
        [self.node, self.boot, self.sequence].map(u64::to_be_bytes).concat()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (node, rest) = bytes.split_first_chunk::<8>()?;
        let (boot, rest) = rest.split_first_chunk::<8>()?;
        let sequence: [u8; 8] = rest.try_into().ok()?;
        Some(Self {
            node: u64::from_be_bytes(*node),
            boot: u64::from_be_bytes(*boot),
            sequence: u64::from_be_bytes(sequence),
        })
    }
}

impl WatchCursor {
    /// Creates a cursor that continues after the message that carried this `resume` token. If the token is empty or
    /// invalid, the cursor starts with the list of all images.
    pub(crate) fn from(resume: &[u8]) -> Self {
        Self {
            position: LogPosition::decode(resume),
            full_list: None,
        }
    }
}

impl ImageStatusLog {
    /// Creates an empty log for this boot of this node.
    pub(crate) fn new(node: u64, boot: u64) -> Self {
        let (newest, _) = watch::channel(0);
        Self {
            node,
            boot,
            inner: Mutex::default(),
            newest,
        }
    }

    /// Sets the status of an image.
    pub(crate) fn put(&self, state: ImageState) {
        let mut inner = self.lock();
        if inner.states.get(&state.reference) == Some(&state) {
            return;
        }
        let reference = state.reference.clone();
        inner.states.insert(reference.clone(), state);
        let sequence = inner.add_change(reference);
        self.newest.send_replace(sequence);
    }

    /// Removes an image that is no longer desired.
    pub(crate) fn remove(&self, reference: &str) {
        let mut inner = self.lock();
        if inner.states.remove(reference).is_some() {
            let sequence = inner.add_change(reference.to_owned());
            self.newest.send_replace(sequence);
        }
    }

    /// Notes the number of desired images. Watchers get no messages until that many images have a status, so that they
    /// never take a partial list for the full one.
    pub(crate) fn set_number(&self, n_desired: usize) {
        let mut inner = self.lock();
        if inner.states.len() >= n_desired && !std::mem::replace(&mut inner.is_complete, true) {
            self.newest.send_replace(inner.sequence);
        }
    }

    /// Returns the lowest replica count among the cached images; `None` if no desired image is cached.
    pub(crate) fn fewest_replicas(&self) -> Option<u32> {
        let is_cached = |state: &&ImageState| matches!(state.phase(), ImagePhase::Complete | ImagePhase::Ready);
        let inner = self.lock();
        inner.states.values().filter(is_cached).map(|state| state.copies).min()
    }

    /// Returns the result of `read` for the statuses of all images.
    pub(crate) fn read_all<T>(&self, read: impl FnOnce(&mut dyn Iterator<Item = &ImageState>) -> T) -> T {
        read(&mut self.lock().states.values())
    }

    /// Notifies of every change.
    pub(crate) fn changes(&self) -> watch::Receiver<u64> {
        self.newest.subscribe()
    }

    /// Returns the next message for a watcher; `None` if it is up to date.
    pub(crate) fn next(&self, cursor: &mut WatchCursor) -> Option<ImageChanges> {
        let inner = self.lock();
        if !inner.is_complete {
            return None;
        }
        let own = cursor
            .position
            .filter(|position| self.has_changes_since(&inner, *position));
        match (own, cursor.full_list.clone()) {
            (Some(position), None) => self.changes_since(&inner, cursor, position),
            // Send all images. If the watcher's position has become too old meanwhile, the list starts over.
            (position, last_sent) => Some(self.all_images(
                &inner,
                cursor,
                position,
                last_sent.flatten().filter(|_| position.is_some()),
            )),
        }
    }

    /// Returns a message without changes, so that the client can see that the connection is alive.
    pub(crate) fn keepalive(&self, cursor: &WatchCursor) -> ImageChanges {
        let is_synced = cursor.position.is_some() && cursor.full_list.is_none();
        ImageChanges {
            resume: cursor
                .position
                .filter(|_| is_synced)
                .map(LogPosition::encode)
                .unwrap_or_default()
                .into(),
            synced: is_synced,
            ..ImageChanges::default()
        }
    }

    /// Whether all changes after a position are remembered.
    fn has_changes_since(&self, inner: &Inner, position: LogPosition) -> bool {
        let oldest = inner
            .changes
            .front()
            .map_or(inner.sequence + 1, |(sequence, _)| *sequence);
        let is_ours = (position.node, position.boot) == (self.node, self.boot);
        is_ours && position.sequence <= inner.sequence && position.sequence + 1 >= oldest
    }

    fn changes_since(&self, inner: &Inner, cursor: &mut WatchCursor, position: LogPosition) -> Option<ImageChanges> {
        if position.sequence == inner.sequence {
            return None;
        }
        let mut changed = BTreeSet::new();
        let mut reached = position.sequence;
        let first = inner
            .changes
            .partition_point(|(sequence, _)| *sequence <= position.sequence);
        for (sequence, reference) in inner.changes.range(first..) {
            if changed.len() == PAGE {
                break;
            }
            changed.insert(reference);
            reached = *sequence;
        }
        let position = self.position(reached);
        cursor.position = Some(position);
        let (changed, removed): (Vec<_>, Vec<_>) =
            changed.into_iter().partition(|name| inner.states.contains_key(*name));
        Some(ImageChanges {
            resume: position.encode().into(),
            from_beginning: false,
            changed: changed
                .iter()
                .filter_map(|name| inner.states.get(*name))
                .cloned()
                .collect(),
            removed: removed.into_iter().cloned().collect(),
            synced: true,
        })
    }

    /// Returns the next page of all images. Changes since the first page are sent after the last page.
    fn all_images(
        &self,
        inner: &Inner,
        cursor: &mut WatchCursor,
        started_at: Option<LogPosition>,
        last_sent: Option<String>,
    ) -> ImageChanges {
        use std::ops::Bound::{Excluded, Unbounded};
        let started_at = match (&last_sent, started_at) {
            (Some(_), Some(position)) => position,
            _ => self.position(inner.sequence),
        };
        let after = last_sent.as_ref().map_or(Unbounded, Excluded);
        let page = inner.states.range::<String, _>((after, Unbounded)).take(PAGE);
        let page: Vec<ImageState> = page.map(|(_, state)| state.clone()).collect();
        let is_last = page.len() < PAGE;
        cursor.position = Some(started_at);
        cursor.full_list = (!is_last).then(|| page.last().map(|state| state.reference.clone()));
        ImageChanges {
            resume: if is_last {
                started_at.encode().into()
            } else {
                Vec::new().into()
            },
            from_beginning: true,
            changed: page,
            removed: Vec::new(),
            synced: is_last,
        }
    }

    fn position(&self, sequence: u64) -> LogPosition {
        LogPosition {
            node: self.node,
            boot: self.boot,
            sequence,
        }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Inner {
    fn add_change(&mut self, reference: String) -> u64 {
        self.sequence += 1;
        self.changes.push_back((self.sequence, reference));
        if self.changes.len() > CHANGES_MAX {
            self.changes.pop_front();
        }
        self.sequence
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(reference: &str, percent: u32) -> ImageState {
        ImageState {
            reference: reference.to_owned(),
            percent,
            ..ImageState::default()
        }
    }

    fn status_log(images: &[&str]) -> ImageStatusLog {
        let status_log = ImageStatusLog::new(7, 1);
        for image in images {
            status_log.put(state(image, 0));
        }
        status_log.set_number(images.len());
        status_log
    }

    fn statuses(changes: &ImageChanges) -> Vec<(&str, u32)> {
        let changed = changes.changed.iter();
        changed.map(|state| (state.reference.as_str(), state.percent)).collect()
    }

    #[test]
    fn no_message_before_every_image_has_a_status() {
        let status_log = ImageStatusLog::new(7, 1);
        status_log.put(state("a", 0));
        status_log.set_number(2);
        assert_eq!(status_log.next(&mut WatchCursor::from(b"")), None);
        status_log.put(state("b", 0));
        status_log.set_number(2);
        assert!(status_log.next(&mut WatchCursor::from(b"")).is_some());
    }

    #[test]
    fn watcher_gets_all_images_and_then_changes() {
        let status_log = status_log(&["a", "b"]);
        let mut cursor = WatchCursor::from(b"");
        let first = status_log.next(&mut cursor).unwrap();
        assert_eq!(statuses(&first), [("a", 0), ("b", 0)]);
        assert!(first.from_beginning && first.synced);
        assert_eq!(status_log.next(&mut cursor), None);
        status_log.put(state("a", 0));
        assert_eq!(status_log.next(&mut cursor), None, "the same state is no change");
        status_log.put(state("b", 50));
        status_log.put(state("b", 60));
        status_log.remove("a");
        let second = status_log.next(&mut cursor).unwrap();
        assert_eq!(statuses(&second), [("b", 60)]);
        assert_eq!(second.removed, ["a"]);
        assert!(!second.from_beginning && second.synced);
    }

    #[test]
    fn reconnected_watcher_gets_missed_changes() {
        let status_log = status_log(&["a", "b"]);
        let mut cursor = WatchCursor::from(b"");
        let resume = status_log.next(&mut cursor).unwrap().resume;
        status_log.put(state("b", 50));
        let missed = status_log.next(&mut WatchCursor::from(&resume)).unwrap();
        assert_eq!(statuses(&missed), [("b", 50)]);
        assert!(!missed.from_beginning);
    }

    #[test]
    fn invalid_position_starts_from_the_beginning() {
        let log = status_log(&["a"]);
        let resume = log.next(&mut WatchCursor::from(b"")).unwrap().resume;
        for (node, boot) in [(8, 1), (7, 2)] {
            let other = ImageStatusLog::new(node, boot);
            other.put(state("x", 0));
            other.set_number(1);
            let message = other.next(&mut WatchCursor::from(&resume)).unwrap();
            assert!(message.from_beginning);
        }
        for percent in 0..=CHANGES_MAX {
            log.put(state("a", u32::try_from(percent).unwrap() + 1));
        }
        assert!(log.next(&mut WatchCursor::from(&resume)).unwrap().from_beginning);
        assert!(log.next(&mut WatchCursor::from(b"nonsense")).unwrap().from_beginning);
    }

    #[test]
    fn changes_between_pages_are_not_missed() {
        let images: Vec<String> = (0..PAGE * 2 + 1).map(|number| format!("{number:05}")).collect();
        let status_log = status_log(&images.iter().map(String::as_str).collect::<Vec<_>>());
        let mut cursor = WatchCursor::from(b"");
        let first = status_log.next(&mut cursor).unwrap();
        assert!(first.from_beginning && !first.synced && first.resume.is_empty());
        status_log.put(state("00000", 70));
        let second = status_log.next(&mut cursor).unwrap();
        let third = status_log.next(&mut cursor).unwrap();
        assert!(third.synced && third.from_beginning);
        assert_eq!(
            first.changed.len() + second.changed.len() + third.changed.len(),
            images.len()
        );
        assert_eq!(statuses(&status_log.next(&mut cursor).unwrap()), [("00000", 70)]);
    }
}
