//! `kuik recall`.

use std::thread::sleep;
use std::time::Duration;

use e2e::image::fetch_manifest_and_blobs;
use e2e::{Cluster, FOURTH_RELEASE, Programs, current_programs, http, released, wait};
use serde_json::{Value, json};
use testkit::{Fault, Image, On, image};

use crate::archives::{Laptop, app, assert_has, assert_serves, expect, text};
use crate::faults::world::{CHECK_EXPIRED, HOST, RECOVERY_MAX, World, manifest_url, name};
use crate::share::{OPEN, port};

mod pull_log;

const REASON: &str = "GHSA-test: steals <b>\"tokens\"</b>";
const PLATFORMS: [&str; 2] = ["linux/amd64", "linux/arm64"];

fn with_platforms(repository: &str, seed: u64) -> Image {
    let add = |image: testkit::ImageBuilder, platform| image.platform(platform).random_layer(5000, seed);
    PLATFORMS.into_iter().fold(image(repository).tag("1"), add).build()
}

fn cached(world: &World, image: Image) -> Image {
    world.source.push(&image);
    world.cache(&image);
    image
}

/// Runs `kuik recall` without a question, checks its exit code, and returns its output.
#[track_caller]
fn recall(cluster: &Cluster, code: i32, images: &[&str]) -> String {
    let arguments = [&["recall", "--yes", "--reason", REASON], images].concat();
    text(code, cluster.kuik_output(&arguments).unwrap())
}

/// Repeats a command until its output has this `part`.
#[track_caller]
fn wait_for(cluster: &Cluster, command: &str, part: &str) {
    let output = || cluster.kuik_text(&Vec::from_iter(command.split(' ')));
    let has_part = || Ok(String::from_utf8(output()?)?.contains(part).then_some(()));
    wait::until(RECOVERY_MAX, part, has_part).unwrap();
}

#[track_caller]
fn assert_refuses(base: &str, path: &str) {
    let url = format!("{base}/v2/{HOST}/{path}");
    let response = http::get(&url).unwrap();
    assert_eq!(response.status, 403, "{url}");
    let body: Value = serde_json::from_slice(&response.bytes().unwrap()).unwrap();
    assert_has(body["errors"][0]["message"].as_str().unwrap(), REASON);
    // containerd starts with this request, and asks for the reason only after a 403.
    assert_eq!(http::request("HEAD", &url, &[]).unwrap().status, 403, "{url}");
}

/// Requests an image by its tag, and each of its manifests by digest, also as a blob.
#[track_caller]
fn assert_recalled(base: &str, image: &Image) {
    let repository = image.repository();
    assert_refuses(base, &format!("{repository}/manifests/{}", image.tag()));
    for digest in image.manifests().keys() {
        assert_refuses(base, &format!("{repository}/manifests/{digest}"));
        assert_refuses(base, &format!("{repository}/blobs/{digest}"));
    }
}

#[test]
fn deleted_image_is_supplied_to_nobody_until_its_recall_is_lifted() {
    let (shared, settings) = port(OPEN);
    let world = World::start(|cluster, _| cluster.settings(&settings));
    let bad = cached(&world, with_platforms("scanner", 1));
    let twin = image("twin").platform("linux/s390x").random_layer(5000, 1).build();
    assert_eq!(twin.largest_blob(), bad.largest_blob());
    let twin = cached(&world, twin);
    world.source.push(&with_platforms("renamed", 1));
    world.source.remove("scanner");
    expect(&world.cluster, "check", (3, "kuik recall"));
    expect(&world.cluster, &format!("pin {}", name(&bad)), (0, ""));
    expect(&world.cluster, &format!("freeze {}", name(&bad)), (0, ""));

    let command = format!("recall {} --reason x", name(&bad));
    expect(&world.cluster, &command, (2, "--yes"));
    expect(&world.cluster, &format!("{command} --dry-run"), (0, "pulled by"));
    world.assert_pulls(&bad);
    let output = recall(&world.cluster, 0, &[&name(&bad)]);
    for part in [bad.root().as_str(), "have confirmed", "kuik unfreeze", "does not stop"] {
        assert_has(&output, part);
    }

    for base in world.listeners().iter().chain([&shared]) {
        assert_recalled(base, &bad);
        assert_recalled(base, &with_platforms("renamed", 1));
    }
    world.assert_pulls(&twin);
    expect(&world.cluster, "recall --list", (0, REASON));
    expect(&world.cluster, &format!("explain {}", name(&bad)), (0, REASON));
    expect(&world.cluster, &format!("explain {}", bad.root()), (0, REASON));
    expect(&world.cluster, "images", (0, REASON));
    expect(&world.cluster, "status", (0, "pulls of recalled images fail"));
    let only_copies = world.cluster.kuik(&["images", "--only", "only-copy"]).unwrap();
    assert_eq!(only_copies["images"], json!([]));

    let lift = format!("recall --lift --yes {}", bad.root());
    expect(&world.cluster, &lift, (0, "is lifted"));
    world.assert_pulls(&bad);
    expect(&world.cluster, &lift, (1, "nothing is lifted"));
    expect(&world.cluster, "recall --list", (0, "no image is recalled"));
}

