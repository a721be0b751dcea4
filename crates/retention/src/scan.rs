//! Reduces all images of a cache to the few that may have to go. The time grows linearly with the number of images, and
//! the memory is bounded.

use std::collections::{HashMap, HashSet};

use oci::{ImageReference, SourceHost};

use crate::answers::Answer;
use crate::expiry::{Due, Expiry, FOUND_MAX};
use crate::image::{Image, Rank};
use crate::lineup::{Lineup, Selection};
use crate::memory::Memory;
use crate::rules::Rules;
use crate::space::{Blob, Disk};

/// Why a scan runs, and the inputs that it needs besides the images.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Purpose {
    /// The disks that are short of space. Without any, nothing is evicted.
    pub disks: Vec<Disk>,
    /// Whether `kuik gc` has asked for the scan: removed images and leftovers go at once.
    pub is_gc: bool,
    /// The recorded value of [`Inventory::delayed_through_s`].
    pub delayed_through_s: Option<u64>,
}

/// A scan in progress.
#[derive(Debug)]
pub struct Scan {
    rules: Rules,
    now_s: u64,
    disks: Vec<Disk>,
    /// The images whose registry has answered "no" or has not answered. These answers prevent a deletion.
    refusals: HashMap<ImageReference, Answer>,
    failing_hosts: HashSet<SourceHost>,
    expiry: Expiry,
    /// `None` if the cache has enough space.
    selection: Option<Selection>,
}

/// The result of a scan.
#[derive(Debug, Default)]
pub struct Inventory {
    pub(crate) at_s: u64,
    pub(crate) due: Due,
    pub(crate) lineup: Lineup,
}

impl Scan {
    pub(crate) fn new(rules: Rules, memory: &Memory, purpose: Purpose, is_filling: bool, now_s: u64) -> Self {
        let refused = |answer| {
            memory
                .deletions
                .all(answer, now_s)
                .map(move |image| (image.clone(), answer))
        };
        Self {
            rules,
            now_s,
            refusals: refused(Answer::No).chain(refused(Answer::Unknown)).collect(),
            failing_hosts: memory.deletions.failing_hosts().cloned().collect(),
            expiry: Expiry::new(rules, purpose.is_gc, purpose.delayed_through_s, now_s),
            selection: (is_filling || !purpose.disks.is_empty()).then(Selection::default),
            disks: purpose.disks,
        }
    }

    /// Whether the scan needs more of an image than its name, kind and times. The details are costly to read: whether
    /// it is an attachment, how much of it is cached, whether its registry has lost it, and its earlier versions.
    pub fn needs_details(&self, image: &Image) -> bool {
        self.selection.is_some() || self.expiry.has_expired(image)
    }

    /// Examines the next image.
    pub fn add(&mut self, image: &Image) {
        let (rules, now_s) = (&self.rules, self.now_s);
        let may_be_refused = !self.refusals.is_empty() && image.needs_confirmation(rules);
        let refusal = may_be_refused.then(|| self.refusals.get(&image.subject())).flatten();
        self.expiry.add(image, refusal.is_some() || image.is_only_copy(rules));
        let Some(selection) = &mut self.selection else { return };
        selection.last_use_s = selection.last_use_s.max(image.used_at_s);
        if image.is_waiting(rules, now_s) {
            selection.add_waiting(image);
        }
        if let Some(rank) = image.rank(rules, now_s)
            && !keeps(rank, refusal.copied())
        {
            selection.add_candidate(image, rank, self.failing_hosts.contains(&image.name.repository.host));
        }
    }

    /// Ends the scan.
    pub fn end(self) -> Inventory {
        let lineup = self.selection.map(Selection::end).unwrap_or_default();
        Inventory {
            at_s: self.now_s,
            due: self.expiry.end(),
            lineup: Lineup {
                disks: self.disks,
                ..lineup
            },
        }
    }
}

/// Whether an answer prevents the eviction of a candidate. "No" protects every candidate except an only copy, for which
/// that answer is expected. A registry that does not answer protects all of its images.
pub(crate) fn keeps(rank: Rank, answer: Option<Answer>) -> bool {
    answer == Some(Answer::Unknown) || (answer == Some(Answer::No) && rank != Rank::OnlyCopy)
}

impl Inventory {
    /// Returns the images that may be evicted.
    pub fn candidates(&self) -> impl Iterator<Item = &Image> {
        self.lineup.candidates.iter().map(|candidate| &candidate.image)
    }

    /// Reads the blobs that an eviction depends on. Must be called if disks are short of space.
    ///
    /// `of_candidate` returns each blob of a candidate once, without the blobs of earlier versions that were scanned on
    /// their own. `of_waiting` returns the blobs of the newest version of an image that waits for space.
    ///
    /// # Errors
    /// The first error of the two functions.
    pub fn read_blobs<E>(
        &mut self,
        of_candidate: impl Fn(&Image) -> Result<Vec<Blob>, E>,
        of_waiting: impl Fn(&Image) -> Result<Vec<Blob>, E>,
    ) -> Result<(), E> {
        self.lineup.read_blobs(of_candidate, of_waiting)
    }

    /// Returns the number of scanned images, without earlier versions.
    pub fn n_images(&self) -> usize {
        self.due.n_images
    }

    /// Whether the scan may have left out removed images that are due.
    pub fn has_more_removed(&self) -> bool {
        self.due.removed.len() == FOUND_MAX
    }

    /// Returns the number of removed images that stay for a day, because most images were removed together.
    pub fn n_kept_longer(&self) -> usize {
        self.due.n_kept_longer
    }

    /// Returns the time up to which removed images have the one-day grace period. The caller must record this value and
    /// pass it to later scans. They cannot derive it again, because the removed images stop being the majority while
    /// somebody restores them.
    pub fn delayed_through_s(&self) -> Option<u64> {
        self.due.delayed_through_s
    }
}
