//! Scenarios for Prefetches. [`World`] plays the API server and the kubelets.

mod failures;
mod knowledge;
mod mirror_mode;
mod pace;
mod startup_taint;
mod world;

use serde_json::json;

use self::world::{A, B, C, World, digest};
use super::*;
use crate::kubernetes::prefetch_pod::PullPolicy;

#[test]
fn listed_images_reach_the_selected_nodes_and_no_pod_stays() {
    let mut world = World::new(3);
    world.change_node("n2", |node| node["metadata"]["labels"]["pool"] = json!("cpu"));
    world.apply(
        "p",
        json!({"images": [B, A], "nodeSelector": {"matchLabels": {"pool": "gpu"}}}),
    );
    assert_eq!(
        (world.summary("p"), world.pods()),
        ("Pulling 0/2 Pulling".to_owned(), "n0: b a; n1: b a".to_owned())
    );
    world.pull_next("n0");
    assert_eq!(world.missing("p"), ["b n1 Pulling", "a n0 Pulling", "a n1 Queued"]);
    world.pull_all();
    assert_eq!(
        (world.summary("p"), world.pods()),
        ("Ready 2/2 Prefetched".to_owned(), String::new())
    );
    assert_eq!(world.events, ["Prefetching", "Prefetched"]);

    world.add_node("new");
    assert_eq!(
        (world.summary("p"), world.pods()),
        ("Pulling 2/3 Pulling".to_owned(), "new: b a".to_owned())
    );
}

#[test]
fn nodes_wait_until_the_cache_has_an_image_and_it_stays_cached() {
    let mut world = World::new(1);
    world.cache(A, |state| {
        (state.phase, state.percent) = (ImagePhase::Filling.into(), 40)
    });
    world.apply("p", json!({"images": [A, B]}));
    assert_eq!(
        (world.pods(), world.missing("p")),
        ("n0: b".to_owned(), vec!["a n0 Caching".into(), "b n0 Pulling".into()])
    );
    let cluster = Cluster(world.state).image_with("i", A, unused_for(99));
    assert!(cluster.deleted().is_empty());
    let users = cluster.status("i").unwrap().0.used_by.unwrap().workloads;
    assert_eq!(
        (users[0].kind.as_str(), users[0].namespaced_name.as_str()),
        ("Prefetch", "p")
    );
    let is_desired = |action: &Action| matches!(action, Action::ChangeDesired(request) if request.put.len() == 2);
    assert!(cluster.plan().iter().any(is_desired));
}

#[test]
fn no_image_expires_before_the_prefetches_are_known() {
    let mut cluster = Cluster::new().image_with("i", A, unused_for(99));
    assert_eq!(cluster.deleted(), ["i"], "prefetching is off");
    cluster.0.prefetches.is_enabled = true;
    assert!(cluster.deleted().is_empty());
}

#[test]
fn invalid_edit_of_a_prefetch_keeps_its_valid_images() {
    let mut world = World::new(1);
    world.apply("p", json!({"images": [A]}));
    world.apply("p", json!({"images": [A, "No Image"], "refreshInterval": "soon"}));
    assert_eq!(world.state.prefetches.by_image().iter().count(), 1);
    assert!(world.status("p").images[0].public);
    let is_kept = |action: &Action| matches!(action, Action::ChangeDesired(request) if request.put.len() == 1);
    assert!(plan_all(&world.state, &policy(), now()).actions.iter().any(is_kept));
    world.apply("p", json!({"images": ["No Image"]}));
    assert_eq!(world.state.prefetches.by_image().iter().count(), 0);
}

#[test]
fn limits_hold_for_each_prefetch_and_for_all_and_the_prefetches_take_turns() {
    let mut world = World::new(9);
    world.nodes_at_once = 5;
    world.apply("one", json!({"images": [A], "nodesAtOnce": 2}));
    assert_eq!(world.pods(), "n0: a; n1: a");
    world.apply("two", json!({"images": [B], "nodesAtOnce": 9}));
    assert_eq!(world.pods(), "n0: a; n1: a; n2: b; n3: b; n4: b");
    world.pull_next("n0");
    assert_eq!(world.pods(), "n1: a; n2: b; n3: b; n4: b; n5: a");
    world.pull_all();
    assert_eq!(
        [world.summary("one"), world.summary("two")],
        ["Ready 9/9 Prefetched"; 2]
    );
    assert_eq!(world.n_pods_created, 18);
}

