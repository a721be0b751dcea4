//! Tests of the choice of images, on a disk with 900 bytes for blobs and a reserve of 100.

use std::convert::Infallible;

use oci::Digest;
use proptest::collection::vec;
use proptest::prelude::*;

use self::Is::{Older, OnlyCopy, Pinned, Previous, Recent, Unused};
use crate::fixture::{NOW_S, image, name, number, rules};
use crate::{Answer, Blob, BlobState, Cached, Decision, Disk, Image, Kind, Planner, Purpose, Question, Topic};

const CAPACITY: u64 = 900;

/// What is known about an image. Within each kind, images were used in the order in which they are added.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Is {
    Unused,
    Recent,
    Pinned,
    OnlyCopy,
    /// Versions that were replaced a moment ago.
    Previous,
    Older,
}

struct Cache {
    /// Each image, with the bytes that it has and lacks.
    images: Vec<(Image, u64, u64)>,
    refused_bytes: u64,
    /// The image whose blobs are on another node.
    elsewhere: Option<usize>,
    planner: Planner,
}

impl Cache {
    fn of(images: &[(Is, u64)]) -> Self {
        let mut cache = Self {
            images: Vec::new(),
            refused_bytes: 0,
            elsewhere: None,
            planner: Planner::new(rules()),
        };
        cache.planner.note_only_copies(vec![name(0)], true, NOW_S - 600);
        images.iter().fold(cache, |cache, (is, size)| cache.with(*is, *size, 0))
    }

    /// Adds an image that has `stored` bytes and lacks `absent` bytes.
    fn with(mut self, is: Is, stored: u64, absent: u64) -> Self {
        let (kind, before_s) = match is {
            Unused | OnlyCopy => (Kind::Pulled, 10_000),
            Recent => (Kind::Pulled, 100),
            Pinned => (Kind::Wanted, 10_000),
            Previous => (Kind::PreviousVersion, 100),
            Older => (Kind::OlderVersion, 100),
        };
        let mut image = image(self.images.len(), kind, before_s - self.images.len() as u64 % 100);
        image.lost_since_s = (is == OnlyCopy).then_some(0);
        if absent > 0 {
            (image.cached, self.refused_bytes) = (Cached::Never, absent);
        }
        self.images.push((image, stored, absent));
        self
    }

    fn scan(&mut self, now_s: u64) {
        let stored_bytes: u64 = self.images.iter().map(|(_, stored, _)| stored).sum();
        let disk = Disk {
            free_bytes: CAPACITY.saturating_sub(stored_bytes),
            overdrawn_bytes: stored_bytes.saturating_sub(CAPACITY),
            reserve_bytes: 100,
            spare_bytes: stored_bytes.saturating_sub(100),
            refused_bytes: self.refused_bytes,
        };
        let mut purpose = Purpose::default();
        purpose.disks.push(disk);
        let mut scan = self.planner.scan(purpose, now_s);
        self.images.iter().for_each(|(image, ..)| scan.add(image));
        let mut inventory = scan.end();
        let blobs = |image: &Image| {
            let (_, stored, absent) = self.images[number(image)];
            let state = if image.kind == Kind::Wanted {
                BlobState::Kept
            } else {
                BlobState::Reclaimable
            };
            let blob = |(size, state): (u64, BlobState)| {
                let digest = Digest::sha256(format!("{} {state:?}", image.name).as_bytes());
                let disks = Vec::from_iter((self.elsewhere != Some(number(image))).then_some(0));
                (size > 0).then(|| Blob::new(digest, size, state, disks))
            };
            let blobs = [(stored, state), (absent, BlobState::Absent)].into_iter();
            Ok::<_, Infallible>(blobs.filter_map(blob).collect())
        };
        inventory.read_blobs(blobs, blobs).unwrap();
        self.planner.note_images(inventory);
    }

    fn evicted(mut self) -> Vec<usize> {
        self.evicted_at(NOW_S, |_| Answer::Yes)
    }

