use super::*;

const SECOND: Duration = Duration::from_secs(1);
const READY: bool = true;

/// A cluster whose first node leads, and the table of that leader.
struct Story {
    cluster: Cluster,
    turns: Permits,
    now: Instant,
    keeps_disk: bool,
    /// When each start of a node asked first.
    told_at: BTreeMap<(Ordinal, u64), Instant>,
}

impl Story {
    /// `n_voters` of the `n` nodes vote. There are three copies of each blob, if there are so many nodes.
    fn new(n: u32, n_voters: u32, keeps_disk: bool) -> Self {
        let node = |ordinal| Node {
            ordinal,
            votes: ordinal < n_voters,
            newest_id: u64::from(ordinal),
            contact: Contact::Responds {
                boot: boot(ordinal, 1),
                is_ready: READY,
            },
        };
        Self {
            cluster: Cluster {
                nodes: (0..n).map(node).collect(),
                leader: 0,
                copies: n.min(3) as usize,
            },
            turns: Permits::default(),
            now: Instant::now(),
            keeps_disk,
            told_at: BTreeMap::new(),
        }
    }

    fn volumes(n: u32) -> Self {
        Self::new(n, n, true)
    }

    fn empty_dirs(n: u32) -> Self {
        Self::new(n, n, false)
    }

    fn ask(&mut self, ordinal: Ordinal) -> Answer {
        self.ask_as(ordinal, boot(ordinal, 1))
    }

    fn ask_as(&mut self, ordinal: Ordinal, boot: Boot) -> Answer {
        let told_at = *self.told_at.entry((ordinal, boot.count)).or_insert(self.now);
        let question = Question {
            ordinal,
            boot,
            keeps_disk: self.keeps_disk,
            waited: self.now - told_at,
        };
        self.turns.answer(&question, &self.cluster, self.now)
    }

    /// Returns the last answers to nodes that ask every second for so long.
    fn ask_for(&mut self, time: Duration, nodes: &[Ordinal]) -> Vec<Answer> {
        let end = self.now + time;
        loop {
            let answers = nodes.iter().map(|node| self.ask(*node)).collect();
            if self.now >= end {
                return answers;
            }
            self.pass(SECOND);
        }
    }

    fn pass(&mut self, time: Duration) {
        self.now += time;
        for node in &mut self.cluster.nodes {
            if let Contact::Silent { down_for } = &mut node.contact {
                *down_for += time;
            }
        }
    }

    fn set(&mut self, ordinal: Ordinal, contact: Contact) {
        self.cluster.nodes[ordinal as usize].contact = contact;
    }

    fn stop(&mut self, ordinal: Ordinal) {
        let down_for = Duration::ZERO;
        self.set(ordinal, Contact::Silent { down_for });
    }

    /// The leader stops, and the node `leader` leads with an empty table.
    fn elect(&mut self, leader: Ordinal) {
        self.cluster.leader = leader;
        self.turns = Permits::default();
    }

    fn restart(&mut self, ordinal: Ordinal, is_ready: bool) {
        let node_id = self.cluster.nodes[ordinal as usize].newest_id;
        let boot = Boot { node_id, count: 2 };
        self.set(ordinal, Contact::Responds { boot, is_ready });
    }
}

fn boot(ordinal: Ordinal, count: u64) -> Boot {
    let node_id = u64::from(ordinal);
    Boot { node_id, count }
}

fn wait(nodes: &[Ordinal]) -> Answer {
    Answer::Wait(nodes.to_vec())
}

#[test]
fn single_restart_does_not_wait() {
    for n in 1..=5 {
        for keeps_disk in [true, false] {
            let n_voters = n - (n + 1) % 2;
            let mut story = Story::new(n, n_voters, keeps_disk);
            if n > 1 {
                assert_eq!(story.ask(n - 1), Answer::Go, "{n} nodes");
            }
            let mut story = Story::new(n, n_voters, keeps_disk);
            let leader = story.ask_for(SECOND, &[0]);
            assert_eq!(leader, [Answer::Go], "the leader of {n} nodes");
        }
    }
    assert_eq!(
        Story::volumes(1).ask(0),
        Answer::Go,
        "there is no other node to listen for"
    );
}

#[test]
fn as_many_stop_at_once_as_the_quorum_and_the_replicas_allow() {
    for (n, n_voters, keeps_disk, expected) in [
        (2, 1, true, 1),
        (2, 1, false, 1),
        (3, 3, true, 1),
        (3, 3, false, 1),
        (4, 3, true, 2),
        (5, 5, true, 2),
        (5, 5, false, 2),
        (9, 5, true, 6),
        (9, 5, false, 2),
    ] {
        let mut story = Story::new(n, n_voters, keeps_disk);
        let answers: Vec<_> = (1..n).rev().map(|node| story.ask(node)).collect();
        let n_gone = answers.iter().filter(|answer| **answer == Answer::Go).count();
        assert_eq!(n_gone, expected, "{n} nodes, keeps_disk = {keeps_disk}: {answers:?}");
    }
}

