use meta::NodeId;

use super::*;

/// Some nodes and their copies of blobs.
struct Cluster {
    counts: Counts,
    nodes: BTreeMap<Ordinal, Node>,
    now: Instant,
    nodes_queried_at: Option<Instant>,
    /// Nodes of the cluster that are not in `nodes`, as their list is out of date. `None` if that is unknown.
    unknown: Option<BTreeSet<Ordinal>>,
    /// Number of blobs that the nodes were asked for.
    n_asked: usize,
}

#[derive(Clone)]
struct Node {
    state: NodeState,
    blobs: BTreeSet<Digest>,
}

const REPLICAS: usize = 2;
const HOUR: u64 = 3600;

fn digest(number: u32) -> Digest {
    Digest::sha256(&number.to_le_bytes())
}

fn blob(number: u32, counter: u64) -> DesiredBlob {
    DesiredBlob {
        has_object: false,
        digest: digest(number),
        size_bytes: 1,
        generation: meta::Gen {
            epoch: 1,
            node: NodeId::FIRST,
            boot_count: 1,
            counter,
        },
        repository: "a.test/app".parse().unwrap(),
    }
}

impl Cluster {
    /// Three nodes, of which the first two have all of these blobs.
    fn new(blobs: u32, token: Option<u64>) -> Self {
        let stored: BTreeSet<Digest> = (0..blobs).map(digest).collect();
        let node = |blobs| Node {
            state: NodeState::Up { token },
            blobs,
        };
        let nodes = [(0, node(stored.clone())), (1, node(stored)), (2, node(BTreeSet::new()))];
        let mut cluster = Self {
            counts: Counts::default(),
            nodes: nodes.into(),
            now: Instant::now(),
            nodes_queried_at: None,
            unknown: Some(BTreeSet::new()),
            n_asked: 0,
        };
        (0..blobs).for_each(|number| cluster.counts.add(blob(number, 1), cluster.now));
        cluster
    }

    /// Counts for so many seconds. Returns the number of blobs that the nodes were asked for.
    fn run(&mut self, seconds: u64) -> usize {
        let before = self.n_asked;
        for _ in 0..seconds {
            self.step();
            self.now += Duration::from_secs(1);
        }
        self.n_asked - before
    }

    /// Counts the blobs that are due. Returns the results.
    fn step(&mut self) -> Vec<Counted> {
        if self.nodes_queried_at.is_none_or(|at| self.now - at >= COUNT_EVERY) {
            self.nodes_queried_at = Some(self.now);
            let states = self.nodes.iter().map(|(ordinal, node)| (*ordinal, node.state));
            self.counts.set_nodes(&states.collect(), REPLICAS, self.now);
        }
        let due = self.counts.due(usize::MAX, self.now);
        self.n_asked += due.len();
        let answer = |node: &Node| match node.state {
            NodeState::Up { .. } => NodeAnswer::Stored(due.iter().map(|digest| node.blobs.contains(digest)).collect()),
            NodeState::NoResponse => NodeAnswer::NoResponse,
            NodeState::Down => NodeAnswer::Down,
        };
        let answers = Answers {
            nodes: self.nodes.keys().copied().collect(),
            answers: self.nodes.values().map(answer).collect(),
            cluster: self
                .unknown
                .as_ref()
                .map(|unknown| self.nodes.keys().chain(unknown).copied().collect()),
        };
        let counted = due.iter().enumerate();
        let counted = counted.filter_map(|(index, digest)| self.counts.record(digest, index, &answers, self.now));
        counted.collect()
    }

    fn node(&mut self, ordinal: Ordinal) -> &mut Node {
        self.nodes.get_mut(&ordinal).unwrap()
    }

    fn set_state(&mut self, ordinal: Ordinal, state: NodeState) {
        self.node(ordinal).state = state;
    }

    fn copies(&self, number: u32) -> usize {
        self.counts.copies(&digest(number))
    }
}

fn up(token: u64) -> NodeState {
    NodeState::Up { token: Some(token) }
}

#[test]
fn blob_is_counted_once_while_its_nodes_report_no_loss() {
    let mut cluster = Cluster::new(100, Some(1));
    assert_eq!(cluster.run(HOUR), 100);
    assert_eq!(cluster.copies(7), 2);
}

#[test]
fn nodes_of_an_earlier_version_are_asked_regularly() {
    let mut cluster = Cluster::new(100, None);
    assert_eq!(cluster.run(HOUR), 100 * 240);
    cluster.node(1).blobs.remove(&digest(7));
    cluster.run(COUNT_EVERY.as_secs());
    assert_eq!((cluster.copies(7), cluster.copies(8)), (1, 2));
}

#[test]
fn blobs_are_counted_again_when_a_node_reports_a_loss() {
    let mut cluster = Cluster::new(100, Some(1));
    cluster.run(60);
    cluster.node(1).blobs.remove(&digest(7));
    cluster.set_state(1, up(2));
    cluster.run(COUNT_EVERY.as_secs() + 1);
    assert_eq!((cluster.copies(7), cluster.copies(8)), (1, 2));
    cluster.node(2).blobs.insert(digest(7));
    cluster.run(COUNT_EVERY.as_secs());
    assert_eq!(cluster.copies(7), 2);
    assert_eq!(cluster.run(HOUR), 0);
    cluster.set_state(2, up(2));
    assert_eq!(cluster.run(HOUR), 1, "this node had a single one");
}

