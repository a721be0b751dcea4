//! A popular tag is replaced by a bad image, and restored later: with a rollback, and with a cool-down.

mod indexes;

use std::thread::{scope, sleep};
use std::time::Duration;

use e2e::{http, wait};
use oci::Digest;
use serde_json::Value;
use testkit::{Image, On, image};
use tokio::time::Instant;

use crate::faults::world::{CHECK_EXPIRED, RECOVERY_MAX, World, manifest_url, name};

const SCANNER: &str = "registry.test/tools/scanner:latest";

fn version(seed: u64) -> Image {
    image("tools/scanner").tag("latest").random_layer(100_000, seed).build()
}

impl World {
    pub(crate) fn publish(&self, image: &Image) {
        self.source.push(image);
        sleep(CHECK_EXPIRED);
    }

    /// Runs a command, and returns what it printed.
    pub(crate) fn say(&self, arguments: &[&str]) -> String {
        String::from_utf8(self.cluster.kuik_text(arguments).unwrap()).unwrap()
    }

    /// Changes the rules of a tag, waits until all nodes know the change, and returns what the command printed.
    pub(crate) fn change_rule(&self, arguments: &[&str]) -> String {
        let printed = self.say(arguments);
        self.cluster.wait_applied().unwrap();
        printed
    }

    fn refusal(&self, arguments: &[&str]) -> String {
        self.cluster.kuik_text(arguments).unwrap_err().to_string()
    }

    fn assert_all_serve(&self, image: &Image) {
        for listener in self.listeners() {
            let manifest = http::get_bytes(&manifest_url(&listener, image)).unwrap();
            assert_eq!(Digest::sha256(&manifest), *image.root(), "at {listener}");
        }
    }

    fn wait_history(&self, is_expected: impl Fn(&Value) -> bool) {
        let found = || Ok(is_expected(&self.cluster.kuik(&["history", SCANNER])?).then_some(()));
        wait::until(RECOVERY_MAX, "the history", found).unwrap();
    }

    /// Waits until the tag has moved to an image, and every node knows that.
    pub(crate) fn wait_served(&self, image: &Image) {
        self.wait_complete_in("images", image);
    }

    /// Waits until an image is complete in this `list` of every node's report.
    fn wait_complete_in(&self, list: &str, image: &Image) {
        let is_served = |node: &e2e::NodeStatus| {
            let report = http::get_bytes(&format!("{}/images", node.admin)).unwrap_or_default();
            let rows = serde_json::from_slice::<Value>(&report).unwrap_or_default()[list].take();
            let mut rows = rows.as_array().into_iter().flatten();
            rows.any(|row| row["digest"] == image.root().as_str() && row["complete"] == true)
        };
        wait::until(RECOVERY_MAX, "the move", || {
            Ok(self.cluster.nodes().iter().all(is_served).then_some(()))
        })
        .unwrap();
    }
}

#[test]
fn rollback_serves_the_good_image_until_the_tag_is_unfrozen() {
    let (mut world, good, bad) = (World::start(|cluster, _| cluster), version(1), version(2));
    assert!(world.refusal(&["freeze", SCANNER]).contains("is not cached"));
    world.source.push(&good);
    world.cache(&good);
    assert!(world.refusal(&["rollback", SCANNER]).contains("only one image"));
    world.publish(&bad);
    world.assert_pulls(&bad);
    world.wait_served(&bad);

    assert!(
        world
            .change_rule(&["rollback", SCANNER])
            .contains(&good.root().as_str()[..19])
    );
    world.wait_served(&good);
    world.source.forget_requests();
    world.assert_all_serve(&good);
    world.assert_pulls(&good);
    assert_eq!(world.source.count(&On::manifests()), 0);
    assert!(world.say(&["images", "--only", "held"]).contains("frozen"));

    // The careless things.
    assert!(world.refusal(&["rollback", SCANNER]).contains("already frozen"));
    let other = image("tools/other").random_layer(1000, 3).build();
    world.source.push(&other);
    world.cache(&other);
    assert!(
        world
            .refusal(&["freeze", SCANNER, "--at", other.root().as_str()])
            .contains("is not cached")
    );
    assert!(
        world
            .refusal(&[
                "freeze",
                "registry.test/tools/scanner:typo",
                "--at",
                good.root().as_str()
            ])
            .contains("is not cached")
    );
    let typo = Digest::sha256(b"typo");
    assert!(
        world
            .refusal(&["freeze", SCANNER, "--at", typo.as_str()])
            .contains("kuik warm")
    );
    assert!(
        world
            .refusal(&["freeze", SCANNER, "--at", "latest"])
            .contains("write a digest")
    );
    assert!(world.cluster.refused_removal(&[SCANNER]).unwrap().contains("frozen"));

    world.cluster.restart().unwrap();
    world.assert_all_serve(&good);
    assert!(world.change_rule(&["unfreeze", SCANNER]).contains("follows its source"));
    world.stop_source();
    world.assert_all_serve(&good);
    world.restart_source();
    assert_eq!(world.fresh_answer(&bad), *bad.root());
    // The freeze has ended too early.
    world.wait_served(&bad);
    assert!(
        world
            .change_rule(&["rollback", SCANNER])
            .contains(&good.root().as_str()[..19])
    );
}

