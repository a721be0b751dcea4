//! The commands `pin`, `unpin`, `remove` and `gc`: change which images stay in the cache.

use std::time::Duration;

use oci::ImageReference;
use proto::v1::ChangeImagesRequest;

use crate::admin::leader_request::{LeaderRequestError, ask_leader};
use crate::config::Config;

/// Pause before a requested GC run. By then the controllers have reported CachedImages that were just deleted, and the
/// nodes have processed their latest pulls, which would otherwise make them store a removed image again.
const COLLECT_AFTER: Duration = Duration::from_secs(3);

/// A change of how long images stay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ImageChange {
    /// Fetch and keep the images, whether or not they are used.
    Pin,
    /// Unpin the images, so that they can expire.
    Unpin,
    /// Remove the images, as they are no longer needed.
    Remove,
}

/// The images that were not changed, in their canonical form.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UnchangedImages {
    /// Images to remove that stay, since they are pinned, desired, or part of another image.
    pub kept: Vec<String>,
    /// Images to remove that are not cached, and images to unpin that are not pinned.
    pub unknown: Vec<String>,
}

/// Changes which images stay.
///
/// # Errors
/// [`LeaderRequestError`] if the cluster refuses the change, or no leader responds.
pub async fn change_images(
    config: &Config,
    change: ImageChange,
    images: &[ImageReference],
) -> Result<UnchangedImages, LeaderRequestError> {
    let images = images.iter().map(ImageReference::canonical).collect();
    let request = match change {
        ImageChange::Pin => ChangeImagesRequest {
            pin: images,
            ..ChangeImagesRequest::default()
        },
        ImageChange::Unpin => ChangeImagesRequest {
            unpin: images,
            ..ChangeImagesRequest::default()
        },
        ImageChange::Remove => ChangeImagesRequest {
            remove: images,
            ..ChangeImagesRequest::default()
        },
    };
    let reply = send(config, request).await?;
    Ok(UnchangedImages {
        kept: reply.kept,
        unknown: reply.unknown,
    })
}

/// Reclaims the space of all removed images now. Returns their number and the reclaimed bytes, or `None` if the scan
/// takes too long.
///
/// # Errors
/// As [`change_images`].
pub async fn collect_garbage(config: &Config) -> Result<Option<(u64, u64)>, LeaderRequestError> {
    tokio::time::sleep(COLLECT_AFTER).await;
    let request = ChangeImagesRequest {
        collect: true,
        ..ChangeImagesRequest::default()
    };
    let reply = send(config, request).await?;
    Ok(reply.n_collected.map(|n_images| (n_images, reply.collected_bytes)))
}

async fn send(
    config: &Config,
    request: ChangeImagesRequest,
) -> Result<proto::v1::ChangeImagesReply, LeaderRequestError> {
    ask_leader(config, |mut leader| {
        let request = request.clone();
        async move { leader.change_images(request).await }
    })
    .await
}
