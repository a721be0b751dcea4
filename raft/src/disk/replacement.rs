//! Gives a lost disk a new identity, and removes the log and the state that belong to the old one.
//!
//! A node must never start with its old id and without its log, since it would forget votes and entries that it has
//! acknowledged, nor with a new id and the old log. So `identity.json` is first rewritten with a format version that
//! only this module reads. After a crash, no node can start on the half-replaced data, not even a node of an earlier
//! release.

use std::fs;
use std::io;
use std::time::Duration;

use daemon::kill_point;
use meta::ClusterId;
use serde::{Deserialize, Serialize};

use super::data_dir::{DataDir, Document, IDENTITY, invalid, parse};
use super::identity::{Identity, IdentityStore};

const LOST: &str = "lost-disk.json";
/// Version of `identity.json` while an identity is being replaced.
const REPLACING: u32 = 2;
/// The directories that belong to one identity. The blobs stay: they are the same for every node.
const REMOVED: [&str; 3] = ["log", "state", "snap"];
/// A disk that is lost again so soon is probably faulty, and each loss makes the node copy the state again.
pub(crate) const REPLACED_AGAIN_AFTER: Duration = Duration::from_secs(24 * 60 * 60);

/// `identity.json` while an identity is being replaced.
#[derive(Serialize, Deserialize)]
struct Replacing {
    version: u32,
    replaced_by: Box<serde_json::value::RawValue>,
}

/// `lost-disk.json`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LostDisk {
    /// Whether the disk is lost now. Otherwise the record describes the last loss.
    pub(crate) is_lost: bool,
    /// The defect of the disk.
    pub(crate) reason: String,
    /// The cluster to join, if the disk belongs to an earlier epoch of it. Such a disk has no defect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) successor: Option<String>,
    /// When the node last got a new identity because of a defect, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) replaced_at_ms: Option<u64>,
}

/// Returns the new identity if `text` is the `identity.json` of an interrupted replacement.
pub(super) fn unfinished_replacement(text: &str) -> Option<Identity> {
    let document: Replacing = serde_json::from_str(text).ok()?;
    (document.version == REPLACING).then(|| parse(document.replaced_by.get()).ok())?
}

impl DataDir {
    /// Records that this disk lacks something that its node has acknowledged, or belongs to an earlier epoch of the cluster
    /// `successor`, so that no process starts on it.
    pub(crate) fn mark_lost(&self, reason: &str, successor: Option<ClusterId>) -> io::Result<()> {
        let lost = LostDisk {
            is_lost: true,
            reason: reason.to_owned(),
            successor: successor.map(|cluster| cluster.to_string()),
            replaced_at_ms: self.lost_disk()?.replaced_at_ms,
        };
        self.write_json(LOST, &lost)
    }

    /// Returns why this disk is lost, if it is.
    pub(crate) fn loss(&self) -> io::Result<Option<String>> {
        let lost = self.lost_disk()?;
        Ok(lost.is_lost.then_some(lost.reason))
    }

    /// Whether this disk counts as lost only because its cluster was recovered in another epoch.
    pub(crate) fn has_successor(&self) -> io::Result<bool> {
        let lost = self.lost_disk()?;
        Ok(lost.is_lost && lost.successor.is_some())
    }

    /// Clears the mark that this disk is lost, so that the node can start on it again.
    pub(crate) fn keep_identity(&self) -> io::Result<()> {
        let lost = LostDisk {
            is_lost: false,
            successor: None,
            ..self.lost_disk()?
        };
        self.write_json(LOST, &lost)
    }

    /// Returns what is known about losses of this disk.
    pub(crate) fn lost_disk(&self) -> io::Result<LostDisk> {
        match fs::read(self.join(LOST)) {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(invalid),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(LostDisk::default()),
            Err(error) => Err(error),
        }
    }

