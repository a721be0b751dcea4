//! Pulls go on while the store is unreachable, refuses the keys, or loses objects.

use std::time::Duration;

use e2e::{Fault, image};
use proto::object_store::Provider;
use testkit::Image;

use crate::object_store::world::{MIB, PREFIX, World, name, small_image, until, with_large_manifest};

#[test]
#[ignore = "needs an object store"]
fn pulls_go_on_without_the_store_and_uploads_follow_later() {
    let mut world = World::start();
    let old = world.cache(1, MIB);
    world.wait_stored(&[&old]);
    world.store.relay.set_fault(Fault::Silence);
    world.delete_copies();

    world.pull(&old);
    let new = world.cache(2, MIB);

    world.wait_problem(&["unreachable", "slow"]);
    (0..3).for_each(|node| world.cluster.wait_ready(node).unwrap());
    world.store.relay.set_fault(Fault::Reset);
    let metric = "kube_image_keeper_node_store_problem{kind=\"unreachable\"} 1";
    until("the metric", || world.metrics(0).contains(metric));
    world.store.relay.set_fault(Fault::None);
    world.wait_stored(&[&old, &new]);
}

#[test]
#[ignore = "needs an object store"]
fn new_keys_are_used_without_a_restart_and_never_shown() {
    let world = World::start();
    world.store.set_keys(&world.store.wrong_keys());
    world.wait_problem(&["refusing"]);
    let image = world.cache(1, MIB);
    let shown = [world.kuik(&["status"]), world.metrics(0), world.cluster.log_tail()].concat();
    assert!(!shown.contains("canary"), "{shown}");

    world.store.set_keys(&world.store.server.keys());

    world.wait_stored(&[&image]);
}

#[test]
#[ignore = "needs an object store"]
fn missing_and_corrupt_objects_fail_no_pull_and_are_replaced() {
    let mut world = World::start();
    let images = [(1, MIB), (2, 3 * MIB), (3, 1000), (4, 1000)].map(|(number, bytes)| world.cache(number, bytes));
    let [missing, corrupt, _never_pulled, _truncated] = &images;
    world.wait_stored(&images.each_ref());
    let objects = images.each_ref().map(|image| world.store.layer_of(image).unwrap());
    let mut content = world.store.server.get(&objects[1]).unwrap();
    content[MIB + 1] ^= 1;
    world.store.server.put(&objects[1], content).unwrap();
    world.delete_copies();
    world.wait_store("a save", |store| !store["saved_ms_ago"].is_null());

    world.pull(corrupt);
    // The search after the start must have ended, or it would find the next three.
    std::thread::sleep(Duration::from_secs(3));
    // The pull finds one of them, and makes its node search for others.
    [&objects[0], &objects[2]]
        .iter()
        .for_each(|object| world.store.server.delete(object).unwrap());
    world.store.server.put(&objects[3], vec![0; 500]).unwrap();
    world.pull(missing);

    for (image, bad) in images.iter().zip(objects) {
        until("a new object", || {
            world.store.layer_of(image).is_some_and(|object| object != bad)
        });
    }
    world.wait_stored(&images.each_ref());
    world.stop_source();
    world.delete_copies();
    images.iter().for_each(|image| world.pull(image));
}

#[test]
#[ignore = "needs an object store"]
fn broken_connections_and_one_unreadable_object_fail_no_other_pull() {
    let mut world = World::start_with(|cluster, store| cluster.nodes(1).settings(&store.settings(PREFIX)));
    let [large, unreadable] = [(1, 24 * MIB), (2, MIB)].map(|(number, bytes)| world.cache(number, bytes));
    let other = world.cache_image(with_large_manifest(small_image(3, MIB)));
    world.wait_stored(&[&large, &unreadable, &other]);
    world.stop_source();
    world.delete_copies();
    // The proxy would hide a failure of the node by trying again.
    let pull = |image: &Image| image::digests(&world.cluster.nodes()[0].url, &name(image));
    let path = &*unreadable.largest_blob().0.as_str().replace("sha256:", "").leak();
    let response = |status, code| Fault::Respond {
        method: "GET",
        path,
        status,
        code,
    };

    world.store.relay.set_fault(Fault::CutAfter(2 * MIB as u64));
    pull(&large).unwrap();

    world.store.relay.set_fault(response(500, "InternalError"));
    pull(&unreadable).unwrap_err();
    pull(&other).unwrap();

    world.store.relay.set_fault(response(403, "InvalidObjectState"));
    pull(&unreadable).unwrap_err();
    assert!(world.wait_problem(&["corrupt"]).contains(path));
    let listed = world.cluster.kuik(&["images"]).unwrap();
    let are_complete = [0, 1, 2].map(|row| listed["images"][row]["complete"] == true);
    assert_eq!(are_complete, [true, false, true], "{listed}");
}

#[test]
#[ignore = "long: 30 s, needs an object store"]
fn missing_objects_are_found_although_the_store_refuses_to_delete() {
    let mut world = World::start_with(|cluster, store| cluster.nodes(1).settings(&store.settings(PREFIX)));
    let (kept, removed) = (world.cache(1, 1000), world.cache(2, 1000));
    world.wait_stored(&[&kept, &removed]);
    let (object, locked) = (world.store.layer_of(&kept).unwrap(), world.store.layer_of(&removed));
    let is_azure = world.store.server.provider() == Provider::Azure;
    world.store.relay.set_fault(Fault::Respond {
        method: if is_azure { "POST" } else { "DELETE" },
        path: "",
        status: 403,
        code: "AccessDenied",
    });
    world.kuik(&["remove", &name(&removed)]);
    world.kuik(&["gc"]);
    world.wait_problem(&["refusing"]);
    world.store.server.delete(&object).unwrap();

    world.delete_copies();

    until("a new object", || {
        world.store.layer_of(&kept).is_some_and(|new| new != object)
    });
    assert_eq!(world.store.layer_of(&removed), locked);
}

#[test]
#[ignore = "long: 30 s, needs an object store"]
fn each_refusal_and_lie_is_named_and_loses_nothing() {
    let mut world = World::start_with(|cluster, store| cluster.nodes(1).settings(&store.settings(PREFIX)));
    let mut images = Vec::new();
    for (method, path, status, code, kind) in [
        ("PUT", "blobs", 200, "", "corrupt"),
        ("PUT", "", 503, "SlowDown", "throttling"),
        ("PUT", "", 403, "QuotaExceeded", "full"),
        ("", "", 403, "RequestTimeTooSkewed", "clock"),
        ("", "", 404, "NoSuchBucket", "misconfigured"),
    ] {
        world.store.relay.set_fault(Fault::Respond {
            method,
            path,
            status,
            code,
        });
        images.push(world.cache(images.len() as u64, 1000));
        world.wait_problem(&[kind]);
        let metric = format!("kube_image_keeper_node_store_problem{{kind=\"{kind}\"}} 1");
        until("the metric", || world.metrics(0).contains(&metric));
        world.cluster.wait_ready(0).unwrap();
    }
    world.stop_source();

    world.store.relay.set_fault(Fault::None);

    world.wait_stored(&images.iter().collect::<Vec<_>>());
    world.delete_copies();
    images.iter().for_each(|image| world.pull(image));
}
