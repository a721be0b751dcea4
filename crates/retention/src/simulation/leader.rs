//! Stands in for the leader's collector: describes the cache to the planner, and carries out its decisions.

use std::collections::BTreeMap;
use std::convert::Infallible;

use meta::RemovalReason;
use oci::ImageReference;

use super::cache::{Cache, Record};
use super::checker::{Checker, Deletion};
use super::registries::{AtSource, Build, Layer, Name, Registries};
use super::{DAY, Defect, HOUR, MINUTE};
use crate::{Answer, BlobState, Cached, Disk, Image, Inventory, Kind, Planner, Purpose, Question, Rules, Topic};

const EXPIRY: u64 = 30 * DAY;

pub(super) struct Leader {
    planner: Planner,
    defect: Option<Defect>,
    scanned_at: u64,
}

impl Leader {
    /// Images of an office cache do not expire.
    pub(super) fn new(is_cluster: bool, defect: Option<Defect>) -> Self {
        let mut rules = Rules::new(HOUR, is_cluster.then_some(EXPIRY));
        if defect == Some(Defect::NothingInUse) {
            rules.in_use_s = 0;
        }
        Self {
            planner: Planner::new(rules),
            defect,
            scanned_at: 0,
        }
    }

    /// Does everything that is due. Registries answer at once.
    pub(super) fn collect(
        &mut self,
        cache: &mut Cache,
        registries: &Registries,
        checker: &mut Checker,
        is_gc: bool,
    ) -> Result<(), String> {
        let (now, short) = (registries.now, cache.short_disks(registries.now));
        let short = if self.defect == Some(Defect::EvictsTooMuch) {
            vec![0]
        } else {
            short
        };
        // Scan only every three hours unless there is a reason, as a large cache is not scanned every minute either.
        if short.is_empty() && !is_gc && now < self.scanned_at + 3 * HOUR {
            return Ok(());
        }
        self.scanned_at = now;
        let is_only_copy = |record: &&Record| {
            record.lost_since.is_some() && !record.is_wanted(now) && record.usage.released_at_s.is_none()
        };
        let only_copies = cache.records.values().filter(is_only_copy);
        let only_copies = only_copies.map(|record| record.reference.clone()).collect();
        let is_filling = cache.is_filling() || !short.is_empty();
        checker.note_warning(self.planner.note_only_copies(only_copies, is_filling, now), now);
        let inventory = self.scan(cache, &short, is_gc, now);
        self.planner.note_images(inventory);
        loop {
            let decision = self.planner.step(now);
            let deletions: Vec<_> = decision.delete.iter().chain(&decision.evict).collect();
            self.delete(&deletions, cache, registries, checker)?;
            for question in &decision.ask {
                let answer = self.answer(question, cache, registries);
                self.planner.note_answer(question, answer, now);
            }
            if decision.ask.is_empty() && !self.planner.is_evicting() {
                return Ok(());
            }
        }
    }

    fn scan(&self, cache: &Cache, short: &[usize], is_gc: bool, now: u64) -> Inventory {
        let purpose = Purpose {
            disks: short.iter().map(|disk| self.disk(cache.disk(*disk, now))).collect(),
            is_gc,
            delayed_through_s: None,
        };
        let mut scan = self.planner.scan(purpose, now);
        let described = cache
            .records
            .values()
            .flat_map(|record| self.describe(record, cache, now));
        let described: Vec<(Image, Vec<Build>)> = described.collect();
        described.iter().for_each(|(image, _)| scan.add(image));
        let mut inventory = scan.end();
        if short.is_empty() {
            return inventory;
        }
        let mut staying: BTreeMap<_, _> = described.iter().map(|(image, builds)| (&image.name, builds)).collect();
        let all = staying.clone();
        for image in inventory.candidates() {
            staying.remove(&image.name);
        }
        let kept: Vec<Layer> = staying.into_values().flatten().flat_map(|build| build.layers).collect();
        let blobs = |builds: &[Build]| {
            let mut layers: Vec<Layer> = builds.iter().flat_map(|build| build.layers).collect();
            layers.sort_unstable();
            layers.dedup();
            let state = |layer| {
                if kept.contains(&layer) {
                    BlobState::Kept
                } else {
                    BlobState::Reclaimable
                }
            };
            let blobs = layers.into_iter().map(|layer| cache.blob(layer, state(layer), short));
            Ok::<_, Infallible>(blobs.collect())
        };
        let of_waiting = |image: &Image| blobs(&all[&image.name][..1]);
        inventory
            .read_blobs(|image| blobs(all[&image.name]), of_waiting)
            .unwrap();
        inventory
    }

    fn disk(&self, mut disk: Disk) -> Disk {
        if self.defect == Some(Defect::EvictsTooMuch) {
            disk.reserve_bytes *= 20;
        }
        disk
    }

