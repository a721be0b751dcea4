//! No command of an operator, and no old copy of the volumes, makes the cache lose an image that the store has.

use std::time::Duration;

use std::fs;
use std::path::Path;
use std::process::Command;

use e2e::{Cluster, ClusterBuilder, image};
use testkit::Image;

use crate::object_store::world::{HOST, MIB, PREFIX, Store, World, name, until};

const QUOTA: &str = "[storage]\nquota_bytes = 201326592\n";

fn one_node() -> World {
    World::start_with(|cluster, store| cluster.nodes(1).settings(&store.settings(PREFIX)))
}

/// Another installation on the same prefix, without a source.
fn neighbour(store: &Store) -> ClusterBuilder {
    let cluster = Cluster::builder().nodes(1).settings(&store.settings(PREFIX));
    cluster.upstream(HOST, "http://127.0.0.1:1")
}

fn copy(from: &Path, to: &Path) {
    assert!(
        Command::new("cp")
            .arg("-aT")
            .arg(from)
            .arg(to)
            .status()
            .unwrap()
            .success()
    );
}

fn wait_served(cluster: &Cluster, images: &[&Image]) {
    for image in images {
        until(&name(image), || {
            image::digests(cluster.proxy_url(), &name(image)).is_ok()
        });
    }
}

fn refusal(cluster: &Cluster, arguments: &[&str]) -> String {
    format!("{:#}", cluster.kuik_text(arguments).unwrap_err())
}

#[test]
#[ignore = "long: 60 s, needs an object store"]
fn volumes_of_a_snapshot_get_the_images_that_the_store_has_gained_since() {
    let (mut world, snapshot) = (one_node(), tempfile::tempdir().unwrap());
    let (old, volume) = (world.cache(1, 1000), world.cluster.nodes()[0].data.clone());
    world.wait_saved(&[&old]);
    world.cluster.stop().unwrap();
    copy(&volume, snapshot.path());
    world.cluster.restart().unwrap();
    let new = world.cache(2, 1000);
    world.wait_saved(&[&old, &new]);
    let objects = world.store.blobs();
    world.stop_source();
    world.cluster.stop().unwrap();
    fs::remove_dir_all(&volume).unwrap();
    copy(snapshot.path(), &volume);

    world.cluster.restart().unwrap();

    world.wait_saved(&[&old, &new]);
    wait_served(&world.cluster, &[&old, &new]);
    assert_eq!(world.store.blobs(), objects);
}

#[test]
#[ignore = "long: 100 s, needs an object store"]
fn nothing_is_deleted_while_a_clone_writes_its_heartbeats() {
    let world = World::start_with(|cluster, store| cluster.nodes(1).short_timers().settings(&store.settings(PREFIX)));
    let (image, path) = (world.cache(1, 1000), format!("{PREFIX}/v1/owner"));
    world.wait_saved(&[&image]);
    let (server, objects) = (&world.store.server, world.store.blobs());
    // Two clusters of one machine cannot have the same addresses, so the test writes in place of the clone.
    let beat = || {
        let mut owner: serde_json::Value = serde_json::from_slice(&server.get(&path).unwrap()).unwrap();
        owner["heartbeat"] = (owner["heartbeat"].as_u64().unwrap() + 1).into();
        server.put(&path, owner.to_string().into_bytes()).unwrap();
    };
    let beat_until = |what, is_done: &dyn Fn(&serde_json::Value) -> bool| {
        world.wait_store(what, |store| {
            beat();
            is_done(store)
        })
    };
    beat_until("the warning", &|store| {
        store["problem"].to_string().contains("a clone of this cluster")
    });

    let began_at = tokio::time::Instant::now();
    std::thread::scope(|scope| {
        scope.spawn(|| beat_until("several saves", &|_| began_at.elapsed().as_secs() > 40));
        world.kuik(&["remove", &name(&image)]);
        world.kuik(&["gc"]);
    });

    assert_eq!(
        (world.cluster.images().unwrap().len(), world.store.blobs()),
        (0, objects)
    );
    until("the deletions without the clone", || world.store.blobs().is_empty());
}

#[test]
#[ignore = "long: 90 s, needs an object store"]
fn survivor_that_was_away_gets_the_images_of_the_saved_state() {
    let mut world = World::start();
    world.wait_saved(&[]);
    let (survivor, snapshot) = (world.cluster.nodes()[2].data.clone(), tempfile::tempdir().unwrap());
    world.cluster.stop().unwrap();
    copy(&survivor, snapshot.path());
    world.cluster.restart().unwrap();
    let image = world.cache(1, 1000);
    world.wait_saved(&[&image]);
    world.stop_source();

    let lose_two_disks = |cluster: &Cluster| {
        for node in cluster.nodes() {
            fs::remove_dir_all(&node.data)?;
        }
        copy(snapshot.path(), &survivor);
        Ok(())
    };
    world.cluster.interrupt(&[0, 1, 2], lose_two_disks).unwrap();
    until("the recovery", || {
        world
            .cluster
            .kuik_text(&["recover", "--apply", "--lost", "0,1"])
            .is_ok()
    });

    wait_served(&world.cluster, &[&image]);
    let log = world.cluster.log_tail();
    assert!(!log.contains("SIGABRT"), "a planned restart is no crash: {log}");
}

