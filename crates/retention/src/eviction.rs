//! Chooses the images to evict, and chooses no more of them than necessary.
//!
//! Space is reclaimed for two purposes. The first is to admit waiting images, which are images that lack blobs for want
//! of space; an image is admitted only if it then fits completely. The second is to restore each disk's reserve of free
//! space. All sizes count only the replicas on the disks that are short of space.

mod queue;

use std::collections::BTreeSet;

use self::queue::Queue;
use crate::image::{Kind, Rank};
use crate::lineup::{Candidate, Lineup, Waiting};
use crate::memory::Memory;
use crate::rules::Rules;
use crate::scan::keeps;
use crate::space::{Disk, Sizes, covers, each};

/// The facts from which a [`Plan`] follows.
pub(crate) struct Eviction<'a> {
    pub(crate) lineup: &'a Lineup,
    pub(crate) memory: &'a Memory,
    pub(crate) rules: &'a Rules,
    /// The time of the scan. Answers are judged at this time, so a negative answer stays valid until the next scan.
    /// Otherwise a refused image could return to the plan again and again, and the planning would never end.
    pub(crate) at_s: u64,
}

/// The images to evict, provided that the registries agree.
#[derive(Debug, Default)]
pub(crate) struct Plan<'a> {
    pub(crate) victims: Vec<&'a Candidate>,
    /// The waiting images that get the space.
    pub(crate) admitted: Vec<&'a Waiting>,
    /// The size of the largest blob that a waiting image lacks, among the images that were not admitted.
    pub(crate) rejected_blob_bytes: u64,
}

/// The waiting images, divided into those that get space and those that do not.
#[derive(Default)]
struct Admission<'a> {
    admitted: Vec<&'a Waiting>,
    rejected: Vec<&'a Waiting>,
    /// The blobs that the admitted images lack.
    absent: BTreeSet<usize>,
    /// How many candidates at the front of the queue may be evicted. Every admitted image may displace all of them.
    n_allowed: usize,
}

