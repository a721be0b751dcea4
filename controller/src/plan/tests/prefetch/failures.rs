//! Pulls, pods, nodes and the cache fail, and disks are full.

use serde_json::json;

use super::super::*;
use super::world::{A, B, C, World};

#[test]
fn failing_image_holds_up_no_other_and_is_retried_ever_less_often() {
    let mut world = World::new(1);
    world.apply("p", json!({"images": [A, B]}));
    world.fail_next("n0", "ErrImagePull", &"ü".repeat(999));
    assert_eq!(world.pods(), "n0: b");
    world.pull_all();
    assert!(world.status("p").images[0].missing[0].message.len() < 500);
    for pause in [10, 20, 40] {
        world.wait(pause - 3);
        assert_eq!(world.pods(), "");
        world.wait(3);
        assert_eq!(
            (world.pods().as_str(), world.summary("p").as_str()),
            ("n0: a", "Incomplete 0/1 PullFailed")
        );
        world.fail_next("n0", "ErrImagePull", "denied");
    }
    world.wait(80);
    world.pull_all();
    assert_eq!(world.events, ["Prefetching", "PrefetchFailed", "Prefetched"]);
}

#[test]
fn failed_image_comes_last_at_the_next_turn_and_another_platform_is_not_retried() {
    let mut world = World::new(2);
    world.apply("p", json!({"images": [A, B], "nodesAtOnce": 1}));
    world.fail_next("n0", "ErrImagePull", "denied");
    world.wait(60);
    world.fail_next("n1", "ErrImagePull", "no match for platform in manifest");
    assert_eq!(world.pods(), "n0: b a");
    world.pull_all();
    world.wait(7200);
    assert_eq!(
        (world.pods().as_str(), world.summary("p").as_str()),
        ("", "Incomplete 1/2 OtherPlatform")
    );
}

#[test]
fn new_leader_stops_the_pods_if_the_cache_is_down() {
    let mut world = World::new(1);
    world.apply("p", json!({"images": [A, B]}));
    world.restart_without_cache();
    assert_eq!(world.pods(), "");
}

#[test]
fn image_counts_as_pulled_if_only_its_container_cannot_start() {
    let mut world = World::new(1);
    world.apply("p", json!({"images": [A, B]}));
    world.fail_next("n0", "CreateContainerError", "no such user");
    assert_eq!(
        (world.pods(), world.missing("p")),
        ("n0: b".to_owned(), vec!["b n0 Pulling".to_owned()])
    );
}

#[test]
fn image_that_the_cache_cannot_fetch_is_reported_with_the_error() {
    let mut world = World::new(12);
    world.cache(A, |state| {
        (state.phase, state.error) = (ImagePhase::Failed.into(), "not found".to_owned())
    });
    world.apply("p", json!({"images": [A]}));
    let status = world.status("p");
    assert_eq!(
        (status.images[0].missing_count, status.images[0].missing.len()),
        (12, 10)
    );
    assert_eq!(
        status.conditions[0].message,
        "images are missing on 12 of 12 nodes; a.test/a:1 on n0: the cache cannot fetch it: not found"
    );
    assert_eq!(world.events, ["PrefetchFailed"]);
}

#[test]
fn nodes_never_pull_from_the_source_while_the_cache_is_down() {
    let mut world = World::new(2);
    world.list_images("n1", &[A], 0);
    world.apply("p", json!({"images": [A]}));
    world.state.apply(Change::CacheUnreachable);
    world.wait(10);
    assert_eq!(
        (world.pods(), world.summary("p")),
        (String::new(), "Incomplete 1/2 NotCached".to_owned())
    );
    world.cache(A, |_| {});
    world.wait(10);
    assert_eq!(world.pods(), "n0: a");
}

#[test]
fn node_that_is_cut_off_frees_its_turn_and_goes_on_later() {
    let mut world = World::new(2);
    world.apply("p", json!({"images": [A, B], "nodesAtOnce": 1}));
    world.pull_next("n0");
    world.change_node("n0", |node| {
        node["status"]["conditions"][0]["status"] = json!("Unknown")
    });
    assert_eq!(world.pods(), "n1: a b");
    world.pull_all();
    assert_eq!(
        (world.summary("p"), world.missing("p")),
        (
            "Incomplete 1/2 NodeNotReady".to_owned(),
            vec!["b n0 NodeNotReady".into()]
        )
    );
    world.change_node("n0", |node| node["status"]["conditions"][0]["status"] = json!("True"));
    assert_eq!(world.pods(), "n0: b");
}

#[test]
fn pods_that_never_get_to_their_images_are_reported_and_replaced() {
    let unschedulable = json!({"conditions": [{"type": "PodScheduled", "status": "False", "reason": "Unschedulable"}]});
    let evicted = json!({"phase": "Failed", "message": "disk pressure"});
    for (status, seconds, reason) in [
        (unschedulable, 1, "NoPodSlot"),
        (evicted, 1, "PodFailed"),
        (json!({}), 301, "PodFailed"),
    ] {
        let mut world = World::new(1);
        world.apply("p", json!({"images": [A]}));
        world.change_pod("n0", |pod| pod["status"] = status);
        world.wait(seconds);
        assert_eq!(
            (world.pods(), world.missing("p")),
            (String::new(), vec![format!("a n0 {reason}")])
        );
        world.wait(10);
        world.pull_all();
        assert_eq!(world.summary("p"), "Ready 1/1 Prefetched");
    }
}

#[test]
fn pull_that_hangs_times_out() {
    let mut world = World::new(1);
    world.apply("p", json!({"images": [A, B]}));
    world.pull_next("n0");
    world.wait(3500);
    assert_eq!(world.missing("p"), ["b n0 Pulling"]);
    world.wait(101);
    assert_eq!(
        (world.pods(), world.missing("p")),
        (String::new(), vec!["b n0 PullFailed".to_owned()])
    );
}

#[test]
fn refused_pods_are_reported_and_not_tried_for_each_node() {
    let mut world = World::new(30);
    world.refusal = Some("exceeded quota");
    world.apply("p", json!({"images": [A]}));
    assert_eq!(
        (world.summary("p").as_str(), world.n_pods_created),
        ("Incomplete 0/30 PodRefused", 5)
    );
    world.refusal = None;
    world.wait(10);
    world.pull_all();
    assert_eq!(world.summary("p"), "Ready 30/30 Prefetched");
}

#[test]
fn full_disk_gets_the_images_that_fit_and_is_checked_again_later() {
    let mut world = World::new(1);
    world.used_gibibytes = 66;
    world.cache(B, |state| state.size_bytes = 3 << 30);
    world.apply("p", json!({"images": [A, B, C]}));
    world.pull_all();
    assert_eq!(
        (world.summary("p"), world.missing("p")),
        ("Incomplete 0/1 NoRoom".to_owned(), vec!["b n0 NoRoom".to_owned()])
    );
    let message = "the disk is 66 % full; 12.0 GiB more would make 78 %, and maxDiskPercent is 75";
    assert_eq!(world.status("p").images[1].missing[0].message, message);
    for (pause, used, summary) in [(600, 70, "Incomplete 0/1 NoRoom"), (1200, 50, "Ready 1/1 Prefetched")] {
        world.used_gibibytes = used;
        world.wait(pause - 100);
        assert_eq!(world.pods(), "");
        world.wait(101);
        world.pull_all();
        assert_eq!(world.summary("p"), summary);
    }
    assert_eq!(world.events.iter().filter(|event| **event == "NoRoom").count(), 1);
}
