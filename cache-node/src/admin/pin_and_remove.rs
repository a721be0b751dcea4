//! The commands that change which images stay in the cache, on the machine of a node.

pub(crate) mod request;

use std::io::Write;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use daemon::runtime::Failure;
use daemon::shutdown::Ended;
use oci::ImageReference;

use crate::config::Config;
use request::{ImageChange, UnchangedImages, change_images, collect_garbage};

#[derive(Subcommand)]
pub enum Command {
    /// Fetch images and keep them, whether or not they are used
    Pin(Images),
    /// Unpin images, so that they can expire
    Unpin(Images),
    /// Remove images that are not needed any more
    ///
    /// They are still served for `storage.unused_grace_seconds`, an hour by default, and stay if they are pulled until then.
    Remove(Images),
    /// Reclaim the space of removed images now
    Gc {
        /// Configuration file (TOML)
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
    },
}

#[derive(Args)]
pub struct Images {
    /// Configuration file (TOML)
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// Images as in a pod's spec, such as nginx:1.27
    #[arg(required = true, value_name = "IMAGE", value_parser = image)]
    images: Vec<ImageReference>,
}

fn image(text: &str) -> Result<ImageReference, String> {
    let parsed = ImageReference::bare(text).parse::<ImageReference>();
    parsed.map_err(|error| daemon::runtime::one_line(&error))
}

/// Runs the command, and prints what it did.
pub(crate) async fn run(command: Command) -> Result<Ended, Failure> {
    let text = match command {
        Command::Pin(images) => change(images, ImageChange::Pin).await?,
        Command::Unpin(images) => change(images, ImageChange::Unpin).await?,
        Command::Remove(images) => change(images, ImageChange::Remove).await?,
        Command::Gc { config } => {
            let config = Config::load(&config).map_err(Failure::bad_start)?;
            collected(collect_garbage(&config).await.map_err(Failure::failed)?)
        }
    };
    write!(std::io::stdout(), "{text}").map_err(Failure::failed)?;
    Ok(super::done())
}

fn collected(figures: Option<(u64, u64)>) -> String {
    let blobs = match figures {
        Some((0, _)) => return "no removed or expired image is left\n".to_owned(),
        Some((1, bytes)) => format!("1 image ({})", proto::units::size(bytes)),
        Some((n_images, bytes)) => format!("{n_images} images ({})", proto::units::size(bytes)),
        None => "removed images".to_owned(),
    };
    format!("the cache nodes delete the blobs of {blobs} within half a minute\n")
}

async fn change(images: Images, change: ImageChange) -> Result<String, Failure> {
    let config = Config::load(&images.config).map_err(Failure::bad_start)?;
    let unchanged = change_images(&config, change, &images.images).await;
    Ok(report(change, &images.images, &unchanged.map_err(Failure::failed)?))
}

fn report(change: ImageChange, images: &[ImageReference], unchanged: &UnchangedImages) -> String {
    let line = |image: &ImageReference| {
        let name = image.canonical();
        let (is_kept, is_unknown) = (unchanged.kept.contains(&name), unchanged.unknown.contains(&name));
        let result = match change {
            _ if is_kept && image.digest.is_some() => {
                "stays, since a tag has it, perhaps as an earlier version, or it is pinned: remove the tag, or unpin it"
            }
            _ if is_kept => "stays, since it is pinned or used by the cluster; kuik unpin ends a pin",
            ImageChange::Unpin if is_unknown => "was not pinned; kuik images shows pinned tags as desired",
            _ if is_unknown => "is not cached",
            ImageChange::Pin => "is pinned, and fetched in the background if it exists; kuik warm waits for that",
            ImageChange::Unpin => "is not pinned any more",
            ImageChange::Remove => {
                "is removed after the grace (an hour by default), unless this name is pulled before; kuik gc removes it now"
            }
        };
        format!("{name} {result}\n")
    };
    images.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_image_gets_its_own_line() {
        let images: Vec<ImageReference> = ["nginx", "quay.io/a/b:1", "c:2"]
            .map(|text| image(text).unwrap())
            .into();
        let unchanged = UnchangedImages {
            kept: vec!["quay.io/a/b:1".to_owned()],
            unknown: vec!["docker.io/library/c:2".to_owned()],
        };
        let lines = report(ImageChange::Remove, &images, &unchanged);
        let lines: Vec<&str> = lines.lines().collect();
        assert_eq!(lines.len(), 3);
        assert!(lines[0].starts_with("docker.io/library/nginx:latest is removed"));
        assert!(lines[1].contains("stays") && lines[2].ends_with("is not cached"));
    }
}
