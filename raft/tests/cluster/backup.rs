//! Backups of running nodes, and clusters that continue with one.

use std::path::Path;

use meta::{
    ClusterSize, Command, CredentialId, KnowHosts, Outcome, PutGrant, RepositoryItem, RevokeGrants, SetSize, view,
};
use raft::MetaHandle;

use super::harness::{Disk, TIMEOUT, TestNode, assert_same_state, nodes, start_all, write_layout};
use super::lost_quorum::{ends, restart};

const BACKUPS: usize = 30;

fn path(node: &TestNode) -> &Path {
    match &node.disk {
        Disk::Directory(directory) => directory.path(),
        Disk::Memory { .. } => panic!("made in memory"),
    }
}

fn backup(node: &TestNode) -> Vec<u8> {
    let mut bytes = Vec::new();
    raft::backup(path(node), &mut bytes).unwrap();
    bytes
}

async fn accept(handle: &MetaHandle, command: Command) {
    let outcome = handle.write(command).await.unwrap();
    assert!(!matches!(outcome, Outcome::Rejected(_)), "{outcome:?}");
}

async fn know(handle: &MetaHandle, host: &str) {
    let hosts = vec![host.parse().unwrap()];
    accept(handle, Command::KnowHosts(KnowHosts { hosts })).await;
}

fn known_hosts(handle: &MetaHandle) -> Vec<String> {
    let hosts = view::known_hosts(&handle.local()).unwrap();
    hosts.into_iter().map(|host| host.to_string()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_cluster_continues_with_a_backup() {
    let mut nodes = nodes(3, Disk::directory);
    start_all(&mut nodes).await;
    know(nodes[0].handle(), "before.test:5000").await;
    nodes[1].handle().linearizable().await.unwrap();
    let backup = backup(&nodes[1]);
    know(nodes[0].handle(), "after.test:5000").await;
    let first = view::cluster(&nodes[0].handle().local()).unwrap().unwrap();

    raft::restore(&nodes[2].config, path(&nodes[2]), &mut &*backup).unwrap();
    nodes[2].kill().await;
    nodes[2].start().await.unwrap();
    for node in &mut nodes[..2] {
        assert!(ends(node).await.contains("was recovered as"));
        restart(node).await;
    }

    for node in &nodes {
        node.wait_until("three voters", |status| {
            status.voters.len() == 3 && status.members.len() == 3
        })
        .await;
    }
    assert_same_state(&nodes).await;
    assert_eq!(known_hosts(nodes[0].handle()), ["before.test:5000"]);
    let next = view::cluster(&nodes[0].handle().local()).unwrap().unwrap();
    assert!(next.epoch > first.epoch && next.next_node_id > first.next_node_id);
    assert_eq!(next.storage_id, first.storage_id);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_keeps_the_present_size_and_brings_back_no_revoked_grant() {
    let mut nodes = nodes(1, Disk::directory);
    start_all(&mut nodes).await;
    let repository = "registry.test/team/app:1"
        .parse::<oci::ImageReference>()
        .unwrap()
        .repository;
    let size = |nodes: u32| ClusterSize {
        nodes,
        created_at: 1,
        generation: nodes.into(),
    };
    let grant = PutGrant {
        namespace: "team".to_owned(),
        repository: repository.clone(),
        credential: CredentialId::new(1),
        sealed: vec![1],
        key_id: "key".to_owned(),
        origin: String::new(),
        further: Vec::new(),
    };
    let revoke = RevokeGrants {
        namespace: "team".to_owned(),
        repositories: vec![RepositoryItem(repository.clone())],
    };
    accept(nodes[0].handle(), Command::PutGrant(grant)).await;
    accept(nodes[0].handle(), Command::SetSize(SetSize { size: size(1) })).await;
    let backup = backup(&nodes[0]);
    accept(nodes[0].handle(), Command::RevokeGrants(revoke)).await;
    accept(nodes[0].handle(), Command::SetSize(SetSize { size: size(3) })).await;
    know(nodes[0].handle(), "after.test:5000").await;

    raft::restore(&nodes[0].config, path(&nodes[0]), &mut &*backup).unwrap();
    nodes[0].kill().await;
    nodes[0].start().await.unwrap();

    let state = nodes[0].handle().local();
    assert!(known_hosts(nodes[0].handle()).is_empty(), "the backup is not restored");
    assert_eq!(view::layout(&state).unwrap().size, Some(size(3)));
    assert!(view::grant(&state, &repository, "team").unwrap().is_none());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backups_are_complete_while_the_state_changes() {
    let mut nodes = nodes(1, Disk::directory);
    start_all(&mut nodes).await;
    let writes = async {
        loop {
            write_layout(nodes[0].handle()).await;
        }
    };
    let directory = path(&nodes[0]).to_owned();
    let backups = tokio::task::spawn_blocking(move || {
        let indexes = (0..BACKUPS).map(|_| raft::backup(&directory, &mut std::io::sink()).unwrap());
        indexes.collect::<Vec<u64>>()
    });
    let indexes = tokio::select! {
        indexes = tokio::time::timeout(TIMEOUT, backups) => indexes.unwrap().unwrap(),
        () = writes => unreachable!("it never ends"),
    };
    assert!(indexes.is_sorted() && indexes[0] < indexes[BACKUPS - 1], "{indexes:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_backup_is_refused_and_nothing_changes() {
    let mut nodes = nodes(1, Disk::directory);
    start_all(&mut nodes).await;
    know(nodes[0].handle(), "before.test:5000").await;
    let backup = backup(&nodes[0]);
    let mut flipped = backup.clone();
    flipped[backup.len() / 2] ^= 1;
    let longer = [&*backup, b"x"].concat();
    for (damaged, reason) in [
        (&flipped[..], "is corrupt"),
        (&backup[..backup.len() - 1], "is corrupt"),
        (&longer, "has bytes after its end"),
        (b"", "is no backup of kuik"),
        (b"no backup", "is no backup of kuik"),
    ] {
        let refused = raft::restore(&nodes[0].config, path(&nodes[0]), &mut &*damaged);
        let message = daemon::runtime::one_line(&refused.unwrap_err());
        assert!(message.contains(reason), "{message}");
        let names = std::fs::read_dir(path(&nodes[0])).unwrap();
        let mut names = names.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        assert!(!names.any(|name| name.starts_with("restored")), "it leaves files");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_is_refused_if_the_cluster_of_the_node_is_unknown() {
    let mut nodes = nodes(1, Disk::directory);
    start_all(&mut nodes).await;
    let backup = backup(&nodes[0]);
    nodes[0].kill().await;
    std::fs::write(path(&nodes[0]).join("state/CURRENT"), "no number").unwrap();

    let refused = raft::restore(&nodes[0].config, path(&nodes[0]), &mut &*backup);

    let message = refused.unwrap_err().to_string();
    assert!(message.starts_with("read the current state"), "{message}");
    assert!(!path(&nodes[0]).join("restored").exists());
}
