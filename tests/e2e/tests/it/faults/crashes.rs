//! Tests of nodes that crash or hang during pulls.

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use e2e::{Cluster, image, wait};
use serde_json::Value;
use testkit::{Image, image as make};

use crate::faults::download::Download;
use crate::faults::world::{World, blob_url, digests, name};

/// Maximum delay by a frozen node: one second without data, one for a liveness check, and the rest for a busy machine.
const FROZEN_NODE_COSTS_MAX: Duration = Duration::from_secs(6);
const VOLUME_BYTES: u64 = 2 << 30;

#[test]
fn download_continues_and_new_images_are_recorded_after_the_leader_is_killed() {
    let world = World::start(|cluster, _| cluster.failover());
    let (first, later) = (
        make("library/first").random_layer(16_000_000, 1).build(),
        make("library/later").random_layer(300_000, 2).build(),
    );
    world.source.push(&first);
    world.source.push(&later);
    world.source.limit_rate(Some(4_000_000));
    let (digest, _) = first.largest_blob();
    world.pull_manifest(&first);
    let mut download = Download::open(&blob_url(world.cluster.proxy_url(), &first, digest), digest);
    download.read_past(2_000_000);
    world.cluster.kill(world.cluster.leader().unwrap()).unwrap();
    download.finish();
    for image in [&first, &later] {
        world.cache(image);
    }
}

#[test]
fn frozen_node_delays_a_download_by_seconds_at_most() {
    let mut world = World::start(|cluster, _| cluster.failover().copies(3));
    let image = make("library/app").random_layer(48_000_000, 1).build();
    let (digest, _) = image.largest_blob();
    world.source.push(&image);
    world.source.limit_rate(Some(8_000_000));
    world.pull_manifest(&image);
    let url = blob_url(world.cluster.proxy_url(), &image, digest);
    let mut download = Download::open(&url, digest);
    download.read_past(8_000_000);
    let fetching = world.fetching_node(digest, 8_000_000);
    world.cluster.pause(fetching).unwrap();
    let waited = download.finish();
    assert!(waited < FROZEN_NODE_COSTS_MAX, "a frozen fetching node: {waited:?}");
    world.cluster.resume(fetching).unwrap();
    world.assert_pulls(&image);
    world.cluster.wait_copies_made().unwrap();
    world.stop_source();
    // The node that fetched a blob is also the first one that clients are sent to for it.
    let mut download = Download::open(&url, digest);
    download.read_past(4_000_000);
    world.cluster.pause(fetching).unwrap();
    let waited = download.finish();
    assert!(waited < FROZEN_NODE_COSTS_MAX, "a frozen serving node: {waited:?}");
    world.assert_pulls(&image);
}

#[test]
fn cached_images_survive_a_crash_of_all_nodes() {
    let world = World::start(|cluster, _| cluster.failover().copies(1));
    survives(world, |cluster| {
        for node in 0..cluster.nodes().len() {
            cluster.kill_without_waiting(node).unwrap();
        }
    });
}

#[test]
#[ignore = "needs root"]
fn cached_images_survive_a_power_failure_of_all_nodes() {
    let world = World::start(|cluster, _| cluster.copies(1).shared_power(VOLUME_BYTES));
    survives(world, |cluster| cluster.cut_power().unwrap());
}

/// Crashes all nodes during pulls, twice, and checks that all images that were reported as cached before can be pulled
/// without the source.
fn survives(mut world: World, crash: impl Fn(&Cluster)) {
    for round in 0..2 {
        let images: Vec<_> = (0..6).map(|n| small_image(round * 6 + n)).collect();
        images.iter().for_each(|image| world.source.push(image));
        world.source.limit_rate(Some(6_000_000));
        let (complete, cached) = crash_during_pulls(&world, &images, &crash);
        world.stop_source();
        world.cluster.restart().unwrap();
        let after = complete_images(&world);
        assert!(
            complete.is_subset(&after),
            "complete before {complete:?}, after {after:?}"
        );
        for image in &images {
            let is_cached = says_cached(&world, image);
            assert!(is_cached || !cached.contains(&name(image)), "{} was lost", name(image));
            assert!(
                is_cached || !complete.contains(&name(image)),
                "{} was complete and is lost",
                name(image)
            );
            let pulled = image::digests(world.cluster.proxy_url(), &name(image));
            match pulled {
                Ok(pulled) => assert_eq!(pulled, digests(image)),
                Err(error) => assert!(!is_cached, "{} is reported as cached: {error:#}", name(image)),
            }
        }
        world.restart_source();
    }
}

