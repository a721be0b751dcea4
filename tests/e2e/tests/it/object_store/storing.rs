//! Blobs reach the store, are served from it, move back, and are deleted.

use std::time::Duration;

use e2e::{ConnectionLimit, Fault, stored_blobs, wait};
use testkit::Image;

use crate::object_store::world::{DEADLINE, MIB, PREFIX, World, name, small_image, until, with_large_manifest};

const REFUSED_UPLOADS: Fault = Fault::Respond {
    method: "PUT",
    path: "blobs",
    status: 403,
    code: "AccessDenied",
};

#[test]
#[ignore = "needs an object store"]
fn images_are_served_from_the_store_without_copies_and_without_the_source() {
    let world = World::start_with(|cluster, store| {
        let cluster = cluster.argument("--blobs").argument(&store.url(PREFIX));
        let keys = store.server.keys().into_iter();
        keys.fold(cluster, |cluster, (name, key)| cluster.variable(name, key))
    });
    let mut world = world;
    let large_manifest = world.cache_image(with_large_manifest(small_image(3, 1)));
    let images = [world.cache(1, 11 * MIB), world.cache(2, 10 * MIB), large_manifest];
    world.wait_stored(&images.each_ref());
    world.stop_source();
    world.delete_copies();
    let explained = world.kuik(&["explain", &name(&images[0])]);
    assert!(
        explained.contains("or in the object store") && !explained.contains("missing"),
        "{explained}"
    );

    images.iter().for_each(|image| world.pull(image));

    let status = world.kuik(&["status"]);
    assert!(
        status.contains(&format!(
            "object store  {}: 7 blobs",
            world.store.server.location(PREFIX)
        )),
        "{status}"
    );
    assert_eq!(world.cluster.kuik(&["status"]).unwrap()["copies"]["missing"], 0);
}

#[test]
#[ignore = "needs an object store"]
fn large_layer_is_read_in_several_ranges_if_the_store_limits_each_connection() {
    let mut world = World::start_with(|cluster, store| cluster.nodes(1).settings(&store.settings(PREFIX)));
    let image = world.cache(1, 41 * MIB);
    world.wait_stored(&[&image]);
    world.stop_source();
    world.store.relay.set_connection_limit(ConnectionLimit {
        bytes_per_second: 5_000_000,
        latency: Duration::from_millis(5),
    });
    let hex = image.largest_blob().0.as_str().trim_start_matches("sha256:");

    // A node on a busy machine may find that the connection is not its limit.
    let read = wait::until(DEADLINE, "a read in ranges", || {
        let n_before = world.store.relay.requests(hex).len();
        world.delete_copies();
        world.pull(&image);
        Ok((world.store.relay.requests(hex).len() > n_before + 4).then_some(()))
    });

    read.unwrap();
    world.wait_stored(&[&image]);
}

#[test]
#[ignore = "long: 60 s, needs an object store"]
fn cache_holds_more_than_its_disk() {
    let world = World::start_with(|cluster, store| {
        let settings = format!("{}[storage]\nquota_bytes = {}\n", store.settings(PREFIX), 192 * MIB);
        cluster.nodes(1).settings(&settings)
    });
    let mut world = world;
    // Until the store has worked once, a full disk removes images as without a store.
    let mut images = vec![world.cache(0, 10 * MIB)];
    world.wait_stored(&[&images[0]]);
    images.extend((1..20).map(|number| world.cache(number, 10 * MIB)));
    world.wait_stored(&images.iter().collect::<Vec<_>>());
    world.stop_source();

    images.iter().for_each(|image| world.pull(image));

    assert!(world.cluster.disk_usage(0) < 192 << 20);
    assert!(world.metrics(0).contains("kube_image_keeper_node_evicted_bytes_total"));
}

