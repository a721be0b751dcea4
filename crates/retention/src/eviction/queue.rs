//! Candidates in the order of eviction, and the space that they free. A shared blob is freed only with the last
//! candidate that has it.

use crate::image::{Kind, Rank};
use crate::lineup::{Candidate, Lineup};
use crate::space::{Sizes, covers, each};

pub(super) struct Queue<'a> {
    lineup: &'a Lineup,
    candidates: Vec<&'a Candidate>,
    /// `freed[n]` is the space that evicting the first `n` candidates frees on each disk.
    freed: Vec<Sizes>,
}

impl<'a> Queue<'a> {
    pub(super) fn new(lineup: &'a Lineup, candidates: Vec<&'a Candidate>) -> Self {
        let (mut n_holders, mut freed) = (lineup.n_holders.clone(), vec![lineup.sizes([])]);
        for (position, candidate) in candidates.iter().enumerate() {
            candidate.blobs.iter().for_each(|blob| n_holders[*blob] -= 1);
            let unheld = candidate.blobs.iter().copied().filter(|blob| n_holders[*blob] == 0);
            freed.push(each(&freed[position], &lineup.sizes(unheld), u64::saturating_add));
        }
        Self {
            lineup,
            candidates,
            freed,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.candidates.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &'a Candidate> {
        self.candidates.iter().copied()
    }

    /// Returns how many candidates at the front meet a condition.
    pub(super) fn n_first(&self, condition: impl Fn(&Candidate) -> bool) -> usize {
        self.iter().take_while(|candidate| condition(candidate)).count()
    }

    /// Returns the space that the first candidates free together.
    pub(super) fn freed_by(&self, n_candidates: usize) -> &[u64] {
        &self.freed[n_candidates]
    }

    /// Returns the candidates to evict, from the front of the queue, to free `needed` or as much of it as the first
    /// `n_allowed` candidates can. A candidate is spared if the others free enough without it.
    pub(super) fn fewest(&self, n_allowed: usize, needed: &[u64]) -> Vec<&'a Candidate> {
        if self.lineup.has_more && n_allowed == self.len() && !covers(self.freed_by(n_allowed), needed) {
            // The scan has left out further candidates, and these do not free enough. Evict all of them: spared images
            // would fill the limited lineup of every later scan, and hide the images that do free space.
            return self.candidates.clone();
        }
        let needed = each(needed, self.freed_by(n_allowed), u64::min);
        let n_candidates = self.freed.iter().take_while(|freed| !covers(freed, &needed)).count();
        let first = &self.candidates[..n_candidates];
        let mut n_holders = self.lineup.n_holders.clone();
        first
            .iter()
            .flat_map(|one| &one.blobs)
            .for_each(|blob| n_holders[*blob] -= 1);
        let (mut freed, mut victims, mut has_loss) = (self.freed_by(n_candidates).to_vec(), Vec::new(), false);
        for candidate in first.iter().rev() {
            let own = candidate.blobs.iter().copied().filter(|blob| n_holders[*blob] == 0);
            let without = each(&freed, &self.lineup.sizes(own), u64::saturating_sub);
            // Two kinds of candidates are never spared. A useless image would only keep taking space. And a replaceable
            // image must not stay while an only copy or a previous version, which may be gone for good, is evicted.
            let must_go = candidate.rank == Rank::Useless || (has_loss && candidate.rank <= Rank::Replaceable);
            if must_go || !covers(&without, &needed) {
                has_loss |= candidate.rank == Rank::OnlyCopy || candidate.image.kind == Kind::PreviousVersion;
                victims.push(*candidate);
            } else {
                candidate.blobs.iter().for_each(|blob| n_holders[*blob] += 1);
                freed = without;
            }
        }
        victims.reverse();
        victims
    }
}