#[test]
fn nodes_with_empty_disks_go_when_the_one_before_has_its_vote_and_replicas() {
    let mut story = Story::empty_dirs(3);
    assert_eq!(
        [0, 1, 2].map(|node| story.ask(node)),
        [wait(&[]), Answer::Go, wait(&[1])]
    );
    assert_eq!(story.ask(1), Answer::Go, "the first answer was lost");
    story.pass(SECOND);
    story.stop(1);
    assert_eq!([0, 2].map(|node| story.ask(node)), [wait(&[1, 2]), wait(&[1])]);
    story.pass(SECOND);
    story.restart(1, !READY);
    let copying = story.ask_for(20 * RETURN_MAX, &[0, 2]);
    assert_eq!(copying, [wait(&[1, 2]), wait(&[1])], "it still copies");
    story.restart(1, READY);
    assert_eq!([2, 0].map(|node| story.ask(node)), [Answer::Go, wait(&[2])]);
    story.restart(2, READY);
    assert_eq!(story.ask(0), Answer::Go);
}

#[test]
fn only_voter_of_two_nodes_waits_for_the_replicas_of_the_other() {
    let mut story = Story::new(2, 1, false);
    assert_eq!(story.ask(1), Answer::Go);
    story.restart(1, !READY);
    assert_eq!(story.ask_for(2 * RETURN_MAX, &[0]), [wait(&[1])]);
    story.restart(1, READY);
    assert_eq!(story.ask(0), Answer::Go);
}

#[test]
fn all_go_when_none_returns() {
    for (n, n_voters, keeps_disk) in [(2, 1, true), (2, 1, false), (3, 3, true), (3, 3, false), (5, 5, false)] {
        let mut story = Story::new(n, n_voters, keeps_disk);
        let waiting: Vec<_> = (0..n).filter(|node| story.ask(*node) != Answer::Go).collect();
        for node in (0..n).filter(|node| !waiting.contains(node)) {
            story.stop(node);
        }
        let answers = story.ask_for(RETURN_MAX - SECOND, &waiting);
        assert!(!answers.contains(&Answer::Go), "{answers:?}");
        story.pass(SECOND);
        let others = &waiting[1..];
        if !others.is_empty() {
            assert_eq!(story.ask(0), wait(others), "the leader stops last");
        }
        for node in others.iter().chain([&0]) {
            assert_eq!(story.ask(*node), Answer::Go, "node {node} of {n}");
            story.stop(*node);
        }
    }
}

#[test]
fn node_that_returned_is_not_taken_for_one_that_does_not() {
    let mut story = Story::empty_dirs(3);
    assert_eq!(story.ask(1), Answer::Go);
    story.stop(1);
    story.pass(RETURN_MAX - SECOND);
    // It joined with a new id, but the leader still looks for it at its old address.
    story.cluster.nodes[1].newest_id = 7;
    assert_eq!(story.ask_for(RETURN_MAX / 2, &[2]), [wait(&[1])]);
    story.restart(1, !READY);
    assert_eq!(story.ask_for(RETURN_MAX * 2, &[2]), [wait(&[1])]);
    story.stop(1);
    assert_eq!(story.ask_for(RETURN_MAX * 2, &[2]), [Answer::Go], "it is lost again");
}

#[test]
fn earlier_restarts_and_removed_nodes_do_not_matter() {
    let mut story = Story::volumes(3);
    assert_eq!(story.ask(1), Answer::Go);
    story.restart(1, READY);
    story.pass(20 * RETURN_MAX);
    assert_eq!(story.ask(2), Answer::Go);
    assert_eq!(story.ask_as(1, boot(1, 2)), wait(&[2]));

    let mut story = Story::volumes(4);
    assert_eq!(story.ask(3), Answer::Go);
    let removed = story.cluster.nodes.pop().unwrap();
    story.pass(20 * RETURN_MAX);
    assert_eq!(story.ask(2), Answer::Go);
    assert_eq!(story.ask(1), wait(&[2]));
    assert_eq!(story.ask(removed.ordinal), Answer::Go);
}

#[test]
fn new_leader_waits_for_nodes_that_went_before_it_led() {
    let mut story = Story::volumes(3);
    story.stop(1);
    assert_eq!(story.ask(2), wait(&[1]));
    story.pass(RETURN_MAX);
    assert_eq!(story.ask(2), Answer::Go, "it does not return");
}