#[test]
#[ignore = "long: 50 s, needs an object store"]
fn take_over_waits_for_the_end_of_the_owner_and_adds_its_images_with_their_pins() {
    let mut world = one_node();
    let image = world.cache(1, 1000);
    world.kuik(&["pin", &name(&image)]);
    world.wait_saved(&[&image]);
    let new = neighbour(&world.store).start().unwrap();
    let problem = || new.kuik(&["status"]).unwrap()["object_store"]["problem"].to_string();
    until("the advice", || problem().contains("kuik blobs take-over"));
    assert!(refusal(&new, &["blobs", "take-over"]).contains("may still run"));

    world.cluster.stop().unwrap();
    until("the take-over", || new.kuik_text(&["blobs", "take-over"]).is_ok());

    wait_served(&new, &[&image]);
    until("the pin", || {
        new.kuik(&["explain", &name(&image)]).unwrap()["desired"] == true
    });
}

#[test]
#[ignore = "long: 60 s, needs an object store"]
fn backup_from_before_the_store_leaves_the_store_in_use() {
    let mut world = World::start_with(|cluster, _| cluster.nodes(1).with_copies());
    let (image, directory) = (world.cache(1, 1000), tempfile::tempdir().unwrap());
    let backup = directory.path().join("kuik.backup").display().to_string();
    world.kuik(&["backup", &backup]);
    world
        .cluster
        .restart_with_settings(&world.store.settings(PREFIX))
        .unwrap();
    world.kuik(&["blobs", "move", "--to", "store"]);
    world.wait_stored(&[&image]);
    world.stop_source();
    world.delete_copies();

    for options in [&[][..], &["--force"]] {
        world.kuik(&[&["restore", &backup], options].concat());

        let store = world.wait_store("the store", |store| store["objects"]["count"] == 2);
        assert_eq!(store["home"], "store");
    }
    wait_served(&world.cluster, &[&image]);
}

#[test]
#[ignore = "long: 60 s, needs an object store"]
fn move_to_disks_that_are_too_small_is_refused() {
    let world = World::start_with(|cluster, store| cluster.nodes(1).settings(&(store.settings(PREFIX) + QUOTA)));
    let mut images = Vec::new();
    for number in 0..5 {
        images.push(world.cache(number, 36 * MIB));
        world.wait_stored(&images.iter().collect::<Vec<_>>());
    }

    for home in ["both", "nodes"] {
        let refusal = refusal(&world.cluster, &["blobs", "move", "--to", home]);
        assert!(
            refusal.contains("need 181 MiB on each disk") && refusal.contains("--force"),
            "{refusal}"
        );
    }

    world.wait_store("no move", |store| store["home"] == "store");
    assert!(
        world
            .kuik(&["blobs", "move", "--to", "store"])
            .contains("nothing changed")
    );
}

#[test]
#[ignore = "long: 30 s, needs an object store"]
fn image_in_a_store_that_was_left_out_of_the_settings_does_not_count_as_cached() {
    let mut world = one_node();
    let image = world.cache(1, 1000);
    world.wait_stored(&[&image]);
    world.stop_source();
    world.delete_copies();

    world.cluster.restart_with_settings("").unwrap();

    assert!(refusal(&world.cluster, &["warm", "--timeout=1s", &name(&image)]).contains("not cached"));
    assert!(world.cluster.log_tail().contains("cannot serve them without --blobs"));
}

#[test]
#[ignore = "long: 50 s, needs an object store"]
fn damaged_saved_state_is_neither_replaced_nor_ignored() {
    let mut world = one_node();
    let image = world.cache(1, 1000);
    world.wait_saved(&[&image]);
    world.cluster.stop().unwrap();
    let states = || world.store.server.objects(&format!("{PREFIX}/v1/state")).unwrap();
    let (saved, objects) = (states(), world.store.blobs());
    world
        .store
        .server
        .put(saved.first().unwrap(), b"KUIKMETA".to_vec())
        .unwrap();

    let new = neighbour(&world.store).start().unwrap();

    let problem = || new.kuik(&["status"]).unwrap()["object_store"]["problem"].to_string();
    until("the problem", || problem().contains("move that object away"));
    assert_eq!((states(), world.store.blobs()), (saved, objects));
}

#[test]
#[ignore = "long: 180 s, needs an object store"]
fn nodes_are_not_removed_while_the_images_do_not_fit_on_the_others() {
    let mut world = World::start_with(|cluster, _| cluster.with_copies().copies(1).settings(QUOTA));
    let images: Vec<_> = (0..12).map(|number| world.cache(number, 15 * MIB)).collect();
    world.stop_source();
    world.cluster.stop().unwrap();

    let refusal = format!("{:#}", world.cluster.restart_with(1).unwrap_err());

    assert!(refusal.contains("need 180.0 MiB on each remaining node"), "{refusal}");
    world.cluster.restart_with(2).unwrap();
    images.iter().for_each(|image| world.pull(image));
}

#[test]
#[ignore = "long: 90 s, needs an object store"]
fn more_copies_than_fit_evict_no_image() {
    let mut world = World::start_with(|cluster, _| cluster.with_copies().copies(1).settings(QUOTA));
    let images: Vec<_> = (0..12).map(|number| world.cache(number, 15 * MIB)).collect();
    world.stop_source();

    world.cluster.restart_with_copies(3).unwrap();
    std::thread::sleep(Duration::from_secs(45));

    assert!(world.kuik(&["status"]).contains(" missing"));
    images.iter().for_each(|image| world.pull(image));
}
