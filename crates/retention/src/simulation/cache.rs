//! Stands in for the cache nodes: their records, their disks, and the way in which they store images. Sizes are in
//! megabytes.

use std::collections::{BTreeMap, BTreeSet};

use meta::Usage;
use oci::ImageReference;

use super::MINUTE;
use super::registries::{Build, Layer, Name, Registries};
use crate::{Blob, BlobState, Disk, shortage};

const VERSIONS_KEPT: usize = 2;
const FIRST_QUOTA: u64 = 2400;

#[derive(Clone, Debug)]
pub(super) struct Record {
    pub(super) reference: ImageReference,
    /// The complete build that is served, and a newer one that lacks layers.
    pub(super) serving: Option<Build>,
    pub(super) candidate: Option<Build>,
    /// The earlier builds with the times at which they were replaced, the newest first.
    pub(super) versions: Vec<(Build, u64)>,
    pub(super) usage: Usage,
    pub(super) pinned_until: u64,
    /// When its last pod ends, if it has a CachedImage.
    pub(super) pods_until: Option<u64>,
    pub(super) frozen_until: u64,
    pub(super) lost_since: Option<u64>,
    /// Whether it stands for the layers of a failed load.
    pub(super) is_leftover: bool,
}

/// A pull that has worked.
pub(super) struct Pull {
    pub(super) build: Build,
    /// The size of the layers that were not cached.
    pub(super) n_downloaded: u64,
}

pub(super) struct Cache {
    pub(super) records: BTreeMap<Name, Record>,
    pub(super) stored: BTreeSet<Layer>,
    /// The recalled builds, by the names of their evidence.
    pub(super) recalls: BTreeMap<Name, Build>,
    /// The space that the layers take on each disk.
    used: Vec<u64>,
    quota: u64,
    /// The last layer that did not fit, and when that was.
    refusal: Option<(Layer, u64)>,
    missed_at: Option<u64>,
}

impl Record {
    pub(super) fn new(name: Name) -> Self {
        Self {
            reference: name.reference(),
            serving: None,
            candidate: None,
            versions: Vec::new(),
            usage: Usage::default(),
            pinned_until: 0,
            pods_until: None,
            frozen_until: 0,
            lost_since: None,
            is_leftover: false,
        }
    }

    pub(super) fn is_wanted(&self, now: u64) -> bool {
        now < self.pinned_until.max(self.pods_until.unwrap_or(0))
    }

    pub(super) fn builds(&self) -> impl Iterator<Item = &Build> {
        let versions = self.versions.iter().map(|(build, _)| build);
        self.serving.iter().chain(&self.candidate).chain(versions)
    }

    fn serve(&mut self, build: Build, now: u64) {
        self.versions.retain(|(version, _)| *version != build);
        self.versions
            .splice(..0, self.serving.replace(build).map(|before| (before, now)));
        self.versions.truncate(VERSIONS_KEPT);
        self.candidate = None;
    }
}

impl Cache {
    /// A cluster has two replicas of each layer on three disks. An office cache has one disk.
    pub(super) fn new(is_cluster: bool) -> Self {
        let mut cache = Self {
            records: BTreeMap::new(),
            stored: BTreeSet::new(),
            recalls: BTreeMap::new(),
            used: vec![0; if is_cluster { 3 } else { 1 }],
            quota: 0,
            refusal: None,
            missed_at: None,
        };
        cache.set_quota(100);
        cache
    }

    pub(super) fn set_quota(&mut self, percent: u64) {
        self.quota = FIRST_QUOTA * percent / 100 * self.n_replicas() / self.used.len() as u64;
    }

    /// Returns the size of the layers that fit in the whole cache.
    pub(super) fn capacity(&self) -> u64 {
        self.capacity_of_disk() * self.used.len() as u64 / self.n_replicas()
    }

    pub(super) fn pull(&mut self, name: Name, registries: &Registries) -> Option<Pull> {
        let (now, record) = (registries.now, self.records.get(&name));
        let is_frozen = record.is_some_and(|record| now < record.frozen_until);
        let delivered = registries.delivered(name).filter(|_| !is_frozen);
        let build = delivered.or(record.and_then(|record| record.serving))?;
        if self.is_recalled(&build) {
            return None;
        }
        let record = self.records.entry(name).or_insert_with(|| Record::new(name));
        (record.usage.used_at_s, record.usage.released_at_s) = (now, None);
        record.candidate = (record.serving != Some(build)).then_some(build);
        if matches!(name, Name::Service(_) | Name::Public(_)) && delivered.is_some() {
            record.lost_since = None;
        }
        let mut n_downloaded = 0;
        for layer in self.absent(&build) {
            n_downloaded += layer.size;
            self.missed_at = Some(now);
            self.store(layer, now);
        }
        Some(Pull { build, n_downloaded })
    }