#[test]
fn nobody_waits_for_a_quorum_that_is_lost_anyway() {
    for (down, keeps_disk, expected) in [
        (vec![1], true, wait(&[2, 3])),
        (vec![0, 1, 2], true, Answer::Go),
        (vec![0, 1, 2], false, Answer::Go),
    ] {
        let mut story = Story::new(5, 5, keeps_disk);
        for node in [2, 3] {
            story.stop(node);
        }
        for node in &down {
            story.set(*node, Contact::Silent { down_for: RETURN_MAX });
        }
        assert_eq!(story.ask(4), expected, "{down:?} are down, 2 and 3 may return");
    }
}

#[test]
fn node_that_does_not_stop_or_runs_an_earlier_version_is_up() {
    let mut story = Story::volumes(3);
    assert_eq!(story.ask(1), Answer::Go);
    assert_eq!(story.ask_for(STOP_MAX - SECOND, &[2]), [wait(&[1])]);
    assert_eq!(story.ask_for(SECOND, &[2]), [Answer::Go]);

    let mut story = Story::volumes(3);
    assert_eq!(story.ask(1), Answer::Go);
    story.set(1, Contact::EarlierVersion);
    assert_eq!(story.ask(2), Answer::Go);
}

#[test]
fn new_leader_waits_for_nodes_that_stop_or_still_copy() {
    let mut story = Story::empty_dirs(3);
    assert_eq!(story.ask_for(SECOND, &[0]), [Answer::Go], "nobody else stops yet");
    story.elect(1);
    let (boot, is_ready) = (boot(0, 1), !READY);
    story.set(0, Contact::Responds { boot, is_ready });
    assert_eq!(
        [2, 1].map(|node| story.ask(node)),
        [wait(&[0]), wait(&[0, 2])],
        "it drains"
    );
    story.stop(0);
    assert_eq!(story.ask_for(RETURN_MAX / 2, &[2, 1]), [wait(&[0]), wait(&[0, 2])]);
    story.restart(0, !READY);
    story.elect(2);
    let copying = story.ask_for(2 * RETURN_MAX, &[1, 2]);
    assert_eq!(copying, [wait(&[0]), wait(&[0, 1])], "it still copies");
    story.restart(0, READY);
    assert_eq!([1, 2].map(|node| story.ask(node)), [Answer::Go, wait(&[1])]);
}

#[test]
fn node_that_was_lost_earlier_does_not_end_the_waiting() {
    let mut story = Story::empty_dirs(3);
    assert_eq!(story.ask(1), Answer::Go);
    story.stop(1);
    story.pass(2 * RETURN_MAX);
    assert_eq!(story.ask(0), wait(&[]));
    assert_eq!(story.ask(2), Answer::Go, "no other one returns if it waits");
    story.stop(2);
    assert_eq!(story.ask_for(RETURN_MAX / 2, &[0]), [wait(&[2])]);
    story.restart(2, !READY);
    assert_eq!(story.ask_for(2 * RETURN_MAX, &[0]), [wait(&[2])]);
    story.restart(2, READY);
    assert_eq!(story.ask(0), Answer::Go);
}

#[test]
fn node_that_returned_unseen_and_stops_again_is_expected_back() {
    let mut story = Story::volumes(3);
    assert_eq!(story.ask(1), Answer::Go);
    story.restart(1, READY);
    story.pass(20 * RETURN_MAX);
    story.stop(1);
    story.pass(SECOND);
    assert_eq!(story.ask_for(RETURN_MAX / 2, &[2]), [wait(&[1])]);
}

#[test]
fn pause_after_a_restart_is_noticed() {
    let mut story = Story::volumes(3);
    assert_eq!(story.ask(2), Answer::Go);
    story.restart(2, READY);
    story.pass(RETURN_MAX);
    assert_eq!(story.ask(1), Answer::Go);
    story.stop(1);
    let again = boot(2, 2);
    assert_eq!(story.ask_as(2, again), wait(&[1]));
    assert_eq!(story.ask_for(RETURN_MAX - SECOND, &[0]), [wait(&[1])]);
    story.pass(SECOND);
    assert_eq!(story.ask_as(2, again), Answer::Go);
    assert_eq!(story.ask(0), Answer::Go);
}

#[test]
fn last_node_that_serves_waits_for_another_one() {
    let mut story = Story::new(2, 1, true);
    assert_eq!([0, 1].map(|node| story.ask(node)), [wait(&[]), Answer::Go]);
    story.stop(1);
    assert_eq!(story.ask_for(RETURN_MAX / 2, &[0]), [wait(&[1])]);
    story.restart(1, READY);
    assert_eq!(story.ask(0), Answer::Go);
}
