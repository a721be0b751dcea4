//! A node dies at each named point of joining, leaving, replacing a disk, recovering a lost quorum and restoring a backup.
//! The cluster finishes what it has begun, and serves all images.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use e2e::{Cluster, SourceRegistry, image, wait};
use tempfile::TempDir;

const HOST: &str = "registry.test";
const IMAGE: &str = "registry.test/library/app:1";
const WHOLE_DEADLINE: Duration = Duration::from_secs(90);

/// While a cluster is founded, and the second and the third node join.
const JOINING: [&str; 8] = [
    "membership-stored",
    "cluster-initialized",
    "cluster-founded",
    "member",
    "node-registered",
    "learner-added",
    "members-change-decided",
    "joint-members",
];
/// While two of five nodes leave.
const LEAVING: [&str; 4] = [
    "removal-recorded",
    "copies-handed-over",
    "members-change-decided",
    "joint-members",
];
/// While a node gets a new identity, because its log is corrupt.
const REPLACING: [&str; 2] = ["new-identity-recorded", "old-log-removed"];
/// While the last node continues a cluster without a quorum.
const RECOVERING: [&str; 2] = ["epoch-identity-stored", "epoch-log-written"];
/// While a node continues the cluster with the state of a backup.
const RESTORING: [&str; 1] = ["backup-partly-adopted"];
/// While a node uploads a blob. Its test is in `object_store/storing.rs`.
const UPLOADING: [&str; 2] = ["object-parts-sent", "object-uploaded"];

/// The directory in which the tests choose the points.
struct KillPoints(TempDir);

impl KillPoints {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn set(&self, point: &str) {
        fs::write(self.0.path().join(point), "").unwrap();
    }

    /// Checks that a node has died at the point.
    fn assert_reached(&self, point: &str) {
        assert!(!self.0.path().join(point).exists(), "no node reached {point}");
    }

    fn start(&self, source: &SourceRegistry, nodes: u8) -> Cluster {
        let cluster = Cluster::builder()
            .with_copies()
            .nodes(nodes)
            .restart(true)
            .kill_points(self.0.path());
        cluster.upstream(HOST, &source.url()).start().unwrap()
    }
}

/// Waits until all nodes vote and have their copies, and pulls the image.
fn assert_whole(cluster: &Cluster, nodes: usize, point: &str) {
    wait::until(WHOLE_DEADLINE, "all votes and copies", || {
        let Ok(status) = cluster.kuik(&["status"]) else {
            return Ok(None);
        };
        let voters = status["voters"].as_array().unwrap();
        let members = status["nodes"].as_array().unwrap();
        let votes = |member: &serde_json::Value| voters.contains(&member["status"]["node_id"]);
        let is_whole = voters.len() == nodes && members.len() == nodes && members.iter().all(votes);
        Ok((is_whole && status["copies"]["complete"] == true).then_some(()))
    })
    .unwrap_or_else(|error| panic!("killed at {point}: {error:#}\n{}", cluster.log_tail()));
    image::digests(cluster.proxy_url(), IMAGE).unwrap();
}

#[test]
#[ignore = "long: 70 s"]
fn nodes_join_although_one_dies_at_any_point() {
    let source = SourceRegistry::start().unwrap();
    for point in JOINING {
        let points = KillPoints::new();
        points.set(point);
        let cluster = points.start(&source, 3);
        assert_whole(&cluster, 3, point);
        points.assert_reached(point);
    }
}

#[test]
#[ignore = "long: 640 s"]
fn nodes_leave_although_one_dies_at_any_point() {
    let mut source = SourceRegistry::start().unwrap();
    let points = KillPoints::new();
    let mut cluster = points.start(&source, 5);
    assert_whole(&cluster, 5, "none");
    cluster.wait_copies_made().unwrap();
    source.stop();
    for point in LEAVING {
        points.set(point);
        // If a node that leaves is killed, `kuik up` ends and says so. The next start continues.
        let left = cluster.restart_with(3).or_else(|_| cluster.restart_with(3));
        left.unwrap_or_else(|error| panic!("killed at {point}: {error:#}"));
        assert_whole(&cluster, 3, point);
        points.assert_reached(point);
        cluster.restart_with(5).unwrap();
        assert_whole(&cluster, 5, "none");
    }
}

