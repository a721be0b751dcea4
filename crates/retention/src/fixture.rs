//! Values for the tests.

use meta::Usage;
use oci::ImageReference;

use crate::{Image, Kind, Rules};

pub(crate) const MONTH_S: u64 = 30 * 24 * 3600;
pub(crate) const NOW_S: u64 = 100 * 24 * 3600;

pub(crate) fn rules() -> Rules {
    Rules::new(3600, Some(MONTH_S))
}

pub(crate) fn name(number: usize) -> ImageReference {
    format!("source.test/app:{number}").parse().unwrap()
}

pub(crate) fn number(image: &Image) -> usize {
    image.name.tag.as_ref().unwrap().as_str().parse().unwrap()
}

/// Returns a complete image. A removed image was removed when it was last used.
pub(crate) fn image(number: usize, kind: Kind, used_before_s: u64) -> Image {
    let used_at_s = NOW_S - used_before_s;
    let usage = Usage {
        used_at_s,
        released_at_s: (kind == Kind::Removed).then_some(used_at_s),
        by_digest: false,
    };
    Image::new(name(number), kind, usage)
}
