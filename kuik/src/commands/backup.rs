//! `kuik backup` and `kuik restore`: run the commands of the same names where a cache node runs, and connect their
//! output or input to a file.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufReader, IsTerminal, Seek};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use admin_commands::{Restore, backup_command_line};
use clap::Args;
use daemon::runtime::Failure;
use daemon::shutdown::Ended;
use meta::FeatureLevel;
use meta::snapshot::{self, SnapshotError, Summary};
use proto::report::NodeStatus;
use reports::Answer;
use reports::text::size;

use crate::args::ClusterArguments;
use crate::os;
use crate::output::console::{self, Console};
use crate::target::node_command;
use crate::target::query::{self, RunningCluster};

/// A pod restarts within a minute, unless it has failed repeatedly before.
const RESTART_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Only the owner may read a backup, because it names private images and the namespaces that may use them.
const FILE_MODE: u32 = 0o600;

#[derive(Debug, Args)]
pub(crate) struct BackupArguments {
    /// The backup file
    file: PathBuf,
    #[command(flatten)]
    cluster: ClusterArguments,
}

#[derive(Debug, thiserror::Error)]
enum BackupError {
    #[error("cannot {action} {}", path.display())]
    File {
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    #[error("the backup is incomplete or damaged")]
    Incomplete(#[from] SnapshotError),
    #[error("no cache node has joined the cluster: check them with kuik status")]
    NoNode,
    #[error("nothing restored, because the current state cannot be saved first")]
    NotSaved(#[source] Failure),
    #[error(
        "the node with the backup has not started within {RESTART_TIMEOUT:?}, so the restore has expired: check with kuik status"
    )]
    NotRestarted,
    #[error("nothing restored, because an upgrade is in progress: upgrade and start all cache nodes first")]
    PartlyUpgraded,
}

/// Writes the state of the most up-to-date node to a file. The file appears only once it is complete.
pub(crate) async fn backup(arguments: BackupArguments) -> Result<Ended, Failure> {
    let BackupArguments { file, cluster } = arguments;
    let (_, node) = latest_node(&cluster).await?;
    let n_records = save(&cluster, &node, &file).await?.n_records;
    let text = format!("{}: {n_records} records of {node}\n", file.display());
    console::print(&text).map_err(Failure::failed)?;
    Ok(query::done())
}

/// Writes the state of `node` to `file`, and returns its summary.
async fn save(cluster: &ClusterArguments, node: &str, file: &Path) -> Result<Summary, Failure> {
    let unfinished = with_suffix(file, ".tmp");
    let output = create(&unfinished).map_err(Failure::failed)?;
    let (console, command_line) = (Console::new(), backup_command_line());
    // A node does not know the size of its backup in advance.
    let update = || async {
        let written = fs::metadata(&unfinished).map_or(0, |file| file.len());
        console.awaiting(&format!("saving the state of {node}: {}", size(written)));
    };
    let writing = node_command::run_below(&console, cluster, node, &command_line, (Stdio::null(), output.into()));
    let written = console.during(writing, update).await.map(drop);
    let verified = written.and_then(|()| {
        sync(&unfinished)
            .and_then(|()| verify(&unfinished))
            .map_err(Failure::failed)
    });
    let published = verified.and_then(|summary| {
        keep_unless_own_backup(file, &summary)?;
        let renamed = fs::rename(&unfinished, file).map_err(|source| failed("write", file, source));
        renamed.map(|()| summary).map_err(Failure::failed)
    });
    published.inspect_err(|_| {
        // An incomplete backup is useless.
        fs::remove_file(&unfinished).ok();
    })
}

/// Renames an existing file unless it is an older backup of the same cluster as `new`. After the loss of all disks, the
/// backup of the old cluster is all that is left of its state. Without a quorum, `new` may be from a node that lags.
fn keep_unless_own_backup(file: &Path, new: &Summary) -> Result<(), Failure> {
    // An empty file is a placeholder, as from `mktemp`.
    if !fs::metadata(file).is_ok_and(|old| old.is_file() && old.len() > 0) {
        return Ok(());
    }
    let what = match File::open(file).map(|file| snapshot::summarize(&mut BufReader::new(file))) {
        Ok(Ok(old)) => match reason_to_keep(&old, new) {
            Some(reason) => reason,
            None => return Ok(()),
        },
        _ => "the earlier file, which is not a valid backup",
    };
    let kept = unused_name(file);
    fs::rename(file, &kept).map_err(|source| Failure::failed(failed("write", &kept, source)))?;
    let text = format!("{}: {what}\n", kept.display());
    console::print(&text).map_err(Failure::failed)
}

fn reason_to_keep(old: &Summary, new: &Summary) -> Option<&'static str> {
    let id = |summary: &Summary| summary.cluster.as_ref().map(|cluster| cluster.cluster_id);
    let time = |summary: &Summary| {
        summary
            .cluster
            .as_ref()
            .map(|cluster| (cluster.epoch, cluster.logical_now_ms))
    };
    if id(old) == id(new) {
        (time(old) > time(new)).then_some("the earlier backup, which has a newer state: check kuik status")
    } else {
        Some("the earlier backup, which is of another cluster")
    }
}

