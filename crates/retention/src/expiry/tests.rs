//! Tests of grace periods and expiry.

use super::*;
use crate::Kind::{Leftover, OfferedAsExpired, Pulled, Removed, Wanted};
use crate::fixture::{MONTH_S, NOW_S, image, number, rules};
use crate::{Answer, Planner, Purpose};

fn expiry() -> Expiry {
    Expiry::new(rules(), false, None, NOW_S)
}

fn gc() -> Expiry {
    Expiry::new(rules(), true, None, NOW_S)
}

/// Scans images of these kinds and ages.
fn scan(mut expiry: Expiry, images: &[(Kind, u64)]) -> Due {
    for (number, (kind, before_s)) in images.iter().enumerate() {
        expiry.add(&image(number, *kind, *before_s), false);
    }
    expiry.end()
}

fn numbers(due: &Due) -> Vec<usize> {
    due.removed.iter().chain(&due.expired).map(number).collect()
}

#[test]
fn removed_images_go_at_the_end_of_their_grace_and_unused_ones_when_they_expire() {
    let images = [
        (Removed, 3570),
        (Removed, 3569),
        (Pulled, MONTH_S),
        (Pulled, MONTH_S - 1),
        (Wanted, MONTH_S),
        (OfferedAsExpired, 3600),
        (Leftover, 0),
    ];
    assert_eq!(numbers(&scan(expiry(), &images)), [0, 2, 5]);
    let never = || Expiry::new(Rules::new(3600, None), false, None, NOW_S);
    assert_eq!(numbers(&scan(never(), &images)), [0, 5]);
    assert_eq!(numbers(&scan(gc(), &images)), [0, 1, 6, 2, 5]);
}

#[test]
fn image_that_was_removed_before_an_election_goes_when_the_operator_asks() {
    let mut dated_ahead = image(0, Removed, 0);
    dated_ahead.usage.released_at_s = Some(NOW_S + 50);
    for (mut expiry, expected) in [(gc(), &[0][..]), (expiry(), &[])] {
        expiry.add(&dated_ahead, false);
        assert_eq!(numbers(&expiry.end()), expected);
    }
}

#[test]
fn unconfirmed_image_does_not_expire_but_can_be_removed() {
    let mut expiry = expiry();
    expiry.add(&image(0, Pulled, 3 * MONTH_S), true);
    expiry.add(&image(1, Removed, 7200), true);
    let due = expiry.end();
    assert_eq!(numbers(&due), [1]);
    assert_eq!(due.next_at_s, NOW_S + 60, "its registry may be back by then");
}

#[test]
fn most_images_are_kept_for_a_day_if_they_are_removed_at_once() {
    for (before_s, n_removed, n_due, n_kept_longer) in [(7200, 20, 20, 0), (7200, 21, 0, 21), (24 * 3600, 21, 21, 0)] {
        let due = scan(
            expiry(),
            &[vec![(Removed, before_s); n_removed], vec![(Wanted, 0); 20]].concat(),
        );
        assert_eq!((due.removed.len(), due.n_kept_longer), (n_due, n_kept_longer));
    }
}

#[test]
fn promised_day_holds_when_the_removed_images_are_no_majority_any_more() {
    let mut images = vec![(Removed, 7200); 24];
    let promised = scan(expiry(), &images).delayed_through_s;
    images[..12].fill((Wanted, 0));
    images[0] = (Removed, 3600);
    images.extend([(Pulled, 0); 5]);
    let later = scan(Expiry::new(rules(), false, promised, NOW_S), &images);
    assert_eq!((numbers(&later), later.n_kept_longer), (vec![0], 12));
    let after_gc = scan(Expiry::new(rules(), true, promised, NOW_S), &images);
    assert_eq!(after_gc.removed.len(), 13, "kuik gc ends it");
}

#[test]
fn next_scan_is_when_an_image_can_be_due_at_the_earliest() {
    for (image, after_s) in [
        ((Pulled, 0), 3570),
        ((Removed, 600), 2970),
        ((Pulled, MONTH_S - 5), 5),
        ((Wanted, MONTH_S - 5), 3570),
    ] {
        assert_eq!(scan(expiry(), &[image]).next_at_s, NOW_S + after_s, "{image:?}");
    }
    assert_eq!(scan(expiry(), &vec![(Pulled, MONTH_S); FOUND_MAX + 1]).next_at_s, NOW_S);
}

#[test]
fn expired_images_go_in_batches_and_only_if_their_registry_confirms_them() {
    let mut planner = Planner::new(rules());
    let mut scan = planner.scan(Purpose::default(), NOW_S);
    (0..40).for_each(|number| scan.add(&image(number, Pulled, MONTH_S)));
    planner.note_images(scan.end());
    let mut deleted = Vec::new();
    for (now_s, n_questions) in [(NOW_S, 32), (NOW_S + 1, 8)] {
        let decision = planner.step(now_s);
        assert_eq!((decision.ask.len(), decision.delete.len()), (n_questions, 0));
        let answers = [Answer::No, Answer::Unknown]
            .into_iter()
            .chain(std::iter::repeat(Answer::Yes));
        for (question, answer) in decision.ask.iter().zip(answers) {
            planner.note_answer(question, answer, now_s);
        }
        deleted.extend(planner.step(now_s).delete.iter().map(|(image, _)| number(image)));
    }
    assert_eq!(deleted, Vec::from_iter((2..32).chain(34..40)));
    assert!(!planner.is_expiring());
}

#[test]
fn images_expire_at_most_32_in_a_second_however_quick_or_slow_their_checks_are() {
    for (n_at_once, check_s, expected_s) in [(100, 0, 3), (8, 100, 1300)] {
        let (mut planner, mut now_s, mut n_deleted) = (Planner::new(rules()), NOW_S, 0);
        let mut scan = planner.scan(Purpose::default(), now_s);
        (0..100).for_each(|number| scan.add(&image(number, Pulled, MONTH_S)));
        planner.note_images(scan.end());
        while planner.is_expiring() && now_s < NOW_S + 3600 {
            let decision = planner.step(now_s);
            n_deleted += decision.delete.len();
            let is_idle = decision.ask.is_empty() && decision.delete.is_empty();
            now_s += if decision.ask.is_empty() {
                u64::from(is_idle)
            } else {
                check_s
            };
            for question in decision.ask.iter().take(n_at_once) {
                planner.note_answer(question, Answer::Yes, now_s);
            }
        }
        assert_eq!((n_deleted, now_s - NOW_S), (100, expected_s));
    }
}
