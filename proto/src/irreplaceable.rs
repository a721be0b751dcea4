//! The images that stay in the cache because their registries do not confirm them, as `kuik status` reports them.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::units::size;

/// What `kuik remove` adds for an image that its registry no longer provides.
pub const REMOVING_ONLY_COPY: &str =
    "WARNING: the cache has the only copy. To keep it, pin it now: a full cache does not wait for the grace period";

/// What the warnings about an only copy add.
pub const MAY_BE_MALICIOUS: &str =
    "A registry may delete an image on purpose, because it is malware: stop such an image with kuik recall";

/// The unpinned images that their registries have lost or refuse, or for which they do not answer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Irreplaceable {
    /// Number of the images.
    pub count: u64,
    /// Size of their blobs, including those that they share with other images.
    pub bytes: u64,
    /// Whether the cache is so full that it may have to evict the only copies among them.
    pub at_risk: bool,
}

impl Irreplaceable {
    /// Returns the warning that precedes the eviction of only copies, while it applies.
    pub fn warning(&self) -> Option<&'static str> {
        self.at_risk.then_some(
            "the cache is filling up, and evicts unused only copies if an image in use needs their space: list them with \
             kuik images --only only-copy, and pin or save those that you need",
        )
    }
}

impl fmt::Display for Irreplaceable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (count, size) = (self.count, size(self.bytes));
        if count == 1 {
            write!(
                f,
                "1 image ({size}) does not expire, because its registry has lost it, refuses it or does not answer"
            )
        } else {
            write!(
                f,
                "{count} images ({size}) do not expire, because their registries have lost them, refuse them or do not answer"
            )
        }
    }
}
