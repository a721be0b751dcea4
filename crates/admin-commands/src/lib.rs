//! The admin commands that both `kuik` and `kuik-cache-node` offer: their arguments, their help, and their command
//! lines.
//!
//! The cluster accepts these commands only from a cache node. So `kuik` parses a command, and runs its command line
//! with `kuik-cache-node` where a node runs. The parameter `Target` stands for the flags that select the cluster:
//! `--data` or `--namespace` in `kuik`, and `--config` in `kuik-cache-node`.
//!
//! The two binaries may be of different releases. A command line therefore uses the oldest name of its command, and has
//! no flag that is at its default.
//!
//! To add a command, add a variant to [`AdminCommand`], and run it in `cache-node/src/admin.rs`. Both binaries need
//! an example for its help, and `kuik` also a group.

mod blobs;
mod examples;
mod image_argument;

use clap::{Args, Subcommand};
use oci::ImageReference;

pub use blobs::{CheckStore, MoveBlobs, StoreUrlParser, TakeOverStore};
pub use examples::with_examples;
pub use image_argument::{ImageArgument, parse_name};

/// A command that has the same name and the same arguments in both binaries.
#[derive(Debug, Subcommand)]
pub enum AdminCommand<Target: Args> {
    /// Fetch images and keep them, whether or not they are used
    ///
    /// A pinned image never expires, and is never evicted from a full cache. The download runs in the background.
    Pin(Images<Target>),
    /// Unpin images, so that they can expire when they are not used
    Unpin(Images<Target>),
    /// Remove images from the cache
    ///
    /// A removed image is deleted after a grace period of an hour (`storage.unused_grace_seconds`), unless it is pulled
    /// before then. `gc` deletes it immediately. Images that are pinned, frozen or in use stay.
    Remove(Images<Target>),
    /// Reclaim the disk space of removed images and failed loads immediately
    Gc(Target),
    /// Recover the cache after it has lost most of its disks
    ///
    /// Prints the state of each cache node, and why the cache nodes have no quorum. Changes nothing without --apply, and
    /// nothing while the cache nodes have a leader.
    Recover(Recover<Target>),
    /// Finish an upgrade now, and give up the rollback to the old version
    ///
    /// After an upgrade that changes the data format, the previous version can still start on the data for 15 minutes.
    /// This is the rollback window, which kuik status shows. The cache uses the new version's features only after it.
    #[command(alias = "settle")]
    FinalizeUpgrade(Target),
}

impl<Target: Args> AdminCommand<Target> {
    /// Returns the flags that select the cluster.
    pub fn target(&self) -> &Target {
        match self {
            Self::Pin(images) | Self::Unpin(images) | Self::Remove(images) => &images.target,
            Self::Recover(recover) => &recover.target,
            Self::Gc(target) | Self::FinalizeUpgrade(target) => target,
        }
    }

    /// Returns the arguments with which `kuik-cache-node` runs this command, except `--config`.
    pub fn command_line(&self) -> Vec<String> {
        match self {
            Self::Pin(images) => command_line("pin", images.canonical()),
            Self::Unpin(images) => command_line("unpin", images.canonical()),
            Self::Remove(images) => command_line("remove", images.canonical()),
            Self::Gc(_) => command_line("gc", []),
            Self::Recover(recover) => {
                let lost = recover.apply.then(|| format!("--lost={}", recover.lost.join(",")));
                command_line("recover", flag("--apply", recover.apply).into_iter().chain(lost))
            }
            Self::FinalizeUpgrade(_) => command_line("settle", []),
        }
    }
}

/// The arguments of a command about images.
#[derive(Debug, Args)]
pub struct Images<Target: Args> {
    /// Images as in a pod's spec, such as nginx:1.27
    #[arg(required = true, value_name = "IMAGE", value_parser = image_argument::parse_name)]
    pub images: Vec<ImageReference>,
    /// Selects the cluster.
    #[command(flatten)]
    pub target: Target,
}

impl<Target: Args> Images<Target> {
    /// Returns the canonical names of the images.
    pub fn canonical(&self) -> Vec<String> {
        self.images.iter().map(ImageReference::canonical).collect()
    }
}

/// The arguments of `recover`.
#[derive(Debug, Args)]
pub struct Recover<Target: Args> {
    /// Recover the cluster now, from the best remaining node
    #[arg(long, requires = "lost")]
    pub apply: bool,
    /// The numbers of the cache nodes whose disks are lost for good, such as 1,2; run the command without --apply to
    /// see them
    #[arg(long, value_name = "NODES", value_delimiter = ',', requires = "apply")]
    pub lost: Vec<String>,
    /// Selects the cluster.
    #[command(flatten)]
    pub target: Target,
}

/// The arguments of `restore`. Each binary adds to `Target` where the backup comes from.
#[derive(Debug, Args)]
pub struct Restore<Target: Args> {
    /// Selects the cluster and the backup.
    #[command(flatten)]
    pub target: Target,
    /// Replace the cluster's metadata with the backup, and forget the images that the backup lacks
    #[arg(long)]
    pub force: bool,
}

impl<Target: Args> Restore<Target> {
    /// As [`AdminCommand::command_line`]. The backup is read from standard input.
    pub fn command_line(&self) -> Vec<String> {
        command_line("restore", flag("--force", self.force))
    }
}

/// Returns the command line that writes a backup to standard output. The two binaries share no argument of `backup`.
pub fn backup_command_line() -> Vec<String> {
    command_line("backup", [])
}

/// Returns the command line that connects standard input and output to the node's gRPC port.
pub fn tunnel_command_line() -> Vec<String> {
    command_line("tunnel", [])
}

/// Returns the command line that checks images at their source registries, and writes the results as JSON.
pub fn check_command_line(images: &[ImageReference]) -> Vec<String> {
    command_line("check", images.iter().map(ImageReference::canonical))
}

fn command_line(name: &str, arguments: impl IntoIterator<Item = String>) -> Vec<String> {
    std::iter::once(name.to_owned()).chain(arguments).collect()
}

fn flag(name: &str, is_set: bool) -> Option<String> {
    is_set.then(|| name.to_owned())
}
