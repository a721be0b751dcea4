//! What a new node with the startup taint waits for.

use proto::progress::ProxyState;

use super::*;
use crate::kubernetes::tainted_node::TaintedNode;

const COMPLETE: &str = "StartupComplete";
const INCOMPLETE: &str = "StartupIncomplete";

/// Returns a cluster whose node `n0` has just joined with the taint, and has a ready proxy.
fn joined(prefetches: &[&str]) -> World {
    let mut world = World::new(1);
    let settings = &mut world.state.startup.settings;
    settings.timeout = Duration::from_mins(5);
    settings.prefetches = prefetches.iter().map(|name| (*name).to_owned()).collect();
    let metadata = json!({"name": "n0", "uid": "n0", "creationTimestamp": now()});
    let node = json!({"metadata": metadata, "spec": {"taints": [{"key": "starting", "effect": "NoSchedule"}]}});
    let node = TaintedNode::of(&serde_json::from_value(node).unwrap(), "starting").unwrap();
    world
        .state
        .apply(Change::TaintedNode(WatchEvent::Changed("n0".to_owned(), node)));
    world
}

fn connect(world: &mut World, is_mirror_written: bool) {
    let mut proxy = ProxyState::default();
    proxy.is_mirror_written = is_mirror_written;
    world
        .state
        .apply(Change::ProxyStates([("n0".to_owned(), proxy)].into()));
    world.wait(1);
}

fn removal(world: &World) -> Option<Notice> {
    let actions = plan_all(&world.state, &policy(), world.now).actions;
    actions.into_iter().find_map(|action| match action {
        Action::Untaint { notice, .. } => Some(notice),
        _ => None,
    })
}

#[track_caller]
fn assert_removed(world: &World, reason: &str, part: &str) {
    let notice = removal(world).expect("the taint is removed");
    assert!(notice.reason == reason && notice.text.contains(part), "{notice:?}");
}

#[test]
fn taint_goes_once_the_ready_proxy_has_reached_the_cache() {
    let mut world = joined(&[]);
    assert_eq!(removal(&world), None);
    connect(&mut world, false);
    assert_removed(&world, COMPLETE, "1 s after");
    world.set_proxy("n0", Some(false));
    assert_eq!(removal(&world), None);
}

#[test]
fn taint_waits_for_the_files_of_a_proxy_that_writes_them() {
    let mut world = joined(&[]);
    let proxy = PodFacts {
        node: "n0".into(),
        is_ready_proxy: true,
        images: vec![PodImage::new(ImageField::Container, "mirror", "kuik".to_owned(), false)],
        ..PodFacts::default()
    };
    world
        .state
        .apply(Change::Pod(WatchEvent::Changed(PodKey::new("proxies", "n0"), proxy)));
    connect(&mut world, false);
    assert_eq!(removal(&world), None);
    connect(&mut world, true);
    assert_removed(&world, COMPLETE, "");
}

#[test]
fn taint_goes_at_its_deadline_with_the_reason() {
    let mut world = joined(&[]);
    world.set_proxy("n0", None);
    world.wait(299);
    assert_eq!(removal(&world), None);
    world.wait(1);
    assert_removed(&world, INCOMPLETE, "although no proxy is ready");
}

#[test]
fn controller_that_starts_after_the_deadline_first_asks_about_the_proxy() {
    let mut world = joined(&[]);
    world.wait(3600);
    assert_eq!(removal(&world), None);
    world.wait(15);
    assert_removed(&world, INCOMPLETE, "has not reached a cache node");
}

#[test]
fn node_does_not_wait_for_a_cache_that_is_down() {
    let mut world = joined(&["models"]);
    world.apply("models", json!({"images": [A]}));
    world.state.apply(Change::CacheUnreachable);
    assert_removed(&world, INCOMPLETE, "no cache node responds");
}

#[test]
fn named_prefetch_runs_first_and_holds_the_taint() {
    let mut world = joined(&["models", "elsewhere"]);
    world.apply("all", json!({"images": [C]}));
    world.apply(
        "elsewhere",
        json!({"images": [C], "nodeSelector": {"matchLabels": {"pool": "cpu"}}}),
    );
    world.apply("models", json!({"images": [A, B]}));
    assert_eq!(world.pods(), "", "a pull would fail, or bypass the cache");
    connect(&mut world, false);
    assert_eq!(world.pods(), "n0: a b");
    world.pull_next("n0");
    assert_eq!(removal(&world), None);
    world.pull_next("n0");
    assert_removed(&world, COMPLETE, "the Prefetch elsewhere does not select the node");
    world
        .state
        .apply(Change::TaintedNode(WatchEvent::Deleted("n0".to_owned())));
    world.wait(5);
    assert_eq!(world.pods(), "n0: c");
}

#[test]
fn prefetch_that_cannot_finish_is_named_at_the_deadline() {
    let mut world = joined(&["models"]);
    world.apply("models", json!({"images": ["a.test/unknown:1"]}));
    connect(&mut world, false);
    world.wait(300);
    assert_removed(&world, INCOMPLETE, "lacks a.test/unknown:1 of the Prefetch models");
    world.cache("a.test/unknown:1", |image| image.private = true);
    assert_removed(&world, INCOMPLETE, "lacks a private image of the Prefetch models");
}

#[test]
fn mistyped_prefetch_is_a_warning_and_delays_no_node() {
    let mut world = joined(&["modles"]);
    connect(&mut world, false);
    assert_removed(&world, INCOMPLETE, "the Prefetch modles is missing");
}

#[test]
fn node_waits_for_all_images_of_a_prefetch_but_a_recalled_one() {
    let mut world = joined(&["models"]);
    world.cache(A, |image| {
        image.set_phase(proto::v1::ImagePhase::Failed);
        image.error = proto::recall::message(&oci::Digest::sha256(b"a"), "steals tokens");
    });
    world.apply("models", json!({"images": [A, B]}));
    connect(&mut world, false);
    assert_eq!(world.pods(), "n0: b");
    assert_eq!(removal(&world), None);
    world.pull_next("n0");
    assert_removed(&world, INCOMPLETE, "the Prefetch models has a recalled image");
    world.apply(
        "models",
        json!({"images": [A, B], "nodeSelector": {"matchLabels": {"pool": "cpu"}}}),
    );
    assert_removed(&world, COMPLETE, "does not select the node");
}
