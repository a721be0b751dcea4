//! Selects and sorts images, in the same way for the command line and the page. Pure.

use std::cmp::{Ordering, Reverse};

use clap::ValueEnum;

use super::{Catalog, ImageRow, Outlook};

/// Which images to list, and in which order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Query {
    /// Words that must all be part of an image's name, or the start of its digest. Case is ignored.
    pub search: String,
    /// The host of a source registry.
    pub registry: Option<String>,
    /// Conditions that must all hold.
    pub only: Vec<Filter>,
    pub sort: Sort,
    pub reverse: bool,
}

/// A condition on images.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Filter {
    /// Some pulls would fail if the source registry failed now
    AtRisk,
    /// The outlook is anything but "served"
    Attention,
    /// The image is pinned
    Pinned,
    /// Pods use the image
    InUse,
    /// No pod uses the image, and it is not pinned
    Unused,
    /// The image needs credentials
    Private,
    /// The source registry did not confirm the tag at the last check
    Stale,
    /// The image was removed, and waits for the end of its grace period
    Removed,
}

/// An order of images.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Sort {
    /// By repository and tag
    #[default]
    Name,
    /// The worst outlook first
    Outlook,
    /// The largest first
    Size,
    /// The most recently used first
    LastUse,
    /// The most pods first
    Pods,
}

impl Catalog {
    /// Returns how many images match, and up to `limit` of them from position `offset` on.
    pub fn select(&self, query: &Query, offset: usize, limit: usize) -> (usize, Vec<&ImageRow>) {
        let search = query.search.to_lowercase();
        let words: Vec<&str> = search.split_whitespace().map(without_proxy).collect();
        let matches = |(_, row): &(usize, &ImageRow)| {
            query
                .registry
                .as_ref()
                .is_none_or(|registry| registry.eq_ignore_ascii_case(row.registry()))
                && query.only.iter().all(|filter| filter.matches(row))
                && words.iter().all(|word| has_word(row, word))
        };
        // The rows are in order of their names, so their positions break ties.
        let mut found: Vec<(usize, &ImageRow)> = self.rows.iter().enumerate().filter(matches).collect();
        let compare = |one: &(usize, &ImageRow), other: &(usize, &ImageRow)| {
            let order = query.sort.compare(one.1, other.1).then(one.0.cmp(&other.0));
            if query.reverse { order.reverse() } else { order }
        };
        let (total, end) = (found.len(), offset.saturating_add(limit));
        if end < total {
            found.select_nth_unstable_by(end, compare);
            found.truncate(end);
        }
        found.sort_unstable_by(compare);
        (total, found.into_iter().skip(offset).map(|(_, row)| row).collect())
    }
}

/// Users copy names from rewritten pods.
fn without_proxy(word: &str) -> &str {
    word.strip_prefix("localhost:7439/").unwrap_or(word)
}

fn has_word(row: &ImageRow, word: &str) -> bool {
    let (name, digest) = (&row.name, &row.image.digest);
    // Only a tag can have capitals.
    let has_capitals = || row.image.tag.bytes().any(|byte| byte.is_ascii_uppercase());
    let is_digest = word.len() >= DIGEST_CHARS_MIN && digest.contains(word);
    name.contains(word) || is_digest || (has_capitals() && name.to_lowercase().contains(word))
}

/// A shorter word, such as the tag `1`, is part of most digests by chance.
const DIGEST_CHARS_MIN: usize = 8;

impl Filter {
    fn matches(self, row: &ImageRow) -> bool {
        match self {
            Self::AtRisk => row.outlook.is_at_risk(),
            Self::Attention => row.outlook != Outlook::Served,
            Self::Pinned => row.image.pinned,
            Self::InUse => row.pods > Some(0),
            Self::Unused => row.pods <= Some(0) && !row.image.pinned,
            Self::Private => row.image.private,
            Self::Stale => row.image.stale,
            Self::Removed => row.image.removed,
        }
    }
}

impl Sort {
    fn compare(self, one: &ImageRow, other: &ImageRow) -> Ordering {
        match self {
            Self::Name => Ordering::Equal,
            Self::Outlook => (one.outlook, Reverse(one.pods)).cmp(&(other.outlook, Reverse(other.pods))),
            Self::Size => other.image.size_bytes.cmp(&one.image.size_bytes),
            Self::LastUse => {
                let last_use = |row: &ImageRow| (row.pods > Some(0), row.image.used_at_ms.map(|at_ms| at_ms / 1000));
                last_use(other).cmp(&last_use(one))
            }
            Self::Pods => other.pods.cmp(&one.pods),
        }
    }
}
