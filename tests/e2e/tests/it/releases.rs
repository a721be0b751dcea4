//! Tests of the compatibility in `docs/guides/upgrade.md`: with the data of earlier versions, and with their
//! programs in the same cluster.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use anyhow::Result;
use e2e::{
    Cluster, ClusterBuilder, DEMO_IMAGE, FIRST_RELEASE, FOURTH_RELEASE, Programs, SECOND_RELEASE, THIRD_RELEASE,
    current_programs, image, released,
};
use serde_json::Value;
use testkit::FakeRegistry;
use tokio::runtime::Runtime;

use crate::object_store::world::{PREFIX, Store, until};

const HOST: &str = "registry.test";
/// The images that are cached in each archive.
const CACHED: [&str; 2] = ["registry.test/library/app:1", "registry.test/library/app:2"];

/// Returns the directory with the data that a release has written.
fn data_of(release: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data").join(release)
}

/// Archives with the data of clusters of a release: with one, three and five nodes, and with three nodes of which one had
/// lost its disk.
fn archives(release: &str) -> [PathBuf; 4] {
    ["one", "three", "five", "replaced"].map(|name| data_of(release).join(format!("{name}.tar.gz")))
}

/// Returns a builder for a cluster with this data. Its source is unreachable.
fn on(archive: &Path) -> ClusterBuilder {
    let nodes = match archive.file_name().and_then(|name| name.to_str()) {
        Some("one.tar.gz") => 1,
        Some("five.tar.gz") => 5,
        _ => 3,
    };
    Cluster::builder()
        .nodes(nodes)
        .data(archive)
        .upstream(HOST, "http://127.0.0.1:1")
}

fn assert_served(cluster: &Cluster) {
    for name in CACHED {
        let served = image::digests(cluster.proxy_url(), name).unwrap();
        // A manifest, a config and a layer.
        assert_eq!(served.all.len(), 3, "{name}");
    }
}

#[test]
fn this_version_starts_with_the_data_of_the_first_release() {
    assert_data_opens(FIRST_RELEASE);
}

#[test]
fn this_version_starts_with_the_data_of_the_second_release() {
    assert_data_opens(SECOND_RELEASE);
}

#[test]
fn this_version_starts_with_the_data_of_the_third_release() {
    assert_data_opens(THIRD_RELEASE);
}

#[test]
fn this_version_starts_with_the_data_of_the_fourth_release() {
    assert_data_opens(FOURTH_RELEASE);
}

#[test]
fn status_shows_the_rollback_window_until_the_upgrade_is_finalized() {
    let cluster = on(&archives(THIRD_RELEASE)[0]).start().unwrap();
    let wait_for_window = |is_open: bool| {
        let shows_it = || {
            let text = String::from_utf8(cluster.kuik_text(&["status"])?)?;
            anyhow::ensure!(text.contains("rollback window is open") == is_open, "{text}");
            Ok(Some(text))
        };
        e2e::wait::until(std::time::Duration::from_secs(30), "the status", shows_it).unwrap()
    };
    let text = wait_for_window(true);
    assert!(
        text.contains("another 14 min") || text.contains("another 15 min"),
        "{text}"
    );
    cluster.kuik_text(&["finalize-upgrade"]).unwrap();
    wait_for_window(false);
}

/// The tag has had three images. The first was removed, and the tag was rolled back to the second and pinned.
#[test]
fn pin_rollback_and_earlier_versions_of_the_fourth_release_stay() {
    let data = data_of(FOURTH_RELEASE);
    let recorded: Value = serde_json::from_slice(&std::fs::read(data.join("versions.json")).unwrap()).unwrap();
    let cluster = on(&data.join("versions.tar.gz")).nodes(1).start().unwrap();
    let history = cluster.kuik(&["history", CACHED[0]]).unwrap();
    assert_eq!(history["versions"], recorded["versions"]);
    assert_eq!(history["frozen"], true);
    let pinned = cluster.kuik(&["images", "--only", "pinned"]).unwrap();
    assert_eq!(pinned["images"][0]["tag"], "1", "{pinned}");
    for version in recorded["versions"].as_array().unwrap() {
        let (repository, digest) = (format!("{HOST}/library/app"), version["digest"].as_str().unwrap());
        let pulled = image::fetch_manifest_and_blobs(cluster.proxy_url(), &repository, digest);
        assert_eq!(version["cached"], pulled.is_ok(), "{version}");
    }
}

