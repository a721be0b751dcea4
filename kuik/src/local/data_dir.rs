//! The data directory of `kuik up`, which stores a cluster between runs, and its lock for one run at a time.
//!
//! ```text
//! DIR/lock               locked by the running `kuik up`; contains its process id
//! DIR/rules.lock         locked while a command changes the rules for tags
//! DIR/cluster.toml       nodes of the cluster and their addresses (cluster.rs)
//! DIR/removed-nodes.toml addresses of removed nodes
//! DIR/copies             the last value of `--copies`, if it was ever given
//! DIR/node-0/            data of a cache node
//! DIR/config/node-0.toml configuration of a child; rewritten at each start
//! DIR/tls/               CA, certificates, keys
//! DIR/log/node-0.log     log of a child
//! ```

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use crate::os;

/// Only the user who runs the cluster has access.
const DIRECTORY_MODE: u32 = 0o700;
const SECRET_FILE_MODE: u32 = 0o600;
const FILE_MODE: u32 = 0o644;
/// Enough for the files that a start writes here.
const START_BYTES: u64 = 1 << 20;

/// Why the data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DataDirError {
    #[error(transparent)]
    NeedsLinux(#[from] os::NeedsLinux),
    #[error("no data directory: name one with --data DIR, or set HOME")]
    NoDefault,
    #[error("cannot {} {}", action, path.display())]
    Io {
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    #[error(
        "{} is in use by another kuik up (process {pid}): stop it, or choose another directory with --data",
        path.display()
    )]
    InUse { path: PathBuf, pid: String },
}

/// The paths in a data directory. Does not imply that it is locked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DataDir {
    root: PathBuf,
}

/// The lock on a data directory. The kernel releases it when the process ends, even if it is killed.
#[derive(Debug)]
pub(crate) struct DataDirLock {
    _file: File,
}

impl DataDir {
    /// Returns the `requested` directory, or `kuik` in the XDG data directory.
    pub(crate) fn find(requested: Option<PathBuf>) -> Result<Self, DataDirError> {
        os::require_linux()?;
        let variable = |name| {
            std::env::var_os(name)
                .filter(|value| !value.is_empty())
                .map(PathBuf::from)
        };
        let default = || {
            let data = variable("XDG_DATA_HOME").filter(|path| path.is_absolute());
            let data = data.or_else(|| variable("HOME").map(|home| home.join(".local/share")));
            data.map(|data| data.join("kuik"))
        };
        let root = requested.or_else(default).ok_or(DataDirError::NoDefault)?;
        let absolute = std::path::absolute(&root);
        absolute
            .map(|root| Self { root })
            .map_err(|source| io_error("find", &root, source))
    }

    /// Creates missing directories and takes the lock.
    pub(crate) fn open(&self) -> Result<DataDirLock, DataDirError> {
        self.remove_ballast_if_full();
        for directory in [self.root.clone(), self.config_dir(), self.tls_dir(), self.log_dir()] {
            let made = os::create_directories(&directory, DIRECTORY_MODE);
            made.map_err(|source| io_error("create directory", &directory, source))?;
        }
        let path = self.root.join("lock");
        self.lock(&path).map_err(|error| match error {
            TryLockError::WouldBlock => DataDirError::InUse {
                path: self.root.clone(),
                pid: read_pid(&path),
            },
            TryLockError::Error(source) => io_error("lock", &path, source),
        })
    }

    /// A cache node removes its ballast file to start on a full disk. The files here have to be written before that.
    fn remove_ballast_if_full(&self) {
        if os::free_bytes(&self.root).is_some_and(|bytes| bytes < START_BYTES) {
            for entry in self.root.read_dir().into_iter().flatten().flatten() {
                // Most entries have none. If the disk stays full, the next write reports that.
                std::fs::remove_file(entry.path().join("ballast")).ok();
            }
        }
    }