#[test]
#[ignore = "long: 35 s, needs an object store"]
fn existing_cluster_moves_its_blobs_only_on_request_and_both_ways() {
    let mut world = World::start_with(|cluster, _| cluster);
    let images = [world.cache(1, 6 * MIB), world.cache(2, 1000)];
    let refused = world
        .cluster
        .kuik_text(&["blobs", "move", "--to", "store"])
        .unwrap_err();
    assert!(
        refused.to_string().contains("no object store is configured"),
        "{refused}"
    );
    world.stop_source();
    let settings = world.store.settings(PREFIX);
    world.cluster.restart_with_settings(&settings).unwrap();
    assert!(world.kuik(&["status"]).contains("kuik blobs move --to store"));
    images.iter().for_each(|image| world.pull(image));
    assert_eq!(world.store.relay.requests(" /"), [""; 0]);

    // The move cannot end before the restart.
    world.store.relay.set_fault(REFUSED_UPLOADS);
    world.kuik(&["blobs", "move", "--to", "store"]);
    world.wait_store("the move to begin", |store| store["waiting"].as_u64() > Some(0));
    world.cluster.stop().unwrap();
    world.store.relay.set_fault(Fault::None);
    world.cluster.restart().unwrap();
    world.wait_stored(&images.each_ref());
    world.kuik(&["blobs", "move", "--to", "both"]);
    world.delete_copies();
    world.kuik(&["blobs", "move", "--to", "nodes"]);
    world.wait_stored(&[]);

    for node in world.cluster.nodes() {
        assert_eq!(stored_blobs(&node.data).unwrap().len(), 4);
    }
    until("the objects to be deleted", || world.store.blobs().is_empty());
    world.cluster.restart_with_settings("").unwrap();
    images.iter().for_each(|image| world.pull(image));
    assert!(world.cluster.kuik(&["status"]).unwrap()["object_store"].is_null());
}

#[test]
#[ignore = "long: 45 s, needs an object store"]
fn objects_of_removed_images_and_of_killed_uploads_are_deleted() {
    let points = tempfile::tempdir().unwrap();
    let mut world = World::start_with(|cluster, store| {
        let cluster = cluster.short_timers().kill_points(points.path());
        cluster.settings(&store.settings(PREFIX))
    });
    let (kept, removed) = (world.cache(1, 6 * MIB), world.cache(2, 1000));
    world.wait_stored(&[&kept, &removed]);
    let files = ["object-parts-sent", "object-uploaded"].map(|point| points.path().join(point));
    files.iter().for_each(|file| std::fs::write(file, "").unwrap());
    let interrupted = world.cache(3, 6 * MIB);
    world.wait_stored(&[&kept, &removed, &interrupted]);
    assert!(!files.iter().any(|file| file.exists()), "a node was not killed");

    world.kuik(&["remove", &name(&removed)]);
    world.kuik(&["gc"]);

    world.wait_stored(&[&kept, &interrupted]);
    until("the garbage to be deleted", || world.store.blobs().len() == 4);
    until("the parts to be deleted", || {
        !world.store.server.has_unfinished_uploads().unwrap()
    });
    world.stop_source();
    world.delete_copies();
    [kept, interrupted].iter().for_each(|image| world.pull(image));
}

#[test]
#[ignore = "long: 25 s, needs an object store"]
fn orphans_are_deleted_and_missing_objects_are_found_without_a_pull() {
    let mut world = World::start_with(|cluster, store| cluster.nodes(1).settings(&store.settings(PREFIX)));
    // The first hour is that of the digests that begin with 00.
    let is_first = |image: &Image| image.largest_blob().0.as_str().starts_with("sha256:00");
    let number = (0..).find(|number| is_first(&small_image(*number, 5000))).unwrap();
    let image = world.cache(number, 5000);
    world.wait_stored(&[&image]);
    let (object, server) = (world.store.layer_of(&image).unwrap(), &world.store.server);
    let (orphan, foreign) = (format!("{object}999"), format!("{PREFIX}/v1/blobs/00/notes.txt"));
    [&orphan, &foreign]
        .iter()
        .for_each(|name| server.put(name, vec![1]).unwrap());
    server.delete(&object).unwrap();

    world.delete_copies();

    until("a new object", || {
        world.store.layer_of(&image).is_some_and(|new| new != orphan)
    });
    let objects = world.store.blobs();
    assert!(objects.contains(&foreign) && !objects.contains(&orphan), "{objects:?}");
}
