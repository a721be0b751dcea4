//! The commands `check-store`, `move-blobs` and `take-over-store`, which `kuik blobs` runs.

use std::io::Write;
use std::path::PathBuf;

use admin_commands::{CheckStore, MoveBlobs, TakeOverStore};
use clap::Args;
use daemon::runtime::Failure;
use proto::object_store::{Home, ObjectStoreSettings};
use proto::v1::{ChangeObjectStoreReply, ChangeObjectStoreRequest};
use upstream::RawUpstreamConfig;

use super::ConfigFile;
use super::leader_request::ask_leader;
use crate::config::Config;
use crate::object_store_client::{BucketError, try_store};

/// The configuration, which the check of a given URL does not need.
#[derive(Debug, Args)]
pub struct OptionalConfigFile {
    /// Configuration file (TOML) of a cache node
    #[arg(long, value_name = "FILE", required_unless_present = "url")]
    config: Option<PathBuf>,
}

#[derive(Debug, thiserror::Error)]
#[error("{step}")]
struct FailedStep {
    step: &'static str,
    source: BucketError,
}

/// Tries each kind of request to an object store, and prints a line for each request that works.
pub(super) async fn check_store(arguments: CheckStore<OptionalConfigFile>) -> Result<String, Failure> {
    let CheckStore { url, target } = arguments;
    let config = target.config.as_deref().map(Config::load).transpose();
    let (configured, upstream) = match config.map_err(Failure::bad_start)? {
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
    let note = if settings.url.prefix().ends_with([' ', '*']) {
        "\nnote: the space or * at the end of the prefix is part of the name of each object"
    } else {
        ""
    };
    // Ignore write errors here: if the output is closed, writing the last line reports that.
    let passed = |step| drop(writeln!(std::io::stdout(), "ok  {step}"));
    let tried = try_store(settings, &upstream, passed).await;
    tried.map_err(|(step, source)| Failure::failed(FailedStep { step, source }))?;
    Ok(format!("{location} works{note}"))
}

/// Sets where blobs should be. The nodes move the blobs in the background.
pub(super) async fn move_blobs(arguments: MoveBlobs<ConfigFile>) -> Result<String, Failure> {
    let MoveBlobs { to, force, target } = arguments;
    let (home, take_over) = (to.name().to_owned(), false);
    let reply = send(&target, &ChangeObjectStoreRequest { home, take_over, force }).await?;
    let place = match to {
        Home::Nodes => "back to the nodes",
        Home::Store => "to the object store",
        Home::Both => "to both the object store and the nodes",
    };
    Ok(if reply.is_unchanged {
        format!("nothing changed: the home of the blobs is {} already", to.name())
    } else {
        format!("the blobs move {place} in the background; kuik status --wait shows the progress")
    })
}

/// Makes the cluster take the lease of its object store.
pub(super) async fn take_over_store(arguments: TakeOverStore<ConfigFile>) -> Result<String, Failure> {
    let TakeOverStore { force, target } = arguments;
    let (home, take_over) = (String::new(), true);
    send(&target, &ChangeObjectStoreRequest { home, take_over, force }).await?;
    Ok("this cluster takes over the object store, and adds its images; kuik status shows the result".to_owned())
}

async fn send(target: &ConfigFile, request: &ChangeObjectStoreRequest) -> Result<ChangeObjectStoreReply, Failure> {
    let config = target.load()?;
    let reply = ask_leader(&config, |mut leader| async move {
        leader.change_object_store(request.clone()).await
    });
    reply.await.map_err(Failure::failed)
}