#[test]
#[ignore = "long: 20 s"]
fn freeze_applies_as_soon_as_a_cache_node_is_back() {
    // It ends in a pause of eight seconds between the proxy's probes.
    const OUTAGE: Duration = Duration::from_secs(13);
    let (world, good, bad) = (
        World::start(|cluster, _| cluster.failover().nodes(1)),
        version(1),
        version(2),
    );
    world.source.push(&good);
    world.cache(&good);
    world.change_rule(&["freeze", SCANNER]);
    world.publish(&bad);

    world.cluster.pause(0).unwrap();
    world.assert_pulls(&bad);
    sleep(OUTAGE);
    world.cluster.resume(0).unwrap();
    world.cluster.wait_ready(0).unwrap();
    world.assert_pulls(&good);
}

#[test]
fn cool_down_holds_a_new_image_back_until_the_source_has_had_it_for_long_enough() {
    const COOL_DOWN: Duration = Duration::from_secs(4);
    let world = World::start(|cluster, _| cluster.nodes(1));
    let (good, bad, next) = (version(1), version(2), version(3));
    let rules = world.change_rule(&["tag-rule", "registry.test/tools/scanner", "--cool-down", "24h"]);
    assert!(rules.contains("scanner:*") && rules.contains("1d"), "{rules}");
    assert!(
        world
            .refusal(&["tag-rule", SCANNER, "--cool-down", "24"])
            .contains("such as 30m")
    );
    world.source.push(&good);
    world.cache(&good);
    world.wait_served(&good);

    world.publish(&bad);
    world.assert_all_serve(&good);
    world.wait_history(|history| history["held_back"]["digest"] == bad.root().as_str());
    let by_digest = format!("registry.test/tools/scanner@{}", bad.root());
    let is_fetched = || Ok((world.cluster.kuik(&["explain", &by_digest])?["cached"] == true).then_some(()));
    wait::until(RECOVERY_MAX, "the new image", is_fetched).unwrap();
    world.assert_all_serve(&good);
    assert!(world.say(&["images"]).contains("complete, cooling down"));
    world.publish(&good);
    world.assert_all_serve(&good);
    world.wait_history(|history| history["held_back"].is_null() && history["versions"][1].is_null());

    world.change_rule(&["tag-rule", SCANNER, "--cool-down", "4s"]);
    world.publish(&next);
    let first_seen = Instant::now();
    wait::until(RECOVERY_MAX, "the end of the cool-down", || {
        Ok((world.fresh_answer(&next) == *next.root()).then_some(()))
    })
    .unwrap();
    // The cluster's uptime has whole seconds.
    assert!(first_seen.elapsed() > COOL_DOWN - Duration::from_secs(1));
    world.wait_served(&next);
}

#[test]
#[ignore = "long: 15 s"]
fn served_image_is_complete_again_after_a_restore_during_a_cool_down() {
    let (world, good, bad) = (
        World::start(|cluster, _| cluster.nodes(1).restart(true)),
        version(1),
        version(2),
    );
    world.change_rule(&["tag-rule", SCANNER, "--cool-down", "24h"]);
    world.source.push(&good);
    world.cache(&good);
    world.wait_served(&good);
    world.publish(&bad);
    world.assert_all_serve(&good);
    world.wait_history(|history| history["held_back"]["digest"] == bad.root().as_str());

    let directory = tempfile::tempdir().unwrap();
    let backup = directory.path().join("backup");
    world.say(&["backup", backup.to_str().unwrap()]);
    world.say(&["restore", "--force", backup.to_str().unwrap()]);

    world.wait_served(&good);
    assert!(world.say(&["images"]).contains("complete, cooling down"));
}

