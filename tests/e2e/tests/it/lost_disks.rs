//! Disks that are lost one after another: each node returns as a new one, with a vote and with copies.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use e2e::{Cluster, SourceRegistry, http, image, wait};

const HOST: &str = "registry.test";

/// The survivor waits five minutes for the lost disks.
const RECOVERY_DEADLINE: Duration = Duration::from_secs(450);

const COMMAND_DEADLINE: Duration = Duration::from_secs(60);
/// Longest time until a node has replaced copies that it found missing.
const COPIED_WITHIN: Duration = Duration::from_secs(30);

/// Starts a cluster that has cached the returned image completely, and stops the source.
fn cluster_with_image() -> (Cluster, String) {
    let mut source = SourceRegistry::start().unwrap();
    let cluster = Cluster::builder()
        .with_copies()
        .copies(3)
        .restart(true)
        .upstream(HOST, &source.url())
        .start()
        .unwrap();
    let image = format!("{HOST}/library/app:1");
    image::digests(cluster.proxy_url(), &image).unwrap();
    cluster.wait_copies_made().unwrap();
    source.stop();
    (cluster, image)
}

/// Checks that the tier is as good as new: three voters and no trace of replaced nodes.
fn assert_whole(cluster: &Cluster, after: &str) {
    let status = cluster.kuik(&["status"]).unwrap();
    assert_eq!(status["quorum"], true, "{after}: {status}");
    assert_eq!(status["voters"].as_array().unwrap().len(), 3, "{after}: {status}");
    assert_eq!(status["copies"]["complete"], true, "{after}: {status}");
    assert_eq!(status["cluster_id"], cluster.id(), "{after}");
}

#[test]
#[ignore = "long: 25 s"]
fn disks_are_lost_in_turn_and_the_image_is_still_served() {
    let (mut cluster, image) = cluster_with_image();
    // Nothing but readiness is waited for, as when the nodes of a Kubernetes cluster are upgraded.
    for node in [0, 1, 2, 0] {
        cluster.lose_disks(&[node]).unwrap();
        assert_whole(&cluster, &format!("node {node} lost its disk"));
        image::digests(cluster.proxy_url(), &image).unwrap();
    }
}

#[test]
#[ignore = "long: 20 s"]
fn new_disk_does_not_wait_for_a_blob_that_no_node_has() {
    let (mut cluster, _) = cluster_with_image();
    let mut stored = e2e::stored_blobs(&cluster.nodes()[0].data).unwrap();
    let lost = stored.pop_first().unwrap();
    for node in [1, 2] {
        for copy in cluster.stored_copies(node, &lost).unwrap() {
            fs::remove_file(copy).unwrap();
        }
    }
    cluster.lose_disks(&[0]).unwrap();
    let copied = e2e::stored_blobs(&cluster.nodes()[0].data).unwrap();
    assert!(!stored.is_empty() && copied.is_superset(&stored), "{copied:?}");
}

#[test]
fn node_with_a_corrupt_log_returns_by_itself_and_keeps_its_blobs() {
    let (mut cluster, image) = cluster_with_image();
    let stored = blobs(&cluster.nodes()[1].data);
    let corrupt = |cluster: &Cluster| {
        for entry in fs::read_dir(cluster.nodes()[1].data.join("log"))? {
            let path = entry?.path();
            if path.to_string_lossy().contains("MANIFEST") {
                fs::write(path, "not a manifest")?;
            }
        }
        Ok(())
    };
    cluster.without(&[1], corrupt).unwrap();
    assert_whole(&cluster, "node 1 lost its log");
    assert_eq!(blobs(&cluster.nodes()[1].data), stored, "nothing is copied again");
    image::digests(cluster.proxy_url(), &image).unwrap();
}

#[test]
fn files_deleted_behind_a_running_node_are_replaced_once_it_opens_them() {
    let (cluster, image) = cluster_with_image();
    let node = &cluster.nodes()[1];
    let files = node.data.join("store/blobs/sha256");
    let before = digests(&files);
    assert!(!before.is_empty());
    fs::remove_dir_all(&files).unwrap();
    http::get_bytes(&format!("{}/explain?image={image}", node.admin)).unwrap();
    let are_replaced = || Ok((files.is_dir() && digests(&files) == before).then_some(()));
    wait::until(COPIED_WITHIN, "the copies to be replaced", are_replaced).unwrap();
}