#[test]
fn proxy_refuses_an_uncached_image_after_its_restart_with_all_cache_nodes_down() {
    let world = World::start(|cluster, _| cluster.nodes(1).restart(true));
    let (bad, good) = (with_platforms("scanner", 1), app("1", 2));
    world.source.push(&bad);
    world.source.push(&good);
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("advisory.md");
    let advisory = format!("# Advisory\r\n\r\nDo not run `{HOST}/scanner@{}`.\r\n", bad.root());
    std::fs::write(&file, advisory).unwrap();
    let output = recall(&world.cluster, 0, &["--file", file.to_str().unwrap()]);
    assert_has(&output, "Not cached");

    let restart_proxy = |cluster: &Cluster| {
        assert_recalled(cluster.proxy_url(), &bad);
        cluster.kill_proxy()?;
        let _proxy = cluster.start_proxy()?;
        assert_recalled(cluster.proxy_url(), &bad);
        assert_serves(cluster, &good);
        Ok(())
    };
    world.cluster.interrupt(&[0], restart_proxy).unwrap();
    let layer = On::blob(bad.largest_blob().0);
    assert_eq!(world.source.count(&layer), 0);
}

#[test]
fn recall_of_one_platform_leaves_the_others_and_unclear_names_are_left_out() {
    let world = World::start(|cluster, _| cluster.nodes(1));
    let image = cached(&world, with_platforms("app", 1));
    let [bad, good] = PLATFORMS.map(|platform| image.child(platform).as_str());
    assert_has(
        &recall(&world.cluster, 0, &[bad]),
        &format!("To cover all, recall {}", name(&image)),
    );
    assert_refuses(world.cluster.proxy_url(), &format!("app/manifests/{bad}"));
    fetch_manifest_and_blobs(world.cluster.proxy_url(), &format!("{HOST}/app"), good).unwrap();

    // Either of the two images may be the malicious one.
    let (hijacked, newer) = (cached(&world, app("2", 2)), app("2", 3));
    world.source.push(&newer);
    sleep(CHECK_EXPIRED);
    assert_has(&recall(&world.cluster, 3, &[&name(&hijacked)]), newer.root().as_str());
    recall(&world.cluster, 0, &[hijacked.root().as_str()]);
    assert_has(&recall(&world.cluster, 3, &[&name(&hijacked)]), newer.root().as_str());

    let layer = image.largest_blob().0.as_str();
    assert_has(&recall(&world.cluster, 3, &[layer]), "it is a layer");
    assert_has(&recall(&world.cluster, 3, &[&format!("{HOST}/app:typo")]), "LEFT OUT");
}