#[test]
#[ignore = "long: 20 s"]
fn lost_disk_is_replaced_although_the_node_dies_at_any_point() {
    let mut source = SourceRegistry::start().unwrap();
    let points = KillPoints::new();
    let mut cluster = points.start(&source, 3);
    assert_whole(&cluster, 3, "none");
    cluster.wait_copies_made().unwrap();
    source.stop();
    // A node replaces its disk at most once a day.
    for (node, point) in (1..).zip(REPLACING) {
        points.set(point);
        cluster
            .without(&[node], |cluster| corrupt(&cluster.nodes()[node].data))
            .unwrap();
        assert_whole(&cluster, 3, point);
        points.assert_reached(point);
    }
}

#[test]
#[ignore = "long: 30 s"]
fn lost_quorum_is_recovered_although_the_last_node_dies_at_any_point() {
    for point in RECOVERING {
        let mut source = SourceRegistry::start().unwrap();
        let points = KillPoints::new();
        let cluster = points.start(&source, 3);
        assert_whole(&cluster, 3, "none");
        cluster.wait_copies_made().unwrap();
        source.stop();
        points.set(point);
        let lose_disks = |cluster: &Cluster| {
            [0, 2].into_iter().try_for_each(|node: usize| {
                let data = &cluster.nodes()[node].data;
                fs::remove_dir_all(data)?;
                Ok(fs::create_dir(data)?)
            })
        };
        cluster.interrupt(&[0, 2], lose_disks).unwrap();
        wait::until(WHOLE_DEADLINE, "the recovery to begin", || {
            let arguments = ["recover", "--apply", "--lost", "0,2"];
            Ok(cluster.kuik_text(&arguments).is_ok().then_some(()))
        })
        .unwrap();
        assert_whole(&cluster, 3, point);
        points.assert_reached(point);
    }
}

#[test]
#[ignore = "long: 20 s"]
fn backup_is_restored_although_the_node_dies_halfway() {
    let source = SourceRegistry::start().unwrap();
    let points = KillPoints::new();
    let cluster = points.start(&source, 3);
    assert_whole(&cluster, 3, "none");
    let directory = tempfile::tempdir().unwrap();
    let backup = directory.path().join("kuik.backup");
    cluster.kuik_text(&["backup", backup.to_str().unwrap()]).unwrap();
    for point in RESTORING {
        points.set(point);
        cluster
            .kuik_text(&["restore", "--force", backup.to_str().unwrap()])
            .unwrap();
        assert_whole(&cluster, 3, point);
        points.assert_reached(point);
    }
}

/// Damages the log of a stopped node.
fn corrupt(data: &Path) -> anyhow::Result<()> {
    for entry in fs::read_dir(data.join("log"))? {
        let path = entry?.path();
        if path.to_string_lossy().contains("MANIFEST") {
            fs::write(path, "not a manifest")?;
        }
    }
    Ok(())
}

#[test]
fn each_point_in_the_sources_has_a_test() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let points = |text: &str, before: &str| -> Vec<String> {
        let points = text.split(before).skip(1);
        points
            .filter_map(|rest| Some(rest.split_once('"')?.0.to_owned()))
            .collect()
    };
    let mut found = BTreeSet::new();
    let mut directories = vec![root.join("raft/src"), root.join("cache-node/src")];
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(directory).unwrap().map(Result::unwrap) {
            if entry.file_type().unwrap().is_dir() {
                directories.push(entry.path());
                continue;
            }
            let text = fs::read_to_string(entry.path()).unwrap();
            found.extend(points(&text, "kill_point!(\""));
        }
    }
    let tested = [&JOINING[..], &LEAVING, &REPLACING, &RECOVERING, &RESTORING, &UPLOADING].concat();
    // Those that a leader reaches while nodes leave need nodes whose leader the test chooses.
    let others = fs::read_to_string(root.join("cache-node/tests/it/leaving.rs")).unwrap();
    let tested = tested.into_iter().map(str::to_owned);
    assert_eq!(found, tested.chain(points(&others, "kill_at(\"")).collect());
}