#[test]
#[ignore = "long: 320 s"]
fn two_of_three_disks_are_lost_at_once_and_the_image_is_still_served() {
    let (mut cluster, image) = cluster_with_image();
    let id = cluster.id().to_owned();
    cluster.lose_disks_for(&[0, 2], RECOVERY_DEADLINE).unwrap();
    assert_eq!(cluster.id(), id, "it is the same cluster");
    wait::until(RECOVERY_DEADLINE, "three votes and all copies", || {
        let status = cluster.kuik(&["status"])?;
        let is_whole = status["voters"].as_array().is_some_and(|voters| voters.len() == 3);
        Ok((is_whole && status["copies"]["complete"] == true).then_some(()))
    })
    .unwrap();
    // The source is down, so all of it comes from the survivor.
    image::digests(cluster.proxy_url(), &image).unwrap();
    cluster.restart().unwrap();
    image::digests(cluster.proxy_url(), &image).unwrap();
}

#[test]
#[ignore = "long: 25 s"]
fn cluster_continues_without_a_dead_machine_when_a_person_says_so() {
    let (mut cluster, image) = cluster_with_image();
    let stored = blobs(&cluster.nodes()[1].data);
    let lose = |cluster: &Cluster| {
        for node in [0, 2] {
            fs::remove_dir_all(&cluster.nodes()[node].data)?;
        }
        // Node 2 never starts again.
        Ok(fs::write(&cluster.nodes()[2].data, "no directory")?)
    };
    cluster.interrupt(&[0, 2], lose).unwrap();
    image::digests(cluster.proxy_url(), &image).unwrap();
    let plan = wait::until(COMMAND_DEADLINE, "a plan", || {
        // The node with the disk needs some seconds to notice that it is alone.
        let plan = String::from_utf8(cluster.kuik_text(&["recover"]).unwrap_or_default())?;
        Ok(plan.contains("--apply --lost 0,2").then_some(plan))
    });
    let plan = plan.unwrap();
    assert!(plan.contains("Node 1 can recover it"), "{plan}");
    wait::until(COMMAND_DEADLINE, "the reason why node 0 cannot join", || {
        let status = cluster.kuik(&["status"])?;
        let error = status["nodes"][0]["error"].as_str().unwrap_or_default();
        Ok(error.contains("cannot join cluster").then_some(()))
    })
    .unwrap();
    let refused = cluster.kuik_text(&["recover", "--apply", "--lost", "0"]).unwrap_err();
    assert!(refused.to_string().contains("nodes 0 and 2"), "{refused}");

    cluster.kuik_text(&["recover", "--apply", "--lost", "0,2"]).unwrap();

    cluster.wait_restarted(0).unwrap();
    let status = cluster.kuik(&["status"]).unwrap();
    assert_eq!(
        (&status["quorum"], &status["cluster_id"]),
        (&true.into(), &cluster.id().into())
    );
    assert_eq!(blobs(&cluster.nodes()[1].data), stored, "nothing is fetched again");
    // The source is down, so all of it comes from the disk that was left.
    image::digests(cluster.proxy_url(), &image).unwrap();
    let answer = cluster.kuik_text(&["recover"]).unwrap();
    assert!(
        answer.starts_with(b"no recovery needed: "),
        "{}",
        String::from_utf8_lossy(&answer)
    );
}

/// Returns the digests of the blobs in a directory of a store.
fn digests(files: &Path) -> BTreeSet<String> {
    let entries = |directory: &Path| fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let files = entries(files).flat_map(|directory| entries(&directory));
    let names = files.map(|file| file.file_name().unwrap().to_string_lossy().into_owned());
    names.map(|name| name.split('.').next().unwrap().to_owned()).collect()
}

/// Returns the names and inode numbers of the stored blobs.
fn blobs(data: &Path) -> Vec<(String, u64)> {
    use std::os::unix::fs::MetadataExt;
    let mut found = Vec::new();
    let mut directories = vec![data.join("store")];
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(directory).unwrap().map(Result::unwrap) {
            let metadata = entry.metadata().unwrap();
            if metadata.is_dir() {
                directories.push(entry.path())
            } else {
                found.push((entry.file_name().into_string().unwrap(), metadata.ino()))
            }
        }
    }
    found.sort();
    assert!(!found.is_empty());
    found
}