/// Restores a backup through one node. First saves the current state, in case this is the wrong backup or the
/// wrong cluster.
pub(crate) async fn restore(arguments: Restore<BackupArguments>) -> Result<Ended, Failure> {
    let command_line = arguments.command_line();
    let BackupArguments { file, cluster } = arguments.target;
    verify(&file).map_err(Failure::failed)?;
    let input = File::open(&file).map_err(|source| Failure::failed(failed("read", &file, source)))?;
    let answers = statuses(&cluster).await?;
    let (epoch, node) = latest(&answers).ok_or_else(|| Failure::failed(BackupError::NoNode))?;
    let present = unused_name(&file);
    let saved = save(&cluster, &node, &present).await;
    let saved = saved.map_err(|error| Failure::failed(BackupError::NotSaved(error)))?;

    if let Some(state) = saved.cluster {
        let consequence = consequence(&answers, state.feature_level, arguments.force).map_err(Failure::failed);
        let confirmed = consequence.and_then(|consequence| consequence.map_or(Ok(()), confirm));
        confirmed.inspect_err(|_| {
            // Nothing is replaced.
            fs::remove_file(&present).ok();
        })?;
    }
    let n_records = saved.n_records;
    let text = format!(
        "{}: {n_records} records of {node}, the state before this restore\n",
        present.display()
    );
    console::print(&text).map_err(Failure::failed)?;
    // On Kubernetes, the controllers set the rules again.
    if arguments.force && !cluster.is_on_kubernetes() {
        eprintln!(
            "note: the backup's rules replace all freezes and cool-downs; only restore --force of the saved state brings them back"
        );
    }
    // The copy has the same position in the file as the node's input.
    let sent = input
        .try_clone()
        .map_err(|source| Failure::failed(failed("read", &file, source)))?;
    let (console, total) = (Console::new(), sent.metadata().map_or(0, |file| file.len()));
    let update = || async {
        match (&sent).stream_position().unwrap_or(total) {
            position if position < total => console.transferring("sending the backup", position, total),
            _ => console.awaiting(&format!("{node} restores the backup")),
        }
    };
    let restoring = node_command::run_below(&console, &cluster, &node, &command_line, (input.into(), Stdio::piped()));
    console::print(&console.during(restoring, update).await?).map_err(Failure::failed)?;
    if arguments.force {
        let console = Console::new();
        let update = || async { console.awaiting(&format!("waiting until {node} has restarted")) };
        console.during(wait_for_epoch_after(&cluster, epoch), update).await?;
    }
    Ok(query::done())
}

/// Returns what else a restore does because the cluster still has the feature `level` of an earlier version.
fn consequence(
    answers: &[Answer<NodeStatus>],
    level: FeatureLevel,
    force: bool,
) -> Result<Option<&'static str>, BackupError> {
    let statuses = || answers.iter().filter_map(|answer| answer.result.as_ref().ok());
    // Nodes before 0.3.0 report no version.
    let is_upgraded = |status: &NodeStatus| status.version.is_some();
    if level >= FeatureLevel::after_restore(force) {
        Ok(None)
    } else if !statuses().any(is_upgraded) {
        let text =
            "Cache nodes of the early 0.2.0 replace the whole state, and forget the images that the backup lacks.";
        Ok((level < FeatureLevel::KEEPING).then_some(text))
    } else if force {
        Ok(Some(
            "This restore forgets the images that the backup lacks. It also finalizes the last upgrade, which can \
             then no longer be rolled back.",
        ))
    } else if statuses().all(is_upgraded) {
        Ok(Some(
            "This restore finalizes the last upgrade, which can then no longer be rolled back.",
        ))
    } else {
        Err(BackupError::PartlyUpgraded)
    }
}