    fn evicted_at(&mut self, now_s: u64, answer: impl Fn(&Question) -> Answer) -> Vec<usize> {
        self.scan(now_s);
        loop {
            let decision = self.planner.step(now_s);
            if !self.planner.is_evicting() {
                return numbers(&decision);
            }
            for question in &decision.ask {
                self.planner.note_answer(question, answer(question), now_s);
            }
        }
    }
}

fn numbers(decision: &Decision) -> Vec<usize> {
    let mut numbers: Vec<usize> = decision.evict.iter().map(|(image, _)| number(image)).collect();
    numbers.sort_unstable();
    numbers
}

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
        let mut cache = Cache::of(&[(others, 5), (others, 5), (Recent, model)]);
        for now_s in [NOW_S, NOW_S + 3600] {
            assert_eq!(cache.evicted_at(now_s, |_| Answer::Yes), [0; 0], "{others:?} {model}");
        }
    }
}

#[test]
fn images_in_use_go_only_for_a_wanted_image() {
    let evicted = |others, waiting| Cache::of(&[(others, 200); 4]).with(waiting, 0, 450).evicted();
    assert_eq!(evicted(Unused, Recent), [0, 1, 2], "for the reserve too");
    assert_eq!(evicted(Recent, Recent), [0; 0]);
    assert_eq!(evicted(Recent, Pinned), [0, 1]);
}

#[test]
fn pulled_image_gets_its_space_once_older_images_are_out_of_use() {
    let mut cache = Cache::of(&[(Recent, 400); 2]).with(Recent, 0, 300);
    assert_eq!(cache.evicted_at(NOW_S, |_| Answer::Yes), [0; 0]);
    assert_eq!(cache.evicted_at(NOW_S + 600, |_| Answer::Yes), [0]);
}

#[test]
fn previous_version_takes_its_turn_and_is_in_use_at_first() {
    let evicted = |first| Cache::of(&[(first, 400), (Previous, 200), (Older, 280), (Recent, 10)]).evicted();
    assert_eq!(evicted(Unused), [0]);
    assert_eq!(evicted(Recent), [2]);
    let mut later = Cache::of(&[(Unused, 5), (Previous, 300), (Recent, 560)]);
    assert_eq!(later.evicted_at(NOW_S + 600, |_| Answer::Yes), [0, 1]);
}

#[test]
fn images_stay_unless_their_registry_confirms_them() {
    for answer in [Answer::No, Answer::Unknown] {
        let answer = |question: &Question| if question.image == name(0) { answer } else { Answer::Yes };
        assert_eq!(Cache::of(&[(Unused, 290); 3]).evicted_at(NOW_S, answer), [1]);
    }
}

#[test]
fn slow_registry_delays_only_the_images_after_its_own() {
    let mut cache = Cache::of(&[(Unused, 30); 29]);
    cache.scan(NOW_S);
    let questions = cache.planner.step(NOW_S).ask;
    for question in [&questions[0], &questions[2]] {
        cache.planner.note_answer(question, Answer::Yes, NOW_S);
    }
    assert_eq!(numbers(&cache.planner.step(NOW_S + 14)), [0; 0]);
    assert_eq!(numbers(&cache.planner.step(NOW_S + 15)), [0]);
}

#[test]
fn images_that_free_nothing_hold_up_no_eviction() {
    let mut cache = Cache::of(&[]);
    let aliases = (0..1000).map(|number| (image(number, Kind::Pulled, 20_000), 0, 0));
    cache.images.extend(aliases);
    let cache = cache.with(Unused, 890, 0).with(Unused, 1, 0);
    assert_eq!(cache.evicted(), Vec::from_iter(0..1000));
}