#[test]
fn proxy_accepts_images_from_nodes_that_lost_all_their_data() {
    let mut world = World::start(|cluster, _| cluster.restart(true));
    let images: Vec<_> = (0..3).map(small_image).collect();
    for image in &images {
        world.source.push(image);
        world.cache(image);
    }
    let last = &images[2];
    // Now the proxy knows the nodes' latest index of moved tags.
    world.assert_pulls(last);

    world.cluster.lose_all_disks().unwrap();
    // Another client caches the image again, so its tag has the first index of the new cluster.
    image::digests(&world.cluster.nodes()[0].url, &name(last)).unwrap();
    world.cluster.wait_complete(&name(last)).unwrap();
    world.stop_source();

    world.assert_pulls(last);
}

#[test]
fn image_pulled_while_all_nodes_were_down_is_cached_when_they_restart() {
    let mut world = World::start(|cluster, _| cluster.restart(true));
    let image = small_image(1);
    world.source.push(&image);
    let pull = |cluster: &Cluster| {
        assert_eq!(image::digests(cluster.proxy_url(), &name(&image))?, digests(&image));
        Ok(())
    };
    world.cluster.without(&[0, 1, 2], pull).unwrap();
    world.cluster.wait_complete(&name(&image)).unwrap();
    world.stop_source();
    world.assert_pulls(&image);
}

#[test]
#[ignore = "long: 50 s"]
fn image_pulled_without_quorum_is_recorded_when_quorum_returns() {
    let mut world = World::start(|cluster, _| cluster.restart(true));
    let image = small_image(1);
    world.source.push(&image);
    let pull = |cluster: &Cluster| {
        assert_eq!(image::digests(&cluster.nodes()[2].url, &name(&image))?, digests(&image));
        // Long enough for several failed attempts to record it.
        thread::sleep(Duration::from_secs(40));
        Ok(())
    };
    world.cluster.without(&[0, 1], pull).unwrap();
    world.cluster.wait_complete(&name(&image)).unwrap();
    world.stop_source();
    world.assert_pulls(&image);
}

fn small_image(n: u64) -> Image {
    make(&format!("library/small-{n}")).random_layer(1_500_000, n).build()
}

/// Returns the images that were reported as complete and as cached before the crash.
fn crash_during_pulls(
    world: &World,
    images: &[Image],
    crash: impl Fn(&Cluster),
) -> (BTreeSet<String>, BTreeSet<String>) {
    let before = complete_images(world).len();
    thread::scope(|scope| {
        for half in images.chunks(images.len() / 2) {
            scope.spawn(move || {
                for image in half {
                    // The pull may fail during the crash, which other tests cover.
                    let _ = image::digests(world.cluster.proxy_url(), &name(image));
                }
            });
        }
        let complete = wait::until(Duration::from_secs(60), "two complete images", || {
            Ok(Some(complete_images(world)).filter(|complete| complete.len() >= before + 2))
        });
        let cached = images
            .iter()
            .filter(|image| says_cached(world, image))
            .map(name)
            .collect();
        crash(&world.cluster);
        (complete.unwrap(), cached)
    })
}

fn complete_images(world: &World) -> BTreeSet<String> {
    let answer = world.cluster.kuik(&["images"]).unwrap();
    let images = answer["images"].as_array().unwrap().iter();
    let complete = images.filter(|image| image["complete"] == Value::Bool(true));
    complete
        .map(|image| {
            format!(
                "{}:{}",
                image["repository"].as_str().unwrap(),
                image["tag"].as_str().unwrap()
            )
        })
        .collect()
}

fn says_cached(world: &World, image: &Image) -> bool {
    let answer = world
        .cluster
        .kuik(&["explain", &name(image), "--platform", "all"])
        .unwrap();
    answer["cached"] == Value::Bool(true)
}
