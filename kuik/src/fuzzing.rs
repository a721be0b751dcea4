//! The entry points of this crate's private parsers, for the fuzzer in `tests/parsers`. They panic on a finding.

use crate::commands::image_list::parse_list;
use crate::commands::recall::advisory::{parse_argument, parse_file};

/// Reads a file as a list of images, and as an advisory. Each image of an advisory must be a valid argument.
pub fn image_lists(bytes: &[u8]) {
    parse_list(bytes).ok();
    for image in parse_file(bytes).into_iter().flat_map(|listed| listed.images) {
        assert_eq!(parse_argument(&image), Ok(image));
    }
}
