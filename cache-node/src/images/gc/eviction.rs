//! Decides which images to evict: no more than helps. Only reads the state.
//!
//! Space is reclaimed for each waiting image that then fits, and to bring the disks back to their reserve. All sizes are
//! those of the replicas on the nodes that need space.

use std::collections::BTreeSet;

use meta::{Overlay, Read, ReadError, simulate_eviction};
use oci::{Digest, ImageReference};

use super::candidates::{CANDIDATES_MAX, Candidate, Lineup, Rank};
use super::contents::{Blobs, blobs_of, by_digest, digests_of, never_stored, was_never_complete};
use crate::blob_store::disk::Thresholds;
use crate::peers::Ordinal;

/// The free space that a node asks for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct EvictionRequest {
    /// Space that blobs may still take, and the size of the volume. Both are 0 for a node before version 0.3.0.
    pub(crate) free_bytes: u64,
    pub(crate) total_bytes: u64,
    /// Space that must be reclaimed before blobs may take any.
    pub(crate) overdrawn_bytes: u64,
    /// Space that is missing for a refused blob. Reclaiming only a part of it does not help.
    pub(crate) blob_bytes: u64,
    /// Space that is missing until the node has enough free space.
    pub(crate) missing_bytes: u64,
    /// Maximum space to reclaim, unless an image waits for it.
    pub(crate) spare_bytes: u64,
    /// Whether images are evicted even if most other nodes have space.
    pub(crate) counts_alone: bool,
}

impl EvictionRequest {
    /// Returns the free space that the node wants to have.
    fn reserve_bytes(&self) -> u64 {
        Thresholds::of(self.total_bytes).low_bytes.max(self.missing_bytes)
    }

    /// Returns the space that the node lacks for new blobs of this size.
    fn lacks_for(&self, bytes: u64) -> u64 {
        let overdrawn_bytes = if bytes > 0 { self.overdrawn_bytes } else { 0 };
        bytes.saturating_add(overdrawn_bytes).saturating_sub(self.free_bytes)
    }

    /// Returns the size of the refused blob. Without an image that waits for it, it may take half of the space for blobs.
    fn refused_bytes(&self) -> Option<u64> {
        let bytes = self.blob_bytes.saturating_add(self.free_bytes);
        let is_small = self.total_bytes == 0 || bytes <= self.total_bytes.saturating_sub(self.reserve_bytes()) / 2;
        (self.blob_bytes > 0 && is_small).then_some(bytes)
    }
}

/// The images to evict.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Plan {
    pub(super) victims: Vec<Candidate>,
    /// The waiting images that get the space. Their registries must have them.
    pub(super) awaited: Vec<ImageReference>,
    /// The size of the largest blob that the other waiting images lack.
    pub(super) rejected_blob_bytes: u64,
}

/// The facts from which a [`Plan`] follows.
pub(super) struct Planner<'a, R> {
    pub(super) state: &'a R,
    /// The nodes that need space.
    pub(super) requests: &'a [(Ordinal, EvictionRequest)],
    /// Returns the nodes that store a blob.
    pub(super) replica_nodes: &'a dyn Fn(&Digest) -> Vec<Ordinal>,
    pub(super) lineup: &'a Lineup,
    /// Waiting images that their registries do not deliver now.
    pub(super) unavailable: &'a BTreeSet<ImageReference>,
    /// The same from earlier plans as [`Plan::rejected_blob_bytes`]. Nodes ask for such a blob even after its image is gone.
    pub(super) rejected_blob_bytes: u64,
}

/// A number of bytes for each of the requests.
type Sizes = Vec<u64>;

/// An image in use.
struct InUse {
    image: ImageReference,
    /// The name under which its registry must have what the image lacks.
    subject: ImageReference,
    /// The uptime of its last pull. A desired image counts as pulled last.
    used_at_s: u64,
    blobs: Blobs,
    absent: Blobs,
}

/// A candidate, with what its eviction frees once the earlier candidates are gone.
struct Step<'a> {
    candidate: &'a Candidate,
    freed: Blobs,
    /// What this step and all earlier steps free.
    reach: Sizes,
}

/// The waiting images, sorted by whether they get space.
struct Admission<'a> {
    admitted: Vec<&'a InUse>,
    rejected: Vec<&'a InUse>,
    /// The blobs that the admitted images lack.
    absent: Blobs,
    /// The number of steps that evict no admitted image, and no image that was pulled later.
    n_steps: usize,
}

