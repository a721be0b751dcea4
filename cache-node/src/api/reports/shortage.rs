//! Finds the images in use that do not fit, and estimates the missing space. Pure.

use std::cmp::Reverse;

use proto::reason::Reason;
use proto::shortage::{ImageSize, Shortage};
use proto::v1::{ImagePhase, ImageState};

use crate::blob_store::Space;
use crate::blob_store::disk::Thresholds;

/// Number of images that are named in each list. Both lists must fit into the 1 KiB of an event.
const NAMED_MAX: usize = 3;

/// Returns the space deficit of a node that lacks `copy_bytes` of replicas, given the desired `images`. `None` if the
/// node has enough free space.
pub(super) fn compute<'a>(
    images: impl Iterator<Item = &'a ImageState>,
    space: Space,
    copy_bytes: u64,
) -> Option<Shortage> {
    let reserve = Thresholds::of(space.total_bytes).low_bytes;
    if space.free_bytes >= reserve && space.refused_bytes.is_none() {
        return None;
    }
    let has_space_for_replicas = copy_bytes <= space.free_bytes;
    let is_waiting = |image: &&ImageState| {
        Reason::NoSpace.is_in(&image.error) || (image.phase() == ImagePhase::Complete && !has_space_for_replicas)
    };
    let (waiting, mut others): (Vec<_>, Vec<_>) = images.partition(is_waiting);
    others.retain(|image| image.percent == 100);
    let absent = |image: &&ImageState| image.size_bytes / 100 * u64::from(100_u32.saturating_sub(image.percent));
    let needed_bytes = waiting
        .iter()
        .map(absent)
        .fold(copy_bytes + reserve, u64::saturating_add);
    Some(Shortage {
        missing_bytes: needed_bytes
            .max(space.refused_bytes.unwrap_or(0))
            .saturating_sub(space.free_bytes),
        waiting_count: waiting.len() as u64,
        waiting: largest(waiting),
        largest: largest(others),
    })
}

fn largest(mut images: Vec<&ImageState>) -> Vec<ImageSize> {
    images.sort_by_key(|image| Reverse(image.size_bytes));
    let named = images.into_iter().take(NAMED_MAX).map(|image| ImageSize {
        image: image.reference.clone(),
        size_bytes: image.size_bytes,
    });
    named.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn image(name: &str, size_bytes: u64, phase: ImagePhase, error: &str) -> ImageState {
        ImageState {
            reference: name.to_owned(),
            phase: phase.into(),
            percent: if phase == ImagePhase::Failed { 50 } else { 100 },
            size_bytes,
            error: error.to_owned(),
            ..ImageState::default()
        }
    }

    /// Returns the report of a disk of 1000 bytes.
    fn report(images: &[ImageState], free_bytes: u64, copy_bytes: u64) -> Option<String> {
        let space = Space {
            free_bytes,
            total_bytes: 1000,
            ..Space::default()
        };
        compute(images.iter(), space, copy_bytes).map(|shortage| shortage.to_string())
    }

    #[test]
    fn images_without_space_are_named_with_the_missing_space() {
        let images = [
            image("small", 100, ImagePhase::Ready, ""),
            image("large", 500, ImagePhase::Ready, ""),
            image("new", 400, ImagePhase::Failed, "full [NoSpace]"),
            image("denied", 900, ImagePhase::Failed, "access denied"),
        ];
        let expected = "about 290 B missing on a disk; no free space for new (400 B); \
                        largest cached: large (500 B), small (100 B)";
        assert_eq!(report(&images, 10, 0).unwrap(), expected);
        assert_eq!(report(&images, 500, 0), None);
    }

    #[test]
    fn images_that_lack_replicas_wait_only_if_those_do_not_fit() {
        let images = ["a", "b", "c", "d"].map(|name| image(name, 10, ImagePhase::Complete, ""));
        assert!(!report(&images, 40, 40).unwrap().contains("no room"));
        assert!(
            report(&images, 39, 40)
                .unwrap()
                .ends_with("no free space for a (10 B), b (10 B), c (10 B) and 1 more")
        );
    }
}
