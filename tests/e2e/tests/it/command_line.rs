//! What the command line tells a newcomer, and how it protects them from mistakes.

use std::thread::sleep;

use e2e::{http, wait};
use testkit::{Image, image};

use crate::faults::world::{CHECK_EXPIRED, HOST, RECOVERY_MAX, World, manifest_url};
use crate::terminal::Terminal;

fn cached(world: &World, repository: &str, tag: &str) -> Image {
    let built = image(repository).tag(tag).layer(format!("{repository}:{tag}")).build();
    world.source.push(&built);
    world.cache(&built);
    built
}

/// Runs a command on a screen of 80 columns until its output has all `parts`. Returns the output.
#[track_caller]
pub(crate) fn expect_on_screen(world: &World, arguments: &[&str], parts: &[&str]) -> String {
    let run = || {
        let text = String::from_utf8(world.cluster.kuik_within(80, arguments)?.stdout)?;
        let unfolded = text.split_whitespace().collect::<Vec<_>>().join(" ");
        anyhow::ensure!(
            parts.iter().all(|part| unfolded.contains(part)),
            "no {parts:?} in:\n{text}"
        );
        Ok(Some(text))
    };
    let text = wait::until(RECOVERY_MAX, "the output", run).unwrap();
    assert!(text.lines().all(|line| line.chars().count() <= 80), "{text}");
    text
}

fn first_lines(text: &str) -> Vec<&str> {
    text.lines().take(3).collect()
}

#[test]
fn first_three_lines_of_the_status_say_whether_the_cache_protects() {
    let mut world = World::start(|cluster, _| cluster.failover().with_copies());
    expect_on_screen(&world, &["status"], &["Images: none is cached yet"]);
    let [web, _, _] = ["web", "api", "old"].map(|name| cached(&world, name, "1"));
    let healthy = [
        "Cache:      healthy; 3 of 3 cache nodes are up, and 1 may fail",
        "Images:     3 cached; all would survive a registry outage",
        "Registries: no known failure",
    ];
    assert_eq!(
        first_lines(&expect_on_screen(&world, &["status"], &["healthy", "3 cached"])),
        healthy
    );

    world.source.remove("old");
    world.cluster.kuik_output(&["check"]).unwrap();
    expect_on_screen(&world, &["status"], &["only the cache can still supply 1 image"]);

    world.stop_source();
    sleep(CHECK_EXPIRED);
    world.pull_manifest(&web);
    let uncached = manifest_url(world.cluster.proxy_url(), &image("new").tag("1").build());
    assert!(http::get(&uncached).unwrap().status >= 500);
    world.cluster.kill(2).unwrap();
    let text = expect_on_screen(&world, &["status"], &["degraded", "registry.test fails"]);
    assert_eq!(
        first_lines(&text)[..2],
        [
            "Cache:      degraded; 2 of 3 cache nodes are up, but none may fail",
            healthy[1],
        ]
    );

    world.cluster.kill(1).unwrap();
    expect_on_screen(&world, &["status"], &["Cache: NO QUORUM; 1 of 3 cache nodes is up"]);
    let code = world
        .cluster
        .kuik_output(&["status", "--exit-code"])
        .unwrap()
        .status
        .code();
    assert_eq!(code, Some(4));
}

#[test]
fn status_counts_the_pulls_of_an_outage() {
    let mut world = World::start(|cluster, _| cluster.nodes(1).with_copies());
    let web = cached(&world, "web", "1");
    world.stop_source();
    sleep(CHECK_EXPIRED);
    world.pull_manifest(&web);
    let uncached = manifest_url(world.cluster.proxy_url(), &image("new").tag("1").build());
    assert!(http::get(&uncached).unwrap().status >= 500);
    let expected = "Registries: registry.test fails; last hour: 1 pull rescued, 1 failed";
    assert_eq!(
        first_lines(&expect_on_screen(&world, &["status"], &[expected]))[2],
        expected
    );
}

#[test]
fn tables_fit_80_columns_with_a_long_name_and_wide_output_has_the_rest() {
    let world = World::start(|cluster, _| cluster.nodes(1).with_copies());
    let repository = "platform-engineering/observability-and-tracing/collectors/opentelemetry-collector-contrib";
    let long = cached(&world, repository, "v0.142.0-distroless-nonroot");
    let name = format!("{HOST}/{repository}:v0.142.0-distroless-nonroot");
    cached(&world, "web", "1");
    let narrow = expect_on_screen(&world, &["images"], &["registry.test/web 1"]);
    assert!(!narrow.contains("DIGEST"), "{narrow}");
    expect_on_screen(&world, &["history", &name], &["served"]);

    let wide = |arguments: &[&str]| {
        let output = world.cluster.kuik_within(80, &[arguments, &["-o", "wide"]].concat());
        String::from_utf8(output.unwrap().stdout).unwrap()
    };
    let images = wide(&["images"]);
    assert!(images.contains(repository) && images.contains("DIGEST"), "{images}");
    assert_eq!(images.lines().count(), 3, "each image has one line: {images}");
    assert!(wide(&["history", &name]).contains(long.root().as_str()));
    assert!(wide(&["status"]).contains("RAFT ID"));
}

