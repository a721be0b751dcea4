//! The commands about the object store, on the machine of a node.

pub(crate) mod request;

use std::io::Write;
use std::path::{Path, PathBuf};

use clap::Subcommand;
use daemon::runtime::Failure;
use daemon::shutdown::Ended;
use proto::object_store::{Home, ObjectStoreSettings, StoreUrl};
use upstream::RawUpstreamConfig;

use crate::config::Config;
use crate::object_store_client::{BucketError, try_store};
use request::{move_blobs, take_over_store};

#[derive(Subcommand)]
pub enum Command {
    /// Check an object store: write, read, list and delete one object
    CheckStore {
        /// Configuration file (TOML)
        #[arg(long, value_name = "FILE", required_unless_present = "url")]
        config: Option<PathBuf>,
        /// The object store, such as s3://bucket/prefix?endpoint=URL [default: the configured one]
        // Text, since clap's message about a wrong value would repeat it.
        url: Option<String>,
    },
    /// Move the blobs to the object store, or back to the disks of the nodes
    MoveBlobs {
        /// Configuration file (TOML)
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
        /// Where blobs should be: store, nodes or both
        #[arg(long, value_name = "HOME")]
        to: Home,
        /// Move although the disks are too small, so that images will be evicted
        #[arg(long)]
        force: bool,
    },
    /// Take over the object store from a cluster that is permanently gone, and add that cluster's images
    TakeOverStore {
        /// Configuration file (TOML)
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
        /// Replace an owner that may still run
        #[arg(long)]
        force: bool,
    },
}

#[derive(Debug, thiserror::Error)]
#[error("{step}")]
struct FailedStep {
    step: &'static str,
    source: BucketError,
}

/// Runs the command, and prints what it did.
pub(crate) async fn run(command: Command) -> Result<Ended, Failure> {
    let text = match command {
        Command::CheckStore { config, url } => check(config.as_deref(), url.as_deref()).await?,
        Command::MoveBlobs { config, to, force } => {
            let is_changed = move_blobs(&load(&config)?, to, force).await.map_err(Failure::failed)?;
            let place = match to {
                Home::Nodes => "back to the nodes",
                Home::Store => "to the object store",
                Home::Both => "to both the object store and the nodes",
            };
            match is_changed {
                true => format!("the blobs move {place} in the background; kuik status shows the progress"),
                false => format!("nothing changed: the home of the blobs is {} already", to.name()),
            }
        }
        Command::TakeOverStore { config, force } => {
            take_over_store(&load(&config)?, force).await.map_err(Failure::failed)?;
            "this cluster takes over the object store, and adds its images; kuik status shows the result".to_owned()
        }
    };
    writeln!(std::io::stdout(), "{text}").map_err(Failure::failed)?;
    Ok(super::done())
}

fn load(config: &Path) -> Result<Config, Failure> {
    Config::load(config).map_err(Failure::bad_start)
}

async fn check(config: Option<&Path>, url: Option<&str>) -> Result<String, Failure> {
    let url = url.map(str::parse::<StoreUrl>).transpose();
    let url = url.map_err(Failure::bad_start)?;
    let (configured, upstream) = match config.map(load).transpose()? {
        Some(config) => (config.object_store, config.upstream),
        None => (None, RawUpstreamConfig::default().load().map_err(Failure::bad_start)?),
    };
    let settings = match (url, configured) {
        (Some(url), Some(configured)) => ObjectStoreSettings { url, ..configured },
        (Some(url), None) => url.into(),
        (None, Some(configured)) => configured,
        (None, None) => return Err(Failure::bad_start("no object store is configured: give the URL of one")),
    };
    let location = settings.url.location();
    let note = match settings.url.prefix().ends_with([' ', '*']) {
        true => "\nnote: the space or * at the end of the prefix is part of the name of each object",
        false => "",
    };
    // Ignore write errors here: if the output is closed, writing the last line reports that.
    let passed = |step| drop(writeln!(std::io::stdout(), "ok  {step}"));
    let tried = try_store(settings, &upstream, passed).await;
    tried.map_err(|(step, source)| Failure::failed(FailedStep { step, source }))?;
    Ok(format!("{location} works{note}"))
}