impl<'a> Eviction<'a> {
    pub(crate) fn plan(&self) -> Plan<'a> {
        let candidates = self.lineup.candidates.iter().filter(|one| !self.is_refused(one));
        let (only_copies, others): (Vec<_>, Vec<_>) = candidates.partition(|one| one.rank == Rank::OnlyCopy);
        let queue = Queue::new(self.lineup, others);
        let admission = self.admit(&queue);
        let shortage = self.lineup.shortage(&admission.absent);
        let rejected_blob_bytes = self.largest_absent_blob(&admission.rejected);
        if shortage.iter().all(|bytes| *bytes == 0)
            && let Some((waiting, victims)) = self.with_only_copies(&admission, &queue, &only_copies)
        {
            return Plan {
                victims,
                admitted: vec![waiting],
                rejected_blob_bytes,
            };
        }
        let needed = each(&shortage, &self.headroom(&admission, &queue), u64::max);
        Plan {
            victims: queue.fewest(admission.n_allowed, &needed),
            admitted: admission.admitted,
            rejected_blob_bytes,
        }
    }

    /// Admits each waiting image that fits once the candidates that it may displace are gone.
    fn admit(&self, queue: &Queue<'a>) -> Admission<'a> {
        let mut admission = Admission {
            n_allowed: queue.len(),
            ..Admission::default()
        };
        for waiting in &self.lineup.waiting {
            let n_allowed = queue.n_first(|one| self.may_displace(waiting, one));
            let n_allowed = n_allowed.min(admission.n_allowed);
            let absent = &admission.absent | &waiting.absent;
            if self.is_available(waiting) && covers(&self.most(queue, n_allowed), &self.lineup.shortage(&absent)) {
                admission.admitted.push(waiting);
                (admission.absent, admission.n_allowed) = (absent, n_allowed);
            } else {
                admission.rejected.push(waiting);
            }
        }
        admission
    }

    /// Whether `candidate` may be evicted to make room for `waiting`. An image that was merely pulled never displaces
    /// an image in use, since the two would evict each other in turn.
    fn may_displace(&self, waiting: &Waiting, candidate: &Candidate) -> bool {
        let (waiting, victim) = (&waiting.image, &candidate.image);
        let is_newer = waiting.is_in_use(self.rules, self.at_s) || victim.used_at_s <= waiting.used_at_s;
        match candidate.rank {
            _ if victim.name == waiting.name => false,
            Rank::Useless | Rank::Removed => true,
            Rank::Replaceable => is_newer,
            Rank::InUse | Rank::OnlyCopy => waiting.kind == Kind::Wanted,
        }
    }

    /// The last resort: finds the first rejected image that is in use and would fit if only copies were evicted too.
    /// Returns that image, and the images to evict for it.
    fn with_only_copies(
        &self,
        admission: &Admission<'a>,
        queue: &Queue<'a>,
        only_copies: &[&'a Candidate],
    ) -> Option<(&'a Waiting, Vec<&'a Candidate>)> {
        if only_copies.is_empty() || self.lineup.has_more || !self.memory.may_evict_only_copies(self.rules, self.at_s) {
            return None;
        }
        let deserves =
            |waiting: &&Waiting| waiting.image.is_in_use(self.rules, self.at_s) && self.is_available(waiting);
        admission.rejected.iter().copied().filter(deserves).find_map(|waiting| {
            // An image that has not been pulled since `waiting` began to wait will soon be out of use, and can be
            // evicted then. Such images come before the only copies in this queue. If any of them is needed, the plan
            // is dropped, because waiting for them is better than evicting an only copy.
            let since_s = self.memory.waiting_since_s.get(&waiting.image.name).copied();
            let is_fading =
                |one: &Candidate| Some(one.image.used_at_s) <= since_s && one.image.name != waiting.image.name;
            let others = queue
                .iter()
                .filter(|one| self.may_displace(waiting, one) || is_fading(one));
            let queue = Queue::new(self.lineup, others.chain(only_copies.iter().copied()).collect());
            let shortage = self.lineup.shortage(&(&admission.absent | &waiting.absent));
            let victims = queue.fewest(queue.len(), &shortage);
            let may_go = |one: &&Candidate| one.rank == Rank::OnlyCopy || self.may_displace(waiting, one);
            let fits = covers(queue.freed_by(queue.len()), &shortage);
            (fits && victims.iter().all(may_go)).then_some((waiting, victims))
        })
    }

    /// Returns how much space to reclaim from unused images on each disk, whether or not an image waits. There are two
    /// reasons. The reserve is restored, if the unused images bring the disk within half a reserve of its target. And
    /// room is made for a blob that the node has refused but that no waiting image accounts for, such as a replica from
    /// another node.
    fn headroom(&self, admission: &Admission<'a>, queue: &Queue<'a>) -> Sizes {
        // The most recently used image is never evicted for the reserve. Its download may have taken so long that it no
        // longer counts as in use.
        let is_unused = |one: &Candidate| match one.rank {
            Rank::Replaceable => one.image.used_at_s < self.lineup.last_use_s,
            rank => rank < Rank::Replaceable,
        };
        let n_unused = queue.n_first(is_unused).min(admission.n_allowed);
        let (most, absent) = (
            self.most(queue, n_unused),
            self.lineup.sizes(admission.absent.iter().copied()),
        );
        // The stored layers of rejected images count as free space, so that nothing is evicted to make up for an image
        // that cannot become complete.
        let stored = admission.rejected.iter().flat_map(|waiting| &waiting.stored);
        let wasted = self.lineup.sizes(stored.copied().collect::<BTreeSet<_>>());
        let explained_bytes = self.largest_absent_blob(&Vec::from_iter(&self.lineup.waiting));
        let explained_bytes = explained_bytes.max(self.memory.rejected_blob_bytes(self.at_s));
        let of_disk = |(at, disk): (usize, &Disk)| {
            let wanted = disk.reserve_bytes.saturating_add(absent[at]);
            let wanted = wanted.saturating_sub(disk.free_bytes.saturating_add(wasted[at]));
            let for_reserve = wanted.min(disk.spare_bytes);
            let helps = most[at].saturating_add(disk.reserve_bytes / 2) >= for_reserve;
            let for_blob = disk.lacks_for(disk.refused_bytes);
            let blob_fits = disk.refused_bytes > explained_bytes && for_blob <= disk.spare_bytes.min(most[at]);
            let needed = helps.then_some(for_reserve).max(blob_fits.then_some(for_blob));
            needed.unwrap_or(0).min(most[at])
        };
        self.lineup.disks.iter().enumerate().map(of_disk).collect()
    }

    /// Returns the most space that evicting the first `n_candidates` can free. If these are all candidates and the scan
    /// has left out further ones, assumes that those further images can free up to each disk's `spare_bytes`.
    fn most(&self, queue: &Queue<'a>, n_candidates: usize) -> Sizes {
        let freed = queue.freed_by(n_candidates);
        if self.lineup.has_more && n_candidates == queue.len() {
            let spare: Sizes = self.lineup.disks.iter().map(|disk| disk.spare_bytes).collect();
            return each(freed, &spare, u64::max);
        }
        freed.to_vec()
    }

    fn largest_absent_blob(&self, images: &[&Waiting]) -> u64 {
        let absent = images.iter().flat_map(|waiting| &waiting.absent);
        let sizes = absent.map(|blob| self.lineup.blobs[*blob].size_bytes);
        sizes.max().unwrap_or(0)
    }

    fn is_refused(&self, candidate: &Candidate) -> bool {
        let answer = || self.memory.deletions.get(&candidate.image.subject(), self.at_s);
        candidate.image.needs_confirmation(self.rules) && keeps(candidate.rank, answer())
    }

    fn is_available(&self, waiting: &Waiting) -> bool {
        !self.memory.admissions.is_negative(&waiting.image.name, self.at_s)
    }
}

#[cfg(test)]
mod tests;
