//! Keeps backups of a running cluster in a directory, for scheduled jobs: saves a backup and deletes the oldest, or
//! restores a backup.

use std::collections::BTreeMap;
use std::io;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::BytesMut;
use daemon::tls::TlsError;
use futures::future::join_all;
use futures::{Stream, stream};
use jiff::Timestamp;
use meta::snapshot::{self, SnapshotError, Summary};
use proto::v1::backup_client::BackupClient;
use proto::v1::{BackupPart, DescribeRequest, RestoreReply, SaveRequest};
use raft::{BadAddress, Connect};
use tokio::fs::{self, File, OpenOptions};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::config::Config;
use crate::node::tls::PeerConnect;

/// Prefix of a backup's file name. The time in UTC follows, so names sort by age, then the cluster's storage id.
const PREFIX: &str = "kuik-";
/// States that a restore has replaced have a different prefix, so that they are not restored by default.
const REPLACED_PREFIX: &str = "replaced-";
/// Number of replaced states that are kept.
const REPLACED_MAX: usize = 5;
const SUFFIX: &str = ".backup";
/// Suffix of a file that is not complete.
const UNFINISHED_SUFFIX: &str = ".tmp";
/// An incomplete file that has not changed for this long was left by a job that was killed.
const ABANDONED_AFTER: Duration = Duration::from_secs(2 * 3600);
/// Number of characters of the cluster's storage id in a file name.
const ID_LENGTH: usize = 8;
/// Only the owner may read a backup: it names private images and who may use them.
const FILE_MODE: u32 = 0o600;
/// Timeout for the backup of one node. It allows for gigabytes.
const TIMEOUT: Duration = Duration::from_secs(1800);
/// Timeout for a node to say how recent its state is.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(5);
/// Bytes per message.
const PART_BYTES: usize = 256 << 10;