#[test]
fn restored_images_that_no_tag_record_serves_become_complete() {
    let (old, new) = (
        World::start(|cluster, _| cluster.nodes(1)),
        World::start(|cluster, _| cluster.nodes(1)),
    );
    let (good, bad, untagged) = (version(1), version(2), image("untagged").random_layer(1000, 3).build());
    let url_of_untagged = |world: &World| {
        let base = world.cluster.proxy_url();
        format!("{base}/v2/registry.test/untagged/manifests/{}", untagged.root())
    };
    let pull_by_digest = |world: &World| {
        http::get_bytes(&url_of_untagged(world)).unwrap();
        world.wait_complete_in("by_digest", &untagged);
    };
    for image in [&untagged, &good, &bad] {
        old.source.push(image);
        new.source.push(image);
        if image.root() == untagged.root() {
            pull_by_digest(&old);
        } else {
            sleep(CHECK_EXPIRED);
            old.assert_pulls(image);
            old.wait_served(image);
        }
    }
    old.change_rule(&["rollback", SCANNER]);
    let backup = old.cluster.data().with_file_name("backup");
    old.say(&["backup", backup.to_str().unwrap()]);

    new.cache(&bad);
    new.say(&["restore", backup.to_str().unwrap()]);
    new.wait_served(&good);
    let probe = http::request("GET", &url_of_untagged(&new), &[("x-kuik-urgency", "probe")]).unwrap();
    assert_eq!(probe.status, 200);
    pull_by_digest(&new);
}

#[test]
fn freshness_of_a_tag_comes_before_that_of_the_configuration() {
    let (world, old, new) = (World::start(|cluster, _| cluster.nodes(1)), version(1), version(2));
    world.source.push(&old);
    world.cache(&old);
    world.change_rule(&["tag-rule", "registry.test/tools/scanner:l*", "--freshness", "after: 1h"]);
    world.publish(&new);
    world.assert_all_serve(&old);
    let rules = world.change_rule(&["tag-rule", "registry.test/tools/scanner:l*", "--remove"]);
    assert!(rules.contains("has no rules"), "{rules}");
    world.assert_all_serve(&new);
}

#[test]
fn simultaneous_freezes_of_one_repository_all_last() {
    let world = World::start(|cluster, _| cluster.nodes(1));
    let images = ["a", "b", "c", "d", "e", "f"].map(|tag| image("tools/scanner").tag(tag).layer(tag).build());
    for image in &images {
        world.source.push(image);
        world.cache(image);
    }
    scope(|scope| {
        for image in &images {
            scope.spawn(|| world.change_rule(&["freeze", &name(image)]));
        }
    });
    assert_eq!(world.say(&["images"]).matches("frozen").count(), images.len());
}

#[test]
#[ignore = "long: 20 s"]
fn rollback_ignores_a_restored_version_and_holds_during_a_restart() {
    let mut world = World::start(|cluster, _| cluster.nodes(1));
    let backup = world.cluster.data().with_file_name("backup");
    world.say(&["gc"]);
    for seed in 1..=4 {
        world.publish(&version(seed));
        world.assert_pulls(&version(seed));
        world.wait_served(&version(seed));
        if seed == 1 {
            world.say(&["backup", backup.to_str().unwrap()]);
        }
    }
    world.say(&["restore", backup.to_str().unwrap()]);
    world.change_rule(&["rollback", SCANNER]);
    world.assert_all_serve(&version(3));

    let url = manifest_url(world.cluster.proxy_url(), &version(3));
    scope(|scope| {
        let restart = scope.spawn(|| world.cluster.restart().unwrap());
        while !restart.is_finished() {
            if let Ok(manifest) = http::get_bytes(&url) {
                assert_eq!(Digest::sha256(&manifest), *version(3).root());
            }
            sleep(Duration::from_millis(5));
        }
    });
}

#[test]
fn tag_that_moves_faster_than_its_cool_down_needs_attention() {
    let world = World::start(|cluster, _| cluster.nodes(1));
    world.source.push(&version(0));
    world.cache(&version(0));
    world.wait_served(&version(0));
    world.change_rule(&["tag-rule", SCANNER, "--cool-down", "2s"]);
    let mut builds = (1..).map(version);
    wait::until(RECOVERY_MAX, "the warning", || {
        world.publish(&builds.next().unwrap());
        http::get_bytes(&manifest_url(&world.listeners()[0], &version(0)))?;
        Ok(world
            .say(&["images", "--only=attention"])
            .contains("overdue")
            .then_some(()))
    })
    .unwrap();
    let warmed = world.cluster.kuik_output(&["warm", SCANNER]).unwrap();
    assert!(
        String::from_utf8_lossy(&warmed.stderr).contains("any new image waits"),
        "{warmed:?}"
    );
    for command in ["history", "explain"] {
        assert!(world.say(&[command, SCANNER]).contains("gets no updates"), "{command}");
    }
}
