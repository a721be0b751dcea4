//! Limits the number of fills that run, and so their memory. Further fills wait in a queue, in the order of their arrival.
//!
//! Guarantees:
//! - Each [`Class`] leaves some slots to the higher classes. So cached blobs never wait for downloads. And a fill only
//!   waits for fills of a higher class on other nodes, so the queues of two nodes cannot block each other.
//! - The fills that are waiting for their first byte from the same registry leave at least as many slots free as they
//!   occupy. So a registry that hangs does not block the other registries.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use oci::SourceHost;
use tokio::sync::watch;

/// Limit of queued fills. Each has a client with an open connection, and takes a few KiB.
const QUEUED_MAX: usize = 2048;

/// Where a fill expects to get its blob, in ascending order of priority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Class {
    /// From the owner, which downloads it.
    DownloadAtOwner,
    /// From the source registry.
    Download,
    /// From a replica, or else from the owner.
    CachedAtOwner,
    /// From the object store, in several chunks.
    Object,
    /// From a replica, or from a small object.
    Cached,
}

impl Class {
    fn priority(self) -> usize {
        self as usize
    }

    /// A read of an object keeps whole chunks in memory to check them, so it counts as several fills.
    fn n_slots(self) -> usize {
        if self == Self::Object { 6 } else { 1 }
    }
}

/// How many of every 32 slots each class, together with the lower classes, leaves free.
const RESERVED: [usize; 5] = [12, 4, 2, 1, 0];

/// The slots of one node. Clones share them.
#[derive(Clone)]
pub(super) struct Slots(Arc<Mutex<Table>>);

/// The slot of one fill, or its place in the queue. Dropping it frees either.
pub(super) struct Slot {
    slots: Slots,
    id: u64,
    has_turn: watch::Receiver<bool>,
}

#[derive(Default)]
struct Table {
    n_ever: u64,
    queued: BTreeMap<u64, Fill>,
    running: HashMap<u64, Fill>,
    counts: Counts,
}

struct Fill {
    class: Class,
    /// The registry for whose first byte it waits.
    awaits: Option<SourceHost>,
    has_turn: watch::Sender<bool>,
}

/// The numbers of running fills.
#[derive(Default)]
struct Counts {
    max: usize,
    by_class: [usize; RESERVED.len()],
    awaiting: HashMap<(Class, SourceHost), usize>,
}

impl Slots {
    pub(super) fn new(n_slots: usize) -> Self {
        let mut table = Table::default();
        table.counts.max = n_slots;
        Self(Arc::new(Mutex::new(table)))
    }

    /// Takes a slot for a blob of `host`, or a place in the queue. Returns `None` if there is neither.
    pub(super) fn request(&self, class: Class, host: &SourceHost) -> Option<Slot> {
        let (sender, has_turn) = watch::channel(false);
        let fill = Fill {
            class,
            awaits: matches!(class, Class::DownloadAtOwner | Class::Download).then(|| host.clone()),
            has_turn: sender,
        };
        let mut table = self.lock();
        table.n_ever += 1;
        let id = table.n_ever;
        if table.counts.try_start(&fill) {
            table.running.insert(id, fill);
        } else if table.queued.len() < QUEUED_MAX {
            table.queued.insert(id, fill);
        } else {
            return None;
        }
        let slots = self.clone();
        Some(Slot { slots, id, has_turn })
    }

    /// Takes a slot for one more connection of a running fill. If a client needs the connection, an eighth of the slots
    /// must stay free for new fills. Otherwise three quarters must stay free.
    pub(super) fn try_take(&self, class: Class, is_needed: bool) -> Option<Slot> {
        let (sender, has_turn) = watch::channel(false);
        let fill = Fill {
            class,
            awaits: None,
            has_turn: sender,
        };
        let mut table = self.lock();
        let counts = &mut table.counts;
        let is_spare = if is_needed {
            counts.n_free(class) > counts.max / 8
        } else {
            counts.by_class.iter().sum::<usize>() < counts.max / 4
        };
        if !is_spare || !counts.try_start(&fill) {
            return None;
        }
        table.n_ever += 1;
        let id = table.n_ever;
        table.running.insert(id, fill);
        let slots = self.clone();
        Some(Slot { slots, id, has_turn })
    }