/// Why a backup could not be made or restored.
#[derive(Debug, thiserror::Error)]
pub enum BackupJobError {
    /// The certificates are invalid.
    #[error("certificates of this node")]
    Tls(#[from] TlsError),
    /// The URL of a peer is invalid.
    #[error("configuration key peers")]
    Address(#[from] BadAddress),
    /// A file or the directory cannot be used.
    #[error("cannot {action} {}", path.display())]
    File {
        /// The failed action.
        action: &'static str,
        /// Path of the file.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The directory has no backup.
    #[error("{} has no backup", .0.display())]
    NoBackup(PathBuf),
    /// The directory has backups of several clusters. After the loss of a cluster, the newest backup may be of the
    /// empty cluster that replaced it.
    #[error("there are backups of several clusters: choose one of {0:?}")]
    SeveralClusters(Vec<PathBuf>),
    /// The backup is damaged or incomplete.
    #[error("{} is not a complete backup", path.display())]
    Invalid {
        /// Path of the backup.
        path: PathBuf,
        /// The defect.
        source: SnapshotError,
    },
    /// No node has a state.
    #[error("no cache node responds with its state ({})", .0.join("; "))]
    NoNode(Vec<String>),
    /// The node did not send its state.
    #[error("no complete backup from {0}")]
    NotSent(String),
    /// The node refused the backup, and nothing has changed.
    #[error("{0}")]
    Refused(String),
    /// The connection was lost.
    #[error("restore not confirmed ({0}): it may still go on, so check with kuik status")]
    Unconfirmed(String),
}

/// A backup in a file.
#[derive(Debug)]
pub struct SavedBackup {
    /// Path of the file.
    pub path: PathBuf,
    /// Number of records in it.
    pub n_records: u64,
    /// gRPC address of the node that sent it.
    pub node: String,
    /// Beginning of the cluster's storage id.
    cluster: String,
}

/// Writes a backup of the cluster of `config` to a new file in `directory`, and deletes all but the newest `keep`
/// backups of that cluster.
///
/// # Errors
/// [`BackupJobError`]. No earlier backup is deleted then.
pub async fn save_backup(config: &Config, directory: &Path, keep: NonZeroUsize) -> Result<SavedBackup, BackupJobError> {
    let saved = save(config, directory, PREFIX).await?;
    let backups = list(directory, PREFIX, SUFFIX).await?.into_iter();
    let same_cluster = backups.filter(|path| cluster_of(path) == saved.cluster);
    delete_old(&same_cluster.collect::<Vec<_>>(), keep.get()).await?;
    Ok(saved)
}

/// Restores a backup in the cluster of `config`: the file `from`, or the newest backup if `from` is a directory. With
/// `force`, the backup replaces the state. First saves the current state next to the backup. Returns the backup's path,
/// the result, and the saved state.
///
/// # Errors
/// [`BackupJobError`]. Nothing has changed then, except after [`BackupJobError::Unconfirmed`].
pub(crate) async fn restore_backup(
    config: &Config,
    from: &Path,
    force: bool,
) -> Result<(PathBuf, RestoreReply, SavedBackup), BackupJobError> {
    let metadata = fs::metadata(from).await.map_err(failed("read", from))?;
    let (directory, backup) = if metadata.is_dir() {
        let newest = newest(list(from, PREFIX, SUFFIX).await?)?;
        (from, newest.ok_or_else(|| BackupJobError::NoBackup(from.to_owned()))?)
    } else {
        (from.parent().unwrap_or(from), from.to_owned())
    };
    summarize(&backup).await?;
    let replaced = save(config, directory, REPLACED_PREFIX).await?;
    let file = File::open(&backup).await.map_err(failed("read", &backup))?;
    let restored = send(config, &replaced.node, file, force).await?;
    // Delete old replaced states only now: the restored file may be one of them.
    delete_old(&list(directory, REPLACED_PREFIX, SUFFIX).await?, REPLACED_MAX).await?;
    Ok((backup, restored, replaced))
}

/// Returns the newest of the `backups`, which are sorted oldest first. Fails if they are of several clusters.
fn newest(backups: Vec<PathBuf>) -> Result<Option<PathBuf>, BackupJobError> {
    let newest: BTreeMap<String, PathBuf> = backups.into_iter().map(|path| (cluster_of(&path), path)).collect();
    match newest.len() {
        0 | 1 => Ok(newest.into_values().next()),
        _ => Err(BackupJobError::SeveralClusters(newest.into_values().collect())),
    }
}

/// Returns the part of a backup's name that is the beginning of its cluster's storage id.
fn cluster_of(path: &Path) -> String {
    let name = path.file_stem().unwrap_or_default().to_string_lossy();
    name.rsplit('-').next().unwrap_or_default().to_owned()
}

/// Returns the files in `directory` whose names have this prefix and suffix, the oldest first.
async fn list(directory: &Path, prefix: &str, suffix: &str) -> Result<Vec<PathBuf>, BackupJobError> {
    let mut entries = fs::read_dir(directory).await.map_err(failed("read", directory))?;
    let mut files = Vec::new();
    while let Some(entry) = entries.next_entry().await.map_err(failed("read", directory))? {
        let matches = |name: &str| name.starts_with(prefix) && name.ends_with(suffix);
        if entry.file_name().to_str().is_some_and(matches) {
            files.push(entry.path());
        }
    }
    files.sort();
    Ok(files)
}

async fn delete_old(backups: &[PathBuf], keep: usize) -> Result<(), BackupJobError> {
    for old in backups.iter().rev().skip(keep) {
        fs::remove_file(old).await.map_err(failed("delete", old))?;
    }
    Ok(())
}

/// Deletes the incomplete files of killed jobs, so that they do not fill the volume.
async fn delete_abandoned(directory: &Path, prefix: &str) -> Result<(), BackupJobError> {
    for file in list(directory, prefix, UNFINISHED_SUFFIX).await? {
        let modified = fs::metadata(&file).await.and_then(|metadata| metadata.modified());
        // Another job may just have renamed it.
        let age = modified.ok().and_then(|modified| modified.elapsed().ok());
        if age.is_some_and(|age| age > ABANDONED_AFTER) {
            fs::remove_file(&file).await.map_err(failed("delete", &file))?;
        }
    }
    Ok(())
}

async fn save(config: &Config, directory: &Path, prefix: &str) -> Result<SavedBackup, BackupJobError> {
    delete_abandoned(directory, prefix).await?;
    // Two jobs may run concurrently: the scheduled job, and the job of an upgrade.
    let unfinished = directory.join(format!("{prefix}{:016x}{UNFINISHED_SUFFIX}", fastrand::u64(..)));
    let result = async {
        let node = receive(config, &unfinished).await?;
        let summary = summarize(&unfinished).await?;
        let id = summary.cluster.map(|cluster| cluster.storage_id.to_string());
        let cluster: String = id.unwrap_or_default().chars().take(ID_LENGTH).collect();
        let time = Timestamp::now().strftime("%Y%m%dT%H%M%SZ");
        let path = directory.join(format!("{prefix}{time}-{cluster}{SUFFIX}"));
        fs::rename(&unfinished, &path).await.map_err(failed("write", &path))?;
        Ok(SavedBackup {
            path,
            n_records: summary.n_records,
            node,
            cluster,
        })
    };
    let saved = result.await;
    if saved.is_err() {
        // An incomplete backup is useless.
        fs::remove_file(&unfinished).await.ok();
    }
    saved
}

/// Writes the most recent state of any node to `file`. Returns the address of the node.
async fn receive(config: &Config, file: &Path) -> Result<String, BackupJobError> {
    let (address, client) = most_recent(config).await?;
    let mut options = OpenOptions::new();
    let options = options.write(true).create_new(true).mode(FILE_MODE);
    let mut out = options.open(file).await.map_err(failed("create", file))?;
    let received = timeout(TIMEOUT, copy(client, &mut out)).await;
    match received.unwrap_or_else(|_| Err(ReceiveError::Node(Status::deadline_exceeded("timed out")))) {
        Ok(()) => Ok(address),
        Err(ReceiveError::File(error)) => Err(failed("write", file)(error)),
        Err(ReceiveError::Node(status)) => Err(BackupJobError::NotSent(format!("{address}: {}", status.message()))),
    }
}

enum ReceiveError {
    Node(Status),
    File(io::Error),
}

async fn copy(mut client: BackupClient<Channel>, out: &mut File) -> Result<(), ReceiveError> {
    let parts = client.save(SaveRequest {}).await.map_err(ReceiveError::Node)?;
    let mut parts = parts.into_inner();
    while let Some(part) = parts.message().await.map_err(ReceiveError::Node)? {
        out.write_all(&part.data).await.map_err(ReceiveError::File)?;
    }
    // `sync_all` alone does not report that the last write failed.
    out.flush().await.map_err(ReceiveError::File)?;
    out.sync_all().await.map_err(ReceiveError::File)
}

/// Returns the node with the most recent state among the nodes that respond.
async fn most_recent(config: &Config) -> Result<(String, BackupClient<Channel>), BackupJobError> {
    let connect = PeerConnect::load(config.tls.clone())?;
    let clients = config.grpc_addresses().into_iter().map(|address| {
        let channel = connect.channel(address)?;
        Ok((address.to_owned(), BackupClient::new(channel)))
    });
    let clients: Vec<_> = clients.collect::<Result<_, BadAddress>>()?;
    let answers = clients.into_iter().map(async |(address, mut client)| {
        let answer = timeout(DESCRIBE_TIMEOUT, client.describe(DescribeRequest {})).await;
        match answer.unwrap_or_else(|_| Err(Status::deadline_exceeded("no response in time"))) {
            Ok(state) => Ok((state.into_inner(), address, client)),
            Err(status) => Err(format!("{address}: {}", status.message())),
        }
    });
    let (states, errors): (Vec<_>, Vec<_>) = join_all(answers).await.into_iter().partition(Result::is_ok);
    let states = states.into_iter().flatten();
    let most_recent = states.max_by_key(|(state, _, _)| (state.epoch, state.applied_index));
    let (_, address, client) =
        most_recent.ok_or_else(|| BackupJobError::NoNode(errors.into_iter().filter_map(Result::err).collect()))?;
    Ok((address, client))
}

/// Sends `backup` to one node. Never send it to two nodes, as each might recover the cluster on its own.
pub(super) async fn send(
    config: &Config,
    node: &str,
    backup: impl AsyncRead + Send + Unpin + 'static,
    force: bool,
) -> Result<RestoreReply, BackupJobError> {
    let mut client = BackupClient::new(PeerConnect::load(config.tls.clone())?.channel(node)?);
    let sent = timeout(TIMEOUT, client.restore(parts(backup, force))).await;
    let sent = sent.unwrap_or_else(|_| Err(Status::deadline_exceeded("timed out")));
    sent.map(tonic::Response::into_inner).map_err(|status| {
        let message = format!("{node}: {}", status.message());
        match status.code() {
            Code::FailedPrecondition => BackupJobError::Refused(message),
            _ => BackupJobError::Unconfirmed(message),
        }
    })
}

/// Splits a file into messages. The stream ends early on a read error, and the node then refuses the backup as
/// incomplete.
fn parts(
    file: impl AsyncRead + Send + Unpin + 'static,
    force: bool,
) -> impl Stream<Item = BackupPart> + Send + 'static {
    stream::unfold(file, move |mut file| async move {
        let mut data = BytesMut::with_capacity(PART_BYTES);
        let length = file.read_buf(&mut data).await.ok()?;
        let data = data.freeze();
        (length > 0).then_some((BackupPart { data, force }, file))
    })
}

/// Checks that a backup is complete, and returns its summary.
async fn summarize(path: &Path) -> Result<Summary, BackupJobError> {
    let file = File::open(path).await.map_err(failed("read", path))?.into_std().await;
    let read = tokio::task::spawn_blocking(move || snapshot::summarize(&mut io::BufReader::new(file))).await;
    let read = read.unwrap_or_else(|error| Err(SnapshotError::Io(io::Error::other(error))));
    read.map_err(|source| BackupJobError::Invalid {
        path: path.to_owned(),
        source,
    })
}

fn failed(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> BackupJobError {
    let path = path.to_owned();
    move |source| BackupJobError::File { action, path, source }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backups(names: &[&str]) -> Vec<PathBuf> {
        names
            .iter()
            .map(|name| PathBuf::from(format!("/backups/kuik-{name}.backup")))
            .collect()
    }

    #[tokio::test]
    async fn only_files_of_killed_jobs_are_deleted() {
        let directory = tempfile::tempdir().unwrap();
        let [running, killed] = ["kuik-1.tmp", "kuik-2.tmp"].map(|name| directory.path().join(name));
        let files = [&running, &killed].map(|path| std::fs::File::create(path).unwrap());
        let long_ago = std::time::SystemTime::now() - 2 * ABANDONED_AFTER;
        files[1].set_modified(long_ago).unwrap();
        delete_abandoned(directory.path(), PREFIX).await.unwrap();
        assert!(running.exists() && !killed.exists());
    }

    #[test]
    fn newest_backup_is_restored_unless_another_cluster_has_followed() {
        assert_eq!(newest(Vec::new()).unwrap(), None);
        let of_one = backups(&["20260101T030000Z-aaaa", "20260102T030000Z-aaaa"]);
        assert_eq!(newest(of_one.clone()).unwrap().as_ref(), of_one.last());
        let followed = [of_one, backups(&["20260103T030000Z-bbbb"])].concat();
        let error = newest(followed).unwrap_err().to_string();
        assert!(
            error.contains("20260102T030000Z-aaaa") && error.contains("bbbb"),
            "{error}"
        );
        assert!(!error.contains("20260101"), "{error}");
    }
}
