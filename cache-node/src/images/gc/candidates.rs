//! Lines up the candidates for eviction. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use daemon::policy_timer::scaled;
use meta::UnusedImage;
use oci::{Digest, ImageReference};

/// Maximum number of replaceable images, and of only copies, to evict at a time.
pub(super) const CANDIDATES_MAX: usize = 1000;
/// Maximum number of recently pulled images, and of desired images, to reclaim space for at a time.
const IN_USE_MAX: usize = 100;

/// Returns how long an image counts as in use after a pull. An only copy is also announced this long before its eviction.
pub(super) fn in_use_for() -> Duration {
    scaled(Duration::from_mins(10))
}

/// The order of eviction. Within a rank, the oldest candidate goes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rank {
    /// Somebody has removed it, and its grace period may still run.
    Removed,
    /// It is not in use, and was never complete.
    Incomplete,
    EarlierVersion,
    Served,
    /// Its registry no longer provides it.
    OnlyCopy,
}

/// An image or an earlier version of a tag that can be evicted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Candidate {
    pub(super) rank: Rank,
    /// The uptime of its last use. For an earlier version, the time at which it was replaced.
    pub(super) age: u64,
    pub(super) image: UnusedImage,
    /// Set if only this earlier version of the tag goes.
    pub(super) version: Option<Digest>,
    /// Whether it has a CachedImage, which the controllers must delete first.
    pub(super) is_offered: bool,
}

impl Candidate {
    /// Returns what its registry has to confirm. An earlier version has both the tag and its digest.
    pub(super) fn subject(&self) -> ImageReference {
        let mut subject = self.image.reference.clone();
        subject.digest = self.version.clone().or(subject.digest);
        subject
    }
}

/// The result of a scan for an eviction.
#[derive(Debug, Clone, Default)]
pub(super) struct Lineup {
    /// In the order of eviction.
    pub(super) replaceable: Vec<Candidate>,
    pub(super) only_copies: Vec<Candidate>,
    /// Desired images that are not complete.
    pub(super) desired: Vec<ImageReference>,
    /// Images that were pulled lately, each with the uptime of its last pull, the newest first.
    pub(super) recent: Vec<(u64, ImageReference)>,
    /// An image that was pulled at this uptime or later is in use.
    pub(super) in_use_since_s: u64,
}

/// Collects a [`Lineup`] in bounded memory.
#[derive(Debug)]
pub(super) struct Candidates {
    replaceable: BTreeMap<Position, Candidate>,
    only_copies: BTreeMap<Position, Candidate>,
    desired: Vec<ImageReference>,
    recent: BTreeSet<(u64, ImageReference)>,
    in_use_since_s: u64,
}

type Position = (Rank, u64, ImageReference, Option<Digest>);

impl Candidates {
    /// Begins a scan at this uptime.
    pub(super) fn new(now_s: u64) -> Self {
        Self {
            replaceable: BTreeMap::new(),
            only_copies: BTreeMap::new(),
            desired: Vec::new(),
            recent: BTreeSet::new(),
            in_use_since_s: now_s.saturating_sub(in_use_for().as_secs()),
        }
    }

    pub(super) fn is_in_use(&self, used_at_s: u64) -> bool {
        used_at_s >= self.in_use_since_s
    }

    pub(super) fn add(&mut self, candidate: Candidate) {
        let line = match candidate.rank {
            Rank::OnlyCopy => &mut self.only_copies,
            _ => &mut self.replaceable,
        };
        let (reference, version) = (candidate.image.reference.clone(), candidate.version.clone());
        line.insert((candidate.rank, candidate.age, reference, version), candidate);
        if line.len() > CANDIDATES_MAX {
            line.pop_last();
        }
    }

    pub(super) fn add_desired(&mut self, image: &ImageReference) {
        if self.desired.len() < IN_USE_MAX {
            self.desired.push(image.clone());
        }
    }

    pub(super) fn add_recent(&mut self, image: &ImageReference, used_at_s: u64) {
        self.recent.insert((used_at_s, image.clone()));
        if self.recent.len() > IN_USE_MAX {
            self.recent.pop_first();
        }
    }

    pub(super) fn end(self) -> Lineup {
        Lineup {
            replaceable: self.replaceable.into_values().collect(),
            only_copies: self.only_copies.into_values().collect(),
            desired: self.desired,
            recent: self.recent.into_iter().rev().collect(),
            in_use_since_s: self.in_use_since_s,
        }
    }
}
