//! `kuik backup` and `kuik restore`, while images are pulled.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use e2e::{Cluster, SourceRegistry, image, stored_blobs, wait};
use tempfile::TempDir;

const HOST: &str = "registry.test";
const IMAGES: [&str; 2] = ["registry.test/library/app:1", "registry.test/library/app:2"];
/// The other nodes follow within ten seconds, then get their votes and copies.
const RESTORE_DEADLINE: Duration = Duration::from_secs(120);

fn start(source: &SourceRegistry) -> Cluster {
    let cluster = Cluster::builder().restart(true).upstream(HOST, &source.url());
    cluster.start().unwrap()
}

fn assert_served(cluster: &Cluster, images: &[&str]) {
    for image in images {
        image::digests(cluster.proxy_url(), image).unwrap();
    }
}

fn blobs_on_disks(cluster: &Cluster) -> BTreeSet<String> {
    // A node without blobs has no directory for them.
    let blobs = cluster.nodes().iter().filter_map(|node| stored_blobs(&node.data).ok());
    blobs.flatten().collect()
}

fn back_up(cluster: &Cluster, directory: &TempDir) -> PathBuf {
    let file = directory.path().join("kuik.backup");
    cluster.kuik_text(&["backup", file.to_str().unwrap()]).unwrap();
    file
}

fn restore(cluster: &Cluster, backup: &Path, options: &[&str]) {
    cluster
        .kuik_text(&[&["restore", backup.to_str().unwrap()], options].concat())
        .unwrap();
}

/// Waits until all nodes vote, and exactly these images are complete. If the state `is_replaced`, all nodes are new.
fn wait_restored(cluster: &Cluster, images: &[&str], is_replaced: bool) {
    wait::until(RESTORE_DEADLINE, "the backup to be restored", || {
        let Ok(status) = cluster.kuik(&["status"]) else {
            return Ok(None);
        };
        let members = status["nodes"].as_array().unwrap();
        let is_new = |id: Option<u64>| id.is_some_and(|id| (id > 3) == is_replaced);
        let have_followed = members
            .iter()
            .all(|member| is_new(member["status"]["node_id"].as_u64()));
        let is_whole = status["copies"]["complete"] == true && status["voters"].as_array().unwrap().len() == 3;
        let complete = cluster.images()?.into_iter().filter(|image| image.complete);
        let mut complete: Vec<String> = complete
            .map(|image| format!("{}:{}", image.repository, image.tag))
            .collect();
        complete.sort();
        Ok((have_followed && is_whole && complete == images).then_some(()))
    })
    .unwrap();
}

#[test]
#[ignore = "long: 20 s"]
fn forced_restore_returns_to_the_backup_and_uses_the_blobs_on_its_disks() {
    let mut source = SourceRegistry::start().unwrap();
    let cluster = start(&source);
    let id = cluster.id().to_owned();
    assert_served(&cluster, &IMAGES[..1]);
    cluster.wait_copies_made().unwrap();
    let directory = tempfile::tempdir().unwrap();
    let backup = back_up(&cluster, &directory);
    assert_served(&cluster, &IMAGES);
    cluster.wait_copies_made().unwrap();
    source.stop();

    restore(&cluster, &backup, &["--force"]);

    // The restored state can be saved at once. It lacks the second image.
    let replaced = directory.path().join("kuik.backup.replaced-1");
    let size = |file: &Path| file.metadata().unwrap().len();
    let restored = back_up(&cluster, &directory);
    assert!(size(&restored) < size(&replaced), "the replaced state was saved again");
    // Pulls go on meanwhile.
    assert_served(&cluster, &IMAGES[..1]);
    wait_restored(&cluster, &IMAGES[..1], true);
    assert_served(&cluster, &IMAGES[..1]);
    assert_eq!(cluster.kuik(&["status"]).unwrap()["cluster_id"], *id);

    restore(&cluster, &replaced, &[]);

    wait_restored(&cluster, &IMAGES, true);
    assert_served(&cluster, &IMAGES);
}

#[test]
fn new_cluster_gets_the_images_of_a_lost_one() {
    let mut source = SourceRegistry::start().unwrap();
    let lost = start(&source);
    assert_served(&lost, &IMAGES);
    lost.wait_copies_made().unwrap();
    let directory = tempfile::tempdir().unwrap();
    let backup = back_up(&lost, &directory);
    let blobs = blobs_on_disks(&lost);
    assert!(!blobs.is_empty());
    drop(lost);
    let cluster = start(&source);

    restore(&cluster, &backup, &[]);

    // Nobody pulls them, but the cache fetches what its tags need.
    wait_restored(&cluster, &IMAGES, false);
    // With an object store, images count as complete until its objects have been found missing.
    let are_fetched = || Ok((blobs_on_disks(&cluster) == blobs).then_some(()));
    wait::until(RESTORE_DEADLINE, "the blobs to be fetched", are_fetched).unwrap();
    source.stop();
    assert_served(&cluster, &IMAGES);
}

#[test]
#[ignore = "long: 25 s"]
fn restore_outlasts_a_short_loss_of_the_quorum() {
    let source = SourceRegistry::start().unwrap();
    let lost = start(&source);
    assert_served(&lost, &IMAGES);
    lost.wait_copies_made().unwrap();
    let directory = tempfile::tempdir().unwrap();
    let backup = back_up(&lost, &directory);
    drop(lost);
    let cluster = start(&source);
    let job = Job::new(&cluster);
    let mut command = Command::new(&job.program);
    command.arg("restore").arg("--config").arg(&job.config);

    cluster.pause(1).unwrap();
    cluster.pause(2).unwrap();
    let mut restoring = command.stdin(std::fs::File::open(&backup).unwrap()).spawn().unwrap();
    // Longer than the timeouts of a read and of a write.
    std::thread::sleep(Duration::from_secs(8));
    cluster.resume(1).unwrap();
    cluster.resume(2).unwrap();

    assert!(restoring.wait().unwrap().success());
    wait_restored(&cluster, &IMAGES, false);
}