#[test]
fn prefetching_gives_way_to_starting_pods_but_not_forever() {
    let mut world = World::new(2);
    world.start_pod("n0", &["a.test/x"]);
    world.apply("p", json!({"images": [A, B, C]}));
    assert_eq!(world.pods(), "n1: a b c");
    world.start_pod("n1", &["a.test/x"]);
    assert_eq!(world.pods(), "n1: a b c", "the kubelet's queue lets one image pass");
    world.start_pod("n1", &["a.test/x", "a.test/y"]);
    assert_eq!(world.pods(), "");
    world.wait(60);
    assert_eq!(world.pods(), "n0: a b c; n1: a b c");
}

#[test]
fn moved_tag_is_pulled_again_once_the_cache_has_it() {
    let mut world = World::new(2);
    world.apply(
        "follows",
        json!({"images": [A], "nodeSelector": {"matchLabels": {"name": "n0"}}}),
    );
    world.apply("keeps", json!({"images": [A], "refreshInterval": "0s"}));
    world.pull_all();
    assert_eq!(world.refreshes, ["follows"]);
    world.wait(3601);
    assert_eq!(world.refreshes, ["follows"; 2]);
    world.cache(A, |state| state.source_digest = digest('2'));
    assert_eq!(
        (world.summary("follows"), world.pods()),
        ("Pulling 1/1 Caching".to_owned(), String::new())
    );
    world.cache(A, |state| {
        (state.digest, state.source_digest) = (digest('2'), digest('2'))
    });
    assert_eq!(
        (world.pods(), world.policy_on("n0")),
        ("n0: a".to_owned(), PullPolicy::Always)
    );
    world.pull_all();
    assert_eq!(
        [world.summary("follows"), world.summary("keeps")],
        ["Ready 1/1 Prefetched", "Ready 2/2 Prefetched"]
    );
    assert_eq!(world.status("keeps").images[0].outdated, 1);

    // A freeze or a cool-down keeps the image that the cache serves.
    world.cache(A, |state| {
        (state.digest, state.source_digest, state.held_back) = (digest('2'), digest('3'), true)
    });
    assert_eq!(world.summary("follows"), "Ready 1/1 Prefetched");
}

#[test]
fn only_the_first_check_of_a_tag_is_waited_for_and_a_failed_check_is_reported() {
    for stale in [false, true] {
        let mut world = World::new(1);
        world.list_images("n0", &[A], 0);
        world.cache(A, |state| (state.checked_at_ms, state.stale) = (1, stale));
        world.state.apply(Change::CacheUnreachable);
        world.apply("p", json!({"images": [A]}));
        assert_eq!(world.summary("p"), "Incomplete 1/1 NotCached");
        world.cache(A, |state| (state.checked_at_ms, state.stale) = (1, stale));
        assert_eq!(world.summary("p"), "Pulling 1/1 Caching");
        for seconds in [3, 3600] {
            world.wait(seconds);
            assert_eq!(world.summary("p"), "Ready 1/1 Prefetched");
        }
        assert_eq!((world.status("p").images[0].stale, world.refreshes.len()), (stale, 2));
    }
}

#[test]
fn prefetch_of_a_recalled_image_is_incomplete_although_all_nodes_have_it() {
    let mut world = World::new(1);
    world.list_images("n0", &[A], 0);
    world.apply("p", json!({"images": [A]}));
    world.wait(3);
    assert_eq!(world.summary("p"), "Ready 1/1 Prefetched");
    world.cache(A, |image| {
        image.set_phase(ImagePhase::Failed);
        image.error = proto::recall::message(&oci::Digest::sha256(b"a"), "steals tokens");
    });
    assert_eq!(world.summary("p"), "Incomplete 1/1 NotCached");
    assert!(world.status("p").conditions[0].message.contains("steals tokens"));
}

