//! Replaces the log and the state on a disk by those that were restored from a backup.

use std::fs;
use std::io;
use std::path::Path;

use daemon::kill_point;
use proto::prepared_restore;

use super::data_dir::{DataDir, IDENTITY};
use super::sync_dir;

/// The directory with the restored files. It has this name once it is complete.
pub(crate) const RESTORED: &str = prepared_restore::DIRECTORY;
/// The name of that directory while it is incomplete. The process that restores the backup holds its lock.
pub(crate) const UNFINISHED: &str = "restored.tmp";

impl DataDir {
    /// Takes over the restored files, if there are any. After a crash halfway, the next call takes over the rest.
    ///
    /// Removes the files of a restore that was killed or has expired.
    pub(crate) fn adopt_restored(&self) -> io::Result<()> {
        let unfinished = self.join(UNFINISHED);
        if let Ok(_abandoned) = DataDir::open_existing(&unfinished) {
            fs::remove_dir_all(&unfinished)?;
        }
        let restored = self.join(RESTORED);
        if !restored.exists() {
            return Ok(());
        }
        if prepared_restore::is_expired(&self.join("")) == Some(true) {
            tracing::warn!("ignoring a restore that was prepared more than two minutes ago");
            fs::rename(&restored, &unfinished)?;
            return fs::remove_dir_all(&unfinished);
        }
        // The identity goes first: until the log is replaced too, this node has no majority in any cluster.
        for name in [IDENTITY, "log", "state", "snap"] {
            let from = restored.join(name);
            if from.exists() {
                remove(&self.join(name))?;
                fs::rename(from, self.join(name))?;
                sync_dir(&self.join(""))?;
                kill_point!("backup-partly-adopted");
            }
        }
        self.forget_epoch()?;
        if self.loss()?.is_some() {
            self.keep_identity()?;
        }
        tracing::warn!("restoring the cluster from a backup");
        fs::remove_dir_all(&restored)
    }
}

fn remove(path: &Path) -> io::Result<()> {
    match path.is_dir() {
        true => fs::remove_dir_all(path),
        false if path.exists() => fs::remove_file(path),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use meta::JoinNonce;

    use super::*;
    use crate::disk::identity::{Identity, IdentityStore};

    fn write(directory: &DataDir, nonce: u128) {
        let identity = Identity {
            nonce: JoinNonce::new(nonce),
            boot_count: 0,
            member: None,
        };
        directory.store(&identity).unwrap();
        for name in ["log", "state", "snap"] {
            fs::create_dir(directory.join(name)).unwrap();
            fs::write(directory.join(name).join("file"), nonce.to_string()).unwrap();
        }
    }

    #[test]
    fn restored_files_replace_the_others_also_after_a_crash() {
        let temp = tempfile::tempdir().unwrap();
        let directory = DataDir::open(temp.path()).unwrap();
        write(&directory, 1);
        fs::create_dir(temp.path().join("store")).unwrap();
        let restored = temp.path().join(RESTORED);
        write(&DataDir::open(&restored).unwrap(), 2);
        // An earlier process has taken over the identity, and has removed the old log.
        fs::rename(restored.join(IDENTITY), temp.path().join(IDENTITY)).unwrap();
        fs::remove_dir_all(temp.path().join("log")).unwrap();

        directory.adopt_restored().unwrap();

        assert_eq!(directory.load().unwrap().unwrap().nonce, JoinNonce::new(2));
        for name in ["log", "state", "snap"] {
            assert_eq!(fs::read(temp.path().join(name).join("file")).unwrap(), b"2");
        }
        assert!(temp.path().join("store").exists() && !restored.exists());
        directory.adopt_restored().unwrap();
    }

    #[test]
    fn files_of_a_killed_restore_are_removed() {
        let temp = tempfile::tempdir().unwrap();
        let directory = DataDir::open(temp.path()).unwrap();
        let unfinished = temp.path().join(UNFINISHED);
        let restoring = DataDir::open(&unfinished).unwrap();
        directory.adopt_restored().unwrap();
        assert!(unfinished.exists(), "it is still in use");
        drop(restoring);
        directory.adopt_restored().unwrap();
        assert!(!unfinished.exists());
    }
}
