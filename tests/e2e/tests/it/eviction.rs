//! The cache deletes an image unasked only if its registry still has it, and evicts no more than helps.

use std::collections::BTreeSet;
use std::thread::sleep;
use std::time::Duration;

use e2e::{ClusterBuilder, http, wait};
use oci::Digest;
use testkit::{Fault, Image, On, image};

use crate::archives::expect;
use crate::faults::world::{CHECK_EXPIRED, HOST, World, name};

/// The minimum quota, which holds about 165 MiB of blobs.
const QUOTA: &str = "[storage]\nquota_bytes = 201326592\n";
const SOON: Duration = Duration::from_secs(90);
/// Time in which a full cache has asked for space several times.
const SEVERAL_REQUESTS: Duration = Duration::from_secs(15);
/// How long an image is in use after a pull, with short timers.
const IN_USE_FOR: Duration = Duration::from_secs(10);
/// The cache records a further pull of an image only after this time.
const RECORDED_EVERY: Duration = Duration::from_secs(3);

fn start(settings: &str) -> World {
    World::start(|cluster, _| small(cluster.nodes(1), settings))
}

fn small(cluster: ClusterBuilder, settings: &str) -> ClusterBuilder {
    cluster
        .with_copies()
        .short_timers()
        .settings(&format!("{QUOTA}{settings}"))
}

/// Pushes an image with layers of so many MiB.
fn push(world: &World, repository: &str, layers: &[usize]) -> Image {
    let add = |image: testkit::ImageBuilder, size: &usize| image.random_layer(size << 20, fastrand::u64(..));
    let image = layers.iter().fold(image(repository), add).build();
    world.source.push(&image);
    image
}

/// Caches an image, in a later second than the images before it.
fn cached(world: &World, repository: &str, layers: &[usize]) -> Image {
    let image = push(world, repository, layers);
    world.assert_pulls(&image);
    wait_served(world, &image);
    sleep(CHECK_EXPIRED);
    image
}

fn wait_served(world: &World, image: &Image) {
    let is_served = || {
        let explained = world.cluster.kuik(&["explain", &name(image)])?;
        Ok((explained["cached"] == true && explained["digest"] == image.root().as_str()).then_some(()))
    };
    wait::until(SOON, &name(image), is_served).unwrap();
}

fn listed(world: &World) -> BTreeSet<String> {
    let images = world.cluster.images().unwrap().into_iter();
    images
        .map(|image| image.repository[HOST.len() + 1..].to_owned())
        .collect()
}

fn names(names: &[&str]) -> BTreeSet<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

fn wait_status(world: &World, text: &str) {
    wait::until(SOON, text, || {
        let status = String::from_utf8(world.cluster.kuik_output(&["status"])?.stdout)?;
        anyhow::ensure!(status.contains(text), "{status}");
        Ok(Some(()))
    })
    .unwrap();
}

fn metric(world: &World, name: &str) -> f64 {
    let metrics = http::get_bytes(&format!("{}/metrics", world.cluster.nodes()[0].admin)).unwrap();
    let (metrics, name) = (
        String::from_utf8(metrics).unwrap(),
        format!("kube_image_keeper_node_{name} "),
    );
    metrics
        .lines()
        .find_map(|line| line.strip_prefix(&name))
        .unwrap()
        .parse()
        .unwrap()
}

#[test]
#[ignore = "long: 50 s"]
fn eviction_skips_images_that_their_registry_has_lost_refuses_or_does_not_answer_for() {
    let mut world = start("");
    let kept = ["deleted", "refused", "failing"].map(|repository| cached(&world, repository, &[15]));
    // While the next image is in use, only these can make room.
    sleep(IN_USE_FOR);
    cached(&world, "replaceable", &[70]);
    world.source.remove("deleted");
    world
        .source
        .fault(On::manifests().repository("refused"), Fault::Status(403));
    world
        .source
        .fault(On::manifests().repository("failing"), Fault::Status(500));

    let new = cached(&world, "new", &[70]);

    assert_eq!(listed(&world), names(&["deleted", "failing", "new", "refused"]));
    wait_status(
        &world,
        "3 images (45.0 MiB) do not expire, because their registries have lost them",
    );
    wait_status(&world, "evicts unused only copies if an image in use needs their space");
    let is_counted = || Ok((metric(&world, "irreplaceable_bytes") > 45.0 * 1024.0 * 1024.0).then_some(()));
    wait::until(SOON, "the metric", is_counted).unwrap();
    world.stop_source();
    kept.iter().chain([&new]).for_each(|image| world.assert_pulls(image));
}

