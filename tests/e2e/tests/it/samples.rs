//! Generates the manual's samples of output from a real cluster.

use std::thread::sleep;

use e2e::wait;
use testkit::{image, reference};

use crate::faults::world::{CHECK_EXPIRED, RECOVERY_MAX, World};

const IMAGE: &str = "registry.test/shop/web:stable";

#[test]
fn reference_page_has_the_output_of_a_cluster() {
    let mut world = World::start(|cluster, _| cluster.failover().with_copies());
    let versions = [1, 2].map(|seed| image("shop/web").tag("stable").random_layer(2_000_000, seed).build());
    for version in &versions {
        world.publish(version);
        world.assert_pulls(version);
        world.wait_served(version);
    }
    let mut sections = vec![
        section(&world, "A healthy cache", &["status"], "12 of 12 blob"),
        section(&world, "The images", &["images"], "complete"),
        section(&world, "One image", &["explain", IMAGE], IMAGE),
        section(&world, "The history of a tag", &["history", IMAGE], "replaced"),
    ];

    sections.push(section(&world, "A rollback", &["rollback", IMAGE], "sha256:"));
    world.change_rule(&["unfreeze", IMAGE]);
    sleep(CHECK_EXPIRED);
    world.assert_pulls(&versions[1]);
    world.wait_served(&versions[1]);

    world.cluster.kill(2).unwrap();
    world.stop_source();
    sleep(CHECK_EXPIRED);
    world.assert_pulls(&versions[1]);
    sections.push(section(
        &world,
        "A cache node and a registry are down",
        &["status"],
        "8 of 8 blob replicas exist, not",
    ));

    world.restart_source();
    world.source.remove("shop/web");
    sections.push(section(
        &world,
        "A registry has lost an image",
        &["check", IMAGE],
        "1 gone",
    ));
    reference::assert_alike("docs/reference/output.md", &sections.join("\n"), essence);
}

/// Runs a command until its output has the `expected` text.
fn section(world: &World, title: &str, arguments: &[&str], expected: &str) -> String {
    let run = || {
        let output = String::from_utf8(world.cluster.kuik_within(80, arguments)?.stdout)?;
        anyhow::ensure!(output.contains(expected), "{output}");
        Ok(Some(output))
    };
    let output = wait::until(RECOVERY_MAX, title, run).unwrap();
    // The result of a change is a message, which the terminal wraps.
    let is_report = arguments[0] != "rollback";
    assert!(!is_report || output.lines().all(|line| line.len() <= 80), "{output}");
    format!("## {title}\n```console\n$ kuik {}\n{output}```\n", arguments.join(" "))
}

/// Also leaves out which node has downloaded a blob first, and so which node has which replica.
fn essence(page: &str) -> Vec<String> {
    let mut page = page.replace("source registry  replica", "node-0  replica");
    for (one, first) in [
        ("node-1", "node-0"),
        ("node-2", "node-0"),
        ("replica 2", "replica 1"),
        ("replica 3", "replica 1"),
    ] {
        page = page.replace(one, first);
    }
    reference::essence(&page)
}