#[test]
fn tag_is_rolled_back_or_repaired_and_the_evidence_stays_until_it_is_removed() {
    let world = World::start(|cluster, _| cluster.nodes(1));
    let cluster = &world.cluster;
    let [good, bad, repaired] = [1, 2, 3].map(|seed| app("1", seed));
    for version in [&good, &bad] {
        sleep(CHECK_EXPIRED);
        cached(&world, version.clone());
    }
    let (tag, evidence) = (name(&bad), format!("{HOST}/app@{}", bad.root()));
    assert_has(&recall(cluster, 0, &[&tag]), &format!("kuik rollback {tag}"));
    expect(cluster, &format!("rollback {tag}"), (0, ""));
    world.assert_pulls(&good);
    assert_has(
        &recall(cluster, 3, &[&tag]),
        &format!("moved from {}, which is recalled", bad.root()),
    );
    expect(cluster, &format!("history {tag}"), (0, &bad.root().as_str()[..19]));
    for choice in [format!("{tag}@{}", bad.root()), format!("{tag} --at {}", bad.root())] {
        expect(cluster, &format!("freeze {choice}"), (1, "recalled"));
    }
    world.assert_pulls(&good);
    world.source.push(&repaired);
    expect(cluster, &format!("unfreeze {tag}"), (0, ""));
    sleep(CHECK_EXPIRED);
    world.cache(&repaired);

    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("evidence.tar");
    let save = format!("save --cached -o {} {evidence}", file.display());
    expect(cluster, &save, (1, "--with-recalled"));
    expect(cluster, &format!("{save} --with-recalled"), (0, ""));
    let archive = std::fs::read(&file).unwrap();
    assert!(archive.windows(200_000).any(|part| part == bad.largest_blob().1));

    expect(cluster, &format!("remove {evidence}"), (0, ""));
    let laptop = Laptop::with(&[]);
    expect(cluster, &format!("load {}", laptop.archive(&bad)), (1, REASON));
    expect(cluster, &format!("warm {evidence}"), (1, REASON));
    assert_refuses(cluster.proxy_url(), &format!("app/manifests/{}", bad.root()));
    world.assert_pulls(&repaired);
}

#[test]
fn good_version_of_a_recalled_tag_is_saved_if_only_the_cache_has_it() {
    let world = World::start(|cluster, _| cluster.nodes(1));
    let good = cached(&world, app("1", 1));
    sleep(CHECK_EXPIRED);
    let bad = cached(&world, app("1", 2));
    wait_for(
        &world.cluster,
        &format!("history {}", name(&bad)),
        "rollback returns here",
    );
    world.source.remove("app");
    recall(&world.cluster, 0, &[bad.root().as_str()]);

    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("all.tar");
    expect(
        &world.cluster,
        &format!("save --cached -o {}", file.display()),
        (0, "recalled images are left out"),
    );
    let archive = std::fs::read(&file).unwrap();
    let is_saved = |image: Image| archive.windows(200_000).any(|part| part == image.largest_blob().1);
    assert_eq!([good, bad].map(is_saved), [true, false]);
}

#[test]
fn recall_by_tag_does_not_hit_the_good_image_after_a_rollback_or_during_a_cool_down() {
    let world = World::start(|cluster, _| cluster.nodes(1));
    let cluster = &world.cluster;
    let [good, bad, cooled, cooling] = [("1", 1), ("1", 2), ("2", 3), ("2", 4)].map(|(tag, seed)| app(tag, seed));
    for version in [&good, &cooled] {
        cached(&world, version.clone());
    }
    expect(cluster, &format!("tag-rule {} --cool-down 1h", name(&cooled)), (0, ""));
    sleep(CHECK_EXPIRED);
    cached(&world, bad.clone());
    world.source.push(&cooling);
    world.assert_pulls(&cooled);
    expect(cluster, &format!("rollback {}", name(&bad)), (0, ""));
    wait_for(cluster, &format!("history {}", name(&cooled)), "held back");
    world.source.remove("app");
    sleep(CHECK_EXPIRED);

    for (served, other) in [(&good, &bad), (&cooled, &cooling)] {
        assert_has(&recall(cluster, 3, &[&name(served)]), other.root().as_str());
        world.assert_pulls(served);
    }

    // The way out is not the image that the tag was rolled back from, and a removal does not hide the freeze.
    assert_has(&recall(cluster, 0, &[good.root().as_str()]), "has no earlier image");
    expect(cluster, &format!("remove {}", name(&good)), (0, ""));
    expect(cluster, "gc", (0, ""));
    expect(
        cluster,
        &format!("explain {}", name(&good)),
        (0, "the tag is frozen at"),
    );
}

