//! The output of `kuik images`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Write};

use proto::irreplaceable::MAY_BE_MALICIOUS;
use proto::reason::Reason;
use proto::tag_rules::OVERDUE;
use serde::Serialize;

use super::{Catalog, ImageRow, Outlook, Query};
use crate::text::{SAVE_ONLY_COPIES, Table, list, short_digest, since, size};

/// The selected images. The JSON output has the same fields, which must stay stable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Images<'catalog> {
    images: Vec<&'catalog ImageRow>,
    /// The images that are used by digest. Their `tag` is empty.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    by_digest: Vec<&'catalog ImageRow>,
    /// Desired images of which nothing is cached. Their `digest` is empty.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    not_cached: Vec<&'catalog ImageRow>,
    /// Whether the list was cut because it is too long.
    truncated: bool,
    /// Desired images that cannot be fetched, and why.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    failed: BTreeMap<&'catalog str, &'catalog str>,
    /// Names of nodes that did not respond.
    unreachable: &'catalog [String],
    /// Whether the list lacks the private images.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    without_private: bool,
    /// All selected images, in the requested order.
    #[serde(skip)]
    rows: Vec<&'catalog ImageRow>,
    #[serde(skip)]
    is_cache_empty: bool,
}

impl<'catalog> Images<'catalog> {
    /// Selects the first `limit` images that match `query`.
    pub fn select(catalog: &'catalog Catalog, query: &Query, limit: usize) -> Self {
        Self::of(catalog, catalog.select(query, 0, limit))
    }

    /// Does the same for people, with [`Catalog::select_grouped`].
    pub fn select_grouped(catalog: &'catalog Catalog, query: &Query, limit: usize) -> Self {
        Self::of(catalog, catalog.select_grouped(query, 0, limit))
    }

    fn of(catalog: &'catalog Catalog, (total, rows): (usize, Vec<&'catalog ImageRow>)) -> Self {
        let (known, not_cached): (Vec<_>, _) = rows.iter().copied().partition(|row| row.is_known());
        let (by_digest, images) = known.into_iter().partition(|row| row.image.tag.is_empty());
        let failed = rows.iter().filter_map(|row| catalog.failed.get_key_value(&row.name));
        Self {
            images,
            by_digest,
            not_cached,
            truncated: catalog.is_truncated || total > rows.len(),
            failed: failed.map(|(name, error)| (name.as_str(), error.as_str())).collect(),
            unreachable: &catalog.unreachable,
            without_private: catalog.without_private,
            rows,
            is_cache_empty: catalog.rows.is_empty(),
        }
    }
}

impl fmt::Display for Images<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let table = ImageRow::table(&self.rows, f.alternate());
        let mut text = String::new();
        match self.rows.is_empty() {
            true if self.is_cache_empty => writeln!(f, "no image is cached")?,
            true => writeln!(f, "no image matches")?,
            false => table.fmt(f)?,
        }
        if self.truncated {
            writeln!(text, "there are more images than this list shows")?;
        }
        for (image, error) in &self.failed {
            writeln!(text, "{image} should be cached, but cannot be fetched: {error}")?;
        }
        let unexplained = self
            .rows
            .iter()
            .filter(|row| row.image.complete || !self.failed.contains_key(row.name.as_str()));
        let reasons: BTreeSet<_> = unexplained
            .filter_map(|row| Some((row.outlook, row.outlook_reason.as_ref()?)))
            .collect();
        for (outlook, reason) in reasons {
            if Reason::Recalled.is_in(reason) {
                writeln!(text, "{reason}")?;
            } else {
                writeln!(text, "{}: {reason}", outlook.label())?;
            }
        }
        if self.rows.iter().any(|row| row.image.only_copy.is_some()) {
            writeln!(
                text,
                "only copy: the source registry no longer has the image, or denies access; kuik check says which. {MAY_BE_MALICIOUS}\n{SAVE_ONLY_COPIES}"
            )?;
        }
        if self.rows.iter().any(|row| row.marks().any(|mark| mark == "stale")) {
            writeln!(
                text,
                "stale: the source registry did not confirm the tag at the last check, so pulls get the cached image"
            )?;
        }
        if self.rows.iter().any(|row| row.image.overdue) {
            writeln!(text, "overdue: {OVERDUE}")?;
        }
        if self.without_private {
            writeln!(text, "private images are not listed: see kubectl get cachedimages")?;
        }
        if !self.unreachable.is_empty() {
            writeln!(text, "nodes that did not respond: {}", list(self.unreachable))?;
        }
        f.write_str(&text)
    }
}

