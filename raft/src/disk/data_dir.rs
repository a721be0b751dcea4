//! The data directory of a node: its lock and `identity.json`.
//!
//! ```text
//! lock            locked while a process uses the directory
//! identity.json   cluster and node id of this disk
//! lost-disk.json  why the node must join again as a new one, or last did
//! next-epoch.json the epoch that the node is to bootstrap when it starts
//! restored/       log, state and identity from a backup, which the node takes over when it starts
//! log/            the log database
//! state/          the state database, by generation
//! snap/           snapshots
//! ```

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};

use super::identity::{Identity, IdentityStore, Member};
use super::next_epoch::NextEpoch;
use super::replacement::unfinished_replacement;
use super::sync_dir;

const LOCK: &str = "lock";
pub(super) const IDENTITY: &str = proto::prepared_restore::MARKER;
const FORMAT_VERSION: u32 = 1;
/// Epoch of clusters that were bootstrapped by a release that did not store the epoch in the identity.
const LEGACY_EPOCH: u64 = 1;

/// Why a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// Another process uses the directory.
    #[error("data directory {} is in use by another process", path.display())]
    InUse {
        /// Path of the directory.
        path: PathBuf,
    },
    /// The path is not a data directory: it has no lock file.
    #[error("{} is not the data directory of a node, it has no file {LOCK}", path.display())]
    NotADataDir {
        /// The path that was given.
        path: PathBuf,
    },
    /// The disk failed, or the directory cannot be created.
    #[error("open data directory {}", path.display())]
    Io {
        /// Path of the directory.
        path: PathBuf,
        /// Error of the operating system.
        source: io::Error,
    },
}

/// A data directory locked by this process. Dropping this value unlocks it.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    _lock: File,
}

/// `identity.json` as it is written.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Document {
    version: u32,
    nonce: String,
    boot_count: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    member: Option<MemberDocument>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct MemberDocument {
    cluster_id: String,
    node_id: u64,
    #[serde(default)]
    is_founding: bool,
    /// Only set while the node bootstraps an epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    epoch: Option<u64>,
}

impl From<&Identity> for Document {
    fn from(identity: &Identity) -> Self {
        Document {
            version: FORMAT_VERSION,
            nonce: identity.nonce.to_string(),
            boot_count: identity.boot_count,
            member: identity.member.map(|member| MemberDocument {
                cluster_id: member.cluster.to_string(),
                node_id: member.node.get(),
                is_founding: member.bootstrapping.is_some(),
                epoch: member.bootstrapping,
            }),
        }
    }
}

impl DataDir {
    /// Locks the directory, and creates it if it does not exist.
    ///
    /// # Errors
    /// [`DataDirError`].
    pub fn open(path: &Path) -> Result<Self, DataDirError> {
        let failed = |source| DataDirError::Io {
            path: path.to_owned(),
            source,
        };
        fs::create_dir_all(path).map_err(failed)?;
        let lock = File::create(path.join(LOCK)).map_err(failed)?;
        Self::locked(path, lock)
    }