#[test]
fn images_of_a_retired_registry_hold_up_no_eviction() {
    let mut cache = Cache::of(&[]);
    for number in 0..1500 {
        let mut retired = image(number, Kind::Pulled, 20_000);
        retired.name.repository.host = "retired.test".parse().unwrap();
        cache.images.push((retired, u64::from(number < 500), 0));
    }
    let mut cache = cache.with(Unused, 390, 0).with(Recent, 1, 0);
    let n_questions = std::cell::Cell::new(0);
    let answer = |question: &Question| {
        n_questions.set(n_questions.get() + 1);
        if question.image == name(1500) {
            Answer::Yes
        } else {
            Answer::Unknown
        }
    };
    assert_eq!(cache.evicted_at(NOW_S, answer), [0; 0], "the first scan has only these");
    // A large cache is scanned again only when all answers have run out.
    assert_eq!(cache.evicted_at(NOW_S + 3600, answer), [1500]);
    assert!(n_questions.get() < 200, "{n_questions:?}");
}

#[test]
fn nothing_goes_for_an_image_that_cannot_become_complete() {
    for is in [Recent, Pinned] {
        let too_large = Cache::of(&[(Unused, 100); 3]).with(is, 600, 301);
        assert_eq!(too_large.evicted(), [0; 0]);
        let beside_pins = Cache::of(&[(Unused, 100), (Pinned, 600)]).with(is, 0, 301);
        assert_eq!(beside_pins.evicted(), [0; 0]);
    }
    let mut undeliverable = Cache::of(&[(Unused, 400); 2]).with(Recent, 0, 300);
    let answer = |question: &Question| match question.topic {
        Topic::Admission => Answer::No,
        _ => Answer::Yes,
    };
    assert_eq!(undeliverable.evicted_at(NOW_S, answer), [0; 0]);
}

#[test]
fn image_that_cannot_become_complete_goes_before_complete_ones() {
    let cache = Cache::of(&[(Unused, 200); 3]).with(Recent, 290, 700);
    assert_eq!(cache.with(Recent, 0, 150).evicted(), [3]);
}

#[test]
fn no_only_copy_goes_for_an_image_that_a_lowered_quota_keeps_out() {
    let cache = |pinned| Cache::of(&[(OnlyCopy, 100), (OnlyCopy, 100), (Pinned, pinned)]).with(Pinned, 0, 50);
    assert_eq!(cache(851).evicted(), [0; 0]);
    assert_eq!(cache(850).evicted(), [0, 1]);
}

#[test]
fn only_copies_go_last_and_only_for_an_image_that_then_fits() {
    let cache = || Cache::of(&[(OnlyCopy, 200), (OnlyCopy, 200), (Unused, 200), (Pinned, 290)]);
    assert_eq!(cache().with(Recent, 1, 0).evicted(), [2]);
    for (absent, expected) in [(210, &[2][..]), (211, &[0, 2]), (610, &[0, 1, 2])] {
        assert_eq!(cache().with(Pinned, 0, absent).evicted(), expected, "{absent}");
    }
    assert!(!cache().with(Pinned, 0, 611).evicted().contains(&0));
    let for_the_reserve = Cache::of(&[(OnlyCopy, 450); 2]).evicted();
    assert_eq!(for_the_reserve, [0; 0]);
}

#[test]
fn only_copy_goes_after_ten_minutes_of_warning_and_not_while_its_registry_is_silent() {
    let cache = || Cache::of(&[(OnlyCopy, 800)]).with(Pinned, 0, 200);
    assert_eq!(cache().evicted_at(NOW_S - 1, |_| Answer::Yes), [0; 0]);
    for (of_copy, expected) in [(Answer::No, &[0][..]), (Answer::Unknown, &[])] {
        let answer = |question: &Question| {
            if question.image == name(0) {
                of_copy
            } else {
                Answer::Yes
            }
        };
        assert_eq!(cache().evicted_at(NOW_S, answer), expected);
    }
}