#[test]
fn expiry_keeps_lost_images_until_they_are_removed_by_name() {
    let world = start("unused_expiry_seconds = 8\n");
    let [deleted, hollow, damaged] = ["deleted", "hollow", "damaged"].map(|repository| {
        let image = image(repository).layer(repository).index().build();
        world.source.push(&image);
        world.cache(&image);
        image
    });
    world.source.remove("deleted");
    let platform = hollow.child("linux/amd64").as_str();
    world.source.fault(On::manifest(platform), Fault::Status(404));
    let layer = On::blob(&Digest::sha256(b"damaged"));
    world.source.fault(layer, Fault::Status(404));
    cached(&world, "replaceable", &[1]);

    wait_status(&world, "3 images (");
    let only_lost_stay = || Ok((listed(&world) == names(&["damaged", "deleted", "hollow"])).then_some(()));
    wait::until(SOON, "the expiry", only_lost_stay).unwrap();
    for image in [&hollow, &damaged] {
        world.assert_pulls(image);
        expect(&world.cluster, &format!("check {}", name(image)), (3, "only copy"));
    }

    assert!(
        world
            .say(&["remove", &name(&deleted)])
            .contains("the cache has the only copy")
    );
    let said = world.say(&["gc"]);
    assert!(
        said.contains(&format!(
            "{} is deleted, although the cache had the only copy",
            name(&deleted)
        )),
        "{said}"
    );
}

#[test]
fn removal_of_a_tag_names_its_lost_earlier_version() {
    let world = start("");
    let [earlier, current] = [(); 2].map(|()| cached(&world, "moving", &[1]));
    world
        .source
        .fault(On::manifest(earlier.root().as_str()), Fault::Status(404));
    let said = world.say(&["remove", &name(&current)]);
    assert!(
        said.contains(&format!("{} is an earlier version", earlier.root())),
        "{said}"
    );
}

#[test]
#[ignore = "long: 45 s"]
fn check_that_admitted_an_image_does_not_approve_its_eviction() {
    let world = start("");
    cached(&world, "old", &[90]);
    cached(&world, "lost", &[90]);
    world.source.remove("lost");
    world.assert_pulls(&push(&world, "new", &[90]));
    sleep(SEVERAL_REQUESTS);
    assert_eq!(listed(&world), names(&["lost", "new"]));
}

#[test]
fn plain_expiry_asks_no_registry() {
    let mut world = start("unused_expiry_seconds = 8\nkeep_only_copies = false\n");
    cached(&world, "deleted", &[1]);
    world.stop_source();
    wait::until(SOON, "the expiry", || Ok(listed(&world).is_empty().then_some(()))).unwrap();
}

#[test]
#[ignore = "long: 60 s"]
fn image_that_cannot_stay_evicts_nothing_and_is_still_pulled() {
    for layers in [&[25; 8][..], &[200]] {
        let world = start("");
        let small = ["a", "b"].map(|repository| cached(&world, repository, &[10]));
        let model = push(&world, "model", layers);
        world.assert_pulls(&model);
        let warmed = world.cluster.kuik_output(&["warm", &name(&model)]).unwrap();
        let said = String::from_utf8_lossy(&warmed.stdout);
        assert!(
            !warmed.status.success() && said.contains("the whole cache only"),
            "{said}"
        );
        sleep(SEVERAL_REQUESTS);
        small
            .iter()
            .for_each(|image| assert!(world.cluster.is_complete(&name(image)).unwrap()));
    }
}

#[test]
#[ignore = "long: 30 s"]
fn image_that_only_just_fits_stays_beside_the_small_ones() {
    let world = start("");
    ["a", "b"]
        .into_iter()
        .for_each(|repository| drop(cached(&world, repository, &[1])));
    let free_mib = (world.cluster.node_status(0).unwrap().disk.free_bytes >> 20) as usize;
    let model = push(&world, "model", &[free_mib - 3]);
    world.say(&["warm", &name(&model)]);
    sleep(SEVERAL_REQUESTS);
    assert_eq!(listed(&world), names(&["a", "b", "model"]));
}

