//! Loaded images with tag rules, quotas, garbage collection, restores, lost disks and an object store.

use e2e::{http, wait};

use super::*;
use crate::faults::world::{RECOVERY_MAX, World};
use crate::object_store::world::World as StoreWorld;

#[test]
#[ignore = "long: 10 s"]
fn tag_moves_only_on_request_and_its_source_still_wins() {
    let (laptop, mut world) = (Laptop::with(&[]), World::start(|cluster, _| cluster.nodes(1)));
    let (pulled, loaded, pushed) = (app("1", 1), app("1", 2), app("1", 3));
    let (load, tag) = (format!("load {}", laptop.archive(&loaded)), name(&pulled));
    world.source.push(&pulled);
    world.cache(&pulled);
    world.say(&["tag-rule", &tag, "--cool-down", "24h"]);
    expect(&world.cluster, &format!("{load} --missing"), (0, "is left alone"));
    expect(&world.cluster, &format!("{load} --replace"), (1, "pulls follow it"));
    world.stop_source();
    expect(&world.cluster, &load, (1, "add --replace"));
    expect(
        &world.cluster,
        &format!("warm {HOST}/app --tags *"),
        (1, "connection refused"),
    );
    let for_arm = image("app").tag("1").platform("linux/arm64").layer("arm").build();
    expect(
        &world.cluster,
        &format!("load {} --replace", laptop.archive(&for_arm)),
        (1, "serves linux/amd64"),
    );

    expect(&world.cluster, &format!("{load} --replace"), (0, "is loaded"));
    std::thread::sleep(crate::faults::world::CHECK_EXPIRED);
    world.assert_pulls(&loaded);
    world.say(&["rollback", &tag]);
    world.assert_pulls(&pulled);
    expect(&world.cluster, &format!("{load} --replace"), (1, "frozen"));

    world.say(&["unfreeze", &tag]);
    expect(&world.cluster, &format!("{load} --replace"), (0, "is loaded"));
    world.source.push(&pushed);
    world.restart_source();
    assert_eq!(world.fresh_answer(&pushed), *pushed.root());
}

#[test]
#[ignore = "long: 30 s"]
fn load_evicts_nothing_and_a_removed_image_makes_room() {
    let laptop = Laptop::with(&[]);
    let cluster = laptop
        .air_gap("storage.quota_bytes = 201326592")
        .nodes(1)
        .with_copies()
        .short_timers()
        .start()
        .unwrap();
    let [first, second] = [1, 2].map(|seed| {
        image(&format!("large-{seed}"))
            .random_layer(90 << 20, seed)
            .index()
            .build()
    });
    let load_second = format!("load {}", laptop.archive(&second));
    expect(
        &cluster,
        &format!("load {} --no-pin", laptop.archive(&first)),
        (0, "is loaded"),
    );
    expect(&cluster, &load_second, (1, "cache node 0 lacks"));
    assert_serves(&cluster, &first);

    expect(&cluster, &format!("remove {}", name(&first)), (0, ""));
    expect(&cluster, "gc", (0, ""));
    let words = Vec::from_iter(load_second.split(' '));
    wait::until(RECOVERY_MAX, "the space", || cluster.kuik_text(&words).map(Some)).unwrap();
    expect(&cluster, &format!("remove {}", name(&second)), (3, "stays"));
}

#[test]
#[ignore = "long: 25 s"]
fn loaded_image_survives_one_disk_and_its_archive_heals_a_greater_loss() {
    let (laptop, app) = (Laptop::with(&[]), app("1", 1));
    let (mut cluster, load) = (
        laptop.air_gap("").with_copies().restart(true).start().unwrap(),
        format!("load {}", laptop.archive(&app)),
    );
    let without_a_node = |cluster: &Cluster| {
        expect(cluster, &load, (0, "is loaded"));
        Ok(())
    };
    cluster.without(&[0], without_a_node).unwrap();
    cluster.lose_disks(&[1]).unwrap();
    assert_serves(&cluster, &app);
    let backup = laptop.path("backup").display().to_string();
    expect(&cluster, &format!("backup {backup}"), (0, ""));

    cluster.lose_all_disks().unwrap();
    expect(&cluster, &format!("restore {backup}"), (0, ""));
    let wait_lost = |number: u8| {
        let has_number = || {
            let metrics = String::from_utf8(http::get_bytes(&format!("{}/metrics", cluster.nodes()[0].admin))?)?;
            Ok(metrics.contains(&format!("node_images_lost {number}")).then_some(()))
        };
        wait::until(RECOVERY_MAX, "the gauge of lost images", has_number).unwrap();
    };
    wait_lost(1);
    expect(&cluster, &format!("{load} --dry-run"), (3, "is absent"));
    expect(&cluster, &load, (0, "is loaded"));
    assert_serves(&cluster, &app);
    wait_lost(0);
}

#[test]
#[ignore = "long: 25 s, needs an object store"]
fn loaded_blobs_reach_the_object_store_and_a_second_load_repairs_a_lost_object() {
    let (laptop, world, app) = (Laptop::with(&[]), StoreWorld::start(), app("1", 1));
    let load = format!("load {}", laptop.archive(&app));
    expect(&world.cluster, &load, (0, "is loaded"));
    world.wait_stored(&[&app]);
    expect(&world.cluster, &load, (0, "sent 0 B"));

    world.store.server.delete(&world.store.layer_of(&app).unwrap()).unwrap();
    expect(&world.cluster, &load, (0, "is loaded"));
    assert_eq!(
        world.store.server.get(&world.store.layer_of(&app).unwrap()).unwrap(),
        app.largest_blob().1[..]
    );
}

#[test]
#[ignore = "long: 15 s, needs earlier releases"]
fn load_into_the_second_release_says_to_upgrade_and_then_to_finalize() {
    let (laptop, app) = (Laptop::with(&[]), app("1", 1));
    let programs = e2e::Programs::of(&e2e::released(e2e::SECOND_RELEASE).unwrap()).unwrap();
    let cluster = Cluster::builder().nodes(1).with_copies().programs(programs.path());
    let mut cluster = cluster.upstream(HOST, &laptop.source.url()).start().unwrap();
    let load = format!("load {}", laptop.archive(&app));
    expect(&cluster, &load, (1, "upgrade kuik first"));

    programs.replace_all(&e2e::current_programs().unwrap()).unwrap();
    cluster.restart().unwrap();
    expect(&cluster, &load, (1, "finalize-upgrade"));
    expect(&cluster, "finalize-upgrade", (0, ""));
    expect(&cluster, &load, (0, "is loaded"));
}