#[test]
fn workloads_are_selected_and_each_spelling_is_pulled() {
    let mut world = World::new(1);
    world.cache(NGINX, |_| {});
    world.add_workload("shop/web", "web", &[A, "nginx"]);
    world.add_workload("shop/db", "db", &[B]);
    world.add_workload("other/web", "web", &[C, "docker.io/library/nginx:latest"]);
    let workloads = json!({"namespaces": ["shop"], "selector": {"matchLabels": {"tier": "web"}}});
    world.apply("p", json!({"workloads": workloads}));
    assert_eq!(world.pods(), "n0: a docker.io/library/nginx:latest nginx:latest");
    world.pull_all();
    world.add_workload("shop/web", "web", &[B]);
    assert_eq!(world.pods(), "n0: b");
    world.pull_all();

    let many: Vec<String> = (0..103).map(|n| format!("a.test/many:{n}")).collect();
    many.iter().for_each(|image| world.cache(image, |_| {}));
    world.add_workload("shop/web", "web", &many.iter().map(String::as_str).collect::<Vec<_>>());
    world.pull_all();
    assert_eq!(world.summary("p"), "Incomplete 1/1 TooManyImages");
}

#[test]
fn without_a_selector_only_nodes_that_run_pods_are_selected() {
    let mut world = World::new(5);
    world.change_node("n4", |node| {
        node["spec"]["taints"] = json!([{"key": "karpenter.sh/disrupted"}])
    });
    world.change_node("n0", |node| {
        node["spec"]["taints"] = json!([{"key": "node-role.kubernetes.io/control-plane"}])
    });
    world.change_node("n1", |node| node["spec"]["unschedulable"] = json!(true));
    world.set_proxy("n2", None);
    world.apply("p", json!({"images": [A]}));
    world.pull_all();
    assert_eq!(world.summary("p"), "Ready 1/1 Prefetched");
    world.apply(
        "p",
        json!({"images": [A], "nodeSelector": {"matchLabels": {"pool": "gpu"}}}),
    );
    world.pull_all();
    assert_eq!(
        (world.summary("p"), world.missing("p")),
        ("Incomplete 2/3 NoProxy".to_owned(), vec!["a n2 NoProxy".to_owned()])
    );
    world.apply(
        "p",
        json!({"images": [A], "nodeSelector": {"matchLabels": {"pool": "typo"}}}),
    );
    assert_eq!(world.summary("p"), "Incomplete 0/0 NoNodes");
}

#[test]
fn pods_stop_when_their_prefetch_is_paused_changed_or_deleted() {
    let mut world = World::new(1);
    world.apply("p", json!({"images": [A, B]}));
    world.apply("p", json!({"images": [A, B], "paused": true}));
    world.wait(10);
    assert_eq!(
        (world.summary("p"), world.pods()),
        ("Paused 0/1 Paused".to_owned(), String::new())
    );
    world.apply("p", json!({"images": [A, B]}));
    world.apply("p", json!({"images": [A]}));
    world.wait(10);
    assert_eq!(world.pods(), "n0: a");
    world.delete("p");
    assert_eq!(world.pods(), "");
}

#[test]
fn invalid_prefetch_names_its_fields_and_costs_only_itself() {
    let mut world = World::new(1);
    let expression = json!({"matchExpressions": [{"key": "a", "operator": "in"}]});
    for (spec, said) in [
        (
            json!({"images": [A, "No Image"]}),
            r#"spec.images[1]: "No Image" is not a valid image"#,
        ),
        (
            json!({"images": ["localhost:7439/nginx"]}),
            r#"spec.images[0]: "localhost:7439/nginx" names a registry on the node"#,
        ),
        (
            json!({"images": ["[2001:db8::1]:5000/a"]}),
            "cannot be pulled through the cache",
        ),
        (json!({}), "spec.images: \"\" needs an image"),
        (
            json!({"images": [A], "refreshInterval": "1d"}),
            r#"spec.refreshInterval: "1d" is not a duration"#,
        ),
        (json!({"images": [A], "refreshInterval": "5s"}), "is below 30s"),
        (
            json!({"images": [A], "nodeSelector": {}}),
            "write labels below matchLabels",
        ),
        (
            json!({"workloads": {"selector": expression}}),
            r#"spec.workloads.selector.matchExpressions[0].operator: "in""#,
        ),
    ] {
        world.apply("bad", spec);
        let status = world.status("bad");
        assert!(
            status.phase.unwrap() == "InvalidSpec" && status.conditions[0].message.contains(said),
            "{:?}",
            status.conditions
        );
    }
    world.apply("good", json!({"images": [B]}));
    assert_eq!(world.pods(), "n0: b");
}