impl ImageRow {
    /// Returns the table of `kuik images`.
    pub fn table(rows: &[&Self], is_wide: bool) -> Table {
        let header = [
            "REPOSITORY",
            "TAG",
            "DIGEST",
            "SIZE",
            "PLATFORMS",
            "PODS",
            "LAST USE",
            "STATE",
        ];
        let mut table = Table::folded(header).wide_only(&["DIGEST", "PLATFORMS"]);
        let or_dash = |text: &str| if text.is_empty() { "-" } else { text }.to_owned();
        for row in rows {
            let image = &row.image;
            table.row([
                image.repository.clone(),
                if image.tag.is_empty() && row.is_known() && !is_wide {
                    format!("@{}", short_digest(&image.digest))
                } else {
                    or_dash(&row.tag_text())
                },
                or_dash(short_digest(&image.digest)),
                row.size_text(),
                if image.complete && image.size_bytes > 0 && image.platforms.is_empty() {
                    // Only an index names platforms.
                    "single".to_owned()
                } else {
                    list(&image.platforms)
                },
                row.pods.map_or_else(|| or_dash(""), |pods| pods.to_string()),
                row.last_use_text(),
                row.state_text(),
            ]);
        }
        table
    }

    /// Returns the tag. The digest in the tag of an attachment is shortened.
    pub fn tag_text(&self) -> String {
        let tag = &self.image.tag;
        match &self.image.subject {
            Some(subject) => tag.replace(
                &subject.replace(':', "-"),
                &(short_digest(subject).replace(':', "-") + "…"),
            ),
            None => tag.clone(),
        }
    }

    /// Returns why the image needs attention, if it does: in a word or two, and in full.
    pub fn concern(&self) -> Option<(&'static str, &str)> {
        match (&self.outlook_reason, self.image.only_copy) {
            (Some(reason), _) if self.is_recalled() => Some(("recalled", reason)),
            (Some(reason), _) => Some((self.outlook.label(), reason)),
            (_, Some(only_copy)) => Some(("only copy", only_copy.reason.explanation())),
            _ => self.image.overdue.then_some(("overdue", OVERDUE)),
        }
    }

    /// Returns `with attestation and signature`, if the image has attachments.
    pub fn attachments_text(&self) -> Option<String> {
        let kinds: BTreeSet<&str> = self.attachments.iter().map(|attachment| attachment.kind).collect();
        (!kinds.is_empty()).then(|| format!("with {}", Vec::from_iter(kinds).join(" and ")))
    }

    /// Returns the size, or `-` if it is unknown.
    pub fn size_text(&self) -> String {
        match self.image.size_bytes {
            0 => "-".to_owned(),
            bytes => size(bytes),
        }
    }

    /// Returns `in use`, `5 min ago`, or `-` if the last use is unknown.
    pub fn last_use_text(&self) -> String {
        match self.image.used_at_ms {
            _ if self.pods > Some(0) => "in use".to_owned(),
            Some(at_ms) => format!("{} ago", since(at_ms)),
            None => "-".to_owned(),
        }
    }

    /// Returns the words that apply to the image besides its outlook, such as `pinned`.
    pub fn marks(&self) -> impl Iterator<Item = &'static str> {
        let image = &self.image;
        let marks = [
            (self.is_recalled(), "recalled"),
            (image.only_copy.is_some(), "only copy"),
            (image.offline, "offline"),
            (image.stale && image.only_copy.is_none(), "stale"),
            (image.frozen, "frozen"),
            (image.cooling_down, "cooling down"),
            (image.overdue, "overdue"),
            (image.pinned, "pinned"),
            (image.desired && !image.pinned, "desired"),
            (image.private, "private"),
            (image.removed, "removed"),
        ];
        marks.into_iter().filter_map(|(applies, mark)| applies.then_some(mark))
    }

    fn state_text(&self) -> String {
        let completeness = match self.image.complete {
            true => "complete",
            false if self.is_known() => "partial",
            false => "not cached",
        };
        let warning = (self.outlook != Outlook::Served && !self.is_recalled()).then(|| self.outlook.label());
        let attachments = self.attachments_text();
        let mut words: Vec<&str> = [completeness].into_iter().chain(self.marks()).chain(warning).collect();
        words.extend(self.attachment_kind().or(attachments.as_deref()));
        words.join(", ")
    }
}
