//! The candidates for eviction in their order, and the images that wait for space.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};

use oci::{Digest, ImageReference};

use crate::image::{Cached, Image, Kind, Rank};
use crate::space::{self, Blob, BlobState, Disk, Sizes, covers, each};

/// Maximum number of candidates that one scan keeps in each group: only copies, images of failing registries, and all
/// other images.
pub(crate) const CANDIDATES_MAX: usize = 1000;
/// Maximum number of wanted images, and of pulled images, that one scan finds space for.
const WAITING_MAX: usize = 100;

/// Collects the first images in the order of eviction, and the images that wait for space, in bounded memory.
#[derive(Debug, Default)]
pub(crate) struct Selection {
    replaceable: BTreeMap<Place, Image>,
    /// The images of failing registries. They have a separate limit, so that they cannot crowd out the images that can
    /// be confirmed and evicted.
    doubtful: BTreeMap<Place, Image>,
    only_copies: BTreeMap<Place, Image>,
    wanted: Vec<Image>,
    pulled: BTreeMap<(Reverse<u64>, ImageReference), Image>,
    pub(crate) last_use_s: u64,
}

/// The sort key of a candidate: its rank, its last use, whether it is an earlier version, and its name. If the times
/// are equal, earlier versions come before their tag, because evicting the tag would delete them too.
type Place = (Rank, u64, Reverse<bool>, ImageReference);

/// The input of an eviction: the candidates, the images that wait for space, their blobs, and the disks.
#[derive(Debug, Default)]
pub(crate) struct Lineup {
    /// The disks that are short of space.
    pub(crate) disks: Vec<Disk>,
    pub(crate) candidates: Vec<Candidate>,
    /// Whether the scan has reached its limit, so that there may be more replaceable images than the candidates.
    pub(crate) has_more: bool,
    /// The time of the most recent use of any image.
    pub(crate) last_use_s: u64,
    /// The images that wait for space, in the order in which they get it: wanted images, then the most recently pulled.
    pub(crate) waiting: Vec<Waiting>,
    pub(crate) blobs: Vec<Blob>,
    /// How many candidates have each of the blobs.
    pub(crate) n_holders: Vec<u32>,
}

#[derive(Debug)]
pub(crate) struct Candidate {
    pub(crate) image: Image,
    pub(crate) rank: Rank,
    /// The blobs that its eviction may free, as positions in [`Lineup::blobs`].
    pub(crate) blobs: Vec<usize>,
}

#[derive(Debug)]
pub(crate) struct Waiting {
    pub(crate) image: Image,
    /// The missing blobs of its newest version, as positions in [`Lineup::blobs`]. `stored` has the remaining blobs.
    pub(crate) absent: BTreeSet<usize>,
    pub(crate) stored: BTreeSet<usize>,
}

impl Selection {
    pub(crate) fn add_candidate(&mut self, image: &Image, rank: Rank, is_failing: bool) {
        let images = match rank {
            Rank::OnlyCopy => &mut self.only_copies,
            _ if is_failing => &mut self.doubtful,
            _ => &mut self.replaceable,
        };
        let last = images.last_key_value().filter(|_| images.len() == CANDIDATES_MAX);
        if last.is_some_and(|(last, _)| (last.0, last.1) < (rank, image.used_at_s)) {
            return;
        }
        let place = (rank, image.used_at_s, Reverse(image.is_version()), image.name.clone());
        images.insert(place, image.clone());
        if images.len() > CANDIDATES_MAX {
            images.pop_last();
        }
    }

    pub(crate) fn add_waiting(&mut self, image: &Image) {
        if image.kind != Kind::Wanted {
            let place = (Reverse(image.used_at_s), image.name.clone());
            self.pulled.insert(place, image.clone());
            if self.pulled.len() > WAITING_MAX {
                self.pulled.pop_last();
            }
        } else if self.wanted.len() < WAITING_MAX {
            self.wanted.push(image.clone());
        }
    }

