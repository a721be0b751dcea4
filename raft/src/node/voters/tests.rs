use proptest::collection::vec;
use proptest::prelude::*;

use super::*;

const ADDRESSES: [&str; 6] = ["n0", "n1", "n2", "n3", "n4", "n5"];

/// A node that responds and has caught up, at the address with that number.
fn node(id: u64, ordinal: usize, votes: bool) -> Member<'static> {
    Member {
        id,
        address: ADDRESSES[ordinal],
        zone: "",
        votes,
        leads: id == 1,
        leaves: false,
        responds: true,
        silent_for: Duration::ZERO,
        caught_up: true,
    }
}

fn voter(id: u64, ordinal: usize) -> Member<'static> {
    node(id, ordinal, true)
}

fn learner(id: u64, ordinal: usize) -> Member<'static> {
    node(id, ordinal, false)
}

fn silent(member: Member<'static>, seconds: u64) -> Member<'static> {
    Member {
        responds: false,
        silent_for: Duration::from_secs(seconds),
        ..member
    }
}

fn leaving(member: Member<'static>) -> Member<'static> {
    Member { leaves: true, ..member }
}

fn behind(member: Member<'static>) -> Member<'static> {
    Member {
        caught_up: false,
        ..member
    }
}

fn in_zone(member: Member<'static>, zone: &'static str) -> Member<'static> {
    Member { zone, ..member }
}

fn set_voters(ids: &[u64]) -> Option<Change> {
    Some(Change::SetVoters(ids.iter().copied().collect()))
}

fn remove(ids: &[u64]) -> Option<Change> {
    Some(Change::Remove(ids.iter().copied().collect()))
}

#[test]
fn learners_become_voters_up_to_the_largest_odd_number() {
    for (members, expected) in [
        (vec![voter(1, 0)], None),
        (vec![voter(1, 0), learner(2, 1)], None),
        (vec![voter(1, 0), learner(2, 1), learner(3, 2)], set_voters(&[1, 2, 3])),
        (vec![voter(1, 0), learner(2, 1), behind(learner(3, 2))], None),
        (
            vec![voter(1, 0), learner(2, 1), learner(3, 2), learner(4, 3)],
            set_voters(&[1, 2, 3]),
        ),
        (vec![voter(1, 0), voter(2, 1), learner(3, 2)], set_voters(&[1, 2, 3])),
        (
            vec![
                voter(1, 0),
                voter(2, 1),
                voter(3, 2),
                learner(4, 3),
                learner(5, 4),
                learner(6, 5),
            ],
            set_voters(&[1, 2, 3, 4, 5]),
        ),
    ] {
        assert_eq!(next_change(&members), expected, "{members:?}");
    }
}

#[test]
fn a_node_with_a_new_disk_takes_over_the_vote_of_its_address() {
    let with = |second: Member<'static>, newcomer| vec![voter(1, 0), second, voter(3, 2), newcomer];
    let lost = || silent(voter(2, 1), 3);
    assert_eq!(next_change(&with(lost(), behind(learner(4, 1)))), None);
    assert_eq!(next_change(&with(lost(), silent(learner(4, 1), 3))), None);
    assert_eq!(next_change(&with(lost(), learner(4, 1))), set_voters(&[1, 3, 4]));
    // Its last response may be younger than its end.
    assert_eq!(next_change(&with(voter(2, 1), learner(4, 1))), None);
    // The same again, with the volume that it had before.
    let returned = vec![voter(1, 0), learner(2, 1), voter(3, 2), silent(voter(4, 1), 3)];
    assert_eq!(next_change(&returned), set_voters(&[1, 2, 3]));
}

#[test]
fn replaced_nodes_leave_once_they_do_not_vote() {
    let replaced = vec![
        voter(1, 0),
        silent(learner(2, 1), 3),
        voter(3, 2),
        voter(4, 1),
        silent(learner(5, 1), 1),
    ];
    assert_eq!(next_change(&replaced), remove(&[2, 5]));
    let silent_only = vec![voter(1, 0), voter(2, 1), voter(3, 2), silent(learner(4, 3), 100_000)];
    assert_eq!(next_change(&silent_only), None);
}

#[test]
fn silent_voter_is_replaced_by_another_address_only_after_a_while() {
    let with = |seconds, fourth| vec![voter(1, 0), silent(voter(2, 1), seconds), voter(3, 2), fourth];
    assert_eq!(next_change(&with(599, learner(4, 3))), None);
    assert_eq!(next_change(&with(600, learner(4, 3))), set_voters(&[1, 3, 4]));
    assert_eq!(next_change(&with(600, behind(learner(4, 3)))), None);
    assert_eq!(
        next_change(&with(100_000, silent(learner(4, 3), 9))),
        None,
        "silence alone removes no vote"
    );
}

#[test]
fn learners_in_other_zones_come_first() {
    let members = vec![
        in_zone(voter(1, 0), "a"),
        in_zone(learner(2, 1), "a"),
        in_zone(learner(3, 2), "b"),
        in_zone(learner(4, 3), "c"),
    ];
    assert_eq!(next_change(&members), set_voters(&[1, 3, 4]));
}

/// Every way to put up to six nodes into three zones, with the first nodes as the voters.
#[test]
fn quorum_survives_the_loss_of_any_of_three_zones() {
    const ZONES: [&str; 3] = ["a", "b", "c"];
    for n_nodes in 3..=ADDRESSES.len() {
        for number in 0..3_usize.pow(n_nodes as u32) {
            let zone_of = |ordinal: usize| ZONES[number / 3_usize.pow(ordinal as u32) % 3];
            let member = |ordinal| node(ordinal as u64 + 1, ordinal, ordinal < voters_for(n_nodes));
            let mut members: Vec<_> = (0..n_nodes).map(|at| in_zone(member(at), zone_of(at))).collect();
            if !ZONES
                .iter()
                .all(|zone| members.iter().any(|member| member.zone == *zone))
            {
                continue;
            }
            for _ in 0..2 {
                next_change(&members).inspect(|change| apply(&mut members, change));
            }
            assert_eq!(next_change(&members), None, "{members:?}");
            let voters: Vec<&str> = members.iter().filter(|one| one.votes).map(|one| one.zone).collect();
            for lost in ZONES {
                let n_left = voters.iter().filter(|zone| **zone != lost).count();
                assert!(n_left * 2 > voters.len(), "{members:?}");
            }
        }
    }
}

#[test]
fn five_nodes_in_two_zones_all_vote() {
    let zones = ["a", "a", "a", "a", "b"].into_iter().enumerate();
    let members: Vec<_> = zones
        .map(|(at, zone)| in_zone(voter(at as u64 + 1, at), zone))
        .collect();
    assert_eq!(next_change(&members), None);
}

#[test]
fn no_change_without_a_majority_of_the_new_voters() {
    let members = vec![
        voter(1, 0),
        silent(voter(2, 1), 5),
        silent(voter(3, 2), 5),
        silent(voter(4, 3), 5),
        voter(5, 4),
        learner(6, 1),
    ];
    // Two of five respond, and the newcomer makes three: a majority again.
    assert_eq!(next_change(&members), set_voters(&[1, 3, 4, 5, 6]));
    let too_few = vec![
        voter(1, 0),
        silent(voter(2, 1), 5),
        silent(voter(3, 2), 5),
        silent(voter(4, 3), 5),
        silent(voter(5, 4), 5),
        learner(6, 1),
    ];
    assert_eq!(next_change(&too_few), None);
}

#[test]
fn leaving_nodes_lose_their_votes_and_an_odd_number_remains() {
    let five = |leave: &[u64], members: usize| -> Vec<Member<'static>> {
        let all = (1..=members as u64).map(|id| voter(id, id as usize - 1));
        all.map(|member| {
            if leave.contains(&member.id) {
                leaving(member)
            } else {
                member
            }
        })
        .collect()
    };
    for (members, expected) in [
        (five(&[4, 5], 5), set_voters(&[1, 2, 3])),
        (five(&[5], 5), set_voters(&[1, 2, 3])),
        (five(&[2, 3, 4, 5], 5), set_voters(&[1])),
        (five(&[3], 3), set_voters(&[1])),
        (five(&[2, 3], 3), set_voters(&[1])),
    ] {
        assert_eq!(next_change(&members), expected, "{members:?}");
    }
    let with_learner = [five(&[5], 5), vec![learner(6, 5)]].concat();
    assert_eq!(next_change(&with_learner), set_voters(&[1, 2, 3, 4, 6]));
    let mut silent_one = five(&[5], 5);
    silent_one[1] = silent(voter(2, 1), 3);
    assert_eq!(
        next_change(&silent_one),
        set_voters(&[1, 3, 4]),
        "the one that does not respond gives up its vote"
    );
}

#[test]
fn even_number_of_voters_becomes_odd_although_nobody_leaves() {
    for (members, expected) in [
        (vec![voter(1, 0), voter(2, 1)], set_voters(&[1])),
        (
            vec![voter(1, 0), voter(2, 1), voter(3, 2), voter(4, 3)],
            set_voters(&[1, 2, 3]),
        ),
        // The third node is to vote as soon as it can.
        (vec![voter(1, 0), voter(2, 1), behind(learner(3, 2))], None),
        (vec![voter(1, 0), voter(2, 1), silent(learner(3, 2), 100_000)], None),
    ] {
        assert_eq!(next_change(&members), expected, "{members:?}");
    }
}

#[test]
fn leader_of_two_nodes_that_is_wanted_again_stays_the_only_voter() {
    let mut members = vec![leaving(voter(1, 0)), learner(2, 1)];
    let change = next_change(&members);
    assert_eq!(change, set_voters(&[1, 2]));
    apply(&mut members, &change.unwrap());
    members[0].leaves = false;
    let change = next_change(&members);
    assert_eq!(change, set_voters(&[1]));
    apply(&mut members, &change.unwrap());
    assert_eq!(next_change(&members), None);
}

#[test]
fn leader_that_leaves_hands_over_first() {
    let members = |others: [Member<'static>; 2]| [vec![leaving(voter(1, 0))], others.to_vec()].concat();
    let hands_over = [leaving(voter(2, 1)), voter(3, 2)];
    assert_eq!(next_change(&members(hands_over)), Some(Change::HandOver));
    let to_learner = [leaving(voter(2, 1)), learner(3, 2)];
    assert_eq!(next_change(&members(to_learner)), set_voters(&[1, 2, 3]));
    let nobody = [leaving(voter(2, 1)), behind(learner(3, 2))];
    assert_eq!(next_change(&members(nobody)), None);
}

#[test]
fn node_that_left_is_removed_once_it_has_stopped() {
    let with = |left| vec![voter(1, 0), left];
    assert_eq!(next_change(&with(leaving(learner(2, 1)))), None, "it still has copies");
    assert_eq!(next_change(&with(silent(leaving(learner(2, 1)), 5))), None);
    assert_eq!(next_change(&with(silent(leaving(learner(2, 1)), 10))), remove(&[2]));
}

#[test]
fn only_vote_is_given_to_a_learner_that_can_lead_and_stays_there() {
    for (members, expected) in [
        (vec![voter(1, 0), learner(2, 1)], Some(BTreeSet::from([2]))),
        (vec![voter(1, 0), behind(learner(2, 1))], None),
        (vec![voter(1, 0), silent(learner(2, 1), 2)], None),
        (vec![voter(1, 0), leaving(learner(2, 1))], None),
        (vec![voter(1, 0), learner(3, 2)], None),
        (vec![voter(1, 0)], None),
        (vec![voter(1, 0), voter(2, 1)], None),
        (vec![voter(1, 0), voter(3, 2), learner(2, 1)], None),
    ] {
        assert_eq!(after_transfer(&members, 2), expected, "{members:?}");
    }
    // The leader still leads without a vote, and later it is a learner of the other node.
    let before = [learner(1, 0), voter(2, 1)];
    assert_eq!(next_change(&before), None);
    let (old, new) = (learner(1, 0), voter(2, 1));
    let after = [Member { leads: false, ..old }, Member { leads: true, ..new }];
    assert_eq!(next_change(&after), None);
}

fn member() -> impl Strategy<Value = Member<'static>> {
    let seconds = prop_oneof![Just(0), Just(5), Just(700)];
    let flags = (any::<bool>(), any::<bool>(), prop::bool::weighted(0.2));
    (0..ADDRESSES.len(), flags, seconds, 0..3_usize).prop_map(|(ordinal, (votes, caught_up, leaves), seconds, zone)| {
        Member {
            id: 0,
            address: ADDRESSES[ordinal],
            zone: ["", "a", "b"][zone],
            votes,
            leads: false,
            leaves,
            responds: seconds == 0,
            silent_for: Duration::from_secs(seconds),
            caught_up,
        }
    })
}

fn apply(members: &mut Vec<Member<'static>>, change: &Change) {
    match change {
        Change::SetVoters(voters) => members
            .iter_mut()
            .for_each(|member| member.votes = voters.contains(&member.id)),
        Change::Remove(nodes) => members.retain(|member| !nodes.contains(&member.id)),
        Change::HandOver => unreachable!("the leader stays"),
    }
}

proptest! {
    #[test]
    fn changes_end_and_cost_only_votes_of_nodes_that_leave_or_of_an_even_number(others in vec(member(), 0..9)) {
        let mut members = vec![voter(1, 0)];
        members.extend((2..).zip(others).map(|(id, member)| Member { id, ..member }));
        let n_voters = |members: &[Member<'_>]| members.iter().filter(|member| member.votes).count();
        // A new disk takes over the vote of the old one in the same change.
        let voters = members.iter().filter(|member| member.votes);
        let addresses: BTreeSet<_> = voters.map(|member| member.address).collect();
        prop_assume!(addresses.len() == n_voters(&members));
        let some_leave = members.iter().any(|member| member.votes && member.leaves);
        for _ in 0..3 {
            let n_kept = n_voters(&members).min(n_voters_wanted(&members));
            let Some(change) = next_change(&members) else {
                return Ok(());
            };
            apply(&mut members, &change);
            prop_assert!(members.iter().any(|member| member.id == 1 && member.votes), "the leader votes");
            prop_assert!(n_voters(&members) >= n_kept || some_leave, "{change:?}");
            let responsive = members.iter().filter(|member| member.votes && member.responds).count();
            if let Change::SetVoters(voters) = &change {
                let leaves = |member: &Member<'_>| member.votes && member.leaves;
                prop_assert!(!members.iter().any(leaves), "{change:?}");
                prop_assert!(responsive * 2 > voters.len(), "{change:?}");
            }
        }
        prop_assert_eq!(next_change(&members), None);
    }
}
