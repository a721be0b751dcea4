//! Checks the promises of the manual against what the registries really have. Uses no code of the planner, and none of
//! what the cache believes about registries, pulls or pins.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::MINUTE;
use super::cache::{Cache, Pull, Record};
use super::lru::PlainCache;
use super::registries::{AtSource, Build, Layer, Name, Registries};

const TEN_MINUTES: u64 = 10 * MINUTE;
/// A registry's answer may be this old.
const ANSWER_AGE: u64 = 2 * MINUTE;
/// The cache's downloads are compared with those of direct pulls after each period of this many days. The total must
/// never be higher. A single period may be a tenth higher, because a layer that needs an eviction is downloaded twice.
const N_DAYS_COMPARED: u64 = 28;

/// Something that the cache has deleted.
pub(super) struct Deletion {
    pub(super) name: Name,
    /// `None` if the image was never complete.
    pub(super) build: Option<Build>,
    /// For an earlier version, how many newer ones the tag had, and when it was replaced.
    pub(super) version: Option<(usize, u64)>,
    pub(super) is_for_space: bool,
}

/// What happened to a name.
#[derive(Clone, Copy, Default)]
struct History {
    pulled_at: Option<u64>,
    wanted_until: u64,
    /// When the newest deleted version of the tag was replaced.
    moved_at: Option<u64>,
    is_removed: bool,
    /// Whether its registry has ever lacked it, so that the cache may still take it for an only copy.
    was_lost: bool,
    was_recalled: bool,
}

/// The result of a year, in megabytes and in numbers of images.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Figures {
    pulled: u64,
    downloaded: u64,
    hits: u64,
    plain_hits: u64,
    n_evicted: u64,
    n_only_copies_evicted: u64,
    n_rollbacks: u64,
    n_recalls: u64,
}

#[derive(Default)]
pub(super) struct Checker {
    histories: BTreeMap<Name, History>,
    /// The recalled builds, by the names of their evidence.
    recalls: BTreeMap<Name, Build>,
    warned_at: Option<u64>,
    plain: PlainCache,
    figures: Figures,
    /// The figures at the start of the current period.
    before: Figures,
}

impl Checker {
    pub(super) fn note_pull(&mut self, name: Name, pull: &Pull, now: u64) {
        let history = self.histories.entry(name).or_default();
        (history.pulled_at, history.is_removed) = (Some(now), false);
        let size: u64 = pull.build.layers.iter().map(|layer| layer.size).sum();
        let hits = pull.build.layers.iter().filter(|layer| self.plain.get(**layer));
        self.figures.plain_hits += hits.map(|layer| layer.size).sum::<u64>();
        self.figures.pulled += size;
        self.figures.hits += size - pull.n_downloaded;
        self.figures.downloaded += pull.n_downloaded;
    }

    pub(super) fn note_download(&mut self, size: u64) {
        self.figures.downloaded += size;
    }

    pub(super) fn note_wanted(&mut self, name: Name, until: u64, cache: &Cache) {
        // A pin or a pod protects nothing if its pull has failed.
        if cache.records.contains_key(&name) {
            let history = self.histories.entry(name).or_default();
            history.wanted_until = history.wanted_until.max(until);
        }
    }

    pub(super) fn note_removal(&mut self, name: Name) {
        self.histories.entry(name).or_default().is_removed = true;
    }

    pub(super) fn note_rollback(&mut self) {
        self.figures.n_rollbacks += 1;
    }

    pub(super) fn note_recall(&mut self, evidence: Name, build: Build) {
        let history = self.histories.entry(evidence).or_default();
        (history.was_recalled, history.is_removed) = (true, false);
        self.recalls.insert(evidence, build);
        self.figures.n_recalls += 1;
    }

    pub(super) fn note_lift(&mut self, evidence: Name) {
        self.recalls.remove(&evidence);
    }

    pub(super) fn note_warning(&mut self, is_warning: bool, now: u64) {
        self.warned_at = is_warning.then(|| self.warned_at.unwrap_or(now));
    }

    /// Judges what the cache has just deleted together.
    pub(super) fn note_deletions(
        &mut self,
        deletions: &[Deletion],
        cache: &Cache,
        registries: &Registries,
    ) -> Result<(), String> {
        for deletion in deletions {
            let history = self.histories.entry(deletion.name).or_default();
            history.moved_at = history
                .moved_at
                .max(deletion.version.map(|(_, replaced_at)| replaced_at));
        }
        deletions
            .iter()
            .try_for_each(|deletion| self.judge(deletion, cache, registries))
    }

    fn judge(&mut self, deletion: &Deletion, cache: &Cache, registries: &Registries) -> Result<(), String> {
        let (name, now) = (deletion.name, registries.now);
        let history = self.history(name);
        if deletion.build.is_none() {
            return Ok(());
        }
        if deletion.version.is_none() && now < history.wanted_until {
            return Err(format!("{name:?} is deleted, but it is pinned or has a pod"));
        }
        if self.recalls.contains_key(&name) && !history.is_removed {
            return Err(format!("{name:?} is deleted, but it is evidence"));
        }
        if history.is_removed && !deletion.is_for_space {
            return Ok(());
        }
        self.figures.n_evicted += u64::from(deletion.is_for_space);
        if registries.was_silent(name, 0) && registries.earlier(ANSWER_AGE).was_silent(name, 0) {
            return Err(format!("{name:?} is deleted, but its registry does not answer"));
        }
        let waiting = || cache.records.iter().filter(|(_, record)| record.candidate.is_some());
        let is_for_wanted = waiting().any(|(name, _)| now < self.history(*name).wanted_until);
        let is_lost = |registries: &Registries| !matches!(registries.content(name), AtSource::Intact(_));
        let is_lost = is_lost(registries) && is_lost(&registries.earlier(ANSWER_AGE));
        if deletion.version.is_none() && self.is_in_use(name, now) && (is_lost || !is_for_wanted) {
            return Err(format!("{name:?} is deleted, but it is in use"));
        }
        if is_lost {
            let is_needed = waiting().any(|(name, record)| now < self.used_at(*name, record) + TEN_MINUTES);
            let is_announced = self.warned_at.is_some_and(|at| at + TEN_MINUTES <= now);
            let other = self.replaceable(cache, registries, now - TEN_MINUTES);
            if !deletion.is_for_space || !is_needed || !is_announced || other.is_some() {
                return Err(format!(
                    "{name:?} is lost: needed {is_needed}, announced {is_announced}, {other:?} stays"
                ));
            }
            self.figures.n_only_copies_evicted += 1;
        }
        if let Some((0, replaced_at)) = deletion.version
            && cache.records.contains_key(&name)
            && let Some(older) = self.replaceable(cache, registries, replaced_at.min(now - TEN_MINUTES))
            && older != name
        {
            return Err(format!("the previous version of {name:?} is evicted before {older:?}"));
        }
        Ok(())
    }