    pub(crate) fn end(mut self) -> Lineup {
        let has_more = self.replaceable.len() == CANDIDATES_MAX;
        self.replaceable.append(&mut self.doubtful);
        let candidate = |(place, image): (Place, Image)| Candidate {
            image,
            rank: place.0,
            blobs: Vec::new(),
        };
        let waiting = |image| Waiting {
            image,
            absent: BTreeSet::new(),
            stored: BTreeSet::new(),
        };
        let all_waiting = self.wanted.into_iter().chain(self.pulled.into_values());
        Lineup {
            has_more,
            candidates: self
                .replaceable
                .into_iter()
                .chain(self.only_copies)
                .map(candidate)
                .collect(),
            last_use_s: self.last_use_s,
            waiting: all_waiting.map(waiting).collect(),
            ..Lineup::default()
        }
    }
}

impl Lineup {
    /// See [`Inventory::read_blobs`](crate::Inventory::read_blobs).
    pub(crate) fn read_blobs<E>(
        &mut self,
        of_candidate: impl Fn(&Image) -> Result<Vec<Blob>, E>,
        of_waiting: impl Fn(&Image) -> Result<Vec<Blob>, E>,
    ) -> Result<(), E> {
        let mut positions = HashMap::<Digest, usize>::new();
        let mut position = |blob: Blob| {
            *positions.entry(blob.digest.clone()).or_insert_with(|| {
                self.blobs.push(blob);
                self.blobs.len() - 1
            })
        };
        for candidate in &mut self.candidates {
            let mut blobs = of_candidate(&candidate.image)?;
            blobs.retain(|blob| blob.state == BlobState::Reclaimable);
            candidate.blobs = blobs.into_iter().map(&mut position).collect();
        }
        for waiting in &mut self.waiting {
            for blob in of_waiting(&waiting.image)? {
                match blob.state {
                    BlobState::Absent => waiting.absent.insert(position(blob)),
                    _ => waiting.stored.insert(position(blob)),
                };
            }
        }
        self.waiting.retain(|waiting| !waiting.absent.is_empty());
        self.n_holders = vec![0; self.blobs.len()];
        for blob in self.candidates.iter().flat_map(|candidate| &candidate.blobs) {
            self.n_holders[*blob] += 1;
        }
        self.put_oversized_first();
        Ok(())
    }

    /// Moves oversized images to the front of the candidates. An image is oversized if it was never complete, and would
    /// not fit even after the eviction of all other candidates. Its layers would only take up the space that is
    /// reclaimed for other images.
    fn put_oversized_first(&mut self) {
        let reclaimable = (0..self.blobs.len()).filter(|blob| self.n_holders[*blob] > 0);
        let most = self.sizes(reclaimable);
        let is_oversized = |waiting: &&Waiting| {
            let own = waiting.stored.iter().copied().filter(|blob| self.n_holders[*blob] > 0);
            let of_others = each(&most, &self.sizes(own), u64::saturating_sub);
            waiting.image.cached == Cached::Never && !covers(&of_others, &self.shortage(&waiting.absent))
        };
        let oversized = self.waiting.iter().filter(|_| !self.has_more).filter(is_oversized);
        let oversized: BTreeSet<&ImageReference> = oversized.map(|waiting| &waiting.image.name).collect();
        for candidate in &mut self.candidates {
            if oversized.contains(&candidate.image.name) {
                candidate.rank = Rank::Useless;
            }
        }
        self.candidates.sort_by_key(|candidate| candidate.rank);
    }

    /// Returns the space that these blobs take on each disk.
    pub(crate) fn sizes(&self, blobs: impl IntoIterator<Item = usize>) -> Sizes {
        space::sizes(self.disks.len(), blobs.into_iter().map(|blob| &self.blobs[blob]))
    }

    /// Returns the space that each disk lacks for these blobs.
    pub(crate) fn shortage(&self, absent: &BTreeSet<usize>) -> Sizes {
        space::shortage(&self.disks, absent.iter().map(|blob| &self.blobs[*blob]))
    }
}