    /// Removes the log and the state, and makes this the disk of the node `identity`.
    pub(crate) fn replace_identity(&self, identity: &Identity, reason: &str, now_ms: u64) -> io::Result<()> {
        let replaced_by = serde_json::value::to_raw_value(&Document::from(identity))?;
        let version = REPLACING;
        self.write_json(IDENTITY, &Replacing { version, replaced_by })?;
        kill_point!("new-identity-recorded");
        let before = self.lost_disk()?;
        let replaced_at_ms = match before.successor {
            Some(_) => before.replaced_at_ms,
            None => Some(now_ms),
        };
        let lost = LostDisk {
            reason: reason.to_owned(),
            replaced_at_ms,
            ..LostDisk::default()
        };
        self.write_json(LOST, &lost)?;
        self.finish_replacement(identity).map(|_| ())
    }

    /// Removes the data of the old identity, then stores and returns `identity`.
    pub(super) fn finish_replacement(&self, identity: &Identity) -> io::Result<Identity> {
        for name in REMOVED {
            match fs::remove_dir_all(self.join(name)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        kill_point!("old-log-removed");
        self.forget_epoch()?;
        self.store(identity)?;
        Ok(identity.clone())
    }
}

#[cfg(test)]
mod tests {
    use meta::{JoinNonce, NodeId};

    use super::*;
    use crate::disk::identity::Member;

    fn identity(node: u64) -> Identity {
        Identity {
            nonce: JoinNonce::new(u128::from(node)),
            boot_count: 3,
            member: Some(Member {
                cluster: ClusterId::new(9),
                node: NodeId::new(node),
                bootstrapping: None,
            }),
        }
    }

    fn used_disk() -> (tempfile::TempDir, DataDir) {
        let temp = tempfile::tempdir().unwrap();
        let directory = DataDir::open(temp.path()).unwrap();
        directory.store(&identity(2)).unwrap();
        for name in ["log", "state", "snap", "blobs"] {
            fs::create_dir(temp.path().join(name)).unwrap();
            fs::write(temp.path().join(name).join("file"), "data").unwrap();
        }
        (temp, directory)
    }

    fn left(temp: &tempfile::TempDir) -> Vec<String> {
        let names = fs::read_dir(temp.path())
            .unwrap()
            .map(|entry| entry.unwrap().file_name());
        let mut names: Vec<_> = names.map(|name| name.into_string().unwrap()).collect();
        names.sort();
        names
    }

    #[test]
    fn new_identity_keeps_only_the_blobs() {
        let (temp, directory) = used_disk();
        directory.mark_lost("the log is corrupt", None).unwrap();
        assert_eq!(directory.loss().unwrap().as_deref(), Some("the log is corrupt"));

        directory
            .replace_identity(&identity(7), "the log is corrupt", 1000)
            .unwrap();

        assert_eq!(directory.load().unwrap(), Some(identity(7)));
        assert_eq!(left(&temp), ["blobs", "identity.json", "lock", "lost-disk.json"]);
        assert_eq!(directory.loss().unwrap(), None);
        directory.mark_lost("again", None).unwrap();
        assert_eq!(
            directory.lost_disk().unwrap().replaced_at_ms,
            Some(1000),
            "it was lost before"
        );
    }

    #[test]
    fn interrupted_replacement_is_completed_at_the_next_start() {
        let (temp, directory) = used_disk();
        let replaced_by = serde_json::value::to_raw_value(&Document::from(&identity(7))).unwrap();
        let version = REPLACING;
        directory
            .write_json(IDENTITY, &Replacing { version, replaced_by })
            .unwrap();

        assert_eq!(directory.load().unwrap(), Some(identity(7)));
        assert_eq!(left(&temp), ["blobs", "identity.json", "lock"]);
    }

    #[test]
    fn earlier_releases_refuse_a_half_replaced_identity() {
        let replaced_by = serde_json::value::to_raw_value(&Document::from(&identity(7))).unwrap();
        let text = serde_json::to_string(&Replacing {
            version: REPLACING,
            replaced_by,
        })
        .unwrap();
        assert!(parse(&text).is_err(), "they read it in this way");
    }
}
