//! `kuik up --nodes N` with another number than before: new nodes join the cluster and get their votes and copies, and
//! surplus ones hand theirs over and leave.

use std::fs;
use std::time::Duration;

use e2e::{Cluster, SourceRegistry, image, wait};
use serde_json::Value;

const HOST: &str = "registry.test";
const IMAGES: [&str; 2] = ["registry.test/library/app:1", "registry.test/library/app:2"];
/// The nodes count their copies once a second.
const COPIES_DEADLINE: Duration = Duration::from_secs(60);

/// Starts a cluster that has cached the images completely, and stops the source.
fn cluster_with_images(nodes: u8) -> Cluster {
    let mut source = SourceRegistry::start().unwrap();
    let cluster = Cluster::builder()
        .failover()
        .with_copies()
        .nodes(nodes)
        .upstream(HOST, &source.url());
    let cluster = cluster.start().unwrap();
    assert_served(&cluster);
    cluster.wait_copies_made().unwrap();
    source.stop();
    cluster
}

fn assert_served(cluster: &Cluster) {
    for image in IMAGES {
        image::digests(cluster.proxy_url(), image).unwrap();
    }
}

/// Returns how many of this many nodes vote: the largest odd number up to five.
fn n_voters(nodes: usize) -> usize {
    let voters = nodes.min(5);
    voters - usize::from(voters.is_multiple_of(2))
}

/// Whether as many nodes vote as should, and none that has left.
fn have_votes(status: &Value) -> bool {
    let members = status["nodes"].as_array().unwrap();
    let ids: Vec<&Value> = members.iter().map(|member| &member["status"]["node_id"]).collect();
    let voters = status["voters"].as_array().unwrap();
    voters.len() == n_voters(members.len()) && voters.iter().all(|voter| ids.contains(&voter))
}

/// Waits until as many of the `nodes` vote as should, and `kuik status` counts up to three copies of each blob.
fn wait_whole(cluster: &Cluster, nodes: usize) {
    let mut last_status = Value::Null;
    let waited = wait::until(COPIES_DEADLINE, "the votes and copies of the nodes", || {
        let status = cluster.kuik(&["status"])?;
        last_status = status.clone();
        let members = status["nodes"].as_array().unwrap();
        assert_eq!(members.len(), nodes, "{status}");
        // The first nodes had all blobs, and remove none while their disks have room.
        let stored = members.iter().map(|member| member["status"]["blobs"]["count"].as_u64());
        let blobs = stored.max().flatten().unwrap();
        let copies = &status["copies"];
        let has_copies = copies["complete"] == true && copies["expected"] == blobs * nodes.min(3) as u64;
        Ok((blobs > 0 && have_votes(&status) && has_copies).then_some(()))
    });
    waited.unwrap_or_else(|error| panic!("{error}: {last_status}"));
}

/// Restarts the cluster with each of these numbers of nodes in turn. It stays one cluster, and serves all images.
fn resize(cluster: &mut Cluster, numbers: &[u8]) {
    let id = cluster.id().to_owned();
    let mut n_disks = cluster.nodes().len();
    for nodes in numbers {
        let has_new_disks = usize::from(*nodes) > n_disks;
        n_disks = n_disks.max((*nodes).into());
        cluster.restart_with(*nodes).unwrap();
        assert_eq!((cluster.id(), cluster.nodes().len()), (id.as_str(), (*nodes).into()));
        if has_new_disks {
            let status = cluster.kuik(&["status"]).unwrap();
            assert!(
                have_votes(&status),
                "a node with a new disk is ready when it votes: {status}"
            );
        }
        assert_served(cluster);
        wait_whole(cluster, (*nodes).into());
    }
}

#[test]
#[ignore = "long: 20 s"]
fn single_node_grows_to_three_and_five_without_the_source() {
    resize(&mut cluster_with_images(1), &[3, 5]);
}

#[test]
fn start_waits_for_a_node_that_has_closed_its_ports_but_not_yet_its_data() {
    let mut cluster = cluster_with_images(1);
    cluster.stop().unwrap();
    let lock = fs::File::open(cluster.nodes()[0].data.join("lock")).unwrap();
    lock.lock().unwrap();
    std::thread::spawn(move || {
        std::thread::sleep(Duration::from_secs(2));
        drop(lock);
    });
    cluster.restart().unwrap();
    assert_served(&cluster);
}

#[test]
#[ignore = "long: 15 s"]
fn cluster_grows_in_the_start_after_its_first_node_lost_its_disk() {
    let mut cluster = cluster_with_images(3);
    let id = cluster.id().to_owned();
    cluster.stop().unwrap();
    fs::remove_dir_all(&cluster.nodes()[0].data).unwrap();
    cluster.restart_with(5).unwrap();
    assert_eq!(
        cluster.id(),
        id,
        "the first node forms no second cluster with the new ones"
    );
    assert!(have_votes(&cluster.kuik(&["status"]).unwrap()));
    assert_served(&cluster);
    wait_whole(&cluster, 5);
}

#[test]
#[ignore = "long: 30 s"]
fn five_nodes_become_three_then_one_and_three_again_without_the_source() {
    resize(&mut cluster_with_images(5), &[3, 1, 3]);
}

/// In clusters of even sizes, and of more than five nodes, some of the nodes do not vote.
#[test]
#[ignore = "long: 30 s"]
fn three_nodes_become_four_seven_two_and_three_again_without_the_source() {
    resize(&mut cluster_with_images(3), &[4, 7, 2, 3]);
}

#[test]
#[ignore = "long: 60 s"]
fn interrupted_removal_is_undone_or_continued_by_the_next_start() {
    let mut cluster = cluster_with_images(3);
    for (after, next) in [(Duration::from_millis(600), 3), (Duration::from_millis(300), 1)] {
        cluster.stop().unwrap();
        cluster.start_and_kill(1, "decommissioning node-1", after).unwrap();
        cluster.restart_with(next).unwrap();
        assert_served(&cluster);
        wait_whole(&cluster, next.into());
    }
}
