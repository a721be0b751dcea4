//! How many nodes pull at once, and how long they wait.

use std::collections::BTreeMap;

use serde_json::json;
use swarm::simulation::Scenario;

use super::world::{A, World};
use crate::state::prefetch::PREFETCHES_MAX;

#[test]
fn pace_grows_with_the_nodes_that_have_the_image_up_to_the_limit() {
    let mut world = World::new(100);
    world.nodes_at_once = 30;
    world.apply("p", json!({"images": [A]}));
    let mut rounds = Vec::new();
    while !world.pods().is_empty() {
        let pods = world.pods();
        rounds.push(pods.split("; ").count());
        pods.split("; ")
            .for_each(|pod| world.pull_next(pod.trim_end_matches(": a")));
    }
    assert_eq!(rounds, [5, 5, 10, 20, 30, 30]);
}

#[test]
fn node_on_which_pods_keep_starting_gets_its_turn_after_a_minute() {
    let mut world = World::new(1);
    world.start_pod("n0", &["a.test/x"]);
    world.apply("p", json!({"images": [A]}));
    assert_eq!(
        world.status("p").images[0].missing[0].message,
        "the pod n/n0-0 is starting on the node"
    );
    for expected in ["", "", "n0: a"] {
        world.wait(20);
        world.start_pod("n0", &["a.test/x"]);
        assert_eq!(world.pods(), expected);
    }
}

#[test]
fn newest_prefetch_beyond_the_limit_waits_for_a_deletion() {
    let mut world = World::new(1);
    world.list_images("n0", &[A], 0);
    for number in 0..PREFETCHES_MAX {
        world.apply(&format!("p{number}"), json!({"images": [A]}));
    }
    world.wait(1);
    world.apply("newest", json!({"images": [A]}));
    assert_eq!(world.summary("newest"), "Incomplete - TooManyPrefetches");
    world.delete("p7");
    assert_eq!(world.summary("newest"), "Ready 1/1 Prefetched");
}

/// The time is simulated. `docs/reference/benchmarks.md` explains the model.
#[test]
#[ignore = "long: 15 s"]
fn five_thousand_nodes_with_peers_get_500_megabytes_in_a_quarter_of_an_hour() {
    const PLAN_SECONDS: i64 = 5;
    const POD_START_SECONDS: f64 = 10.0;
    const LONE_PULL_SECONDS: f64 = 6.6;
    let swarm = Scenario {
        n_nodes: 300,
        fan_out: 3,
        has_slow_nodes: true,
        has_faults: true,
        seed: 1,
    };
    let pod_seconds = (POD_START_SECONDS + LONE_PULL_SECONDS * swarm.run().p99).ceil() as i64;
    let mut world = World::new(0);
    world.is_stepped = true;
    world.nodes_at_once = swarm.n_nodes;
    (0..5000).for_each(|number| world.add_node(&format!("n{number}")));
    world.apply("p", json!({"images": [A]}));
    let mut ends = BTreeMap::new();
    let ready_at = (0..=15 * 60 / PLAN_SECONDS)
        .map(|plan| plan * PLAN_SECONDS)
        .find(|now| {
            world.plan_once();
            for node in world.pods().split("; ").filter_map(|pod| pod.strip_suffix(": a")) {
                if *ends.entry(node.to_owned()).or_insert(now + pod_seconds) <= now + PLAN_SECONDS {
                    world.pull_next(node);
                }
            }
            world.wait(PLAN_SECONDS);
            world.summary("p") == "Ready 5000/5000 Prefetched"
        });
    let seconds = ready_at.expect("all nodes have the image after 15 minutes");
    println!("ready after {seconds} s, with {pod_seconds} s for each pod");
}