    pub(super) fn n_queued(&self) -> usize {
        self.lock().queued.len()
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Slot {
    /// Waits until the fill may run.
    pub(super) async fn turn(&self) {
        // The table keeps the sender as long as this slot exists.
        self.has_turn.clone().wait_for(|has_turn| *has_turn).await.ok();
    }

    pub(super) fn note_first_byte(&self) {
        let table = &mut *self.slots.lock();
        if let Some(fill) = table.running.get_mut(&self.id) {
            table.counts.end_wait(fill);
            table.start_queued();
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut table = self.slots.lock();
        table.queued.remove(&self.id);
        if let Some(mut fill) = table.running.remove(&self.id) {
            table.counts.end_wait(&mut fill);
            table.counts.by_class[fill.class.priority()] -= fill.class.n_slots();
            table.start_queued();
        }
    }
}

impl Table {
    fn start_queued(&mut self) {
        let started = self.queued.extract_if(.., |_, fill| self.counts.try_start(fill));
        self.running.extend(started);
    }
}

impl Counts {
    fn try_start(&mut self, fill: &Fill) -> bool {
        let n_free = self.n_free(fill.class);
        if n_free == 0 {
            return false;
        }
        if let Some(host) = &fill.awaits {
            let n_awaiting = self.awaiting.entry((fill.class, host.clone())).or_default();
            if *n_awaiting >= n_free {
                return false;
            }
            *n_awaiting += 1;
        }
        self.by_class[fill.class.priority()] += fill.class.n_slots();
        fill.has_turn.send_replace(true);
        true
    }

    fn n_free(&self, class: Class) -> usize {
        let free_up_to = |class: usize| {
            let limit = self.max - self.max.saturating_mul(RESERVED[class]).div_ceil(32);
            limit.max(1).saturating_sub(self.by_class[..=class].iter().sum())
        };
        (class.priority()..RESERVED.len()).map(free_up_to).min().unwrap_or(0)
    }

    fn end_wait(&mut self, fill: &mut Fill) {
        if let Some(host) = fill.awaits.take() {
            self.awaiting
                .entry((fill.class, host))
                .and_modify(|n_fills| *n_fills -= 1);
            self.awaiting.retain(|_, n_fills| *n_fills > 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(slots: &Slots, class: Class, n_fills: usize) -> Vec<Slot> {
        let host = "registry.test".parse().unwrap();
        let requested: Vec<Slot> = (0..n_fills).map_while(|_| slots.request(class, &host)).collect();
        requested.iter().for_each(Slot::note_first_byte);
        requested
    }

    fn n_running(slots: &[Slot]) -> usize {
        slots.iter().take_while(|slot| *slot.has_turn.borrow()).count()
    }

    #[test]
    fn each_class_finds_slots_however_many_lower_fills_wait() {
        let slots = Slots::new(256);
        let classes = [
            Class::DownloadAtOwner,
            Class::Download,
            Class::CachedAtOwner,
            Class::Object,
            Class::Cached,
        ];
        let requested = classes.map(|class| request(&slots, class, 300));
        assert_eq!(requested.each_ref().map(|fills| n_running(fills)), [160, 64, 16, 2, 4]);
    }

    #[test]
    fn queue_is_served_in_order_and_a_full_queue_still_lets_cached_blobs_pass() {
        let slots = Slots::new(16);
        let mut downloads = request(&slots, Class::Download, 14);
        let queued = request(&slots, Class::Download, 2 * QUEUED_MAX);
        assert_eq!((queued.len(), n_running(&queued)), (QUEUED_MAX, 0));
        assert_eq!(n_running(&request(&slots, Class::Cached, 1)), 1);
        downloads.pop();
        assert_eq!(n_running(&queued), 1);
        drop(queued);
        assert_eq!(slots.n_queued(), 0);
    }

    #[test]
    fn ranges_leave_slots_to_new_fills() {
        let slots = Slots::new(256);
        let take_all = |is_needed| Vec::from_iter(std::iter::from_fn(|| slots.try_take(Class::Download, is_needed)));
        let (read_ahead, needed) = (take_all(false), take_all(true));
        assert_eq!((read_ahead.len(), needed.len()), (64, 128));
        let _fills = request(&slots, Class::Download, 32);
        assert_eq!(slots.n_queued(), 0);
    }
}
