//! Tags of indexes, whose platforms are built one after another, and of which clients pull only one.

use super::*;

const OWN: &str = if cfg!(target_arch = "aarch64") {
    "linux/arm64"
} else {
    "linux/amd64"
};

/// An index with these builds for this machine's platform and for another.
fn index(own: u64, other: u64) -> Image {
    let image = image("tools/scanner").platform(OWN).random_layer(1000, own);
    image.platform("linux/s390x").random_layer(2000, other).build()
}

impl World {
    fn publish_and_warm(&self, image: &Image) {
        self.publish(image);
        self.say(&["warm", SCANNER]);
        self.wait_served(image);
    }
}

#[test]
fn rollback_passes_over_indexes_that_differ_only_in_unused_platforms() {
    let world = World::start(|cluster, _| cluster.nodes(1));
    let good = index(1, 1);
    for image in [&good, &index(2, 1), &index(2, 2), &index(2, 3)] {
        world.publish_and_warm(image);
    }
    world.wait_history(|history| history["versions"].as_array().unwrap().len() == 2);
    world.change_rule(&["rollback", SCANNER]);
    world.assert_all_serve(&good);

    // The registry withdraws the bad build, to which no rollback may lead.
    world.change_rule(&["unfreeze", SCANNER]);
    world.publish_and_warm(&index(1, 4));
    assert!(world.refusal(&["rollback", SCANNER]).contains("already returned"));
}

#[test]
fn index_in_its_cool_down_is_fetched_and_can_be_taken_early() {
    let (world, new) = (World::start(|cluster, _| cluster.nodes(1)), index(2, 2));
    world.publish_and_warm(&index(1, 1));
    world.change_rule(&["tag-rule", SCANNER, "--cool-down", "24h"]);
    world.publish(&new);
    world.assert_all_serve(&index(1, 1));
    world.wait_history(|history| history["held_back"]["digest"] == new.root().as_str());
    assert!(world.refusal(&["rollback", SCANNER]).contains("in its cool-down"));
    world.change_rule(&["freeze", SCANNER, "--at", new.root().as_str()]);
    world.wait_served(&new);
    world.change_rule(&["unfreeze", SCANNER]);
    world.assert_all_serve(&new);
    assert_eq!(world.source.count(&On::manifest(new.child("linux/s390x").as_str())), 0);
}

#[test]
#[ignore = "long: 25 s"]
fn unfinished_index_is_checked_again_and_cached_although_clients_only_resolve_it() {
    let world = World::start(|cluster, _| cluster.nodes(1));
    let unfinished = image("tools/scanner")
        .platform("linux/s390x")
        .layer("a")
        .index()
        .build();
    world.change_rule(&["tag-rule", SCANNER, "--freshness", "never"]);
    for image in [&unfinished, &index(1, 1)] {
        world.publish(image);
        world.assert_all_serve(image);
    }
    world.wait_served(&index(1, 1));
}