#[test]
fn tag_is_reported_as_recalled_until_its_repaired_image_is_cached() {
    let mut world = World::start(|cluster, _| cluster.nodes(1));
    let (bad, repaired) = (cached(&world, app("1", 1)), app("1", 2));
    let tag = name(&bad);
    recall(&world.cluster, 0, &[&tag]);
    world.source.push(&repaired);
    let no_blobs = world.source.fault(On::blobs(), Fault::Status(503));
    sleep(CHECK_EXPIRED);
    world.pull_manifest(&repaired);
    wait_for(&world.cluster, &format!("explain {tag}"), "has moved");
    world.stop_source();
    sleep(CHECK_EXPIRED);

    assert_refuses(world.cluster.proxy_url(), "app/manifests/1");
    expect(&world.cluster, &format!("explain {tag}"), (0, "is NOT served"));
    expect(&world.cluster, "images", (0, "its pulls need the registry"));
    let directory = tempfile::tempdir().unwrap();
    let save = format!("save --cached -o {} {tag}", directory.path().join("app.tar").display());
    expect(&world.cluster, &save, (1, "--with-recalled"));

    no_blobs.lift();
    world.restart_source();
    let manifest = manifest_url(world.cluster.proxy_url(), &repaired);
    wait::until(RECOVERY_MAX, "the registry", || http::get_bytes(&manifest).map(Some)).unwrap();
    world.assert_pulls(&repaired);
    wait_for(&world.cluster, &format!("explain {tag}"), " is cached for ");
}

#[test]
fn deleted_image_is_an_only_copy_if_its_tag_has_moved_to_a_recalled_platform() {
    let world = World::start(|cluster, _| cluster.nodes(1));
    let (good, bad) = (cached(&world, with_platforms("app", 1)), with_platforms("app", 2));
    world.source.remove("app");
    world.source.push(&bad);
    sleep(CHECK_EXPIRED);
    let verdict = || {
        let output = world.cluster.kuik_output(&["check", "-o", "json", &name(&good)]);
        String::from_utf8(output.unwrap().stdout).unwrap()
    };
    assert_has(&verdict(), "\"moved\"");
    let platform = bad.manifests().keys().find(|digest| *digest != bad.root()).unwrap();
    recall(&world.cluster, 0, &[&format!("{HOST}/app@{platform}")]);
    assert_has(&verdict(), "\"gone\"");
}

#[test]
fn recall_survives_the_restore_of_an_older_backup_and_is_part_of_a_newer_one() {
    let mut world = World::start(|cluster, _| cluster.nodes(1).restart(true));
    let bad = cached(&world, with_platforms("scanner", 1));
    let directory = tempfile::tempdir().unwrap();
    let [older, newer] = ["older", "newer"].map(|file| directory.path().join(file).display().to_string());
    expect(&world.cluster, &format!("backup {older}"), (0, ""));
    recall(&world.cluster, 0, &[&name(&bad)]);
    expect(&world.cluster, &format!("backup {newer}"), (0, ""));

    for options in ["", " --force"] {
        expect(&world.cluster, &format!("restore {older}{options}"), (0, ""));
        world.listeners().iter().for_each(|base| assert_recalled(base, &bad));
    }
    world.cluster = Cluster::builder()
        .nodes(1)
        .upstream(HOST, &world.source.url())
        .start()
        .unwrap();
    expect(&world.cluster, &format!("restore {newer}"), (0, ""));
    expect(&world.cluster, "recall --list", (0, REASON));
    world.listeners().iter().for_each(|base| assert_recalled(base, &bad));
}

