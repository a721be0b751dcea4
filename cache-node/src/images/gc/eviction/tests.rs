//! Tests of the choice of images, on a disk of 1000 bytes with a reserve of 100.

use meta::{Command, CommitBlob, Gen, NodeId, view};
use proptest::collection::vec;
use proptest::prelude::*;

use super::super::candidates::Candidates;
use super::super::fixture::{State, manifest, put_image, reference};
use super::*;

const CAPACITY: u64 = 900;
const NOW_S: u64 = 10_000;

/// What is known about an image. Images are used in the order in which they are added.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Is {
    Unused,
    Recent,
    Pinned,
    OnlyCopy,
}

struct Cache {
    state: State,
    candidates: Candidates,
    n_images: usize,
    stored_bytes: u64,
    refused_bytes: u64,
}

impl Cache {
    fn of(images: &[(Is, usize)]) -> Self {
        let mut cache = Self {
            state: State::new(),
            candidates: Candidates::new(NOW_S),
            n_images: 0,
            stored_bytes: 0,
            refused_bytes: 0,
        };
        images.iter().for_each(|(is, size)| cache.add(*is, *size, 0));
        cache
    }

    /// Adds an image that has `stored` bytes and lacks `absent` bytes.
    fn waiting(mut self, is: Is, stored: usize, absent: usize) -> Self {
        self.add(is, stored, absent);
        self.refused_bytes = absent as u64;
        self
    }

    fn add(&mut self, is: Is, stored: usize, absent: usize) {
        let (number, byte) = (self.n_images, self.n_images as u8 * 2);
        let (stored, absent) = (vec![byte; stored], vec![byte + 1; absent]);
        self.state.apply(put_image(number, manifest([&stored, &absent])));
        self.store(&stored);
        self.store(&[]);
        self.n_images += 1;
        let age = number as u64 + if is == Is::Recent { NOW_S - 100 } else { 0 };
        match is {
            Is::Pinned if absent.is_empty() => return,
            Is::Pinned => return self.candidates.add_desired(&reference(number)),
            Is::Recent => self.candidates.add_recent(&reference(number), age),
            Is::Unused | Is::OnlyCopy => {}
        }
        self.candidates.add(Candidate {
            rank: if is == Is::OnlyCopy {
                Rank::OnlyCopy
            } else {
                Rank::Served
            },
            age,
            image: self.state.unused(number).unwrap(),
            version: None,
            is_offered: false,
        });
    }

    fn store(&mut self, blob: &[u8]) {
        self.stored_bytes += blob.len() as u64;
        self.state.apply(Command::CommitBlob(CommitBlob {
            digest: Digest::sha256(blob),
            size: blob.len() as u64,
            generation: Gen {
                epoch: 1,
                node: NodeId::new(1),
                boot_count: 1,
                counter: self.stored_bytes,
            },
            repository: reference(0).repository,
            collection: view::last_collection(&self.state.records).unwrap(),
        }));
    }

    fn evicted(self) -> Vec<usize> {
        self.evicted_with(&|_| vec![0], &BTreeSet::new())
    }

    fn evicted_with(
        self,
        replica_nodes: &dyn Fn(&Digest) -> Vec<Ordinal>,
        unavailable: &BTreeSet<ImageReference>,
    ) -> Vec<usize> {
        let free_bytes = CAPACITY.saturating_sub(self.stored_bytes);
        let request = EvictionRequest {
            free_bytes,
            total_bytes: 1000,
            overdrawn_bytes: self.stored_bytes.saturating_sub(CAPACITY),
            blob_bytes: self.refused_bytes.saturating_sub(free_bytes),
            missing_bytes: 100_u64.saturating_sub(free_bytes),
            spare_bytes: self.stored_bytes.saturating_sub(100),
            counts_alone: true,
        };
        let planner = Planner {
            state: &self.state.records,
            requests: &[(0, request)],
            replica_nodes,
            lineup: &self.candidates.end(),
            unavailable,
            rejected_blob_bytes: 0,
        };
        let victims = planner.plan().unwrap().victims;
        let is_victim = |number: &usize| {
            victims
                .iter()
                .any(|victim| victim.image.reference == reference(*number))
        };
        (0..self.n_images).filter(is_victim).collect()
    }
}

use Is::{OnlyCopy, Pinned, Recent, Unused};

#[test]
fn oldest_images_go_until_the_reserve_is_free() {
    assert_eq!(Cache::of(&[(Unused, 30); 29]).evicted(), [0, 1, 2]);
}

#[test]
fn small_images_stay_if_the_large_one_after_them_is_enough() {
    let cache = Cache::of(&[(Unused, 5), (Unused, 5), (Unused, 300), (Unused, 560)]);
    assert_eq!(cache.evicted(), [2]);
}