#[test]
fn replicas_of_a_node_that_does_not_respond_count_again_when_it_returns_unchanged() {
    let mut cluster = Cluster::new(100, Some(1));
    cluster.run(60);
    cluster.set_state(1, NodeState::NoResponse);
    assert_eq!(cluster.run(60), 0);
    assert_eq!(cluster.copies(7), 1);
    cluster.set_state(1, up(1));
    assert_eq!(cluster.run(60), 0);
    assert_eq!(cluster.copies(7), 2);
    // It restarts on an empty disk.
    cluster.set_state(1, NodeState::NoResponse);
    cluster.run(60);
    cluster.node(1).blobs.clear();
    cluster.set_state(1, up(2));
    assert!(cluster.run(60) >= 100);
    assert_eq!(cluster.copies(7), 1);
}

#[test]
fn new_replicas_are_noticed_soon_and_blobs_without_them_cost_little() {
    let mut cluster = Cluster::new(1, Some(1));
    cluster.node(1).blobs.clear();
    assert!((8..20).contains(&cluster.run(16)));
    cluster.node(1).blobs.insert(digest(0));
    cluster.run(3);
    assert_eq!(cluster.copies(0), 2);
    cluster.node(1).blobs.clear();
    cluster.set_state(1, up(2));
    cluster.run(HOUR);
    assert!((60..=61).contains(&cluster.run(HOUR)));
    // A node returns, which may have a copy, or make one.
    cluster.set_state(2, NodeState::NoResponse);
    cluster.run(30);
    cluster.set_state(2, up(1));
    assert!(cluster.run(30) >= 8);
}

#[test]
fn blob_is_lost_after_two_counts_in_which_every_node_lacks_it() {
    let losses = |states: [NodeState; 2]| {
        let mut cluster = Cluster::new(1, Some(1));
        cluster.run(60);
        cluster.node(0).blobs.clear();
        cluster.set_state(0, up(2));
        (cluster.node(1).state, cluster.node(1).blobs) = (states[0], BTreeSet::new());
        cluster.set_state(2, states[1]);
        let mut losses = Vec::new();
        while losses.len() < 3 {
            losses.extend(cluster.step().into_iter().map(|counted| counted.loss));
            cluster.now += Duration::from_secs(1);
        }
        assert_eq!(cluster.counts.is_lost(&digest(0)), losses[2] > Loss::No);
        losses
    };
    let (no, possible, certain) = (Loss::No, Loss::Possible, Loss::Certain);
    assert_eq!(losses([up(2), up(1)]), [no, certain, certain]);
    assert_eq!(losses([NodeState::Down, up(1)]), [no, possible, possible]);
    assert_eq!(losses([NodeState::NoResponse, up(1)]), [no, no, no]);
    assert_eq!(losses([NodeState::Down, NodeState::NoResponse]), [no, no, no]);
}

#[test]
fn blob_is_not_lost_if_a_node_was_not_asked() {
    let loss = |unknown: [Option<&[Ordinal]>; 2]| {
        let mut cluster = Cluster::new(1, Some(1));
        (0..3).for_each(|ordinal| cluster.node(ordinal).blobs.clear());
        let mut loss = Loss::No;
        for unknown in unknown {
            cluster.unknown = unknown.map(|nodes| nodes.iter().copied().collect());
            loss = cluster.step()[0].loss;
            cluster.now += Duration::from_secs(1);
        }
        assert_eq!(cluster.counts.is_lost(&digest(0)), loss > Loss::No);
        loss
    };
    let (all, others): (Option<&[Ordinal]>, Option<&[Ordinal]>) = (Some(&[]), Some(&[3, 4]));
    assert_eq!(loss([all, all]), Loss::Certain);
    for unknown in [
        [others, others],
        [others, all],
        [all, others],
        [None, None],
        [None, all],
        [all, None],
    ] {
        assert_eq!(loss(unknown), Loss::No, "{unknown:?}");
    }
}

#[test]
#[ignore = "long: 15 s"]
fn files_that_disappeared_unnoticed_are_found_within_a_day() {
    let mut cluster = Cluster::new(1000, Some(1));
    cluster.run(60);
    cluster.node(1).blobs.clear();
    assert_eq!(cluster.run(7 * HOUR), 0);
    assert_eq!(cluster.copies(7), 2, "its node reports no loss");
    let mut n_found = Vec::new();
    for _ in 0..10 {
        cluster.run(HOUR);
        n_found.push((0..1000).filter(|number| cluster.copies(*number) == 1).count());
    }
    assert_eq!(n_found.last(), Some(&1000));
    let most_per_hour = n_found.windows(2).map(|hours| hours[1] - hours[0]).max();
    assert!(most_per_hour < Some(250), "they are spread: {n_found:?}");
}

#[test]
fn blob_that_was_stored_again_is_counted_anew() {
    let mut cluster = Cluster::new(1, Some(1));
    (0..3).for_each(|ordinal| cluster.node(ordinal).blobs.clear());
    assert_eq!(cluster.run(1), 1);
    cluster.counts.add(blob(0, 2), cluster.now);
    let counted = cluster.step();
    assert_eq!(counted[0].loss, Loss::No, "the first count of this generation");
}

#[test]
fn blob_is_forgotten_with_the_last_image_that_needs_it() {
    let mut cluster = Cluster::new(1, None);
    cluster.counts.add(blob(0, 1), cluster.now);
    cluster.counts.remove(&digest(0));
    assert_eq!(cluster.run(1), 1);
    cluster.counts.remove(&digest(0));
    assert_eq!(cluster.run(HOUR), 0);
    assert!(cluster.counts.blobs.is_empty() && cluster.counts.schedule.is_empty());
}