    /// Fetches the missing layers that fit, for the newest image first. Returns their size.
    pub(super) fn complete_images(&mut self, registries: &Registries) -> u64 {
        let incomplete = self.records.iter().filter(|(_, record)| !record.is_leftover);
        let incomplete =
            incomplete.filter_map(|(name, record)| Some((record.usage.used_at_s, *name, record.candidate?)));
        let mut incomplete: Vec<_> = incomplete.collect();
        incomplete.sort_by_key(|(used_at, name, _)| (*used_at, *name));
        let mut n_downloaded = 0;
        for (_, name, build) in incomplete.into_iter().rev() {
            for layer in self.absent(&build) {
                if registries.delivers(name, &build) && self.store(layer, registries.now) {
                    n_downloaded += layer.size;
                }
            }
            if self.absent(&build).is_empty() {
                self.records.get_mut(&name).unwrap().serve(build, registries.now);
                self.sweep();
            }
        }
        n_downloaded
    }

    pub(super) fn note_pod(&mut self, name: Name, until: u64) {
        if let Some(record) = self.records.get_mut(&name) {
            record.pods_until = record.pods_until.max(Some(until));
        }
    }

    pub(super) fn pin(&mut self, name: Name, until: u64) {
        if let Some(record) = self.records.get_mut(&name) {
            record.pinned_until = record.pinned_until.max(until);
        }
    }

    /// Freezes a tag at its previous version for half an hour. Returns whether the cache has that version.
    pub(super) fn roll_back(&mut self, name: Name, now: u64) -> bool {
        let is_allowed = |(build, _): &(Build, u64)| !self.recalls.values().any(|recalled| recalled == build);
        let record = self.records.get_mut(&name);
        let Some(record) = record.filter(|record| record.versions.first().is_some_and(is_allowed)) else {
            return false;
        };
        record.serve(record.versions[0].0, now);
        record.frozen_until = now + 30 * MINUTE;
        true
    }

    /// Returns whether the image is loaded. A damaged archive leaves its first layers behind.
    pub(super) fn load(&mut self, name: Name, build: &Build, is_damaged: bool, now: u64) -> bool {
        let all: Vec<usize> = (0..self.used.len()).collect();
        let blobs = build.layers.map(|layer| self.blob(layer, BlobState::Kept, &all));
        let disks: Vec<Disk> = all.iter().map(|disk| self.disk(*disk, now)).collect();
        if self.records.contains_key(&name) || shortage(&disks, &blobs).iter().any(|bytes| *bytes > 0) {
            return false;
        }
        for layer in &build.layers[..3 - usize::from(is_damaged)] {
            assert!(self.store(*layer, now), "an admitted load does not fit");
        }
        let mut record = Record::new(name);
        (record.usage.used_at_s, record.is_leftover) = (now, is_damaged);
        (record.serving, record.candidate) = ((!is_damaged).then_some(*build), is_damaged.then_some(*build));
        self.records.insert(name, record);
        !is_damaged
    }

    pub(super) fn remove(&mut self, name: Name, now: u64) {
        if let Some(record) = self.records.get_mut(&name).filter(|record| !record.is_wanted(now)) {
            record.pods_until = None;
            record.usage.released_at_s.get_or_insert(now);
        }
    }

    /// Recalls the build that is served for a service, and keeps it as an image by digest. Returns its name and the build.
    pub(super) fn recall(&mut self, service: u64, now: u64) -> Option<(Name, Build)> {
        let build = self.records.get(&Name::Service(service))?.serving?;
        let name = Name::Digest(service, build.number);
        let record = self.records.entry(name).or_insert_with(|| Record::new(name));
        (record.serving, record.candidate, record.lost_since) = (Some(build), None, None);
        (record.usage.used_at_s, record.usage.released_at_s) = (now, None);
        self.recalls.insert(name, build);
        Some((name, build))
    }

