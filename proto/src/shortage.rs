//! The images in use that do not fit on the disks, as `kuik status` and the event `CacheFull` report them.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::units::size;

/// Part of the error of an image for which a disk is too full.
pub const NO_SPACE: &str = "no space for a layer";

/// The lack of space on one cache node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shortage {
    /// About how much larger the node's disk would have to be. Layers that waiting images share count for each of them.
    pub missing_bytes: u64,
    /// Number of images in use that lack blobs or replicas, because there is no space for them.
    pub waiting_count: u64,
    /// The largest few of the waiting images.
    pub waiting: Vec<ImageSize>,
    /// The largest few of the other images in use.
    pub largest: Vec<ImageSize>,
}

/// An image, and the size of all its blobs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageSize {
    /// The complete image reference, such as `docker.io/library/nginx:latest`.
    pub image: String,
    /// Its size, with the layers that it shares.
    pub size_bytes: u64,
}

impl fmt::Display for Shortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |images: &[ImageSize]| {
            let names = images
                .iter()
                .map(|one| format!("{} ({})", one.image, size(one.size_bytes)));
            names.collect::<Vec<_>>().join(", ")
        };
        write!(f, "about {} missing on a disk", size(self.missing_bytes))?;
        if !self.waiting.is_empty() {
            write!(f, "; no free space for {}", list(&self.waiting))?;
        }
        if let n_more @ 1.. = self.waiting_count.saturating_sub(self.waiting.len() as u64) {
            write!(f, " and {n_more} more")?;
        }
        if !self.largest.is_empty() {
            write!(f, "; largest cached: {}", list(&self.largest))?;
        }
        Ok(())
    }
}

#[cfg(feature = "grpc")]
mod wire {
    use super::{ImageSize, Shortage};
    use crate::v1 as pb;

    impl From<Shortage> for pb::Shortage {
        fn from(shortage: Shortage) -> Self {
            let image = |ImageSize { image, size_bytes }| pb::ImageSize { image, size_bytes };
            Self {
                missing_bytes: shortage.missing_bytes,
                waiting_count: shortage.waiting_count,
                waiting: shortage.waiting.into_iter().map(image).collect(),
                largest: shortage.largest.into_iter().map(image).collect(),
            }
        }
    }

    impl From<pb::Shortage> for Shortage {
        fn from(shortage: pb::Shortage) -> Self {
            let image = |pb::ImageSize { image, size_bytes }| ImageSize { image, size_bytes };
            Self {
                missing_bytes: shortage.missing_bytes,
                waiting_count: shortage.waiting_count,
                waiting: shortage.waiting.into_iter().map(image).collect(),
                largest: shortage.largest.into_iter().map(image).collect(),
            }
        }
    }
}