#[test]
fn demo_serves_its_image_of_the_fourth_release_with_the_sample_registry_stopped() {
    let builder = on(&data_of(FOURTH_RELEASE).join("demo.tar.gz"));
    let cluster = builder.argument("--demo").start().unwrap();
    // The sample registry is killed before anything is pulled, so the image can only come from the old data.
    cluster.kill_demo_source().unwrap();
    let served = image::digests(cluster.proxy_url(), DEMO_IMAGE).unwrap();
    // An index, and for each of two platforms a manifest, a config and a layer.
    assert_eq!(served.all.len(), 7);
}

#[test]
#[ignore = "long: 40 s, needs an object store"]
fn this_version_continues_with_the_bucket_and_the_backup_of_the_second_release() {
    assert_bucket_and_backup_open(SECOND_RELEASE);
}

#[test]
#[ignore = "long: 40 s, needs an object store"]
fn this_version_continues_with_the_bucket_and_the_backup_of_the_third_release() {
    assert_bucket_and_backup_open(THIRD_RELEASE);
}

#[test]
#[ignore = "long: 40 s, needs an object store"]
fn this_version_continues_with_the_bucket_and_the_backup_of_the_fourth_release() {
    assert_bucket_and_backup_open(FOURTH_RELEASE);
}

fn assert_bucket_and_backup_open(release: &str) {
    let (store, objects) = (Store::start(), tempfile::tempdir().unwrap());
    let mut tar = Command::new("tar");
    tar.args(["--extract", "--verbose", "--file"]);
    tar.arg(data_of(release).join("bucket.tar.gz"));
    let names = String::from_utf8(tar.current_dir(&objects).output().unwrap().stdout).unwrap();
    for name in names.lines().filter(|name| !name.ends_with('/')) {
        let content = std::fs::read(objects.path().join(name)).unwrap();
        store.server.put(name.trim_start_matches("./"), content).unwrap();
    }
    let cluster = Cluster::builder()
        .nodes(1)
        .restart(true)
        .settings(&store.settings(PREFIX));
    let cluster = cluster.upstream(HOST, "http://127.0.0.1:1").start().unwrap();
    let n_images = || cluster.images().map(|images| images.len()).ok();
    until("the saved state", || n_images() == Some(2));
    until("the store", || image::digests(cluster.proxy_url(), CACHED[0]).is_ok());
    assert_served(&cluster);

    // A restore writes the replaced state beside the backup.
    let backup = objects.path().join("kuik.backup");
    std::fs::copy(data_of(release).join("kuik.backup"), &backup).unwrap();
    cluster.kuik_text(&["restore", backup.to_str().unwrap()]).unwrap();
    assert_served(&cluster);
    cluster
        .kuik_text(&["restore", "--force", backup.to_str().unwrap()])
        .unwrap();
    until("the backup", || n_images() == Some(1));
    until("its image", || image::digests(cluster.proxy_url(), CACHED[0]).is_ok());
}

#[test]
fn restore_ends_the_rollback_window_of_the_second_release_and_says_so() {
    let data = data_of(SECOND_RELEASE);
    let cluster = on(&data.join("three.tar.gz")).start().unwrap();
    let directory = tempfile::tempdir().unwrap();
    let backup = directory.path().join("kuik.backup");
    std::fs::copy(data.join("kuik.backup"), &backup).unwrap();
    let declined = Command::new("sh")
        .args([
            "-c",
            r#"echo n | script --quiet --return --command '"$KUIK" restore "$FILE" --data "$DATA"' /dev/null"#,
        ])
        .env("KUIK", current_programs().unwrap().join("kuik"))
        .env("FILE", &backup)
        .env("DATA", cluster.data())
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&declined.stdout);
    assert!(
        !declined.status.success() && text.contains("rolled back. Restore? [y/N]"),
        "{text}"
    );
    for is_first in [true, false] {
        let output = cluster.kuik_output(&["restore", backup.to_str().unwrap()]).unwrap();
        let text = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{text}");
        assert_eq!(text.contains("can no longer be rolled back"), is_first, "{text}");
        assert_served(&cluster);
    }
}

#[test]
fn only_a_forced_restore_ends_the_rollback_window_of_the_third_release() {
    let data = data_of(THIRD_RELEASE);
    let cluster = on(&data.join("one.tar.gz")).restart(true).start().unwrap();
    let directory = tempfile::tempdir().unwrap();
    let backup = directory.path().join("kuik.backup");
    let backup = backup.to_str().unwrap();
    cluster.kuik_text(&["backup", backup]).unwrap();
    for arguments in [&["restore", backup][..], &["restore", backup, "--force"]] {
        let output = cluster.kuik_output(arguments).unwrap();
        let text = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{text}");
        let is_forced = arguments.contains(&"--force");
        assert_eq!(text.contains("can no longer be rolled back"), is_forced, "{text}");
    }
}