/// Asks only at a terminal, so that scripts keep working.
fn confirm(consequence: &str) -> Result<(), Failure> {
    let is_attended = io::stdin().is_terminal() && io::stderr().is_terminal();
    if is_attended && !console::ask(&format!("{consequence} Restore?")).map_err(Failure::failed)? {
        return Err(Failure::failed(
            "nothing restored, because the restore was not confirmed",
        ));
    }
    Ok(())
}

/// Waits until a node has restarted with the backup, so that the next command no longer sees the replaced state.
async fn wait_for_epoch_after(cluster: &ClusterArguments, epoch: Option<u64>) -> Result<(), Failure> {
    let restarted = async {
        // Until then, the node restarts, and may not respond.
        while !latest_node(cluster).await.is_ok_and(|(latest, _)| latest > epoch) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let waited = tokio::time::timeout(RESTART_TIMEOUT, restarted).await;
    waited.map_err(|_elapsed| Failure::failed(BackupError::NotRestarted))
}

/// Returns the node with the latest state, and its epoch.
async fn latest_node(arguments: &ClusterArguments) -> Result<(Option<u64>, String), Failure> {
    latest(&statuses(arguments).await?).ok_or_else(|| Failure::failed(BackupError::NoNode))
}

async fn statuses(arguments: &ClusterArguments) -> Result<Vec<Answer<NodeStatus>>, Failure> {
    let cluster = RunningCluster::find(arguments).await.map_err(Failure::failed)?;
    cluster.ask("/status").await.map_err(Failure::failed)
}

/// Returns the member that has applied the most log entries of the latest epoch; the first such member if there is a
/// tie.
fn latest(answers: &[Answer<NodeStatus>]) -> Option<(Option<u64>, String)> {
    let members = answers.iter().rev().filter_map(|answer| {
        let status = answer.result.as_ref().ok()?;
        status
            .node_id
            .map(|_| ((status.epoch, status.applied_index), &answer.node))
    });
    members
        .max_by_key(|(applied, _)| *applied)
        .map(|((epoch, _), node)| (epoch, node.clone()))
}

/// Returns a free name beside `backup` for the state that it replaces. Earlier saved states are kept, since the user
/// may need to return to one of them.
fn unused_name(backup: &Path) -> PathBuf {
    let mut names = (1_u64..).map(|number| with_suffix(backup, &format!(".replaced-{number}")));
    names
        .find(|name| !name.exists())
        .expect("there are more numbers than files")
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    PathBuf::from(name)
}

/// Creates a file that only its owner may read. Replaces a file that an interrupted backup left behind.
fn create(path: &Path) -> Result<File, BackupError> {
    let removed = match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    };
    let mut options = os::options_with_mode(FILE_MODE);
    options.write(true).create_new(true);
    let created = removed.and_then(|()| options.open(path));
    created.map_err(|source| failed("create", path, source))
}

/// Makes a file durable. Windows does that only for a file that is open for writing.
fn sync(path: &Path) -> Result<(), BackupError> {
    let file = OpenOptions::new().write(true).open(path);
    file.and_then(|file| file.sync_all())
        .map_err(|source| failed("write", path, source))
}

/// Checks that a backup is complete.
fn verify(path: &Path) -> Result<Summary, BackupError> {
    let file = File::open(path).map_err(|source| failed("read", path, source))?;
    Ok(snapshot::summarize(&mut BufReader::new(file))?)
}

