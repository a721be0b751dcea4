//! Runs real [`Tracker`]s with many nodes that pull one blob over simulated links.
//!
//! Bytes flow like a fluid, in steps of a tenth of a second. The model has the rate at which a node takes bytes, fair
//! sharing of each uplink, a delay for each hop and each new connection, reports that are out of date, and nodes that
//! crash, hang or lie. It has no TCP, CPU, congested switches, or wait for hashes.

mod node;

use std::collections::HashMap;
use std::time::Duration;

use fastrand::Rng;
use proto::swarm::{Supplier, Ticket};

use crate::Tracker;
use node::{Fault, Node};

const STEP: Duration = Duration::from_millis(100);
/// The share of a step that bytes take from a node's runtime to its child's.
const HOP_SHARE: f64 = 0.1;
const SIZE_BYTES: f64 = 3e9;
const N_ZONES: usize = 3;
/// Bytes per second of 10 Gb/s.
const FAST_LINK: f64 = 1250e6;
/// Bytes per second that a runtime takes.
const RUNTIME_RATE: f64 = 300e6;
/// A run that takes this many steps has a pull that hangs.
const STEPS_MAX: u32 = 36_000;

/// Nodes in three zones, with a cache node each, that begin to pull a layer of 3 GB within one second.
#[derive(Clone, Copy, Debug)]
pub struct Scenario {
    /// Number of nodes.
    pub n_nodes: usize,
    /// Number of children of each node.
    pub fan_out: u8,
    /// Whether 30 % of the nodes have a slow disk, a slow link or a busy uplink.
    pub has_slow_nodes: bool,
    /// Whether a tenth of the nodes crash, hang or lie.
    pub has_faults: bool,
    /// Determines the nodes and their faults.
    pub seed: u64,
}

/// The result of a run. Times are relative to the time that the same node would take alone.
#[derive(Clone, Copy, Debug)]
pub struct Outcome {
    /// The median time of the nodes that did not crash or hang.
    pub p50: f64,
    /// Their 99th percentile.
    pub p99: f64,
    /// What all cache nodes sent, in copies of the blob.
    pub cache_node_copies: f64,
}

impl Scenario {
    /// Runs until all nodes have the blob.
    ///
    /// # Panics
    /// If a pull hangs.
    pub fn run(self) -> Outcome {
        let mut random = Rng::with_seed(self.seed);
        let nodes = (0..self.n_nodes).map(|number| self.node(number, &mut random));
        let mut world = World {
            nodes: nodes.collect(),
            numbers: (0..self.n_nodes)
                .map(|number| (Ticket::numbered(number), number))
                .collect(),
            trackers: std::array::from_fn(|_| Tracker::new(SIZE_BYTES as u64, self.fan_out)),
            cache_node_bytes: 0.0,
        };
        let ended = (0..STEPS_MAX).find(|step| !world.step(STEP * *step));
        assert!(ended.is_some(), "a pull hangs in {self:?}");
        let mut times: Vec<f64> = world.nodes.iter().filter_map(Node::relative_time).collect();
        times.sort_by(f64::total_cmp);
        Outcome {
            p50: times[times.len() / 2],
            p99: times[times.len() * 99 / 100],
            cache_node_copies: world.cache_node_bytes / SIZE_BYTES,
        }
    }

    fn node(self, number: usize, random: &mut Rng) -> Node {
        let (intake, downlink, uplink) = match random.u8(..100) {
            0..15 if self.has_slow_nodes => (100e6, FAST_LINK, FAST_LINK),
            15..25 if self.has_slow_nodes => (RUNTIME_RATE, 110e6, 110e6),
            25..30 if self.has_slow_nodes => (RUNTIME_RATE, FAST_LINK, 30e6),
            _ => (RUNTIME_RATE, FAST_LINK, FAST_LINK),
        };
        let fault = match random.u8(..100) {
            0..5 => Some(Fault::Crash),
            5..8 => Some(Fault::Hang),
            8..10 => Some(Fault::Lie),
            _ => None,
        };
        let start = STEP * random.u32(..10);
        let fault_at = start + Duration::from_secs_f64(random.f64() * SIZE_BYTES / RUNTIME_RATE);
        Node {
            zone: random.usize(..N_ZONES),
            intake,
            speed: f64::min(intake, downlink),
            uplink,
            start,
            fault: fault.filter(|_| self.has_faults).map(|fault| (fault, fault_at)),
            ..Node::new(number, self.fan_out)
        }
    }
}

