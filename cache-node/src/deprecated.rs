//! The public items of the early 0.2.0 that [`NodeCommand`](crate::NodeCommand) has replaced. Each function fails like the
//! command that its documentation names.

use std::io;
use std::path::{Path, PathBuf};

use oci::ImageReference;
use proto::object_store::Home;
use proto::v1::ChangeObjectStoreRequest;

use crate::admin::backup::job;
use crate::admin::leader_request::{LeaderRequestError, ask_leader};
use crate::admin::pin_and_remove::{request_change, request_gc};
use crate::config::Config;
use crate::node::consensus;

pub use crate::admin::backup::job::{BackupJobError, SavedBackup, save_backup};
pub use crate::admin::finalize_upgrade::finalize_upgrade as settle;
pub use crate::admin::pin_and_remove::Change as ImageChange;
pub use crate::admin::recover::{RecoverError, Recovery, recover};

/// The images that [`change_images`] has not changed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UnchangedImages {
    /// The images that must stay.
    pub kept: Vec<String>,
    /// The images that are not cached, or were not pinned.
    pub unknown: Vec<String>,
}

impl Config {
    /// The former name of [`Self::source_timeouts`].
    #[deprecated(note = "use `source_timeouts`")]
    pub fn source_patience(&self) -> upstream::Timeouts {
        self.source_timeouts()
    }
}

/// Runs `pin`, `unpin` or `remove`.
#[deprecated(note = "use `NodeCommand`")]
pub async fn change_images(
    config: &Config,
    change: ImageChange,
    images: &[ImageReference],
) -> Result<UnchangedImages, LeaderRequestError> {
    let reply = request_change(config, change, images).await?;
    Ok(UnchangedImages {
        kept: reply.kept,
        unknown: reply.unknown,
    })
}

/// Runs `gc`.
#[deprecated(note = "use `NodeCommand`")]
pub async fn collect_garbage(config: &Config) -> Result<(), LeaderRequestError> {
    request_gc(config).await.map(drop)
}

/// Runs `move-blobs`.
#[deprecated(note = "use `NodeCommand`")]
pub async fn move_blobs(config: &Config, to: Home) -> Result<(), LeaderRequestError> {
    change_object_store(config, to.name(), false).await
}

/// Runs `take-over-store`.
#[deprecated(note = "use `NodeCommand`")]
pub async fn take_over_store(config: &Config) -> Result<(), LeaderRequestError> {
    change_object_store(config, "", true).await
}

/// Runs `restore --force` on this node's disk. The node must start within two minutes.
#[deprecated(note = "use `NodeCommand`")]
pub fn restore(config: &Config, backup: &mut impl io::Read) -> Result<(), raft::RestoreError> {
    raft::restore(&consensus::settings(config), &config.data_dir, backup)
}

/// Runs `restore --force --from`. Returns the path of the backup, and the replaced state.
#[deprecated(note = "use `NodeCommand`")]
pub async fn restore_backup(config: &Config, from: &Path) -> Result<(PathBuf, SavedBackup), BackupJobError> {
    let (backup, _, replaced) = job::restore_backup(config, from, true).await?;
    Ok((backup, replaced))
}

async fn change_object_store(config: &Config, home: &str, take_over: bool) -> Result<(), LeaderRequestError> {
    let reply = ask_leader(config, |mut leader| async move {
        let request = ChangeObjectStoreRequest {
            home: home.to_owned(),
            take_over,
            force: false,
        };
        leader.change_object_store(request).await
    });
    reply.await.map(drop)
}