#[test]
fn explain_names_the_cached_tags_of_a_repository() {
    let world = World::start(|cluster, url| cluster.nodes(1).with_copies().upstream("docker.io", url));
    for tag in ["1.26", "1.27"] {
        world.source.push(&image("library/nginx").tag(tag).layer(tag).build());
        world.say(&["warm", &format!("nginx:{tag}")]);
    }
    let parts = [
        "nginx:latest is NOT cached",
        "other tags of this repository: 1.26, 1.27",
    ];
    expect_on_screen(&world, &["explain", "nginx"], &parts);
}

/// Returns the names of the images that wait for their deletion.
fn removed(world: &World) -> Vec<String> {
    let list = world.cluster.kuik(&["images", "--only", "removed"]).unwrap();
    let names = list["images"].as_array().unwrap().iter();
    names
        .map(|row| row["name"].as_str().unwrap().replace("registry.test/", ""))
        .collect()
}

#[test]
fn remove_with_a_pattern_shows_its_plan_and_loses_nothing_irreplaceable() {
    let mut world = World::start(|cluster, _| cluster.nodes(1).with_copies());
    for (repository, tag) in [
        ("shop/web", "pr-1"),
        ("shop/web", "pr-2"),
        ("shop/web", "1"),
        ("shop/lost", "pr-3"),
        ("tool", "pr-4"),
    ] {
        cached(&world, repository, tag);
    }
    world.say(&["pin", "registry.test/shop/web:pr-2"]);
    // The cache has not noticed this loss.
    world.source.remove("shop/lost");
    // This tag has moved, and the registry has deleted the build that the cache serves.
    cached(&world, "shop/rebuilt", "pr-5");
    world.source.remove("shop/rebuilt");
    world
        .source
        .push(&image("shop/rebuilt").tag("pr-5").layer("new build").build());
    let pattern = "registry.test/shop/*:pr-*";

    assert_eq!(world.say(&["images", pattern]).matches("pr-").count(), 4);
    let plan = world.say(&["remove", pattern, "--dry-run"]);
    let sections: Vec<&str> = plan.split("These images ").skip(1).collect();
    for (section, (reason, tag)) in sections
        .iter()
        .zip([("pinned", "pr-2"), ("pr-5", "pr-3"), ("be removed", "pr-1")])
    {
        assert!(section.contains(reason) && section.contains(tag), "{plan}");
    }
    assert_eq!(
        (sections.len(), plan.matches("registry.test/").count()),
        (3, 4),
        "{plan}"
    );
    let unattended = world.cluster.kuik_text(&["remove", pattern]).unwrap_err();
    assert!(unattended.to_string().contains("add --yes"), "{unattended}");
    assert!(world.say(&["remove", "*nginx*", "--yes"]).contains("No image"));
    assert_eq!(removed(&world), [""; 0]);

    world.say(&["remove", pattern, "--yes"]);
    assert_eq!(removed(&world), ["shop/web:pr-1"]);

    world.stop_source();
    assert!(!world.say(&["remove", "--all", "--yes"]).contains("be removed"));
    let named = world
        .cluster
        .kuik_output(&["remove", "registry.test/shop/web:pr-1"])
        .unwrap();
    assert!(
        String::from_utf8(named.stderr)
            .unwrap()
            .contains("registry.test fails now")
    );
    world.restart_source();
    let remove_all = || {
        Ok(world
            .say(&["remove", "--all", "--yes"])
            .contains("is removed")
            .then_some(()))
    };
    wait::until(RECOVERY_MAX, "the registry's return", remove_all).unwrap();
    assert_eq!(removed(&world), ["shop/web:1", "shop/web:pr-1", "tool:pr-4"]);
}

#[test]
#[ignore = "needs tmux"]
fn remove_asks_at_a_terminal() {
    let (world, terminal) = (
        World::start(|cluster, _| cluster.nodes(1).with_copies()),
        Terminal::start(),
    );
    cached(&world, "web", "1");
    for (answer, code, n_removed) in [("n", "exit-1", 0), ("y", "exit-0", 1)] {
        terminal.kuik(&world.cluster, "remove --all");
        terminal.expect(&["registry.test/web", "Remove 1 image? [y/N]"]);
        terminal.press(&[answer, "Enter"]);
        terminal.expect(&[code]);
        assert_eq!(removed(&world).len(), n_removed);
        terminal.press(&["clear", "Enter"]);
    }
}
