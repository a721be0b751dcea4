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
    world.change_rule(&["tag-rule", &tag, "--cool-down", "24h"]);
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
    world.change_rule(&["rollback", &tag]);
    world.assert_pulls(&pulled);
    expect(&world.cluster, &format!("{load} --replace"), (1, "frozen"));

    world.change_rule(&["unfreeze", &tag]);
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
#[ignore = "needs root"]
fn load_counts_every_replica_on_a_disk_that_the_nodes_share() {
    let laptop = Laptop::with(&[]);
    let cluster = laptop.air_gap("").with_copies().shared_disk(600 << 20).start().unwrap();
    cluster.fill_disk(0, 120 << 20).unwrap();
    let large = image("large").random_layer(15 << 20, 1).build();
    let load = format!("load {}", laptop.archive(&large));
    expect(&cluster, &load, (1, "the disk that the cache nodes share lacks"));
}

#[test]
fn load_brings_a_removed_image_back() {
    let (laptop, app) = (Laptop::with(&[]), app("1", 1));
    let cluster = laptop.air_gap("").nodes(1).start().unwrap();
    let load = format!("load {} --no-pin", laptop.archive(&app));
    expect(&cluster, &load, (0, "is loaded"));
    for flag in ["", " --missing"] {
        expect(&cluster, &format!("remove {}", name(&app)), (0, ""));
        expect(&cluster, &format!("{load} --dry-run"), (3, "is absent"));
        expect(&cluster, &format!("{load}{flag}"), (0, "is loaded"));
    }
    expect(&cluster, "gc", (0, "no removed or expired image is left"));
    assert_serves(&cluster, &app);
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
fn load_into_the_third_release_says_to_upgrade_and_then_to_finalize() {
    let (laptop, app) = (Laptop::with(&[]), app("1", 1));
    let programs = e2e::Programs::of(&e2e::released(e2e::THIRD_RELEASE).unwrap()).unwrap();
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

#[test]
#[ignore = "long: 30 s"]
fn blobs_of_an_abandoned_load_expire_and_a_loaded_image_stays() {
    abandon_a_load("storage.unused_expiry_seconds = 5", |_| {});
}

#[test]
#[ignore = "long: 20 s"]
fn gc_frees_the_blobs_of_an_abandoned_load() {
    abandon_a_load("", |cluster| expect(cluster, "gc", (0, "the blobs of failed loads")));
}

fn abandon_a_load(settings: &str, clean_up: impl FnOnce(&Cluster)) {
    let (laptop, kept) = (Laptop::with(&[]), app("1", 1));
    let layers = (2..10).fold(image("abandoned"), |image, seed| image.random_layer(100_000, seed));
    let abandoned = layers.build();
    let cluster = laptop.air_gap(settings);
    let cluster = cluster.nodes(1).with_copies().short_timers().start().unwrap();
    let stored_bytes = || cluster.node_status(0).unwrap().blobs.bytes;
    expect(&cluster, &format!("load {}", laptop.archive(&kept)), (0, "is loaded"));
    let kept_bytes = stored_bytes();
    laptop.source.push(&abandoned);
    let (last, _) = abandoned
        .blobs()
        .iter()
        .rfind(|(_, bytes)| bytes.len() > 50_000)
        .unwrap();
    let damage = format!("echo damage | dd conv=notrunc of=a/blobs/sha256/{}", last.encoded());
    laptop.sh(0, &format!("save -o a/ {}; {damage}", name(&abandoned)));

    expect(
        &cluster,
        &format!("load {}", laptop.path("a").display()),
        (1, "do not match"),
    );

    assert!(stored_bytes() > kept_bytes);
    clean_up(&cluster);
    wait::until(2 * RECOVERY_MAX, "the space", || {
        Ok((stored_bytes() == kept_bytes).then_some(()))
    })
    .unwrap();
    assert_serves(&cluster, &kept);
    expect(
        &cluster,
        &format!("load {}", laptop.archive(&abandoned)),
        (0, "is loaded"),
    );
}

#[test]
#[ignore = "long: 20 s"]
fn restore_keeps_later_loads_unless_it_is_forced() {
    let (laptop, first, later, added) = (Laptop::with(&[]), app("1", 1), app("1", 2), app("2", 3));
    let cluster = laptop.air_gap("").nodes(1).with_copies().restart(true).start().unwrap();
    let load = |image: &Image| format!("load {} --replace", laptop.archive(image));
    let backup = laptop.path("backup").display().to_string();
    expect(&cluster, &load(&first), (0, "is loaded"));
    expect(&cluster, &format!("backup {backup}"), (0, ""));
    expect(&cluster, &load(&later), (0, "is loaded"));
    expect(&cluster, &load(&added), (0, "is loaded"));

    expect(&cluster, &format!("restore {backup}"), (0, ""));
    assert_serves(&cluster, &later);
    assert_serves(&cluster, &added);

    expect(&cluster, &format!("restore {backup} --force"), (0, ""));
    std::thread::sleep(crate::faults::world::CHECK_EXPIRED);
    assert_serves(&cluster, &first);
    expect(&cluster, &format!("{} --dry-run", load(&added)), (3, "is absent"));
    expect(&cluster, &load(&added), (0, "is loaded"));
    assert_serves(&cluster, &added);
}

#[test]
#[ignore = "long: 50 s"]
fn archive_brings_back_what_a_recovery_has_forgotten() {
    let (laptop, app) = (Laptop::with(&[]), app("1", 1));
    let mut cluster = laptop.air_gap("").with_copies().restart(true).start().unwrap();
    let (load, survivor) = (
        format!("load {}", laptop.archive(&app)),
        cluster.nodes()[2].data.clone(),
    );
    let run = |script: String| {
        laptop.sh(0, &script);
        Ok(())
    };
    cluster
        .without(&[2], |_| run(format!("cp -a {survivor:?} behind")))
        .unwrap();
    expect(&cluster, &load, (0, "is loaded"));
    let lose_two_disks = |cluster: &Cluster| {
        for node in cluster.nodes() {
            run(format!("find {:?} -mindepth 1 -delete", node.data))?;
        }
        run(format!("cp -aT behind {survivor:?}"))
    };
    cluster.interrupt(&[0, 1, 2], lose_two_disks).unwrap();
    let recover = || cluster.kuik_text(&["recover", "--apply", "--lost", "0,1"]).map(Some);
    wait::until(RECOVERY_MAX, "the recovery", recover).unwrap();
    (0..3).for_each(|node| cluster.wait_ready(node).unwrap());

    expect(&cluster, &format!("{load} --dry-run"), (3, "is absent"));
    expect(&cluster, &load, (0, "is loaded"));
    assert_serves(&cluster, &app);
}

#[test]
fn earlier_version_of_a_tag_is_saved_by_its_digest() {
    let (laptop, mut world) = (Laptop::with(&[]), World::start(|cluster, _| cluster.nodes(1)));
    let versions = [app("1", 1), app("1", 2)];
    for version in &versions {
        world.publish(version);
        world.assert_pulls(version);
        world.wait_served(version);
    }
    let save = |file| format!("save --cached -o {}", laptop.path(file).display());
    // The registry still has the earlier version.
    expect(&world.cluster, &save("new.tar"), (0, "with 1 image"));
    world.stop_source();
    let earlier = format!("{HOST}/app@{}", versions[0].root());
    expect(&world.cluster, &save("all.tar"), (0, &format!("{earlier} is saved")));
    expect(
        &world.cluster,
        &format!("{} {earlier}", save("old.tar")),
        (0, &format!("{earlier} is saved")),
    );
}