#[test]
fn programs_and_status_name_the_version_and_the_commit() {
    let commit = std::env::var("KUIK_COMMIT").unwrap_or_default();
    let version = format!("{}+{commit}", env!("CARGO_PKG_VERSION"));
    let version = version.trim_end_matches('+');
    for name in [
        "kuik",
        "kuik-cache-node",
        "kuik-proxy",
        "kuik-controller",
        "kuik-webhook",
    ] {
        let output = Command::new(current_programs().unwrap().join(name))
            .arg("--version")
            .output()
            .unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stdout), format!("{name} {version}\n"));
    }
    let cluster = Cluster::builder().nodes(1).start().unwrap();
    assert_eq!(cluster.node_status(0).unwrap().version.as_deref(), Some(version));
}

fn assert_data_opens(release: &str) {
    for archive in archives(release) {
        let mut cluster = on(&archive).start().unwrap();
        assert_served(&cluster);
        cluster.stop().unwrap();
        cluster.check_states(&current_programs().unwrap()).unwrap();
    }
}

#[test]
#[ignore = "long: 100 s, needs earlier releases"]
fn first_release_starts_with_the_data_of_this_version() {
    assert_data_opens_after_a_rollback(FIRST_RELEASE);
}

#[test]
#[ignore = "long: 100 s, needs earlier releases"]
fn fourth_release_starts_with_the_data_of_this_version() {
    assert_data_opens_after_a_rollback(FOURTH_RELEASE);
}

fn assert_data_opens_after_a_rollback(release: &str) {
    let (old, new) = (released(release).unwrap(), current_programs().unwrap());
    for archive in archives(release) {
        let programs = Programs::of(&new).unwrap();
        let mut cluster = on(&archive).programs(programs.path()).start().unwrap();
        assert_served(&cluster);
        for version in [&old, &new] {
            programs.replace_all(version).unwrap();
            cluster.restart().unwrap();
            assert_served(&cluster);
            cluster.stop().unwrap();
            cluster.check_states(&old).unwrap();
            cluster.check_states(&new).unwrap();
        }
    }
}

/// So many images that some of them are always pulled for the first time.
const N_IMAGES: u64 = 400;

/// Starts a source registry; returns it with its runtime.
fn source() -> (FakeRegistry, Runtime) {
    let runtime = Runtime::new().unwrap();
    let registry = runtime.block_on(FakeRegistry::start());
    for number in 0..N_IMAGES {
        let image = testkit::image("library/app").tag(&number.to_string());
        registry.push(&image.platform("linux/amd64").random_layer(50_000, number).build());
    }
    (registry, runtime)
}

/// Pulls images one after the other until `ended` is set, and returns their number.
fn pull_until(ended: &AtomicBool, url: &str) -> Result<u64> {
    let mut n_pulls = 0;
    while !ended.load(Ordering::Relaxed) {
        image::digests(url, &format!("{HOST}/library/app:{}", n_pulls % N_IMAGES))?;
        n_pulls += 1;
    }
    Ok(n_pulls)
}

#[test]
#[ignore = "long: 40 s, needs earlier releases"]
fn no_pull_fails_while_nodes_are_upgraded_one_by_one_and_taken_back() {
    upgrade_and_roll_back(FIRST_RELEASE);
}

#[test]
#[ignore = "long: 60 s, needs earlier releases"]
fn no_pull_fails_while_nodes_of_the_second_release_are_upgraded_and_taken_back() {
    upgrade_and_roll_back(SECOND_RELEASE);
}

#[test]
#[ignore = "long: 60 s, needs earlier releases"]
fn no_pull_fails_while_nodes_of_the_third_release_are_upgraded_and_taken_back() {
    upgrade_and_roll_back(THIRD_RELEASE);
}

#[test]
#[ignore = "long: 60 s, needs earlier releases"]
fn no_pull_fails_while_nodes_of_the_fourth_release_are_upgraded_and_taken_back() {
    upgrade_and_roll_back(FOURTH_RELEASE);
}