    /// Locks a directory that a node has used before, without changing it.
    ///
    /// # Errors
    /// [`DataDirError`].
    #[cfg(feature = "rocksdb")]
    pub(crate) fn open_existing(path: &Path) -> Result<Self, DataDirError> {
        match File::open(path.join(LOCK)) {
            Ok(lock) => Self::locked(path, lock),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Err(DataDirError::NotADataDir { path: path.to_owned() })
            }
            Err(source) => Err(DataDirError::Io {
                path: path.to_owned(),
                source,
            }),
        }
    }

    fn locked(path: &Path, lock: File) -> Result<Self, DataDirError> {
        match flock(&lock, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(DataDir {
                path: path.to_owned(),
                _lock: lock,
            }),
            Err(rustix::io::Errno::WOULDBLOCK) => Err(DataDirError::InUse { path: path.to_owned() }),
            Err(error) => Err(DataDirError::Io {
                path: path.to_owned(),
                source: error.into(),
            }),
        }
    }

    /// Replaces the file `name` atomically and durably.
    pub(super) fn write_json(&self, name: &str, document: &impl Serialize) -> io::Result<()> {
        let unfinished = self.join(&format!("{name}.tmp"));
        let mut file = File::create(&unfinished)?;
        file.write_all(&serde_json::to_vec_pretty(document)?)?;
        file.sync_all()?;
        fs::rename(&unfinished, self.join(name))?;
        sync_dir(&self.path)
    }

    /// Returns whether the node with the data directory `path` has joined a cluster. The node may be running.
    #[cfg(feature = "rocksdb")]
    pub(crate) fn is_member(path: &Path) -> io::Result<bool> {
        match fs::read_to_string(path.join(IDENTITY)) {
            Ok(text) => Ok(parse(&text)?.member.is_some()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Returns the path of `name` in the directory.
    pub(crate) fn join(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }
}

pub(super) fn invalid(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

pub(super) fn parse(text: &str) -> io::Result<Identity> {
    let document: Document = serde_json::from_str(text).map_err(invalid)?;
    if document.version != FORMAT_VERSION {
        return Err(invalid(format!(
            "{IDENTITY} has version {}, this binary reads {FORMAT_VERSION}",
            document.version
        )));
    }
    let member = document.member.map(|member| {
        let cluster = member.cluster_id.parse().map_err(invalid)?;
        Ok::<_, io::Error>(Member {
            cluster,
            node: meta::NodeId::new(member.node_id),
            bootstrapping: member.is_founding.then_some(member.epoch.unwrap_or(LEGACY_EPOCH)),
        })
    });
    Ok(Identity {
        nonce: document.nonce.parse().map_err(invalid)?,
        boot_count: document.boot_count,
        member: member.transpose()?,
    })
}

impl IdentityStore for DataDir {
    fn plan_epoch(&self, next: &NextEpoch) -> io::Result<()> {
        self.record_next_epoch(next)
    }

    fn load(&self) -> io::Result<Option<Identity>> {
        match fs::read_to_string(self.join(IDENTITY)) {
            Ok(text) => match unfinished_replacement(&text) {
                Some(identity) => self.finish_replacement(&identity).map(Some),
                None => parse(&text).map(Some),
            },
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn store(&self, identity: &Identity) -> io::Result<()> {
        self.write_json(IDENTITY, &Document::from(identity))
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use meta::{ClusterId, JoinNonce, NodeId};

    use super::*;

    #[test]
    fn the_identity_survives_and_the_lock_keeps_a_second_process_out() {
        let temp = tempfile::tempdir().unwrap();
        let directory = DataDir::open(temp.path()).unwrap();
        assert_eq!(directory.load().unwrap(), None);
        let identity = Identity {
            nonce: JoinNonce::new(7),
            boot_count: 3,
            member: Some(Member {
                cluster: ClusterId::new(9),
                node: NodeId::new(2),
                bootstrapping: Some(1_700_000_000_000),
            }),
        };
        directory.store(&identity).unwrap();
        assert_matches!(DataDir::open(temp.path()), Err(DataDirError::InUse { .. }));
        drop(directory);
        assert_eq!(DataDir::open(temp.path()).unwrap().load().unwrap(), Some(identity));
    }

    #[test]
    fn a_bootstrap_node_without_a_stored_epoch_uses_the_legacy_one() {
        let (nonce, cluster) = (JoinNonce::new(7), ClusterId::new(9));
        let member = format!(r#"{{"cluster_id":"{cluster}","node_id":1,"is_founding":true}}"#);
        let text = format!(r#"{{"version":1,"nonce":"{nonce}","boot_count":1,"member":{member}}}"#);
        assert_eq!(parse(&text).unwrap().member.unwrap().bootstrapping, Some(LEGACY_EPOCH));
    }

    #[test]
    fn a_corrupt_identity_is_an_error_and_not_an_empty_disk() {
        let temp = tempfile::tempdir().unwrap();
        let directory = DataDir::open(temp.path()).unwrap();
        fs::write(temp.path().join(IDENTITY), "{").unwrap();
        assert_eq!(directory.load().unwrap_err().kind(), io::ErrorKind::InvalidData);
    }
}