#[test]
#[ignore = "long: 30 s"]
fn earlier_versions_take_their_turn_and_can_be_removed() {
    let mut world = start("");
    let other = cached(&world, "other", &[5]);
    let first = cached(&world, "model", &[45]);
    world.say(&["pin", &name(&first)]);
    let [_, third, fourth] = [(); 3].map(|()| {
        sleep(RECORDED_EVERY);
        world.assert_pulls(&other);
        cached(&world, "model", &[45])
    });
    let is_cached = |world: &World, version: &Image| {
        let name = format!("{HOST}/model@{}", version.root());
        world.cluster.kuik(&["explain", &name]).unwrap()["cached"] == true
    };
    assert!(!is_cached(&world, &first) && is_cached(&world, &third));

    world
        .source
        .fault(On::manifest(third.root().as_str()), Fault::Status(404));
    let said = world.say(&["remove", &format!("{HOST}/model@{}", third.root())]);
    assert!(
        said.contains("after the grace period") && said.contains("has the only copy"),
        "{said}"
    );
    assert!(world.say(&["gc"]).contains("although the cache had the only copy"));
    assert!(!is_cached(&world, &third));
    world.stop_source();
    [other, fourth].iter().for_each(|image| world.assert_pulls(image));
}

#[test]
#[ignore = "long: 60 s"]
fn builds_that_a_registry_deletes_stay_earlier_versions_and_the_previous_one_outlasts_older_images() {
    let world = start("");
    let others = ["a", "b", "c", "d", "e", "f"].map(|repository| cached(&world, repository, &[20]));
    let mut builds: Vec<Image> = Vec::new();
    for _ in 0..6 {
        if let Some(replaced) = builds.last() {
            world
                .source
                .fault(On::manifest(replaced.root().as_str()), Fault::Status(404));
        }
        builds.push(cached(&world, "app", &[18]));
    }
    let list = world.cluster.kuik(&["images"]).unwrap();
    assert!(list["by_digest"].as_array().is_none_or(Vec::is_empty), "{list}");
    let n_others = listed(&world).len() - 1;
    assert!((2..others.len()).contains(&n_others), "{list}");
    world.change_rule(&["rollback", &name(&builds[5])]);
    assert_eq!(world.fresh_answer(&builds[5]), *builds[4].root());
}

#[test]
#[ignore = "long: 60 s"]
fn tag_with_a_recalled_image_or_platform_keeps_its_earlier_version_for_the_rollback() {
    let world = start("");
    let builds = ["whole", "platform"].map(|repository| {
        let good = cached(&world, repository, &[40]);
        world.source.remove(repository);
        let bad = image(repository)
            .platform("linux/amd64")
            .layer(repository)
            .index()
            .build();
        world.source.push(&bad);
        world.assert_pulls(&bad);
        wait_served(&world, &bad);
        let recalled = match repository {
            "whole" => bad.root(),
            _ => bad.child("linux/amd64"),
        };
        let recall = format!("recall --yes --reason malware {HOST}/{repository}@{recalled}");
        expect(&world.cluster, &recall, (0, ""));
        good
    });
    cached(&world, "replaceable", &[40]);
    sleep(IN_USE_FOR);

    cached(&world, "new", &[70]);
    assert_eq!(listed(&world), names(&["new", "platform", "whole"]));
    for good in &builds {
        world.change_rule(&["rollback", &name(good)]);
        world.assert_pulls(good);
    }
}

#[test]
#[ignore = "long: 30 s"]
fn full_cache_makes_room_for_an_image_that_only_a_mirror_delivers() {
    let world = start(&format!(
        "[upstream.hosts.'{HOST}']\nmirrors = ['{HOST}/moved/*={HOST}/legacy/*']\n"
    ));
    ["a", "b", "c"]
        .into_iter()
        .for_each(|repository| drop(cached(&world, repository, &[40])));
    push(&world, "legacy/db", &[60]);
    let moved = format!("{HOST}/moved/db:latest");
    e2e::image::digests(world.cluster.proxy_url(), &moved).unwrap();
    let is_complete = || Ok(world.cluster.is_complete(&moved)?.then_some(()));
    wait::until(SOON, "the moved image", is_complete).unwrap();
}

