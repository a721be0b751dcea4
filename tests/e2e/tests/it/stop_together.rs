//! Cache nodes that are all told to stop at the same time, as by `kubectl delete pod --all`.

use std::time::Duration;

use e2e::{Cluster, SourceRegistry, image, wait};
use serde_json::{Value, json};
use tokio::time::Instant;

const HOST: &str = "registry.test";
const IMAGES: [&str; 2] = ["registry.test/library/app:1", "registry.test/library/app:2"];
/// A restart takes a few seconds. A node that waits for others in vain takes at least half a minute.
const RESTARTED: Duration = Duration::from_secs(20);
/// Each node joins and copies the images, one after the other.
const REPLACED: Duration = Duration::from_secs(150);
/// The other node leads before the voter stops. Long enough for a busy machine.
const ELECTED: Duration = Duration::from_secs(5);
/// The nodes count their copies once a second.
const COPIES_DEADLINE: Duration = Duration::from_secs(60);

/// The configuration of nodes that lose their disks when they stop.
const WITHOUT_VOLUMES: &str = "leave_seconds = 140\nkeeps_disk = false\n";

/// Starts a cluster of nodes without volumes. It has cached the images, and the source has stopped.
fn cluster_with_images(nodes: u8) -> Cluster {
    let mut source = SourceRegistry::start().unwrap();
    let cluster = Cluster::builder().nodes(nodes).restart(true);
    let cluster = cluster.upstream(HOST, &source.url());
    let mut cluster = cluster.start().unwrap();
    assert_served(&cluster);
    cluster.wait_copies_made().unwrap();
    source.stop();
    cluster.configure_nodes(WITHOUT_VOLUMES).unwrap();
    cluster
}

fn assert_served(cluster: &Cluster) {
    for image in IMAGES {
        image::digests(cluster.proxy_url(), image).unwrap();
    }
}

/// Returns the cluster's id, and its epoch. The latter changes when it loses its quorum for good and continues.
fn epoch(status: &Value) -> (String, u64) {
    let epoch = status["nodes"][0]["status"]["epoch"].as_u64();
    (status["cluster_id"].to_string(), epoch.unwrap())
}

/// Stops all nodes at once and loses their disks. The cluster keeps its quorum and all images.
fn assert_replaced_in_turn(cluster: &mut Cluster, n_voters: usize) {
    let before = epoch(&cluster.kuik(&["status"]).unwrap());
    cluster.replace_all_at_once(REPLACED).unwrap();
    assert_served(cluster);
    wait::until(COPIES_DEADLINE, "the votes and all copies", || {
        let status = cluster.kuik(&["status"])?;
        let has_votes = status["voters"]
            .as_array()
            .is_some_and(|voters| voters.len() == n_voters);
        assert_eq!(epoch(&status), before, "the quorum was lost");
        Ok((has_votes && status["copies"]["complete"] == true).then_some(()))
    })
    .unwrap();
}

#[test]
#[ignore = "long: 50 s"]
fn nodes_whose_disks_are_lost_stop_in_turn_and_all_images_are_served() {
    let mut cluster = cluster_with_images(3);
    let started = Instant::now();
    cluster.end(0).unwrap();
    assert!(started.elapsed() < RESTARTED, "a single node does not wait");
    cluster.wait_restarted(0).unwrap();

    assert_replaced_in_turn(&mut cluster, 3);
}

#[test]
#[ignore = "long: 40 s"]
fn two_nodes_keep_their_quorum_while_the_only_voter_restarts() {
    let mut cluster = cluster_with_images(2);
    let status = cluster.kuik(&["status"]).unwrap();
    let voters = status["voters"].clone();
    let nodes = status["nodes"].as_array().unwrap().iter();
    let id = |node: &Value| node["status"]["node_id"].clone();
    let voter = nodes.map(id).position(|id| voters == json!([id])).unwrap();
    let have_quorum = |cluster: &Cluster| {
        wait::until(ELECTED, "a quorum without the node that stopped", || {
            let status = cluster.kuik(&["status"])?;
            Ok((status["quorum"] == true && status["voters"] != voters).then_some(()))
        })?;
        assert_served(cluster);
        Ok(())
    };
    cluster.while_stopped(voter, have_quorum).unwrap();

    // Now the other node has the vote, and gives it back.
    assert_replaced_in_turn(&mut cluster, 1);
}