#[test]
fn prefetch_says_how_to_turn_prefetching_on() {
    let mut world = World::new(1);
    world.restart(false);
    world.apply("p", json!({"images": [A]}));
    assert!(
        world.status("p").conditions[0]
            .message
            .contains("prefetch.enabled=true")
    );
    assert_eq!(
        (world.summary("p"), world.pods()),
        ("Disabled - Disabled".to_owned(), String::new())
    );
    assert!(world.state.prefetches.by_image().iter().next().is_none());
    world.restart(true);
    assert_eq!(world.pods(), "n0: a");
}

#[test]
fn node_may_pull_a_private_image_only_while_its_prefetch_pod_exists() {
    let mut world = World::new(1);
    world.cache(A, |state| state.private = true);
    world.apply("p", json!({"images": [A]}));
    assert_eq!(
        (world.summary("p"), world.pods()),
        ("Incomplete 0/1 NoGrant".to_owned(), String::new())
    );
    let key = GrantKey::new("team", Image::parse(A).unwrap().repository());
    world
        .state
        .record_grant(key, crate::state::GrantResult::Granted, BTreeSet::new(), now());
    world.wait(1);
    assert_eq!(
        (world.pods(), world.node_access()),
        ("n0: a".to_owned(), "n0: a.test/a".to_owned())
    );
    world.pull_all();
    assert_eq!(world.node_access(), "");
    world.apply("p", json!({"images": [A, B]}));
    assert!(
        world
            .status("p")
            .images
            .iter()
            .map(|image| image.public)
            .eq([false, true])
    );
}

#[test]
fn workload_cannot_have_the_private_image_of_another_namespace_prefetched() {
    let mut world = World::new(1);
    world.cache(A, |state| state.private = true);
    let key = GrantKey::new("team", Image::parse(A).unwrap().repository());
    world
        .state
        .record_grant(key, crate::state::GrantResult::Granted, BTreeSet::new(), now());
    world.add_workload("other/thief", "web", &[A]);
    world.add_workload("team/unselected", "db", &[A]);
    world.apply(
        "p",
        json!({"workloads": {"selector": {"matchLabels": {"tier": "web"}}}}),
    );
    assert_eq!(
        (world.summary("p").as_str(), world.pods().as_str()),
        ("Incomplete 0/1 NoGrant", "")
    );
    world.add_workload("team/owner", "web", &[A]);
    assert_eq!(world.pods(), "n0: a");
}

#[test]
fn prefetch_pod_is_no_user_of_its_images_and_never_gets_the_original_image() {
    let mut world = World::new(1);
    world.apply("p", json!({"images": [A]}));
    let proxies = crate::kubernetes::pod::Proxies {
        namespace: "proxies".to_owned(),
        release_namespace: "kuik".to_owned(),
        port: 7439,
    };
    let pod = serde_json::from_value(world.pod_on("n0").clone()).unwrap();
    assert_eq!(crate::kubernetes::pod::reduce(&pod, &proxies), None);
}

#[test]
fn image_that_a_workload_never_pulls_is_not_prefetched() {
    let mut world = World::new(1);
    world.add_workload("shop/web", "web", &[A]);
    world.pull_policy = "Never";
    world.add_workload("shop/preloaded", "web", &[B]);
    world.apply("p", json!({"workloads": {}}));
    assert_eq!(world.pods(), "n0: a");
}