    /// Notes which images their registries have lost, and resizes the plain cache to the space that only copies and
    /// wanted images leave.
    pub(super) fn observe(&mut self, cache: &Cache, registries: &Registries) {
        let mut protected = BTreeSet::<Layer>::new();
        for (name, record) in &cache.records {
            let history = self.histories.entry(*name).or_default();
            let is_lost = !matches!(registries.content(*name), AtSource::Intact(_));
            history.was_lost |= is_lost;
            let is_genuine = history.pulled_at.is_some() || matches!(name, Name::Loaded(_));
            if (is_lost && (is_genuine || history.was_recalled)) || registries.now < history.wanted_until {
                protected.extend(record.serving.iter().flat_map(|build| build.layers));
            }
        }
        self.plain.resize(cache.capacity(), protected.into_iter().collect());
    }

    pub(super) fn end_day(&mut self, day: u64, cache: &Cache) -> Result<(), String> {
        let mut n_earlier = BTreeMap::<u64, usize>::new();
        for (name, record) in &cache.records {
            match *name {
                Name::Service(number) => *n_earlier.entry(number).or_default() += record.versions.len(),
                Name::Digest(number, _)
                    if self.history(*name).pulled_at.is_none() && !self.history(*name).was_recalled =>
                {
                    *n_earlier.entry(number).or_default() += 1
                }
                _ => {}
            }
        }
        if let Some((number, count)) = n_earlier.into_iter().find(|(_, count)| *count > 2) {
            return Err(format!(
                "service {number} has {count} earlier builds that nobody has pulled by digest"
            ));
        }
        if (day + 1).is_multiple_of(N_DAYS_COMPARED) {
            let before = std::mem::replace(&mut self.before, self.figures);
            let (downloaded, direct) = (
                self.figures.downloaded - before.downloaded,
                self.figures.pulled - before.pulled,
            );
            if downloaded * 10 > direct * 11 || self.figures.downloaded > self.figures.pulled {
                return Err(format!(
                    "the cache has downloaded {downloaded} MB, and direct pulls would have taken {direct}"
                ));
            }
        }
        Ok(())
    }

    pub(super) fn end_year(&self) -> Result<Figures, String> {
        let figures = self.figures;
        if figures.hits * 10 < figures.plain_hits * 9 {
            return Err(format!("the hit rate is too low: {figures}"));
        }
        if figures.n_evicted < 500 || figures.n_rollbacks == 0 || figures.n_recalls == 0 {
            return Err(format!("the year has tested too little: {figures}"));
        }
        Ok(figures)
    }

    /// Returns a complete image that was last used before `at`, and that its registry has had all the time.
    fn replaceable(&self, cache: &Cache, registries: &Registries, at: u64) -> Option<Name> {
        let is_allowed = |build: Build| !self.recalls.values().any(|recalled| *recalled == build);
        let mut complete = cache
            .records
            .iter()
            .filter(|(_, record)| record.serving.is_some_and(is_allowed) && record.candidate.is_none());
        let found = complete.find(|(name, record)| {
            let history = self.history(**name);
            let is_intact = matches!(registries.content(**name), AtSource::Intact(_)) && !history.was_lost;
            // The cache asks a registry again ten minutes after a failure at the latest.
            self.used_at(**name, record) < at && is_intact && !registries.was_silent(**name, TEN_MINUTES)
        });
        found.map(|(name, _)| *name)
    }

    /// Returns the last pull, the last move of the tag, or the end of the last pod or pin.
    fn used_at(&self, name: Name, record: &Record) -> u64 {
        let (history, replaced_at) = (self.history(name), record.versions.first().map(|(_, at)| *at));
        history
            .pulled_at
            .max(replaced_at)
            .max(history.moved_at)
            .unwrap_or(0)
            .max(history.wanted_until)
    }

    fn is_in_use(&self, name: Name, now: u64) -> bool {
        let history = self.history(name);
        now < history.wanted_until || history.pulled_at.is_some_and(|at| now < at + TEN_MINUTES)
    }

    fn history(&self, name: Name) -> History {
        self.histories.get(&name).copied().unwrap_or_default()
    }
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let percent = |part: u64| 100.0 * part as f64 / self.pulled as f64;
        write!(
            f,
            "hits {:.1} % (plain LRU {:.1} %), downloads {:.1} % of direct pulls, {} evictions, {} of only copies, {} rollbacks, {} recalls",
            percent(self.hits),
            percent(self.plain_hits),
            percent(self.downloaded),
            self.n_evicted,
            self.n_only_copies_evicted,
            self.n_rollbacks,
            self.n_recalls
        )
    }
}