    pub(super) fn is_recalled(&self, build: &Build) -> bool {
        self.recalls.values().any(|recalled| recalled == build)
    }

    /// Deletes the layers that no image has.
    pub(super) fn sweep(&mut self) {
        let builds = self.records.values().flat_map(Record::builds);
        let mut needed: Vec<u64> = builds.flat_map(|build| build.layers.map(|layer| layer.id)).collect();
        needed.sort_unstable();
        let unneeded = self
            .stored
            .extract_if(.., |layer| needed.binary_search(&layer.id).is_err());
        for layer in unneeded.collect::<Vec<_>>() {
            self.disks_of(layer).for_each(|disk| self.used[disk] -= layer.size);
        }
    }

    pub(super) fn has_recent_miss(&self, now: u64) -> bool {
        let is_waiting = |record: &Record| record.candidate.is_some() && now < record.usage.used_at_s + 20 * MINUTE;
        self.records.values().any(is_waiting)
    }

    /// Returns the disks that ask for space.
    pub(super) fn short_disks(&self, now: u64) -> Vec<usize> {
        let is_waiting = |record: &Record| record.candidate.is_some() && record.is_wanted(now);
        let has_missed = self.missed_at.is_some_and(|at| now < at + 20 * MINUTE);
        let is_short = |disk: &usize| {
            let disk = self.disk(*disk, now);
            disk.free_bytes < disk.reserve_bytes / 2 || disk.refused_bytes > 0
        };
        let needs_space = has_missed || self.records.values().any(is_waiting);
        (0..self.used.len())
            .filter(|disk| needs_space && is_short(disk))
            .collect()
    }

    pub(super) fn is_filling(&self) -> bool {
        self.used.iter().any(|used| used * 4 > self.capacity_of_disk() * 3)
    }

    pub(super) fn disk(&self, disk: usize, now: u64) -> Disk {
        let (used, capacity) = (self.used[disk], self.capacity_of_disk());
        let free_bytes = capacity.saturating_sub(used);
        let is_reported = |(layer, at): &(Layer, u64)| {
            now < at + 60 * MINUTE && layer.size > free_bytes && self.disks_of(*layer).any(|one| one == disk)
        };
        Disk {
            free_bytes,
            overdrawn_bytes: used.saturating_sub(capacity),
            reserve_bytes: self.quota / 10,
            spare_bytes: used.saturating_sub(self.quota / 10),
            refused_bytes: self.refusal.filter(is_reported).map_or(0, |(layer, _)| layer.size),
        }
    }

    /// Describes a layer to the planner, which knows only the `short` disks. A stored layer has the given `state`.
    pub(super) fn blob(&self, layer: Layer, state: BlobState, short: &[usize]) -> Blob {
        let state = if self.stored.contains(&layer) {
            state
        } else {
            BlobState::Absent
        };
        let disks = self
            .disks_of(layer)
            .filter_map(|disk| short.iter().position(|one| *one == disk));
        Blob::new(
            format!("layer:{}", layer.id).parse().unwrap(),
            layer.size,
            state,
            disks.collect(),
        )
    }

    fn store(&mut self, layer: Layer, now: u64) -> bool {
        let fits = self
            .disks_of(layer)
            .all(|disk| self.used[disk] + layer.size <= self.capacity_of_disk());
        if self.stored.contains(&layer) {
            return true;
        } else if fits {
            self.stored.insert(layer);
            self.disks_of(layer).for_each(|disk| self.used[disk] += layer.size);
            self.refusal.take_if(|(refused, _)| refused.size <= layer.size);
        } else {
            self.refusal = Some((layer, now));
        }
        fits
    }

    fn absent(&self, build: &Build) -> Vec<Layer> {
        let absent = build.layers.iter().filter(|layer| !self.stored.contains(layer));
        absent.copied().collect()
    }

    fn disks_of(&self, layer: Layer) -> impl Iterator<Item = usize> + use<> {
        let n_disks = self.used.len() as u64;
        (0..self.n_replicas()).map(move |replica| ((layer.id % n_disks + replica) % n_disks) as usize)
    }

    fn n_replicas(&self) -> u64 {
        self.used.len().min(2) as u64
    }

    /// A tenth of a disk is for the log and the state.
    fn capacity_of_disk(&self) -> u64 {
        self.quota - self.quota / 10
    }
}
