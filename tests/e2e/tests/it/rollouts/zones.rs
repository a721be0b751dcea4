//! Zones: where replicas are, and from which cache node a proxy reads.

use std::collections::BTreeSet;

use e2e::{stored_blobs, wait};
use meta::placement;
use proto::v1::SetZonesRequest;

use super::*;

/// Returns the bytes that a cache node has served to proxies.
fn served_bytes(world: &World, node: usize) -> u64 {
    let metrics = world.cache.document(node, "metrics").unwrap();
    let lines = metrics
        .lines()
        .filter(|line| line.starts_with("kube_image_keeper_node_traffic_served_bytes_total"));
    lines
        .map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap())
        .sum()
}

#[test]
#[ignore = "long: 40 s"]
fn replicas_move_to_all_zones_and_each_zone_reads_from_its_own() {
    let world = World::start(5);
    let (digest, _) = world.image.largest_blob();
    let ranked = placement::rank(0..5, &placement::digest_key(digest));
    let holders = || -> BTreeSet<u32> {
        let has_layer = |node: &u32| {
            let blobs = stored_blobs(&world.directory.path().join(format!("cache-{node}"))).unwrap_or_default();
            blobs.iter().any(|blob| blob.ends_with(digest.encoded()))
        };
        (0..5).filter(has_layer).collect()
    };
    let workers = world.workers(3);
    world.quick_rollout().run(&workers[..1]).unwrap();
    let first_three = ranked[..3].iter().copied().collect();
    wait::until(SOON, "three replicas", || Ok((holders() == first_three).then_some(()))).unwrap();

    // All three replicas are in zone a.
    let zones = SetZonesRequest {
        nodes: ["a", "b", "c"]
            .iter()
            .enumerate()
            .map(|(n, zone)| (format!("worker-{n}"), (*zone).to_owned()))
            .collect(),
        cache_nodes: ranked
            .iter()
            .copied()
            .zip(["a", "a", "a", "b", "c"].map(str::to_owned))
            .collect(),
    };
    let spread = BTreeSet::from([ranked[0], ranked[3], ranked[4]]);
    wait::until(SOON * 2, "a replica in each zone", || {
        for node in 0..5 {
            world
                .cache
                .call(node, async |mut node| node.set_zones(zones.clone()).await)?;
        }
        Ok(holders().is_superset(&spread).then_some(()))
    })
    .unwrap();

    // A proxy learns its zone within seconds.
    wait::until(SOON, "each proxy to read from its own zone", || {
        let served = || {
            spread
                .iter()
                .map(|node| served_bytes(&world, *node as usize))
                .collect::<Vec<_>>()
        };
        let before = served();
        world.quick_rollout().run(&workers).unwrap();
        let is_spread = served()
            .iter()
            .zip(before)
            .all(|(after, before)| (after - before) / LAYER_BYTES == 1);
        Ok(is_spread.then_some(()))
    })
    .unwrap();
    assert_eq!(world.source.bytes_sent(digest), LAYER_BYTES);
}

#[test]
#[ignore = "long: 90 s"]
fn nodes_that_are_alone_in_their_zones_get_votes_and_space_for_new_images() {
    // With the real timers, no image would be evicted within ten minutes of its pull.
    let options = CacheOptions {
        settings: "storage.quota_bytes = 201326592".to_owned(),
        has_short_timers: true,
    };
    let world = World::with_options(4, options);
    let zones = SetZonesRequest {
        cache_nodes: (0..).zip(["a", "a", "b", "c"].map(str::to_owned)).collect(),
        ..SetZonesRequest::default()
    };
    let statuses = || {
        (0..4)
            .map(|node| world.cache.status(node))
            .collect::<anyhow::Result<Vec<_>>>()
    };
    wait::until(SOON, "a vote in each zone", || {
        for node in 0..4 {
            world
                .cache
                .call(node, async |mut node| node.set_zones(zones.clone()).await)?;
        }
        let votes = |node: &proto::report::NodeStatus| node.node_id.is_some_and(|id| node.voters.contains(&id));
        Ok(statuses()?[2..].iter().all(votes).then_some(()))
    })
    .unwrap();

    let (worker, mut newest) = (world.workers(1), None);
    for number in 0..10 {
        let image = testkit::image("library/app").tag(&number.to_string());
        let image = (0..6)
            .fold(image, |image, layer| image.random_layer(3 << 20, number * 6 + layer))
            .build();
        world.source.push(&image);
        worker[0].pull_of(&image).run().unwrap();
        std::thread::sleep(Duration::from_secs(1));
        newest = Some(image);
    }
    let newest = newest.unwrap();
    wait::until(SOON * 4, "all replicas", || {
        let has_newest = |node: usize| {
            let stored = stored_blobs(&world.directory.path().join(format!("cache-{node}"))).unwrap_or_default();
            newest
                .blobs()
                .keys()
                .all(|digest| stored.iter().any(|blob| blob.ends_with(digest.encoded())))
        };
        let is_whole = statuses()?.iter().all(|node| node.copies.missing == 0);
        Ok((is_whole && has_newest(2) && has_newest(3)).then_some(()))
    })
    .unwrap();
}
