//! Tests of a tag that moves at a source which fails before the new image is completely cached.

use std::thread;

use e2e::{NodeStatus, http, image, wait};
use oci::Digest;
use testkit::{Fault, Image, On, Stage, image as make};
use tokio::time::Instant;

use crate::faults::world::{CHECK_EXPIRED, RECOVERY_MAX, World, digests, manifest_url, name};

/// Returns the index of a tag at one node, which grows when the tag moves to another image.
fn cache_index(node: &str, image: &Image) -> Option<String> {
    let answer = http::get(&manifest_url(node, image)).unwrap();
    answer.header("X-Cache-Index").map(str::to_owned)
}

#[test]
fn last_node_serves_the_old_image_if_the_nodes_that_saw_the_tag_move_are_down() {
    let mut world = World::start(|cluster, _| cluster.failover());
    let version = |seed| make("library/app").random_layer(2_000_000, seed).build();
    let (old, new) = (version(1), version(2));
    world.source.push(&old);
    world.cache(&old);
    world.cluster.wait_copies_made().unwrap();
    let witnesses = [0, 1].map(|node| world.cluster.nodes()[node].url.clone());
    let before = cache_index(&witnesses[0], &old);

    world.cluster.pause(2).unwrap();
    world.source.push(&new);
    thread::sleep(CHECK_EXPIRED);
    assert_eq!(world.fresh_answer(&new), *new.root());
    world.assert_pulls(&new);
    let has_moved = || {
        Ok(witnesses
            .iter()
            .all(|node| cache_index(node, &new) != before)
            .then_some(()))
    };
    wait::until(RECOVERY_MAX, "the tag to serve the new image", has_moved).unwrap();
    // Now the proxy knows that there is a newer image.
    world.assert_pulls(&new);

    world.stop_source();
    world.cluster.kill(0).unwrap();
    world.cluster.kill(1).unwrap();
    world.cluster.resume(2).unwrap();
    world.assert_pulls(&old);
    let answer = http::get(&manifest_url(world.cluster.proxy_url(), &old)).unwrap();
    assert!(
        answer
            .header("Warning")
            .is_some_and(|warning| warning.starts_with("110"))
    );
}

#[test]
fn moved_tag_is_served_at_once_and_its_old_image_if_the_source_fails_halfway() {
    let mut world = World::start(|cluster, _| cluster);
    let version = |seed| {
        make("library/app")
            .random_layer(3_000_000, seed)
            .random_layer(2_000_000, seed + 1)
            .build()
    };
    let (old, new) = (version(1), version(10));
    world.source.push(&old);
    world.cache(&old);
    world.source.push(&new);
    thread::sleep(CHECK_EXPIRED);
    let half = Stage::Body { after_bytes: 1_500_000 };
    world.source.fault(On::blob(new.largest_blob().0), Fault::Hang(half));
    assert_eq!(
        world.fresh_answer(&new),
        *new.root(),
        "the next pull sees the new image"
    );
    // After one pull of the new manifest, all nodes serve it, whether the image is cached or not.
    let until = Instant::now() + CHECK_EXPIRED;
    while Instant::now() < until {
        for listener in world.listeners() {
            let seen = http::get_bytes(&manifest_url(&listener, &new)).unwrap();
            assert_eq!(oci::Digest::sha256(&seen), *new.root(), "from {listener}");
        }
    }
    world.fetching_node(new.largest_blob().0, 1_000_000);
    world.stop_source();
    thread::sleep(CHECK_EXPIRED);
    for listener in world.listeners() {
        let pulled = image::digests(&listener, &name(&old)).unwrap();
        assert_eq!(pulled, digests(&old), "from {listener}");
    }
    world.cluster.restart().unwrap();
    for listener in world.listeners() {
        let pulled = image::digests(&listener, &name(&old)).unwrap();
        assert_eq!(pulled, digests(&old), "from {listener} after a restart");
    }
    world.source.lift_all();
    world.restart_source();
    let new_is_served = || Ok((image::digests(world.cluster.proxy_url(), &name(&new))? == digests(&new)).then_some(()));
    wait::until(RECOVERY_MAX, "the new image", new_is_served).unwrap();
    world.cluster.wait_promoted(&name(&new), new.root().as_str()).unwrap();
    world.stop_source();
    world.assert_pulls(&new);
}

#[test]
fn nodes_share_the_check_of_the_owner_and_see_a_move_together() {
    let world = World::start(|cluster, _| cluster);
    let version = |seed| make("library/app").random_layer(1000, seed).build();
    let (old, new) = (version(1), version(2));
    world.source.push(&old);
    world.cache(&old);
    let pull = |node: &NodeStatus| {
        let answer = http::get(&manifest_url(&node.url, &old)).unwrap();
        let is_fresh = answer.header("Warning").is_none();
        let is_own = answer.header("X-Kuik-Source") == Some("local");
        (is_fresh, is_own, Digest::sha256(&answer.bytes().unwrap()))
    };
    let nodes = world.cluster.nodes();
    wait::until(
        RECOVERY_MAX,
        "all nodes to answer without a request to the owner",
        || {
            let answers: Vec<_> = nodes.iter().map(pull).collect();
            Ok(answers
                .iter()
                .all(|answer| *answer == (true, true, old.root().clone()))
                .then_some(()))
        },
    )
    .unwrap();

    world.source.push(&new);
    let (mut n_new, deadline) = (0, Instant::now() + RECOVERY_MAX);
    for node in nodes.iter().cycle() {
        match pull(node) {
            (true, _, digest) if digest == *new.root() => n_new += 1,
            (true, ..) => assert_eq!(n_new, 0, "{} went back to the old image", node.url),
            (false, ..) => {}
        }
        if n_new == 3 * nodes.len() {
            break;
        }
        assert!(Instant::now() < deadline, "the new image is not served");
    }
}
