//! A new cluster continues with the state in the store. One that only seems to be its successor harms nothing.

use std::process::Command;

use e2e::{Process, image, program};
use testkit::free_port;

use crate::object_store::world::{HOST, MIB, PREFIX, World, name, until};

#[test]
#[ignore = "needs an object store"]
fn images_outlive_all_disks() {
    let mut world = World::start();
    let images = [world.cache(1, 6 * MIB), world.cache(2, 1000)];
    world.wait_saved(&images.each_ref());
    world.stop_source();
    world.cluster.stop().unwrap();
    std::fs::remove_dir_all(world.cluster.data()).unwrap();

    world.cluster.restart().unwrap();

    assert!(world.wait_problem(&["foreign"]).contains("silent for 12 s"));
    world.wait_stored(&images.each_ref());
    until("all nodes to follow", || {
        let status = world.cluster.kuik(&["status"]).unwrap_or_default();
        status["voters"].as_array().is_some_and(|voters| voters.len() == 3)
    });
    images.iter().for_each(|image| world.pull(image));
    world.wait_store("a save by the new cluster", |store| !store["saved_ms_ago"].is_null());
}

#[test]
#[ignore = "long: 25 s, needs an object store"]
fn restored_backup_gets_its_deleted_objects_back_without_a_pull() {
    let mut world = World::start_with(|cluster, store| cluster.nodes(1).settings(&store.settings(PREFIX)));
    let (image, directory) = (world.cache(1, MIB), tempfile::tempdir().unwrap());
    let backup = directory.path().join("kuik.backup");
    world.wait_stored(&[&image]);
    world.kuik(&["backup", backup.to_str().unwrap()]);
    world.kuik(&["remove", &name(&image)]);
    world.kuik(&["gc"]);
    until("the objects to be deleted", || world.store.blobs().is_empty());

    world.kuik(&["restore", backup.to_str().unwrap()]);

    until("new objects", || world.store.blobs().len() == 2);
    world.wait_stored(&[&image]);
    world.stop_source();
    world.delete_copies();
    world.pull(&image);
}

#[test]
#[ignore = "long: 35 s, needs an object store"]
fn second_cluster_and_wrong_prefix_change_nothing() {
    let mut world = World::start();
    let image = world.cache(1, MIB);
    world.wait_stored(&[&image]);
    let objects = world.store.blobs();

    let directory = tempfile::tempdir().unwrap();
    let (config, listen) = (directory.path().join("kuik.toml"), format!("127.0.0.1:{}", free_port()));
    std::fs::write(&config, world.store.settings(PREFIX)).unwrap();
    let kuik = |arguments: &[&str]| {
        let mut command = Command::new(program("kuik").unwrap());
        command.args(arguments).arg("--data").arg(directory.path().join("data"));
        command
    };
    let upstream = format!("{HOST}={}", world.source.url());
    let mut up = kuik(&["up", "--nodes", "1", "--listen", &listen, "--upstream", &upstream]);
    let mut second = Process::start(up.arg("--config").arg(config), &directory.path().join("log")).unwrap();
    let status = || String::from_utf8(kuik(&["status", "--output=wide"]).output().unwrap().stdout).unwrap();
    let belongs = format!("belongs to cluster {}", world.cluster.id());
    until("the second cluster to notice the first", || status().contains(&belongs));
    image::digests(&format!("http://{listen}"), &name(&image)).unwrap();
    until("its blobs to wait", || status().contains("2 to upload"));
    second.stop().unwrap();
    assert_eq!(world.store.blobs(), objects);

    world.stop_source();
    let (wrong, right) = (world.store.settings("typo"), world.store.settings(PREFIX));
    world.cluster.restart_with_settings(&wrong).unwrap();
    assert!(
        world
            .wait_problem(&["misconfigured"])
            .contains("check bucket and prefix")
    );
    assert_eq!(world.store.server.objects("typo").unwrap().len(), 0);
    world.cluster.restart_with_settings(&right).unwrap();
    world.delete_copies();
    world.pull(&image);

    world.cluster.restart_with_settings(&wrong).unwrap();
    world.kuik(&["blobs", "take-over"]);
    world.wait_store("a save in the other prefix", |store| !store["saved_ms_ago"].is_null());
    assert_eq!(world.store.blobs(), objects);
}