struct World {
    nodes: Vec<Node>,
    numbers: HashMap<Ticket, usize>,
    trackers: [Tracker; N_ZONES],
    cache_node_bytes: f64,
}

impl World {
    /// Simulates the step that begins at `now`. Returns whether any node is still to finish.
    fn step(&mut self, now: Duration) -> bool {
        for node in self.nodes.iter_mut().filter(|node| node.start == now) {
            node.join(&mut self.trackers[node.zone], now);
        }
        self.send_all(now);
        let now = now + STEP;
        for number in 0..self.nodes.len() {
            if self.nodes[number].is_pulling(now) {
                let has_failed = self
                    .parent(number)
                    .is_some_and(|parent| self.nodes[parent].fails_visibly(now));
                let node = &mut self.nodes[number];
                node.act(&mut self.trackers[node.zone], has_failed, now);
            }
        }
        self.nodes.iter().any(|node| node.start >= now || node.is_pulling(now))
    }

    fn parent(&self, number: usize) -> Option<usize> {
        match self.nodes[number].supplier {
            Supplier::CacheNode => None,
            Supplier::Peer(parent) => Some(self.numbers[&parent.ticket]),
        }
    }

    /// Lets parents send before their children do, so that bytes pass several hops within a step.
    fn send_all(&mut self, now: Duration) {
        let (mut roots, mut children) = ([const { Vec::new() }; N_ZONES], vec![Vec::new(); self.nodes.len()]);
        let mut senders = Vec::new();
        for number in 0..self.nodes.len() {
            self.nodes[number].had = self.nodes[number].has;
            match self.parent(number) {
                _ if !self.nodes[number].is_receiving(now) => senders.push(number),
                Some(parent) => children[parent].push(number),
                None => roots[self.nodes[number].zone].push(number),
            }
        }
        for roots in &roots {
            self.cache_node_bytes += self.share(FAST_LINK, SIZE_BYTES, roots);
            senders.extend(roots);
        }
        while let Some(number) = senders.pop() {
            let parent = &self.nodes[number];
            if !parent.is_faulty(now) {
                let readable = parent.has - (parent.has - parent.had) * HOP_SHARE;
                self.share(parent.uplink, readable, &children[number]);
            }
            senders.extend(&children[number]);
        }
    }

    /// Shares one step of an uplink fairly among `children`, and returns the bytes sent.
    fn share(&mut self, uplink: f64, readable: f64, children: &[usize]) -> f64 {
        let wish = |node: &Node| (readable - node.has).clamp(0.0, node.speed * STEP.as_secs_f64());
        let mut wishes: Vec<(f64, usize)> = children
            .iter()
            .map(|child| (wish(&self.nodes[*child]), *child))
            .collect();
        wishes.sort_by(|one, other| one.0.total_cmp(&other.0));
        let mut sent = 0.0;
        for (n_served, (wish, child)) in wishes.iter().enumerate() {
            let given = wish.min((uplink * STEP.as_secs_f64() - sent) / (wishes.len() - n_served) as f64);
            self.nodes[*child].has += given;
            sent += given;
        }
        sent
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EQUAL: Scenario = Scenario {
        n_nodes: 2600,
        fan_out: 3,
        has_slow_nodes: false,
        has_faults: false,
        seed: 1,
    };

    #[test]
    fn thousands_of_nodes_pull_nearly_as_fast_as_one() {
        let outcome = EQUAL.run();
        assert!(outcome.p99 <= 1.3 && outcome.cache_node_copies <= 48.0, "{outcome:?}");
    }

    #[test]
    fn slow_and_faulty_nodes_cost_the_others_little() {
        for seed in 1..=3 {
            let scenario = Scenario {
                n_nodes: 500,
                has_slow_nodes: true,
                has_faults: true,
                seed,
                ..EQUAL
            };
            let outcome = scenario.run();
            assert!(outcome.p99 <= 1.8, "seed {seed}: {outcome:?}");
        }
    }
}
