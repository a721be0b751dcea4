//! The commands `backup` and `restore`, on the machine of a node.

pub(crate) mod job;

use std::error::Error;
use std::io::{self, BufReader, BufWriter};
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use admin_commands::Restore;
use clap::Args;
use daemon::runtime::one_line;
use proto::v1::RestoreReply;
use raft::{DataDir, DataDirError, Unpacked};

use super::ConfigFile;
use crate::config::Config;
use crate::node::consensus;

const FAILED: u8 = 1;

#[derive(Debug, Args)]
pub struct BackupArguments {
    #[command(flatten)]
    node: ConfigFile,
    /// Save the state of the running cluster in this directory instead, as a file with the current time in its name
    #[arg(long, value_name = "DIR")]
    to: Option<PathBuf>,
    /// Number of backups to keep in that directory; older backups are deleted
    #[arg(long, value_name = "N", requires = "to", default_value = "7")]
    keep: NonZeroUsize,
}

#[derive(Debug, Args)]
pub struct RestoreArguments {
    #[command(flatten)]
    node: ConfigFile,
    /// Send this backup, or the newest backup in this directory, to the running cluster instead
    ///
    /// The current state is saved beside it first.
    #[arg(long, value_name = "PATH")]
    from: Option<PathBuf>,
}

pub(super) fn backup(arguments: &BackupArguments) -> ExitCode {
    let BackupArguments { node, to, keep } = arguments;
    print(match to {
        Some(directory) => save(&node.config, directory, *keep),
        None => write_to_output(&node.config),
    })
}

pub(super) fn restore(arguments: &Restore<RestoreArguments>) -> ExitCode {
    let RestoreArguments { node, from } = &arguments.target;
    print(match from {
        Some(path) => send(&node.config, path, arguments.force),
        None => restore_from_input(&node.config, arguments.force),
    })
}

/// Prints the result to standard error, since standard output may carry a backup.
fn print(result: Result<String, Box<dyn Error>>) -> ExitCode {
    match result {
        Ok(message) => {
            eprintln!("{message}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("error: {}", one_line(&*error));
            ExitCode::from(FAILED)
        }
    }
}

fn write_to_output(config: &Path) -> Result<String, Box<dyn Error>> {
    let data = Config::load(config)?.data_dir;
    let index = raft::backup(&data, &mut BufWriter::new(io::stdout().lock()))?;
    Ok(format!("saved the current state, up to log entry {index}"))
}

fn save(config: &Path, directory: &Path, keep: NonZeroUsize) -> Result<String, Box<dyn Error>> {
    let config = Config::load(config)?;
    let saved = runtime()?.block_on(job::save_backup(&config, directory, keep))?;
    Ok(format!(
        "{}: {} records of {}",
        saved.path.display(),
        saved.n_records,
        saved.node
    ))
}

fn send(config: &Path, from: &Path, force: bool) -> Result<String, Box<dyn Error>> {
    let config = Config::load(config)?;
    let (backup, restored, before) = runtime()?.block_on(job::restore_backup(&config, from, force))?;
    let (backup, result, before) = (backup.display(), result(restored), before.path.display());
    Ok(format!("{backup}: {result}. The state before is in {before}"))
}

fn result(reply: RestoreReply) -> String {
    let restored = match reply.n_added {
        Some(n_images) if !reply.grants_left_out.is_empty() => format!(
            "these grants were left out, because this cluster may have revoked them; each returns when its pull secret \
             works at the registry: {}\nrestored; images that were new to the cache: {n_images}",
            reply.grants_left_out.join(", ")
        ),
        Some(n_images) => format!("restored; images that were new to the cache: {n_images}"),
        None => "restored; a node restarts with it, and the other nodes follow within a minute".to_owned(),
    };
    if reply.has_finalized_upgrade {
        return format!("the restore has finalized the last upgrade, which can no longer be rolled back\n{restored}");
    }
    restored
}

fn runtime() -> io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()
}

/// Sends the backup to the node if it is running. Otherwise replaces the state on its disk, which requires `force`.
fn restore_from_input(config: &Path, force: bool) -> Result<String, Box<dyn Error>> {
    let config = Config::load(config)?;
    if matches!(DataDir::open(&config.data_dir), Err(DataDirError::InUse { .. })) {
        let restoring = job::send(&config, config.own_address().grpc_address(), tokio::io::stdin(), force);
        return Ok(result(runtime()?.block_on(restoring)?));
    }
    let backup = Unpacked::read(&config.data_dir, &mut BufReader::new(io::stdin().lock()))?;
    backup.replace_state(&consensus::settings(&config), force)?;
    Ok("the cluster is restored from the backup if this node starts within two minutes".to_owned())
}
