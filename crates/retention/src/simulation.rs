//! Runs the planner through seeded years of a cluster and of an office cache, on a simulated clock.
//!
//! [`registries`] models what the registries really have, and [`workload`] what users do. [`cache`] stands in for the
//! cache nodes, and [`leader`] for their collector. [`checker`] judges the result, and uses no code of the planner.
//!
//! `KUIK_SEEDS=100..1100` runs other seeds.

mod cache;
mod checker;
mod leader;
mod lru;
mod registries;
mod workload;

use std::ops::Range;

use self::cache::Cache;
use self::checker::{Checker, Figures};
use self::leader::Leader;
use self::registries::{Name, Registries};
use self::workload::{Action, Workload};

const MINUTE: u64 = 60;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;
const N_DAYS: u64 = 365;
const SEEDS: Range<u64> = 0..4;

/// A bug that the planner's design rules out. A test injects each one, to prove that the checker finds it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Defect {
    /// An earlier version that its registry has lost becomes an image of its own.
    DeadBuildsStay,
    /// A recent pull does not protect an image.
    NothingInUse,
    /// Earlier versions go before all other images.
    VersionsFirst,
    /// A check asks for the manifest, but not for the layers.
    UncheckedLayers,
    /// Each eviction takes all unused images, long before the disks are full.
    EvictsTooMuch,
    /// A recalled image counts as any other.
    EvidenceGoes,
}

/// The state of one simulated year.
struct Year {
    now: u64,
    registries: Registries,
    cache: Cache,
    leader: Leader,
    checker: Checker,
}

/// Even seeds are clusters, and odd seeds are office caches. In half of each, somebody removes the only copies every
/// day. In the other half, the only copies end up taking most of the space.
fn run(seed: u64, defect: Option<Defect>) -> Result<Figures, String> {
    let (mut workload, is_cluster) = (Workload::new(seed), seed.is_multiple_of(2));
    let mut year = Year {
        now: 0,
        registries: Registries::new(seed),
        cache: Cache::new(is_cluster),
        leader: Leader::new(is_cluster, defect),
        checker: Checker::default(),
    };
    let result = (0..N_DAYS).try_for_each(|day| {
        for (at, action) in workload.day(day, is_cluster) {
            year.wait_until(at)?;
            year.act(action);
            year.collect(action == Action::Gc)?;
        }
        if seed % 4 < 2 {
            year.remove_only_copies();
        }
        year.checker.end_day(day, &year.cache)
    });
    let figures = result.and_then(|()| year.checker.end_year());
    figures.map_err(|fault| {
        format!(
            "seed {seed}, day {}, second {}: {fault}",
            year.now / DAY,
            year.now % DAY
        )
    })
}

impl Year {
    /// Advances the clock to `at`. While an image waits for space, the collector runs every two minutes, as the nodes
    /// would keep asking for space.
    fn wait_until(&mut self, at: u64) -> Result<(), String> {
        while self.now + 2 * MINUTE < at && self.cache.has_recent_miss(self.now) {
            self.now += 2 * MINUTE;
            self.collect(false)?;
        }
        self.now = at.max(self.now);
        Ok(())
    }

    fn collect(&mut self, is_gc: bool) -> Result<(), String> {
        self.registries.advance(self.now);
        let (cache, registries) = (&mut self.cache, &self.registries);
        self.leader.collect(cache, registries, &mut self.checker, is_gc)?;
        let n_bytes = cache.complete_images(registries);
        self.checker.note_download(n_bytes);
        Ok(())
    }

    fn act(&mut self, action: Action) {
        self.registries.advance(self.now);
        match action {
            Action::Pull(name) => self.pull(name),
            Action::StartPod(name, until) => {
                self.pull(name);
                self.cache.note_pod(name, until);
                self.checker.note_wanted(name, until, &self.cache);
            }
            Action::Pin(name, until) => {
                self.pull(name);
                self.pin(name, until);
            }
            Action::Rollback(name) => {
                if self.cache.roll_back(name, self.now) {
                    self.checker.note_rollback();
                    self.pin(name, self.now + DAY);
                }
            }
            Action::Load(name, is_broken) => {
                if self
                    .cache
                    .load(name, &self.registries.archive(name), is_broken, self.now)
                {
                    self.pin(name, self.now + 20 * DAY);
                }
            }
            Action::Remove(name) => {
                self.cache.remove(name, self.now);
                self.checker.note_removal(name);
            }
            Action::Recall(service) => {
                if let Some((evidence, build)) = self.cache.recall(service, self.now) {
                    self.checker.note_recall(evidence, build);
                }
            }
            Action::EndRecall { is_lifted } => self.end_recall(is_lifted),
            Action::Quota(percent) => self.cache.set_quota(percent),
            Action::Gc => {}
            Action::Observe => self.checker.observe(&self.cache, &self.registries),
        }
    }

    fn end_recall(&mut self, is_lifted: bool) {
        let mut kept = self
            .cache
            .recalls
            .keys()
            .filter(|name| self.cache.records.contains_key(name));
        match kept.next().copied() {
            Some(evidence) if is_lifted => {
                self.cache.recalls.remove(&evidence);
                self.checker.note_lift(evidence);
            }
            Some(evidence) => self.act(Action::Remove(evidence)),
            None => {}
        }
    }

    fn remove_only_copies(&mut self) {
        let lost = self
            .cache
            .records
            .iter()
            .filter(|(_, record)| record.lost_since.is_some());
        for name in Vec::from_iter(lost.map(|(name, _)| *name)) {
            self.act(Action::Remove(name));
        }
    }

    fn pull(&mut self, name: Name) {
        if let Some(pull) = self.cache.pull(name, &self.registries) {
            self.checker.note_pull(name, &pull, self.now);
        }
    }

    fn pin(&mut self, name: Name, until: u64) {
        self.cache.pin(name, until);
        self.checker.note_wanted(name, until, &self.cache);
    }
}

fn seeds() -> Range<u64> {
    let Ok(text) = std::env::var("KUIK_SEEDS") else {
        return SEEDS;
    };
    let (first, end) = text.split_once("..").expect("KUIK_SEEDS is a range, such as 100..1100");
    first.parse().unwrap()..end.parse().unwrap()
}

#[test]
fn full_cache_keeps_the_right_images_for_a_year() {
    let results: Vec<_> = seeds().map(|seed| (seed, run(seed, None))).collect();
    let mut faults = Vec::new();
    for (seed, result) in results {
        match result {
            Ok(figures) => println!("seed {seed}: {figures}"),
            Err(fault) => faults.push(fault),
        }
    }
    assert!(faults.is_empty(), "{faults:#?}");
}

#[test]
fn simulation_finds_each_defect() {
    for (defect, expected) in [
        (Defect::DeadBuildsStay, "earlier builds"),
        (Defect::NothingInUse, "is in use"),
        (Defect::VersionsFirst, "previous version"),
        (Defect::UncheckedLayers, "is lost"),
        (Defect::EvictsTooMuch, "hit rate"),
        (Defect::EvidenceGoes, "is evidence"),
    ] {
        let fault = SEEDS.into_iter().find_map(|seed| run(seed, Some(defect)).err());
        println!("{defect:?}: {fault:?}");
        assert!(fault.is_some_and(|fault| fault.contains(expected)), "{defect:?}");
    }
}
