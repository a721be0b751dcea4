//! Selects and sorts images, in the same way for the command line and the page. Pure.

use std::cmp::{Ordering, Reverse};

use clap::ValueEnum;
use oci::{ImageReference, SourceHost, matches_glob};

use super::{Catalog, ImageRow};
use crate::proxy_name::from_proxy_path;

/// A shorter word, such as the tag `1`, is part of most digests by chance.
pub(crate) const DIGEST_CHARS_MIN: usize = 8;

/// Which images to list, and in which order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Query {
    /// Words that must all be part of an image's name, or the start of its digest. Case is ignored. A word with `*` is a
    /// [pattern](ImageRow::matches_pattern).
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
    /// The image may not be served in a registry outage, its registry has lost it, or a cool-down holds it back too long
    Attention,
    /// The image is pinned
    Pinned,
    /// Pods use the image; only on Kubernetes
    InUse,
    /// No pod uses the image, and it is not pinned
    Unused,
    /// The image needs credentials
    Private,
    /// The source registry did not confirm the tag at the last check
    Stale,
    /// The image was removed, and waits for the end of its grace period
    Removed,
    /// The source registry no longer has the image, or denies access to it
    OnlyCopy,
    /// The tag is frozen, or its new image is cooling down
    Held,
}

/// An order of images.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Sort {
    /// By repository and tag
    #[default]
    Name,
    /// The images that would fare worst in a registry outage first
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
        self.select_rows(query, (offset, limit), true)
    }

    /// Like [`select`](Self::select), but attachments get their own rows only in a search for a digest or for their suffix.
    pub fn select_grouped(&self, query: &Query, offset: usize, limit: usize) -> (usize, Vec<&ImageRow>) {
        let is_digest =
            |word: &str| word.len() >= DIGEST_CHARS_MIN && word.bytes().all(|byte| byte.is_ascii_hexdigit());
        let mut words = query.search.split_whitespace();
        self.select_rows(
            query,
            (offset, limit),
            words.any(|word| {
                ["sha256", ".sig", ".att", ".sbom"]
                    .iter()
                    .any(|part| word.contains(part))
                    || is_digest(word)
            }),
        )
    }

    fn select_rows(
        &self,
        query: &Query,
        (offset, limit): (usize, usize),
        with_attached: bool,
    ) -> (usize, Vec<&ImageRow>) {
        let (patterns, words): (Vec<&str>, _) = query.search.split_whitespace().partition(|word| word.contains('*'));
        let words: Vec<Word> = words.into_iter().map(Word::new).collect();
        // A registry may have several names, as Docker Hub does.
        let registry = query
            .registry
            .as_ref()
            .map(|text| text.parse().map_or(text.clone(), |host: SourceHost| host.to_string()));
        let matches = |(_, row): &(usize, &ImageRow)| {
            registry.as_ref().is_none_or(|registry| registry == row.registry())
                && (with_attached || !row.attached)
                && query.only.iter().all(|filter| filter.matches(row))
                && patterns.iter().all(|pattern| row.matches_pattern(pattern))
                && words.iter().all(|word| word.matches(row))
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

impl ImageRow {
    /// Whether the name matches a pattern in which `*` stands for any characters. The pattern may leave out the tag, and
    /// `docker.io/` or `docker.io/library/`, as the name of an image may.
    pub fn matches_pattern(&self, pattern: &str) -> bool {
        [&self.name, &self.image.repository].iter().any(|name| {
            let short = ["", "docker.io/", "docker.io/library/"].map(|prefix| name.strip_prefix(prefix));
            short.iter().flatten().any(|name| matches_glob(pattern, name))
        })
    }
}

/// A word of a search.
struct Word {
    lower_case: String,
    /// The repository, and the tag or digest, if the word is an image. Users copy names from pods and from pulls.
    image: Option<(String, String)>,
}

impl Word {
    fn new(text: &str) -> Self {
        let text = ImageReference::bare(text);
        let on_this_machine =
            |(host, _): &(&str, &str)| host.starts_with("localhost:") || host.starts_with("127.0.0.1:");
        let text = text
            .split_once('/')
            .filter(on_this_machine)
            .map_or(text, |(_, rest)| rest);
        let image = text.parse().ok().map(|image| from_proxy_path(&image).unwrap_or(image));
        Self {
            lower_case: text.to_lowercase(),
            image: image.map(|image| (image.repository.to_string(), image.manifest().to_string())),
        }
    }

    fn matches(&self, row: &ImageRow) -> bool {
        let (word, image) = (self.lower_case.as_str(), &row.image);
        let is_named = |(repository, reference): &(String, String)| {
            *repository == image.repository && [&image.tag, &image.digest].contains(&reference)
        };
        // Only a tag can have capitals.
        let has_capitals = || image.tag.bytes().any(|byte| byte.is_ascii_uppercase());
        row.name.contains(word)
            || (word.len() >= DIGEST_CHARS_MIN && image.digest.contains(word))
            || self.image.as_ref().is_some_and(is_named)
            || (has_capitals() && row.name.to_lowercase().contains(word))
    }
}

impl Filter {
    fn matches(self, row: &ImageRow) -> bool {
        match self {
            Self::AtRisk => row.outlook.is_at_risk() && !row.is_evidence(),
            Self::Attention => row.concern().is_some() && !row.is_evidence(),
            Self::Pinned => row.image.pinned,
            Self::InUse => row.pods > Some(0),
            Self::Unused => row.pods <= Some(0) && !row.image.pinned,
            Self::Private => row.image.private,
            Self::Stale => row.image.stale,
            Self::Removed => row.image.removed,
            Self::OnlyCopy => row.image.only_copy.is_some(),
            Self::Held => row.image.frozen || row.image.cooling_down,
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
