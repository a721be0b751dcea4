//! The command `restore`, with a backup from standard input.

use std::io;

use raft::{RestoreError, Unpacked};
use tokio::io::AsyncRead;

use super::job::{BackupJobError, Restored, send};
use crate::config::Config;
use crate::node::consensus;

/// Replaces the state in the data directory of `config` with `backup`. The node adopts the backup if it starts within
/// two minutes. Blocks.
///
/// # Errors
/// [`RestoreError`], which is always returned without `force`. The node's data is then unchanged.
pub fn restore_on_disk(config: &Config, backup: &mut impl io::Read, force: bool) -> Result<(), RestoreError> {
    Unpacked::read(&config.data_dir, backup)?.replace_state(&consensus::settings(config), force)
}

/// Sends `backup` to the running node of `config`.
///
/// # Errors
/// [`BackupJobError`].
pub async fn restore_on_node(
    config: &Config,
    backup: impl AsyncRead + Send + Unpin + 'static,
    force: bool,
) -> Result<Restored, BackupJobError> {
    send(config, config.own_address().grpc_address(), backup, force).await
}