    /// Returns an image and its earlier versions, each with its builds, the newest first.
    fn describe(&self, record: &Record, cache: &Cache, now: u64) -> Vec<(Image, Vec<Build>)> {
        let is_recalled = record.serving.is_some_and(|build| cache.is_recalled(&build));
        let is_evidence = is_recalled && self.defect != Some(Defect::EvidenceGoes);
        let kind = match record.pods_until {
            _ if is_evidence && record.usage.released_at_s.is_none() => Kind::Recalled,
            _ if record.is_wanted(now) => Kind::Wanted,
            _ if record.usage.released_at_s.is_some() => Kind::Removed,
            _ if record.is_leftover => Kind::Leftover,
            Some(at) if now >= at.max(record.usage.used_at_s) + EXPIRY => Kind::OfferedAsExpired,
            Some(_) => Kind::Offered,
            None => Kind::Pulled,
        };
        let mut image = Image::new(record.reference.clone(), kind, record.usage);
        let replaced_at = record.versions.first().map(|(_, at)| *at);
        image.used_at_s = image.used_at_s.max(record.pods_until.max(replaced_at).unwrap_or(0));
        image.lost_since_s = record.lost_since;
        image.cached = match (record.serving, record.candidate) {
            _ if record.is_leftover => Cached::Complete,
            (None, _) => Cached::Never,
            (Some(_), Some(_)) => Cached::Partial,
            (Some(_), None) => Cached::Complete,
        };
        let mut builds: Vec<Build> = record.candidate.into_iter().chain(record.serving).collect();
        let mut images = Vec::new();
        for (position, (build, at)) in record.versions.iter().enumerate() {
            if kind == Kind::Removed {
                builds.push(*build);
                continue;
            }
            let mut version = Image::new(record.reference.clone(), Kind::OlderVersion, record.usage);
            version.name.digest = Some(format!("build:{}", build.number).parse().unwrap());
            (version.used_at_s, version.lost_since_s) = (*at, record.lost_since);
            if self.defect == Some(Defect::VersionsFirst) {
                version.used_at_s = 0;
            } else if position == 0 {
                version.kind = Kind::PreviousVersion;
            }
            images.push((version, vec![*build]));
        }
        images.push((image, builds));
        images
    }

    fn answer(&self, question: &Question, cache: &mut Cache, registries: &Registries) -> Answer {
        let Some((name, record)) = find(cache, &question.image) else {
            return Answer::Yes;
        };
        if question.topic == Topic::Admission {
            let is_delivered = record.candidate.is_some_and(|build| registries.delivers(name, &build));
            return if is_delivered { Answer::Yes } else { Answer::No };
        }
        let is_lost = match registries.at_source(name) {
            AtSource::Silent => return Answer::Unknown,
            AtSource::Intact(_) => false,
            AtSource::WithoutLayer => self.defect != Some(Defect::UncheckedLayers),
            AtSource::Gone => true,
        };
        record.lost_since = is_lost.then(|| record.lost_since.unwrap_or(registries.now));
        if is_lost { Answer::No } else { Answer::Yes }
    }

    fn delete(
        &self,
        images: &[&(Image, RemovalReason)],
        cache: &mut Cache,
        registries: &Registries,
        checker: &mut Checker,
    ) -> Result<(), String> {
        let mut deletions = Vec::new();
        for (image, reason) in images {
            let Some((name, record)) = find(cache, &image.subject()) else {
                continue;
            };
            let is_it = |(build, _): &(Build, u64)| {
                Some(build.number.to_string().as_str()) == image.name.digest.as_ref().map(|digest| digest.encoded())
            };
            let version = record.versions.iter().position(is_it).filter(|_| image.is_version());
            deletions.push(Deletion {
                name,
                build: version.map(|version| record.versions[version].0).or(record.serving),
                version: version.map(|version| (version, record.versions[version].1)),
                is_for_space: *reason == RemovalReason::Evicted,
            });
        }
        for deletion in &deletions {
            match (deletion.version, deletion.build, cache.records.get_mut(&deletion.name)) {
                (Some((_, at)), Some(build), Some(record)) => {
                    record.versions.retain(|(version, _)| *version != build);
                    self.keep_dead_build(deletion.name, build, at, cache);
                }
                (Some(_), ..) => {}
                (None, ..) => drop(cache.records.remove(&deletion.name)),
            }
        }
        if !deletions.is_empty() {
            cache.sweep();
        }
        checker.note_deletions(&deletions, cache, registries)
    }

    fn keep_dead_build(&self, name: Name, build: Build, at: u64, cache: &mut Cache) {
        if let (Some(Defect::DeadBuildsStay), Name::Service(number)) = (self.defect, name) {
            let name = Name::Digest(number, build.number);
            let mut record = Record::new(name);
            (record.serving, record.usage.used_at_s, record.lost_since) = (Some(build), at, Some(at + MINUTE));
            cache.records.insert(name, record);
        }
    }
}

fn find<'a>(cache: &'a mut Cache, image: &ImageReference) -> Option<(Name, &'a mut Record)> {
    let mut records = cache.records.iter_mut();
    records.find_map(|(name, record)| (record.reference == *image).then_some((*name, record)))
}
