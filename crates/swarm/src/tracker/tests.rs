//! Tests of the tracker, with members that report what the test says.

use proptest::prelude::*;

use super::*;

const SIZE_BYTES: u64 = 1_000_000_000;

fn member(number: usize, fan_out: u8) -> Join {
    Join {
        ticket: Ticket::numbered(number),
        zone: String::new(),
        address: Some(([10, 0, 0, 1], 7442).into()),
        fan_out,
    }
}

fn parent_of(supplier: impl Into<Option<Supplier>>) -> Option<usize> {
    match supplier.into().expect("a supplier") {
        Supplier::CacheNode => None,
        Supplier::Peer(parent) => (0..100).find(|number| Ticket::numbered(*number) == parent.ticket),
    }
}

fn reading_from(parent: Option<usize>, offset: u64, event: Option<Event>) -> Progress {
    Progress {
        parent: parent.map(Ticket::numbered),
        offset,
        event,
        ..Progress::default()
    }
}

fn joined(n_members: usize, fan_out: u8) -> (Tracker, Vec<Option<usize>>) {
    let mut tracker = Tracker::new(SIZE_BYTES, fan_out);
    let join = |number| parent_of(tracker.join(&member(number, fan_out), Duration::ZERO));
    let parents = (0..n_members).map(join).collect();
    (tracker, parents)
}

#[test]
fn trees_fill_level_by_level() {
    let (_, parents) = joined(7, 2);
    assert_eq!(parents[..2], [None, None]);
    let mut second_level = parents[2..6].to_vec();
    second_level.sort();
    assert_eq!(second_level, [0, 0, 1, 1].map(Some));
    assert!(parents[6] > Some(1));
    assert_eq!(joined(4, 1).1, [None, Some(0), Some(1), Some(2)]);
}

#[test]
fn member_without_an_address_gets_no_children() {
    let mut tracker = Tracker::new(SIZE_BYTES, 1);
    let receiver = Join {
        address: None,
        ..member(0, 1)
    };
    tracker.join(&receiver, Duration::ZERO);
    assert_eq!(tracker.join(&member(1, 1), Duration::ZERO), Supplier::CacheNode);
}

#[test]
fn failed_parent_gets_no_more_children() {
    let (mut tracker, _) = joined(2, 1);
    let failed = reading_from(Some(0), 0, Some(Event::ParentFailed));
    assert_eq!(parent_of(tracker.report(&member(1, 1), &failed, Duration::ZERO)), None);
    assert_eq!(parent_of(tracker.join(&member(2, 1), Duration::ZERO)), Some(1));
}

#[test]
fn finished_member_serves_for_a_minute() {
    let (mut tracker, _) = joined(1, 1);
    let finished = reading_from(None, SIZE_BYTES, Some(Event::Finished));
    tracker.report(&member(0, 1), &finished, Duration::ZERO);
    tracker.join(&member(1, 1), OFFERED_FOR);
    assert_eq!(parent_of(tracker.join(&member(2, 1), OFFERED_FOR)), Some(0));
    tracker.expire(OFFERED_FOR + PEER_TIMEOUT * 2);
    assert_eq!(tracker.n_members(), 0);
}

#[test]
fn another_tracker_rebuilds_the_tree_without_moving_anybody() {
    let mut tracker = Tracker::new(SIZE_BYTES, 1);
    let mut report =
        |number, parent| tracker.report(&member(number, 1), &reading_from(parent, 500, None), Duration::ZERO);
    assert_eq!(report(1, Some(0)), None, "its parent has not reported yet");
    assert_eq!(parent_of(report(0, None)), None);
    assert_eq!(parent_of(report(1, Some(0))), Some(0));
}

fn a_report() -> impl Strategy<Value = (usize, Option<Progress>, u64)> {
    let events = [Event::ParentFailed, Event::TimedOut, Event::Finished, Event::Left];
    let event = prop::option::weighted(0.2, prop::sample::select(events.to_vec()));
    let offset = prop_oneof![0..SIZE_BYTES, Just(0), Just(u64::MAX)];
    let flags = (any::<bool>(), prop::bool::weighted(0.05));
    let progress = (prop::option::of(0..12_usize), offset, event, flags).prop_map(
        |(parent, offset, event, (waits, refuses_parents))| Progress {
            waits,
            refuses_parents,
            ..reading_from(parent, offset, event)
        },
    );
    (0..12_usize, prop::option::weighted(0.8, progress), 0..300_u64)
}

proptest! {
    #[test]
    fn no_reports_make_a_cycle_or_exceed_the_slots(fan_out in 1..4_u8, reports in prop::collection::vec(a_report(), 0..150)) {
        let (mut tracker, mut now) = (Tracker::new(SIZE_BYTES, fan_out), Duration::ZERO);
        for (number, progress, pause_ms) in reports {
            now += Duration::from_millis(pause_ms);
            match progress {
                Some(progress) => tracker.report(&member(number, fan_out), &progress, now),
                None => Some(tracker.join(&member(number, fan_out), now)),
            };
            let parent = |ticket: &Ticket| match tracker.members[ticket].link {
                Link::Peer(parent) => Some(parent),
                Link::CacheNode | Link::Unknown => None,
            };
            for (ticket, member) in &tracker.members {
                let children = tracker.members.keys().filter(|other| parent(other) == Some(*ticket));
                prop_assert_eq!(&children.copied().collect::<BTreeSet<_>>(), &member.children);
                prop_assert!(member.children.len() <= fan_out.into());
                prop_assert_eq!(tracker.roots.contains(ticket), member.link == Link::CacheNode);
                prop_assert!(std::iter::successors(Some(*ticket), parent).nth(tracker.n_members()).is_none());
            }
        }
    }
}