#[test]
fn only_copy_outlasts_a_day_of_outage_at_the_registry_of_other_images() {
    let mut cache = Cache::of(&[(OnlyCopy, 400), (Unused, 400)]).with(Pinned, 0, 300);
    let answer = |question: &Question| match question.topic {
        Topic::Admission => Answer::Yes,
        _ if question.image == name(0) => Answer::No,
        _ => Answer::Unknown,
    };
    assert_eq!(cache.evicted_at(NOW_S, answer), [0; 0]);
    // The next outage begins a day later.
    let (began_at_s, day_s) = (NOW_S + 24 * 3600, 24 * 3600);
    for lasted_s in (0..day_s).step_by(600) {
        assert_eq!(cache.evicted_at(began_at_s + lasted_s, answer), [0; 0], "{lasted_s}");
    }
    assert_eq!(cache.evicted_at(began_at_s + day_s, answer), [0]);
}

#[test]
fn only_copy_goes_for_images_that_are_pulled_in_turn_but_not_after_a_single_pull() {
    let mut cache = Cache::of(&[(OnlyCopy, 600), (Recent, 200)]).with(Recent, 0, 200);
    assert_eq!(cache.evicted_at(NOW_S, |_| Answer::Yes), [0; 0]);
    cache.images[1].0.used_at_s = NOW_S + 30;
    cache.images[2].0.used_at_s = NOW_S + 60;
    assert_eq!(cache.evicted_at(NOW_S + 60, |_| Answer::Yes), [0]);
}

#[test]
fn only_the_replicas_on_the_full_node_count() {
    let mut cache = Cache::of(&[(Unused, 300), (Unused, 290), (Unused, 300)]);
    cache.elsewhere = Some(0);
    assert_eq!(cache.evicted(), [1]);
}

#[test]
fn refused_replica_evicts_only_unused_images_and_only_if_it_then_fits() {
    for (refused_bytes, expected) in [(0, &[0][..]), (400, &[0, 1]), (460, &[0, 1]), (461, &[0])] {
        let mut cache = Cache::of(&[(Unused, 220), (Unused, 220), (Recent, 440)]);
        cache.refused_bytes = refused_bytes;
        assert_eq!(cache.evicted(), expected, "{refused_bytes}");
    }
}

proptest! {
    #[test]
    fn waiting_image_fits_afterwards_or_no_only_copy_goes(
        images in vec((prop_oneof![Just(Unused), Just(Pinned), Just(OnlyCopy)], 1..150_u64), 1..7),
        absent in 1..1000_u64,
    ) {
        let size_of = |wanted: &dyn Fn(usize, Is) -> bool| -> u64 {
            let numbered = images.iter().enumerate();
            numbered.filter(|(number, (is, _))| wanted(*number, *is)).map(|(_, (_, size))| size).sum()
        };
        let evicted = Cache::of(&images).with(Pinned, 0, absent).evicted();
        let left = size_of(&|number, _| !evicted.contains(&number));
        let can_fit = size_of(&|_, is| is == Pinned) + absent <= CAPACITY;
        prop_assert_eq!(left + absent <= CAPACITY, can_fit);
        let needs_only_copies = can_fit && size_of(&|_, is| is != Unused) + absent > CAPACITY;
        prop_assert_eq!(evicted.iter().any(|number| images[*number].0 == OnlyCopy), needs_only_copies);
        prop_assert!(evicted.iter().all(|number| images[*number].0 != Pinned));
    }

    #[test]
    fn no_unconfirmed_image_is_evicted(
        images in vec((prop_oneof![Just(Unused), Just(Recent), Just(Older)], 1..150_u64, 0..3_usize), 1..12),
        waiting in prop_oneof![Just(Recent), Just(Pinned)],
        absent in 1..600_u64,
    ) {
        let sizes: Vec<_> = images.iter().map(|(is, size, _)| (*is, *size)).collect();
        let answer_for = |image: &oci::ImageReference| {
            let own = (0..images.len()).find(|number| name(*number) == *image);
            own.map_or(Answer::Yes, |number| [Answer::Yes, Answer::No, Answer::Unknown][images[number].2])
        };
        let evicted = Cache::of(&sizes).with(waiting, 0, absent).evicted_at(NOW_S, |one| answer_for(&one.image));
        prop_assert!(evicted.iter().all(|number| answer_for(&name(*number)) == Answer::Yes));
    }
}