/// The cache nodes of that release send no reason codes, and its `kuik` knows none.
#[test]
#[ignore = "long: 20 s, needs earlier releases"]
fn refused_removal_exits_with_3_between_the_fourth_release_and_this_version() {
    let (old, new) = (released(FOURTH_RELEASE).unwrap(), current_programs().unwrap());
    for (of_node, of_kuik) in [(&old, &new), (&new, &old)] {
        let programs = Programs::of(of_node).unwrap();
        let builder = on(&data_of(FOURTH_RELEASE).join("versions.tar.gz")).nodes(1);
        let cluster = builder.programs(programs.path()).start().unwrap();
        let mut kuik = Command::new(of_kuik.join("kuik"));
        kuik.env("KUIK_BIN_DIR", programs.path());
        let output = kuik
            .args(["remove", CACHED[0], "--data"])
            .arg(cluster.data())
            .output()
            .unwrap();
        assert_eq!(output.status.code(), Some(3), "{output:?}");
    }
}

#[test]
#[ignore = "long: 30 s, needs earlier releases"]
fn restore_in_the_middle_of_an_upgrade_is_refused_and_the_rollback_still_works() {
    let old = released(SECOND_RELEASE).unwrap();
    let programs = Programs::of(&old).unwrap();
    let data = data_of(SECOND_RELEASE);
    let mut cluster = on(&data.join("three.tar.gz"))
        .programs(programs.path())
        .restart(true)
        .start()
        .unwrap();
    let directory = tempfile::tempdir().unwrap();
    let backup = directory.path().join("kuik.backup");
    std::fs::copy(data.join("kuik.backup"), &backup).unwrap();

    programs.replace_all(&current_programs().unwrap()).unwrap();
    cluster.end(0).unwrap();
    cluster.wait_restarted(0).unwrap();
    cluster.wait_copies_made().unwrap();
    let output = cluster.kuik_output(&["restore", backup.to_str().unwrap()]).unwrap();
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(
        !output.status.success() && text.contains("upgrade and start all cache nodes"),
        "{text}"
    );

    programs.replace_all(&old).unwrap();
    cluster.restart().unwrap();
    assert_served(&cluster);
}

/// The third node is down, so the successor can only win with the vote of the leader that hands over.
#[test]
#[ignore = "long: 40 s, needs earlier releases"]
fn leadership_is_handed_over_between_the_third_release_and_this_version() {
    let (old, new) = (released(THIRD_RELEASE).unwrap(), current_programs().unwrap());
    for (from, to) in [(&old, &new), (&new, &old)] {
        let programs = Programs::of(&old).unwrap();
        programs.replace("kuik-cache-node", from).unwrap();
        let builder = on(&data_of(THIRD_RELEASE).join("three.tar.gz"));
        let mut cluster = builder.programs(programs.path()).restart(true).start().unwrap();
        let leader = cluster.leader().unwrap();
        let [successor, third] = [1, 2].map(|offset| (leader + offset) % 3);
        programs.replace("kuik-cache-node", to).unwrap();
        cluster.end(successor).unwrap();
        cluster.wait_restarted(successor).unwrap();
        assert_eq!(cluster.leader().unwrap(), leader);

        let hand_over = |cluster: &Cluster| {
            let leads = || {
                cluster
                    .node_status(successor)
                    .is_ok_and(|status| status.leader == status.node_id)
            };
            thread::scope(|scope| {
                scope.spawn(|| until("the handover", leads));
                cluster.end(leader)
            })
        };
        cluster.interrupt(&[third], hand_over).unwrap();
    }
}

fn upgrade_and_roll_back(release: &str) {
    let (old, new) = (released(release).unwrap(), current_programs().unwrap());
    for proxy in [&old, &new] {
        let (source, _runtime) = source();
        let programs = Programs::of(&old).unwrap();
        programs.replace("kuik-proxy", proxy).unwrap();
        let builder = Cluster::builder().programs(programs.path()).restart(true);
        let mut cluster = builder.upstream(HOST, &source.url()).start().unwrap();
        let ended = Arc::new(AtomicBool::new(false));
        let puller = {
            let (ended, url) = (Arc::clone(&ended), cluster.proxy_url().to_owned());
            thread::spawn(move || pull_until(&ended, &url))
        };
        for version in [&new, &old] {
            programs.replace("kuik-cache-node", version).unwrap();
            for node in [2, 1, 0] {
                cluster.end(node).unwrap();
                cluster.wait_restarted(node).unwrap();
                assert!(cluster.program_of(node).unwrap().starts_with(version));
            }
        }
        ended.store(true, Ordering::Relaxed);
        assert!(puller.join().unwrap().unwrap() > 0);
        cluster.wait_copies_made().unwrap();
        cluster.stop().unwrap();
        cluster.check_states(&old).unwrap();
        cluster.check_states(&new).unwrap();
    }
}
