//! The commands about the object store. `kuik` offers them below `blobs`, and `kuik-cache-node` under longer names.

use std::ffi::OsStr;

use clap::builder::TypedValueParser;
use clap::error::ErrorKind;
use clap::{Arg, Args};
use proto::object_store::{Home, StoreUrl};

use super::{command_line, flag};

/// Check an object store, and name what is wrong: credentials, clock, region, bucket or permissions
///
/// Writes, reads, lists and deletes one object.
#[derive(Debug, Args)]
pub struct CheckStore<Target: Args> {
    /// The object store, such as s3://bucket/prefix?endpoint=URL [default: the cluster's object store]
    #[arg(value_parser = StoreUrlParser)]
    pub url: Option<StoreUrl>,
    /// Selects the cluster.
    #[command(flatten)]
    pub target: Target,
}

impl<Target: Args> CheckStore<Target> {
    /// As [`super::AdminCommand::command_line`].
    pub fn command_line(&self) -> Vec<String> {
        command_line("check-store", self.url.as_ref().map(StoreUrl::to_string))
    }
}

/// Move the cached layers (blobs) to the object store, or back to the disks of the cache nodes
#[derive(Debug, Args)]
pub struct MoveBlobs<Target: Args> {
    /// Where blobs should be: store (the object store, with the disks as a cache), nodes, or both
    #[arg(long, value_name = "HOME")]
    pub to: Home,
    /// Move although the disks are too small, so that images will be evicted
    #[arg(long)]
    pub force: bool,
    /// Selects the cluster.
    #[command(flatten)]
    pub target: Target,
}

impl<Target: Args> MoveBlobs<Target> {
    /// As [`super::AdminCommand::command_line`].
    pub fn command_line(&self) -> Vec<String> {
        let to = format!("--to={}", self.to.name());
        command_line("move-blobs", [to].into_iter().chain(flag("--force", self.force)))
    }
}

/// Take over the object store from a cluster that is permanently gone, and add that cluster's images
#[derive(Debug, Args)]
pub struct TakeOverStore<Target: Args> {
    /// Take the lease even from a cluster that may still be running
    #[arg(long)]
    pub force: bool,
    /// Selects the cluster.
    #[command(flatten)]
    pub target: Target,
}

impl<Target: Args> TakeOverStore<Target> {
    /// As [`super::AdminCommand::command_line`].
    pub fn command_line(&self) -> Vec<String> {
        command_line("take-over-store", flag("--force", self.force))
    }
}

/// Parses the URL of an object store. Clap's own message about a wrong value would repeat it, with any password in it.
#[derive(Clone, Debug)]
pub struct StoreUrlParser;

impl TypedValueParser for StoreUrlParser {
    type Value = StoreUrl;

    fn parse_ref(&self, command: &clap::Command, _: Option<&Arg>, value: &OsStr) -> Result<StoreUrl, clap::Error> {
        value.to_string_lossy().parse().map_err(|error| {
            let text = format!("invalid URL of an object store: {error}\n");
            clap::Error::raw(ErrorKind::ValueValidation, text).with_cmd(command)
        })
    }
}