#[test]
#[ignore = "long: 170 s"]
fn images_in_use_do_not_evict_each_other_and_get_the_space_of_an_only_copy() {
    let world = start("");
    ["build-1", "build-2", "build-3"].into_iter().for_each(|repository| {
        cached(&world, repository, &[40]);
        world.source.remove(repository);
    });
    expect(&world.cluster, "check", (3, "3 gone"));
    let (first, second) = (cached(&world, "first", &[25]), push(&world, "second", &[25]));
    let is_complete = || {
        [&first, &second]
            .into_iter()
            .for_each(|image| world.assert_pulls(image));
        sleep(CHECK_EXPIRED);
        Ok(world.cluster.is_complete(&name(&second))?.then_some(()))
    };
    wait::until(SOON * 3, "the second image", is_complete).unwrap();
    assert_eq!(listed(&world), names(&["build-2", "build-3", "first", "second"]));
    let downloads = On::blob(first.largest_blob().0).method(::http::Method::GET);
    world.source.forget_requests();
    world.assert_pulls(&first);
    assert_eq!(world.source.count(&downloads), 0);
    assert_eq!(metric(&world, "images_removed_total{reason=\"evicted\"}"), 1.0);
}

#[test]
#[ignore = "long: 170 s"]
fn only_copies_make_room_after_a_warning_and_only_as_many_as_an_image_in_use_needs() {
    let world = start("");
    cached(&world, "oldest", &[50]);
    cached(&world, "younger", &[50]);
    let pinned = cached(&world, "pinned", &[30]);
    world.source.remove("oldest");
    world.source.remove("younger");
    let needed = push(&world, "needed", &[45, 20]);
    world.say(&["pin", &name(&needed), &name(&pinned)]);

    wait_status(&world, "evicts unused only copies if an image in use needs their space");
    wait_status(&world, "2 images (100.0 MiB) do not expire");
    sleep(SEVERAL_REQUESTS * 4);
    assert!(listed(&world).contains("oldest"), "the warning comes well before");
    let is_complete = || Ok(world.cluster.is_complete(&name(&needed))?.then_some(()));
    wait::until(SOON * 2, "the pinned image", is_complete).unwrap();

    assert_eq!(listed(&world), names(&["needed", "pinned", "younger"]));
    assert_eq!(metric(&world, "only_copies_evicted_total"), 1.0);
    assert!(world.say(&["images", "--only", "only-copy"]).contains("younger"));
}

#[test]
#[ignore = "long: 230 s"]
fn many_images_expire_with_few_requests_at_a_time() {
    // Two requests for each image take minutes at the pace of routine work.
    const N_IMAGES: usize = 100;
    let world = start("unused_expiry_seconds = 30\n");
    let images = (0..N_IMAGES).map(|number| image("builds").tag(&number.to_string()).layer("same").build());
    for image in images {
        world.source.push(&image);
        world.pull_manifest(&image);
    }
    world.source.forget_requests();
    let hanging = world
        .source
        .fault(On::manifests(), Fault::Hang(testkit::Stage::Headers));
    wait_status(&world, &format!("{N_IMAGES} images ("));
    assert!(
        hanging.hits() < N_IMAGES / 4,
        "{} requests to a hanging registry",
        hanging.hits()
    );
    hanging.lift();
    world.source.forget_requests();
    let began_at = tokio::time::Instant::now();
    let has_expired = || Ok(listed(&world).is_empty().then_some(()));
    wait::until(SOON * 4, "the expiry", has_expired).unwrap();
    let (n_requests, seconds) = (world.source.requests().len() as u64, began_at.elapsed().as_secs());
    assert!(
        n_requests <= 25 + seconds * 80 / 60,
        "{n_requests} requests in {seconds} s"
    );
}

#[test]
#[ignore = "long: 40 s, needs root"]
fn cache_on_the_disk_of_its_machine_leaves_a_fifth_free_and_gives_space_back() {
    const DISK_BYTES: u64 = 512 << 20;
    let settings = "[storage]\nleave_free_percent = 20\n";
    let world = World::start(|cluster, _| {
        cluster
            .nodes(1)
            .with_copies()
            .short_timers()
            .shared_disk(DISK_BYTES)
            .settings(settings)
    });
    ["a", "b", "c"]
        .into_iter()
        .for_each(|repository| drop(cached(&world, repository, &[50])));
    world.cluster.fill_disk(0, DISK_BYTES / 100 * 18).unwrap();
    wait_status(&world, "disk full");
    let stored = || world.cluster.node_status(0).unwrap().blobs.bytes;
    let before = stored();
    world.assert_pulls(&push(&world, "too-large", &[160]));
    assert!(stored() <= before, "the log may use the last fifth, but no blob");
    assert!(world.cluster.node_status(0).unwrap().has_quorum());

    world.cluster.fill_disk(0, DISK_BYTES / 100 * 12).unwrap();
    wait::until(SOON, "an eviction", || Ok((stored() < before).then_some(()))).unwrap();
}