/// A job beside the cache nodes, which connects to them with the configuration of one of them.
struct Job {
    program: PathBuf,
    config: PathBuf,
    backups: TempDir,
}

impl Job {
    fn new(cluster: &Cluster) -> Self {
        Self {
            program: cluster.program_of(0).unwrap(),
            config: cluster.data().join("config/node-0.toml"),
            backups: tempfile::tempdir().unwrap(),
        }
    }

    fn run(&self, command: &str, arguments: &[&str]) {
        let mut job = Command::new(&self.program);
        let job = job.arg(command).arg("--config").arg(&self.config).args(arguments);
        let output = job.arg(self.backups.path()).output().unwrap();
        let printed = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{command}: {printed}");
    }

    fn files(&self, prefix: &str) -> Vec<String> {
        let entries = std::fs::read_dir(self.backups.path()).unwrap();
        let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        names.filter(|name| name.starts_with(prefix)).collect()
    }
}

#[test]
#[ignore = "long: 10 s"]
fn scheduled_job_keeps_the_newest_backups_and_restores_them() {
    let mut source = SourceRegistry::start().unwrap();
    let cluster = start(&source);
    let job = Job::new(&cluster);
    assert_served(&cluster, &IMAGES[..1]);
    cluster.wait_copies_made().unwrap();
    job.run("backup", &["--keep", "1", "--to"]);
    let first = job.files("kuik-");
    assert_eq!(first.len(), 1);
    assert_served(&cluster, &IMAGES);
    cluster.wait_copies_made().unwrap();
    source.stop();

    job.run("restore", &["--from"]);

    wait_restored(&cluster, &IMAGES, false);
    assert_served(&cluster, &IMAGES);
    // The names of backups differ by their second.
    std::thread::sleep(Duration::from_secs(1));
    job.run("backup", &["--keep", "1", "--to"]);
    let second = job.files("kuik-");
    assert!(second.len() == 1 && second != first, "{first:?}, then {second:?}");
    assert_eq!(job.files("replaced-").len(), 1, "the replaced state is not saved");
}

#[test]
fn backup_of_an_empty_cluster_keeps_the_backup_of_the_lost_one() {
    let (directory, cluster) = (
        tempfile::tempdir().unwrap(),
        Cluster::builder().nodes(1).start().unwrap(),
    );
    let lost = include_bytes!("../data/8a36b19e/kuik.backup");
    std::fs::write(directory.path().join("kuik.backup"), lost).unwrap();
    for _ in 0..2 {
        back_up(&cluster, &directory);
    }
    assert!(std::fs::read(directory.path().join("kuik.backup.replaced-1")).unwrap() == lost);
    assert_eq!(
        directory.path().read_dir().unwrap().count(),
        2,
        "its own backup is replaced"
    );
    std::fs::write(directory.path().join("kuik.backup"), "notes").unwrap();
    back_up(&cluster, &directory);
    let kept = std::fs::read_to_string(directory.path().join("kuik.backup.replaced-2"));
    assert_eq!(kept.unwrap(), "notes");
}

#[test]
#[ignore = "long: 40 s"]
fn restore_without_a_quorum_forgets_no_image_and_expires_if_its_node_stays_down() {
    let source = SourceRegistry::start().unwrap();
    let mut cluster = Cluster::builder()
        .nodes(1)
        .upstream(HOST, &source.url())
        .start()
        .unwrap();
    let directory = tempfile::tempdir().unwrap();
    let backup = back_up(&cluster, &directory);
    assert_served(&cluster, &IMAGES);
    for image in IMAGES {
        cluster.wait_complete(image).unwrap();
    }
    let job = Job::new(&cluster);
    cluster.stop().unwrap();
    let restore = |options: &[&str]| {
        let mut command = Command::new(&job.program);
        command.arg("restore").arg("--config").arg(&job.config).args(options);
        command.stdin(std::fs::File::open(&backup).unwrap()).output().unwrap()
    };

    let refusal = String::from_utf8(restore(&[]).stderr).unwrap();
    assert!(refusal.contains("such as registry.test/library/app:1"), "{refusal}");
    assert!(restore(&["--force"]).status.success());
    let prepared = std::fs::File::open(cluster.nodes()[0].data.join("restored/identity.json")).unwrap();
    prepared
        .set_modified(std::time::SystemTime::now() - Duration::from_secs(121))
        .unwrap();
    cluster.restart().unwrap();

    assert_eq!(cluster.images().unwrap().len(), 2);
}

#[test]
#[ignore = "long: 20 s"]
fn status_shows_a_restore_whose_node_does_not_start() {
    let (directory, cluster) = (
        tempfile::tempdir().unwrap(),
        Cluster::builder().failover().start().unwrap(),
    );
    let backup = back_up(&cluster, &directory);
    let job = Job::new(&cluster);
    cluster.end(0).unwrap();

    let mut restore = Command::new(&job.program);
    restore.args(["restore", "--force", "--config"]).arg(&job.config);
    assert!(
        restore
            .stdin(std::fs::File::open(&backup).unwrap())
            .status()
            .unwrap()
            .success()
    );

    let warnings = cluster.kuik(&["status"]).unwrap()["warnings"].to_string();
    assert!(warnings.contains("a restore is prepared on node-0"), "{warnings}");
}
