//! How many nodes pull at once, and how long they wait.

use serde_json::json;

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