fn failed(action: &'static str, path: &Path, source: io::Error) -> BackupError {
    let path = path.to_owned();
    BackupError::File { action, path, source }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::os::unix::fs::PermissionsExt;

    use meta::{ClusterId, ClusterRecord, NodeId, RepositoryId, StorageId};
    use reports::client::RequestError;
    use testkit::node_status;

    use super::*;

    #[test]
    fn backup_is_that_of_the_node_with_the_latest_state() {
        let answer = |ordinal: u32, node_id, applied_index| Answer {
            node: format!("node-{ordinal}"),
            result: Ok(NodeStatus {
                node_id,
                applied_index,
                ..node_status(ordinal)
            }),
        };
        let silent = Answer {
            node: "node-3".to_owned(),
            result: Err(RequestError::NotFound),
        };
        let members = [
            answer(0, Some(1), 8),
            answer(1, Some(2), 9),
            answer(2, Some(3), 9),
            silent,
        ];
        assert_eq!(latest(&members), Some((Some(1), "node-1".to_owned())));
        assert_eq!(latest(&[answer(0, None, 9)]), None);
        let mut restored = answer(1, Some(4), 1);
        restored.result.as_mut().unwrap().epoch = Some(2);
        assert_eq!(
            latest(&[answer(0, Some(1), 9), restored]),
            Some((Some(2), "node-1".to_owned()))
        );
    }

    #[test]
    fn question_says_what_the_versions_of_the_nodes_do() {
        let told = |versions: [Option<&str>; 2], level, force| {
            let answers = versions.map(|version| Answer {
                node: String::new(),
                result: Ok(NodeStatus {
                    version: version.map(str::to_owned),
                    ..node_status(0)
                }),
            });
            let told = consequence(&answers, FeatureLevel::new(level), force);
            told.map_or_else(
                |error| error.to_string(),
                |text| text.unwrap_or("no question").to_owned(),
            )
        };
        let (old, new) = (None, Some("0.3.0"));
        for (versions, level, force, expected) in [
            ([new, new], 7, false, "no longer be rolled back"),
            ([old, old], 7, false, "replace the whole state"),
            ([new, old], 7, false, "an upgrade is in progress"),
            ([new, old], 12, false, "no question"),
            ([old, old], 12, true, "no question"),
            ([new, old], 12, true, "no longer be rolled back"),
            ([new, new], 12, true, "forgets the images"),
            ([new, new], FeatureLevel::SUPPORTED.get(), true, "no question"),
        ] {
            let told = told(versions, level, force);
            assert!(told.contains(expected), "{versions:?} {level} {force}: {told}");
        }
    }

    #[test]
    fn only_the_owner_may_read_a_backup() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("kuik.backup.tmp");
        fs::write(&path, "interrupted").unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        let metadata = create(&path).unwrap().metadata().unwrap();
        assert_eq!((metadata.permissions().mode() & 0o777, metadata.len()), (FILE_MODE, 0));
    }

    #[test]
    fn backup_overwrites_only_an_older_backup_of_its_cluster() {
        let backup = |id, epoch, logical_now_ms| Summary {
            n_records: 1,
            cluster: Some(ClusterRecord {
                cluster_id: ClusterId::new(id),
                epoch,
                storage_id: StorageId::new(1),
                feature_level: FeatureLevel::SUPPORTED,
                logical_now_ms,
                next_node_id: NodeId::FIRST,
                next_repository_id: RepositoryId::FIRST,
                serving_changes: 0,
                requests_remembered: 0,
                object_store: None,
                proofs_since_ms: None,
                saves: None,
            }),
        };
        let is_kept = |old| reason_to_keep(&old, &backup(1, 2, 50)).is_some();
        assert_eq!(
            [backup(1, 2, 40), backup(1, 2, 50), backup(1, 1, 60)].map(is_kept),
            [false; 3]
        );
        assert_eq!(
            [backup(1, 2, 60), backup(1, 3, 40), backup(2, 1, 40)].map(is_kept),
            [true; 3]
        );
    }

    #[test]
    fn truncated_backup_is_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut bytes = Vec::new();
        snapshot::write(&meta::MemoryState::new(), &mut bytes).unwrap();
        fs::write(file.path(), &bytes).unwrap();
        assert_eq!(verify(file.path()).unwrap().n_records, 0);
        fs::write(file.path(), &bytes[..bytes.len() - 1]).unwrap();
        assert_matches!(verify(file.path()), Err(BackupError::Incomplete(_)));
    }
}