    /// Takes the lock for changes of the rules for tags. `None` while another command has it.
    pub(crate) fn try_lock_rules(&self) -> Result<Option<DataDirLock>, DataDirError> {
        let path = self.root.join("rules.lock");
        // A lock needs no write access, and root may have created the file.
        let file = File::open(&path).or_else(|_| File::create(&path));
        let file = file.map_err(|source| io_error("create", &path, source))?;
        match file.try_lock() {
            Ok(()) => Ok(Some(DataDirLock { _file: file })),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(source)) => Err(io_error("lock", &path, source)),
        }
    }

    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    pub(crate) fn cluster_file(&self) -> PathBuf {
        self.root.join("cluster.toml")
    }

    pub(crate) fn removed_nodes_file(&self) -> PathBuf {
        self.root.join("removed-nodes.toml")
    }

    pub(crate) fn node_data(&self, name: &str) -> PathBuf {
        self.root.join(name)
    }

    /// Whether a process has locked the data of this cache node.
    pub(crate) fn is_node_running(&self, name: &str) -> bool {
        let lock = File::open(self.node_data(name).join("lock"));
        lock.is_ok_and(|lock| matches!(lock.try_lock(), Err(TryLockError::WouldBlock)))
    }

    pub(crate) fn replicas_file(&self) -> PathBuf {
        self.root.join("copies")
    }

    /// The quota with which the cluster was created, if it had one.
    pub(crate) fn quota_file(&self) -> PathBuf {
        self.root.join("quota")
    }

    pub(crate) fn config_file(&self, name: &str) -> PathBuf {
        self.config_dir().join(format!("{name}.toml"))
    }

    /// Contains the reason why changed settings were rejected. The file only exists while the old settings are in use.
    pub(crate) fn refused_file(&self) -> PathBuf {
        self.config_dir().join("refused")
    }

    pub(crate) fn log_file(&self, name: &str) -> PathBuf {
        self.log_dir().join(format!("{name}.log"))
    }

    pub(crate) fn tls_dir(&self) -> PathBuf {
        self.root.join("tls")
    }

    pub(crate) fn config_dir(&self) -> PathBuf {
        self.root.join("config")
    }

    pub(crate) fn log_dir(&self) -> PathBuf {
        self.root.join("log")
    }

    fn lock(&self, path: &Path) -> Result<DataDirLock, TryLockError> {
        let opened = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(path);
        let mut file = opened.map_err(TryLockError::Error)?;
        file.try_lock()?;
        let pid = file.set_len(0).and_then(|()| writeln!(file, "{}", std::process::id()));
        pid.map_err(TryLockError::Error)?;
        Ok(DataDirLock { _file: file })
    }
}

fn read_pid(path: &Path) -> String {
    let mut pid = String::new();
    let read = File::open(path).and_then(|file| file.take(16).read_to_string(&mut pid));
    match read {
        Ok(_) if !pid.trim().is_empty() => pid.trim().to_owned(),
        Ok(_) | Err(_) => "unknown".to_owned(),
    }
}

/// Replaces the file at `path` atomically: a reader sees the old content or the new one.
pub(crate) fn write_whole(path: &Path, content: &str) -> Result<(), DataDirError> {
    write_with_mode(path, content, FILE_MODE)
}

/// As [`write_whole`], for a file that only its owner may read.
pub(crate) fn write_secret(path: &Path, content: &str) -> Result<(), DataDirError> {
    write_with_mode(path, content, SECRET_FILE_MODE)
}

/// Removes a file, if it exists.
pub(crate) fn remove_if_there(path: &Path) -> Result<(), DataDirError> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(io_error("remove", path, error)),
        Ok(()) | Err(_) => Ok(()),
    }
}

fn write_with_mode(path: &Path, content: &str, mode: u32) -> Result<(), DataDirError> {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(format!(".{}.tmp", std::process::id()));
    let temporary = PathBuf::from(temporary);
    let written = write_new(&temporary, content, mode).and_then(|()| std::fs::rename(&temporary, path));
    written.map_err(|source| {
        // The old file is untouched; the incomplete new one is useless.
        let _removed = std::fs::remove_file(&temporary);
        io_error("write", path, source)
    })
}

fn write_new(path: &Path, content: &str, mode: u32) -> io::Result<()> {
    // A run that was killed may have left a file of this name.
    if path.exists() {
        std::fs::remove_file(path)?;
    }
    let mut file = os::options_with_mode(mode).write(true).create_new(true).open(path)?;
    file.write_all(content.as_bytes())?;
    file.sync_all()
}

pub(crate) fn io_error(action: &'static str, path: &Path, source: io::Error) -> DataDirError {
    let path = path.to_owned();
    DataDirError::Io { action, path, source }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn second_run_is_refused_with_the_process_id_of_the_first() {
        let dir = tempfile::tempdir().unwrap();
        let data = DataDir::find(Some(dir.path().join("deep/kuik"))).unwrap();
        let lock = data.open().unwrap();
        let refused = data.open().unwrap_err().to_string();
        assert!(
            refused.contains(&format!("process {}", std::process::id())),
            "{refused}"
        );
        drop(lock);
        data.open().unwrap();
    }

    #[test]
    fn secrets_are_readable_by_the_owner_only_and_replaced_atomically() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key.pem");
        write_secret(&path, "old").unwrap();
        write_secret(&path, "new").unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "new");
        let mode = std::fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, SECRET_FILE_MODE);
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
