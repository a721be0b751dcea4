//! The commands `pin`, `unpin`, `remove` and `gc`: change which images stay in the cache.

use std::time::Duration;

use daemon::runtime::Failure;
use oci::ImageReference;
use proto::irreplaceable::REMOVING_ONLY_COPY;
use proto::reason::Reason;
use proto::v1::{ChangeImagesReply, ChangeImagesRequest};

use super::leader_request::{LeaderRequestError, ask_leader};
use crate::config::Config;

/// Pause before a requested GC run. By then the controllers have reported CachedImages that were just deleted, and the
/// nodes have processed their latest pulls, which would otherwise make them store a removed image again.
const GC_DELAY: Duration = Duration::from_secs(3);

/// A change of how long images stay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    Pin,
    Unpin,
    Remove,
}

/// Changes which images stay, and returns a line for each image.
pub(super) async fn change(config: &Config, change: Change, images: &[ImageReference]) -> Result<String, Failure> {
    let reply = request_change(config, change, images).await.map_err(Failure::failed)?;
    Ok(report(change, images, &reply))
}

pub(crate) async fn request_change(
    config: &Config,
    change: Change,
    images: &[ImageReference],
) -> Result<ChangeImagesReply, LeaderRequestError> {
    let mut request = ChangeImagesRequest::default();
    let names = match change {
        Change::Pin => &mut request.pin,
        Change::Unpin => &mut request.unpin,
        Change::Remove => &mut request.remove,
    };
    names.extend(images.iter().map(ImageReference::canonical));
    send(config, &request).await
}

/// Reclaims the space of all removed images immediately.
pub(super) async fn gc(config: &Config) -> Result<String, Failure> {
    let reply = request_gc(config).await.map_err(Failure::failed)?;
    let size = proto::units::size(reply.collected_bytes);
    let images = match reply.n_collected {
        Some(0) if reply.collected_bytes == 0 => return Ok("no removed or expired image is left".to_owned()),
        Some(0) => format!("failed loads ({size})"),
        Some(1) => format!("1 image ({size})"),
        Some(n_images) => format!("{n_images} images ({size})"),
        // The leader's scan takes too long to wait for its figures.
        None => "removed images".to_owned(),
    };
    let mut text = format!("the cache nodes delete the blobs of {images} within half a minute");
    for image in &reply.only_copies {
        text += &format!("\n{image} is deleted, although the cache had the only copy");
    }
    Ok(text)
}

pub(crate) async fn request_gc(config: &Config) -> Result<ChangeImagesReply, LeaderRequestError> {
    tokio::time::sleep(GC_DELAY).await;
    let request = ChangeImagesRequest {
        collect: true,
        ..ChangeImagesRequest::default()
    };
    send(config, &request).await
}

async fn send(config: &Config, request: &ChangeImagesRequest) -> Result<ChangeImagesReply, LeaderRequestError> {
    let reply = ask_leader(config, |mut leader| async move {
        leader.change_images(request.clone()).await
    });
    reply.await
}

fn report(change: Change, images: &[ImageReference], reply: &ChangeImagesReply) -> String {
    let line = |image: &ImageReference| {
        let name = image.canonical();
        let (is_kept, is_unknown) = (reply.kept.contains(&name), reply.unknown.contains(&name));
        let is_only_copy = !is_kept && reply.only_copies.contains(&name);
        let result = match change {
            _ if is_kept && image.digest.is_some() => {
                "stays, since a tag has it, or it is pinned: remove the tag, or unpin it"
            }
            _ if is_kept => {
                "stays, since it is pinned, frozen or used by the cluster: see kuik unpin and kuik unfreeze"
            }
            Change::Unpin if is_unknown => "was not pinned; kuik images --only pinned lists the pinned images",
            _ if is_unknown => "is not cached",
            Change::Pin => {
                "is pinned, and fetched in the background if it exists; kuik explain shows when it is cached"
            }
            Change::Unpin => "is not pinned any more",
            Change::Remove => {
                "is removed after the grace period (an hour by default), unless this name is pulled before then; \
                 kuik gc deletes it immediately"
            }
        };
        if is_kept {
            return format!("{name} {result} {}\n", Reason::NotRemoved);
        }
        if is_only_copy {
            return format!("{name} {result}. {REMOVING_ONLY_COPY}\n");
        }
        format!("{name} {result}\n")
    };
    let is_named = |name: &String| images.iter().any(|image| image.canonical() == *name);
    let versions = reply.only_copies.iter().filter(|name| !is_named(name));
    let versions =
        versions.map(|name| format!("{name} is an earlier version, and goes with its tag. {REMOVING_ONLY_COPY}\n"));
    images.iter().map(line).chain(versions).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_image_gets_its_own_line() {
        let images: Vec<ImageReference> = ["nginx", "quay.io/a/b:1", "c:2"]
            .map(|text| text.parse().unwrap())
            .into();
        let reply = ChangeImagesReply {
            kept: vec!["quay.io/a/b:1".to_owned()],
            unknown: vec!["docker.io/library/c:2".to_owned()],
            ..ChangeImagesReply::default()
        };
        let lines = report(Change::Remove, &images, &reply);
        let lines: Vec<&str> = lines.lines().collect();
        assert_eq!(lines.len(), 3);
        assert!(lines[0].starts_with("docker.io/library/nginx:latest is removed"));
        // `kuik` before version 0.4.0 takes its exit code from these words.
        assert!(lines[1].contains(" stays, since ") && lines[1].ends_with(" [NotRemoved]"));
        assert!(lines[2].ends_with("is not cached"));
    }
}