impl Admission<'_> {
    fn largest_rejected_blob(&self) -> u64 {
        let sizes = self.rejected.iter().flat_map(|image| image.absent.values());
        sizes.max().copied().unwrap_or(0)
    }
}

impl<R: Read> Planner<'_, R> {
    /// Chooses the images to evict.
    ///
    /// # Errors
    /// [`ReadError`].
    pub(super) fn plan(&self) -> Result<Plan, ReadError> {
        let in_use = self.in_use()?;
        let steps = self.simulate(&self.lineup.replaceable)?;
        let admission = self.admit(&in_use, &steps);
        let deficit = self.deficit(&admission.absent);
        let rejected_blob_bytes = admission.largest_rejected_blob();
        if deficit.iter().all(|bytes| *bytes == 0) {
            if let Some(plan) = self.with_only_copies(&admission, &steps)? {
                return Ok(plan);
            }
        } else if let Some(lineup) = &self.with_rejected_first(&admission)? {
            let rejected_blob_bytes = rejected_blob_bytes.max(self.rejected_blob_bytes);
            let plan = Planner {
                lineup,
                rejected_blob_bytes,
                ..*self
            }
            .plan()?;
            return Ok(Plan {
                rejected_blob_bytes,
                ..plan
            });
        }
        let steps = &steps[..admission.n_steps];
        let headroom = self.headroom(&in_use, &admission, steps);
        let needed: Sizes = deficit
            .iter()
            .zip(headroom)
            .map(|(one, other)| other.max(*one))
            .collect();
        Ok(Plan {
            victims: self.fewest(steps, &needed)?,
            awaited: admission.admitted.iter().map(|one| one.subject.clone()).collect(),
            rejected_blob_bytes,
        })
    }

    /// Returns a lineup that begins with the recently pulled images that cannot become complete, if there are any. Their
    /// layers would otherwise take the space that is reclaimed for other images.
    fn with_rejected_first(&self, admission: &Admission<'_>) -> Result<Option<Lineup>, ReadError> {
        let mut hopeless = BTreeSet::new();
        for InUse { image, .. } in admission.rejected.iter().filter(|one| one.used_at_s < u64::MAX) {
            if let Some(served) = digests_of(self.state, image)?.first()
                && was_never_complete(self.state, served)?
            {
                hopeless.insert(image);
            }
        }
        if hopeless.is_empty() {
            return Ok(None);
        }
        let mut lineup = self.lineup.clone();
        lineup.recent.retain(|(_, image)| !hopeless.contains(image));
        for one in &mut lineup.replaceable {
            if one.rank == Rank::Served && hopeless.contains(&one.image.reference) {
                one.rank = Rank::Incomplete;
            }
        }
        lineup.replaceable.sort_by_key(|one| one.rank);
        Ok(Some(lineup))
    }

    /// Returns the images in use, in the order in which they get space.
    fn in_use(&self) -> Result<Vec<InUse>, ReadError> {
        let Lineup { desired, recent, .. } = self.lineup;
        let recent = recent.iter().filter(|(_, image)| !desired.contains(image));
        let all = desired.iter().map(|image| (u64::MAX, image));
        let in_use = |(used_at_s, image): (u64, &ImageReference)| {
            let mut digests = digests_of(self.state, image)?;
            let subject = match &digests[..] {
                [_, newer] => by_digest(image, newer),
                _ => image.clone(),
            };
            let blobs = blobs_of(self.state, digests.pop().into_iter().collect())?;
            Ok(InUse {
                image: image.clone(),
                subject,
                used_at_s,
                absent: never_stored(self.state, &blobs)?,
                blobs,
            })
        };
        all.chain(recent.map(|(at_s, image)| (*at_s, image)))
            .map(in_use)
            .collect()
    }

    fn simulate<'c>(&self, line: impl IntoIterator<Item = &'c Candidate>) -> Result<Vec<Step<'c>>, ReadError> {
        let (mut state, mut steps) = (Overlay::new(self.state), Vec::new());
        for candidate in line {
            let freed = simulate_eviction(&mut state, &candidate.image, candidate.version.as_ref())?;
            let freed: Blobs = freed.into_iter().collect();
            let before = self.reach(&steps);
            let reach = before
                .iter()
                .zip(self.sizes(&freed))
                .map(|(sum, more)| sum + more)
                .collect();
            steps.push(Step {
                candidate,
                freed,
                reach,
            });
        }
        Ok(steps)
    }

    /// Admits each waiting image that fits once images that were used before it are gone.
    fn admit<'w>(&self, in_use: &'w [InUse], steps: &[Step<'_>]) -> Admission<'w> {
        let mut admission = Admission {
            admitted: Vec::new(),
            rejected: Vec::new(),
            absent: Blobs::new(),
            n_steps: steps.len(),
        };
        for waiting in in_use.iter().filter(|image| !image.absent.is_empty()) {
            let n_steps = admission.n_steps.min(n_steps_before(waiting, steps));
            let mut absent = admission.absent.clone();
            absent.extend(waiting.absent.clone());
            // The candidates beyond the limit have not been simulated.
            let reach = if n_steps == CANDIDATES_MAX {
                self.requests.iter().map(|(_, node)| node.spare_bytes).collect()
            } else {
                self.reach(&steps[..n_steps])
            };
            if covers(&reach, &self.deficit(&absent)) && !self.unavailable.contains(&waiting.subject) {
                admission.admitted.push(waiting);
                (admission.absent, admission.n_steps) = (absent, n_steps);
            } else {
                admission.rejected.push(waiting);
            }
        }
        admission
    }

    /// The exception to the rule: only copies make room for the first rejected image that then fits.
    fn with_only_copies(&self, admission: &Admission<'_>, steps: &[Step<'_>]) -> Result<Option<Plan>, ReadError> {
        let only_copies = &self.lineup.only_copies;
        if only_copies.is_empty() || admission.rejected.is_empty() || steps.len() == CANDIDATES_MAX {
            return Ok(None);
        }
        let line = |n_steps: usize| steps[..n_steps].iter().map(|step| step.candidate).chain(only_copies);
        let deficit = |waiting: &InUse| {
            let mut absent = admission.absent.clone();
            absent.extend(waiting.absent.clone());
            self.deficit(&absent)
        };
        let most = self.reach(&self.simulate(line(admission.n_steps))?);
        let may_fit = |one: &&&InUse| !self.unavailable.contains(&one.subject) && covers(&most, &deficit(one));
        let Some(waiting) = admission.rejected.iter().find(may_fit) else {
            return Ok(None);
        };
        let steps = self.simulate(line(admission.n_steps.min(n_steps_before(waiting, steps))))?;
        if !covers(&self.reach(&steps), &deficit(waiting)) {
            return Ok(None);
        }
        Ok(Some(Plan {
            victims: self.fewest(&steps, &deficit(waiting))?,
            awaited: vec![waiting.subject.clone()],
            rejected_blob_bytes: admission.largest_rejected_blob(),
        }))
    }

    /// Returns the space to reclaim beyond the needs of the waiting images: for the reserve if that ends the shortage,
    /// and for a refused replica. Images in use go for that only while a node refuses blobs.
    fn headroom(&self, in_use: &[InUse], admission: &Admission<'_>, steps: &[Step<'_>]) -> Sizes {
        let waiting = admission.admitted.iter().chain(&admission.rejected);
        let largest_awaited = waiting.flat_map(|image| image.absent.values()).max().copied();
        let largest_awaited = largest_awaited.max(Some(self.rejected_blob_bytes));
        let other_blob = |node: &EvictionRequest| node.refused_bytes().filter(|bytes| Some(*bytes) > largest_awaited);
        let mut nodes = self.requests.iter().map(|(_, node)| node);
        let is_refusing = nodes.any(|node| node.free_bytes == 0 || other_blob(node).is_some());
        let protected = self.most_recent(in_use, admission);
        let stays = |step: &Step<'_>| {
            let Candidate { rank, age, image, .. } = step.candidate;
            let is_in_use = *rank == Rank::Served && *age >= self.lineup.in_use_since_s;
            is_in_use && (!is_refusing || protected.contains(&image.reference))
        };
        let reach = self.reach(&steps[..steps.iter().position(stays).unwrap_or(steps.len())]);
        // No image goes for the layers of an image that cannot become complete.
        let stored = |image: &&InUse| {
            let blobs = image.blobs.iter().filter(|(blob, _)| !image.absent.contains_key(blob));
            blobs.map(|(blob, size)| (blob.clone(), *size)).collect::<Vec<_>>()
        };
        let wasted = self.sizes(&admission.rejected.iter().flat_map(stored).collect());
        let absent = self.sizes(&admission.absent);
        let has_more = steps.len() == CANDIDATES_MAX;
        let of_node = |(at, (_, node)): (usize, &(Ordinal, EvictionRequest))| {
            let wanted = node.reserve_bytes().saturating_add(absent[at]);
            let wanted = wanted.saturating_sub(node.free_bytes.saturating_add(wasted[at]));
            let for_reserve = Some(wanted.min(node.spare_bytes))
                .filter(|bytes| has_more || reach[at] + node.reserve_bytes() / 2 >= *bytes);
            let for_blob = other_blob(node).map(|_| node.blob_bytes.saturating_add(node.overdrawn_bytes));
            let for_blob = for_blob.filter(|bytes| *bytes <= node.spare_bytes && (has_more || *bytes <= reach[at]));
            for_reserve.max(for_blob).unwrap_or(0).min(reach[at])
        };
        self.requests.iter().enumerate().map(of_node).collect()
    }

    /// Returns the images that were pulled last, until they take half of a disk. Only a waiting image displaces them.
    fn most_recent<'w>(&self, in_use: &'w [InUse], admission: &Admission<'_>) -> BTreeSet<&'w ImageReference> {
        let halves: Sizes = self.requests.iter().map(|(_, node)| node.spare_bytes / 2).collect();
        let is_rejected = |image: &InUse| admission.rejected.iter().any(|one| one.image == image.image);
        let (mut images, mut blobs) = (BTreeSet::new(), Blobs::new());
        for image in in_use.iter().filter(|image| !is_rejected(image)) {
            images.insert(&image.image);
            blobs.extend(image.blobs.clone());
            if covers(&self.sizes(&blobs), &halves) {
                break;
            }
        }
        images
    }

    /// Returns the first candidates that free `needed`, without those that the later ones make unnecessary.
    fn fewest(&self, steps: &[Step<'_>], needed: &[u64]) -> Result<Vec<Candidate>, ReadError> {
        let all = self.reach(steps);
        let needed: Sizes = needed.iter().zip(all).map(|(bytes, all)| all.min(*bytes)).collect();
        let n_steps = (0..=steps.len()).find(|n_steps| covers(&self.reach(&steps[..*n_steps]), &needed));
        let steps = &steps[..n_steps.unwrap_or(0)];
        let mut freed: Blobs = steps.iter().flat_map(|step| step.freed.clone()).collect();
        let (mut total, mut victims) = (self.reach(steps), Vec::new());
        for Step { candidate, .. } in steps.iter().rev() {
            let digests = match &candidate.version {
                Some(version) => vec![version.clone()],
                None => digests_of(self.state, &candidate.image.reference)?,
            };
            let mut own = blobs_of(self.state, digests)?;
            own.retain(|blob, _| freed.contains_key(blob));
            let without = total.iter().zip(self.sizes(&own));
            let without: Sizes = without.map(|(total, own)| total.saturating_sub(own)).collect();
            // An incomplete image would go on to take space.
            if covers(&without, &needed) && candidate.rank != Rank::Incomplete {
                freed.retain(|blob, _| !own.contains_key(blob));
                total = without;
            } else {
                victims.push((*candidate).clone());
            }
        }
        victims.reverse();
        Ok(victims)
    }

    /// Returns the space that each node lacks for these blobs.
    fn deficit(&self, absent: &Blobs) -> Sizes {
        let sizes = self.sizes(absent).into_iter().zip(self.requests);
        sizes.map(|(bytes, (_, node))| node.lacks_for(bytes)).collect()
    }

    fn reach(&self, steps: &[Step<'_>]) -> Sizes {
        steps
            .last()
            .map_or_else(|| vec![0; self.requests.len()], |step| step.reach.clone())
    }

    fn sizes(&self, blobs: &Blobs) -> Sizes {
        let mut sizes = vec![0_u64; self.requests.len()];
        for (blob, size_bytes) in blobs {
            let replica_nodes = (self.replica_nodes)(blob);
            for (size, (node, _)) in sizes.iter_mut().zip(self.requests) {
                if replica_nodes.contains(node) {
                    *size = size.saturating_add(*size_bytes);
                }
            }
        }
        sizes
    }
}

/// Returns the number of steps that take neither `waiting` nor an image that was pulled after it.
fn n_steps_before(waiting: &InUse, steps: &[Step<'_>]) -> usize {
    let is_too_new = |Step { candidate, .. }: &Step<'_>| {
        candidate.rank == Rank::Served
            && (candidate.age > waiting.used_at_s || candidate.image.reference == waiting.image)
    };
    steps.iter().position(is_too_new).unwrap_or(steps.len())
}

fn covers(available: &[u64], needed: &[u64]) -> bool {
    available
        .iter()
        .zip(needed)
        .all(|(available, needed)| available >= needed)
}

#[cfg(test)]
mod tests;
