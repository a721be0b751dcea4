//! The reference model: which items the cache must serve without their source. Pure.
//!
//! kuik gives up the last copy or the record of an image only because it expired, was removed by name, or had to make room
//! for a newly pulled image. An image that its source has lost neither expires nor makes room, since others can. Apart from these, an item leaves the model only if the scenario destroys every place that is
//! known to have it. Moves of blobs, restores, take-overs, quotas, sizes and clocks have no method here, because they must
//! change nothing. In case of doubt the model demands less.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use proto::object_store::Home;

use super::item::{Image, Item, Part, Shape};
use super::step::Volumes;

/// Large images that certainly fit in the smallest quota, beside all small ones.
const N_FITTING: usize = 3;

/// The items that the cache owes its clients.
#[derive(Clone, Debug, Default)]
pub(super) struct Model {
    /// In the order of their last pull from the source.
    owed: Vec<Entry>,
    /// The items of the last removal.
    removed: Vec<Entry>,
    pinned: BTreeSet<Image>,
    /// The images that the source has deleted.
    lost: BTreeSet<Image>,
    /// Whether the layers of an oversized image may take all free space.
    has_oversized: bool,
    /// All large images so far. Their space may be in use although they are no longer owed.
    large: BTreeSet<Image>,
}

/// The circumstances in which an item is cached.
#[derive(Clone, Copy, Debug)]
pub(super) struct Room {
    pub(super) is_tight: bool,
    pub(super) home: Home,
    pub(super) is_store_usable: bool,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    item: Item,
    /// Whether no audit has pulled it. An audit uses all items, so it leaves no order among them.
    is_recent: bool,
    /// Whether the disk of any one of up to three nodes is enough to serve it.
    is_on_disks: bool,
    /// The same for the snapshot of the disks.
    is_in_snapshot: bool,
    /// Whether the bucket has its blobs, and a saved state its record.
    is_in_bucket: bool,
}

impl Model {
    pub(super) fn owed(&self) -> Vec<Item> {
        self.owed.iter().map(|entry| entry.item).collect()
    }

    /// A client has pulled an item while the source was up.
    pub(super) fn pulled(&mut self, item: Item, room: Room) {
        self.asked_for(item.image, room);
        if item.image.shape == Shape::Oversized {
            return;
        }
        // A full disk streams new blobs if it cannot evict others to the store.
        if self.is_crowded(room) && room.home == Home::Store && !room.is_store_usable {
            return;
        }
        self.forget(item);
        self.owed.push(Entry {
            item,
            is_recent: true,
            is_on_disks: false,
            is_in_snapshot: false,
            is_in_bucket: false,
        });
    }

    /// The cache was asked for an image. If the disks are its home and may be full, all but the newest ones may make room.
    pub(super) fn asked_for(&mut self, image: Image, room: Room) {
        self.large.extend((image.shape == Shape::Large).then_some(image));
        if self.is_crowded(room) && room.home != Home::Store {
            let newest = self.owed.iter().rev().take(N_FITTING - 1);
            let newest = newest.filter(|entry| entry.is_recent);
            let newest: Vec<Item> = newest.map(|entry| entry.item).collect();
            self.keep_pinned_and(&newest);
        }
        // Nothing is evicted for the oversized image itself.
        self.has_oversized |= image.shape == Shape::Oversized;
    }

    /// `kuik load` has reported an image, which promises its replicas and its pin. A load evicts nothing.
    pub(super) fn loaded(&mut self, image: Image) {
        self.pinned.insert(image);
        for item in [Part::Tag, Part::ArmTag, Part::Signature].map(|part| image.item(part)) {
            self.forget(item);
            self.owed.push(Entry {
                item,
                is_recent: false,
                is_on_disks: true,
                is_in_snapshot: false,
                is_in_bucket: false,
            });
        }
    }

    pub(super) fn lost_by_source(&mut self, image: Image) {
        self.lost.insert(image);
    }

    pub(super) fn pinned(&mut self, images: &[Image]) {
        self.pinned.extend(images);
    }

    pub(super) fn unpinned(&mut self, image: Image) {
        self.pinned.remove(&image);
    }

    /// Images were removed by name. Pinned ones stay, and so do digests that were pulled on their own.
    pub(super) fn removed(&mut self, images: &[Image]) {
        let is_named = |item: Item| item.follows_tag() && images.contains(&item.image);
        let is_removed = |entry: &Entry| is_named(entry.item) && !self.is_pinned(entry.item);
        (self.removed, self.owed) = self.owed.iter().copied().partition(is_removed);
    }

    /// kuik has promised to keep the images of the last removal for a day, if there is room.
    pub(super) fn reprieved(&mut self, room: Room) {
        if !self.is_crowded(room) {
            self.owed.append(&mut self.removed);
        }
    }

    /// Nothing was pulled for as long as the expiry.
    pub(super) fn expired(&mut self) {
        self.keep_pinned_and(&[]);
    }

    /// The cluster reports where it keeps its blobs. It may empty the other place at any time.
    pub(super) fn lives_in(&mut self, home: Home) {
        for entry in self.owed.iter_mut().chain(&mut self.removed) {
            entry.is_on_disks &= home != Home::Store;
            entry.is_in_bucket &= home != Home::Nodes;
        }
    }

    /// The cluster reports that all blobs are at home, and in the case of a store that the state is saved.
    pub(super) fn secured(&mut self, home: Home) {
        for entry in &mut self.owed {
            entry.is_on_disks = home != Home::Store;
            entry.is_in_bucket = home != Home::Nodes;
        }
    }

    pub(super) fn snapshot_taken(&mut self) {
        for entry in &mut self.owed {
            entry.is_in_snapshot = entry.is_on_disks;
        }
    }

    /// The cluster continues with other volumes. An item stays if these or the bucket have it.
    pub(super) fn replaced(&mut self, volumes: Volumes) {
        for entry in &mut self.owed {
            entry.is_on_disks = match volumes {
                Volumes::OneEmpty(_) | Volumes::OneFromSnapshot(_) | Volumes::OneLeft(_) => entry.is_on_disks,
                Volumes::AllFromSnapshot | Volumes::OneLeftFromSnapshot(_) => entry.is_in_snapshot,
                Volumes::AllEmpty | Volumes::OnlyRemoved => false,
            };
        }
        self.owed.retain(|entry| entry.is_on_disks || entry.is_in_bucket);
        self.removed.clear();
        // A pin is as safe as the record of its image.
        let owed = self.owed();
        self.pinned.retain(|image| owed.iter().any(|item| item.image == *image));
    }

    pub(super) fn audited(&mut self) {
        self.owed.iter_mut().for_each(|entry| entry.is_recent = false);
    }

    /// Drops an item, so that its loss is reported only once.
    pub(super) fn forget(&mut self, item: Item) {
        self.owed.retain(|entry| entry.item != item);
    }

    fn is_crowded(&self, room: Room) -> bool {
        room.is_tight && (self.large.len() > N_FITTING || self.has_oversized)
    }

    fn is_pinned(&self, item: Item) -> bool {
        item.follows_tag() && self.pinned.contains(&item.image)
    }

    fn keep_pinned_and(&mut self, others: &[Item]) {
        let is_lost = |entry: &Entry| self.lost.contains(&entry.item.image);
        let stays = |entry: &Entry| self.is_pinned(entry.item) || is_lost(entry) || others.contains(&entry.item);
        self.owed = self.owed.iter().copied().filter(stays).collect();
    }
}