#[test]
fn image_that_only_just_fits_stays_and_evicts_nothing() {
    for (others, model) in [(Unused, 870), (Recent, 870), (Unused, 890), (Recent, 890)] {
        let cache = Cache::of(&[(others, 5), (others, 5), (Recent, model)]);
        assert_eq!(cache.evicted(), [0; 0], "{others:?} {model}");
    }
}

#[test]
fn waiting_image_gets_the_space_of_older_images_even_if_they_are_in_use() {
    let cache = |is| Cache::of(&[(is, 200); 4]).waiting(Recent, 0, 450);
    assert_eq!(cache(Recent).evicted(), [0, 1]);
    assert_eq!(cache(Unused).evicted(), [0, 1, 2], "the reserve too");
}

#[test]
fn nothing_goes_for_an_image_that_cannot_become_complete() {
    for is in [Recent, Pinned] {
        let too_large = Cache::of(&[(Unused, 100); 3]).waiting(is, 600, 301);
        assert_eq!(too_large.evicted(), [0; 0]);
        let beside_pins = Cache::of(&[(Unused, 100), (Pinned, 600)]).waiting(is, 0, 301);
        assert_eq!(beside_pins.evicted(), [0; 0]);
    }
    let undeliverable = Cache::of(&[(Unused, 400); 2]).waiting(Recent, 0, 300);
    assert_eq!(undeliverable.evicted_with(&|_| vec![0], &[reference(2)].into()), [0; 0]);
}

#[test]
fn image_that_cannot_become_complete_goes_before_complete_ones() {
    let cache = Cache::of(&[(Unused, 200); 3]).waiting(Recent, 290, 700);
    assert_eq!(cache.waiting(Recent, 0, 150).evicted(), [3]);
}

#[test]
fn no_only_copy_goes_for_an_image_that_a_lowered_quota_keeps_out() {
    let cache = |pinned| Cache::of(&[(OnlyCopy, 100), (OnlyCopy, 100), (Pinned, pinned)]).waiting(Pinned, 0, 50);
    assert_eq!(cache(851).evicted(), [0; 0]);
    assert_eq!(cache(850).evicted(), [0, 1]);
}

#[test]
fn only_copies_go_last_and_only_for_an_image_that_then_fits() {
    let cache = || Cache::of(&[(OnlyCopy, 200), (OnlyCopy, 200), (Unused, 200), (Pinned, 290)]);
    assert_eq!(cache().evicted(), [2]);
    for (absent, expected) in [(210, &[2][..]), (211, &[0, 2]), (610, &[0, 1, 2])] {
        assert_eq!(cache().waiting(Pinned, 0, absent).evicted(), expected, "{absent}");
    }
    assert!(!cache().waiting(Pinned, 0, 611).evicted().contains(&0));
    assert_eq!(
        Cache::of(&[(OnlyCopy, 450); 2]).evicted(),
        [0; 0],
        "not for the reserve"
    );
}

#[test]
fn only_the_replicas_on_the_full_node_count() {
    let elsewhere = Digest::sha256(&[0; 300]);
    let replica_nodes = |blob: &Digest| vec![Ordinal::from(*blob == elsewhere)];
    let cache = Cache::of(&[(Unused, 300), (Unused, 290), (Unused, 300)]);
    assert_eq!(cache.evicted_with(&replica_nodes, &BTreeSet::new()), [1]);
}

#[test]
fn refused_replica_evicts_images_in_use_but_not_the_newest() {
    for (refused_bytes, expected) in [(0, &[][..]), (50, &[0]), (400, &[0, 1]), (449, &[0, 1]), (451, &[])] {
        let mut cache = Cache::of(&[(Recent, 220); 4]);
        cache.refused_bytes = refused_bytes;
        assert_eq!(cache.evicted(), expected, "{refused_bytes}");
    }
}

proptest! {
    #[test]
    fn waiting_image_fits_afterwards_or_no_only_copy_goes(
        images in vec((prop_oneof![Just(Unused), Just(Pinned), Just(OnlyCopy)], 1..150_usize), 1..7),
        absent in 1..1000_usize,
    ) {
        let size_of = |wanted: &dyn Fn(usize, Is) -> bool| -> usize {
            let numbered = images.iter().enumerate();
            numbered.filter(|(number, (is, _))| wanted(*number, *is)).map(|(_, (_, size))| size).sum()
        };
        let evicted = Cache::of(&images).waiting(Pinned, 0, absent).evicted();
        let left = size_of(&|number, _| !evicted.contains(&number));
        let can_fit = size_of(&|_, is| is == Pinned) + absent <= CAPACITY as usize;
        prop_assert_eq!(left + absent <= CAPACITY as usize, can_fit);
        let needs_only_copies = can_fit && size_of(&|_, is| is != Unused) + absent > CAPACITY as usize;
        prop_assert_eq!(evicted.iter().any(|number| images[*number].0 == OnlyCopy), needs_only_copies);
        prop_assert!(evicted.iter().all(|number| images[*number].0 != Pinned));
    }
}
