//! The commands `backup` and `restore`, on the machine of a node.

pub(crate) mod job;
pub(crate) mod restore;

use std::error::Error;
use std::io::{self, BufReader, BufWriter};
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Subcommand;
use daemon::runtime::one_line;
use raft::{DataDir, DataDirError};

use crate::config::Config;
use job::Restored;

const FAILED: u8 = 1;

#[derive(Subcommand)]
pub enum Command {
    /// Write the replicated state of this node to standard output; the node may run
    ///
    /// A backup has manifests, tags, desired images, grants and encrypted credentials, but no blobs. Exits with 0 if it is
    /// complete.
    Backup {
        /// Configuration file (TOML)
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
        /// Save the state of the running cluster in this directory instead, as a file with the present time in its name
        #[arg(long, value_name = "DIR")]
        to: Option<PathBuf>,
        /// Number of backups to keep in that directory; older ones are deleted
        #[arg(long, value_name = "N", requires = "to", default_value = "7")]
        keep: NonZeroUsize,
    },
    /// Add the images of a backup, which is read from standard input, to the cluster
    ///
    /// The cluster needs a quorum for that. With --force, this node restarts with the backup instead, and the other nodes follow it.
    Restore {
        /// Configuration file (TOML)
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
        /// Send this backup, or the newest one in this directory, to the running cluster instead
        ///
        /// The present state is saved beside it first.
        #[arg(long, value_name = "PATH")]
        from: Option<PathBuf>,
        /// Replace the state with the backup, and forget the images that the backup lacks
        #[arg(long)]
        force: bool,
    },
}

/// Runs the command, and prints its result to standard error.
pub(crate) fn run(command: &Command) -> ExitCode {
    let result = match command {
        Command::Backup { config, to, keep } => match to {
            Some(directory) => save(config, directory, *keep),
            None => backup(config),
        },
        Command::Restore { config, from, force } => match from {
            Some(path) => send(config, path, *force),
            None => restore(config, *force),
        },
    };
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

fn backup(config: &Path) -> Result<String, Box<dyn Error>> {
    let data = Config::load(config)?.data_dir;
    let index = raft::backup(&data, &mut BufWriter::new(io::stdout().lock()))?;
    Ok(format!("saved the present state, up to log entry {index}"))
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

fn result(restored: Restored) -> String {
    match restored {
        Restored::Added(n_images) => format!("restored; images that were new to the cache: {n_images}"),
        Restored::Replacing => "restored; a node restarts with it, and the others follow within a minute".to_owned(),
    }
}

fn runtime() -> io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()
}

fn restore(config: &Path, force: bool) -> Result<String, Box<dyn Error>> {
    let config = Config::load(config)?;
    if matches!(DataDir::open(&config.data_dir), Err(DataDirError::InUse { .. })) {
        let restoring = restore::restore_on_node(&config, tokio::io::stdin(), force);
        return Ok(result(runtime()?.block_on(restoring)?));
    }
    restore::restore_on_disk(&config, &mut BufReader::new(io::stdin().lock()), force)?;
    Ok("the cluster continues with the backup if this node starts within two minutes".to_owned())
}