#[test]
fn child_refuses_what_its_parent_serves_and_a_mirror_request_is_refused_too() {
    let (shared, settings) = port(OPEN);
    let parent = World::start(|cluster, _| cluster.nodes(1).settings(&settings));
    let bad = cached(&parent, with_platforms("scanner", 1));
    let child = Cluster::builder().nodes(1).upstream(HOST, &parent.source.url());
    let child = child.settings(&format!(
        "upstream.parent = {{ url = '{shared}', registries = ['{HOST}'] }}"
    ));
    let child = child.start().unwrap();
    assert_has(&recall(&child, 0, &[bad.root().as_str()]), "knows no platforms");
    assert_refuses(child.proxy_url(), "scanner/manifests/1");
    let as_mirror = format!("{}/v2/scanner/manifests/1?ns={HOST}", child.proxy_url());
    assert_eq!(http::get(&as_mirror).unwrap().status, 403);
    parent.assert_pulls(&bad);
}

#[test]
#[ignore = "long: 25 s"]
fn recall_survives_the_recovery_from_a_lost_quorum() {
    let mut world = World::start(|cluster, _| cluster.restart(true));
    let bad = cached(&world, with_platforms("scanner", 1));
    recall(&world.cluster, 0, &[&name(&bad)]);
    let lose = |cluster: &Cluster| {
        for node in [0, 2] {
            std::fs::remove_dir_all(&cluster.nodes()[node].data)?;
        }
        // Node 2 never starts again.
        Ok(std::fs::write(&cluster.nodes()[2].data, "no directory")?)
    };
    world.cluster.interrupt(&[0, 2], lose).unwrap();
    assert_recalled(&world.cluster.nodes()[1].url, &bad);
    let recover = || Ok(Some(world.cluster.kuik_text(&["recover", "--apply", "--lost", "0,2"])?));
    wait::until(RECOVERY_MAX, "the recovery", recover).unwrap();
    world.cluster.wait_restarted(0).unwrap();
    let nodes = world.cluster.nodes();
    for base in [&nodes[0].url, &nodes[1].url, world.cluster.proxy_url()] {
        assert_recalled(base, &bad);
    }
}

#[test]
#[ignore = "long: 40 s"]
fn command_names_a_proxy_and_a_cache_node_that_do_not_respond() {
    let mut world = World::start(|cluster, _| cluster.restart(true));
    let bad = cached(&world, app("1", 1));
    let without_proxy = |cluster: &Cluster| {
        cluster.kill_proxy()?;
        let output = recall(cluster, 3, &[&name(&bad)]);
        for part in ["NOT in force", "the proxy", "cache node node-2"] {
            assert_has(&output, part);
        }
        Ok(())
    };
    world.cluster.without(&[2], without_proxy).unwrap();
    let is_in_force = || Ok((world.cluster.kuik_output(&["recall", "--list"])?.status.success()).then_some(()));
    wait::until(Duration::from_secs(60), "the recall to be in force", is_in_force).unwrap();
    world.listeners().iter().for_each(|base| assert_recalled(base, &bad));
}

#[test]
#[ignore = "long: 60 s, needs earlier releases"]
fn command_says_that_no_recall_is_in_force_where_the_fourth_release_runs() {
    let (old, new) = (released(FOURTH_RELEASE).unwrap(), current_programs().unwrap());
    let programs = Programs::of(&old).unwrap();
    let mut world = World::start(|cluster, _| cluster.programs(programs.path()).restart(true));
    let bad = cached(&world, app("1", 1));
    for program in ["kuik", "kuik-cache-node"] {
        programs.replace(program, &new).unwrap();
    }
    for node in 0..3 {
        let output = recall(&world.cluster, 1, &[&name(&bad)]);
        assert_has(&output, &format!("no recall is in force on node-{node}"));
        world.cluster.end(node).unwrap();
        world.cluster.wait_restarted(node).unwrap();
    }
    let output = recall(&world.cluster, 3, &[&name(&bad)]);
    assert_has(&output, "NOT in force on:\n  the proxy: it runs an earlier version");
    assert_has(&output, "can be rolled back");
    assert_recalled(&world.cluster.nodes()[0].url, &bad);
}
