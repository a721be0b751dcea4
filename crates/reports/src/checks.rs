//! The output of `kuik check`: what the source registries say about the images.

use std::collections::BTreeMap;
use std::fmt::{self, Write};

use proto::irreplaceable::MAY_BE_MALICIOUS;
use proto::reason::Reason;
use proto::report::{SourceCheck, Verdict};
use serde::Serialize;

use crate::text::{SAVE_ONLY_COPIES, Table, count, short_digest};

/// The results of all checks. The JSON output has the same fields, which must stay stable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Checks {
    /// The worst verdict first.
    images: Vec<SourceCheck>,
    /// The cached earlier versions of these tags that their registries do not provide.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    earlier_versions: Vec<SourceCheck>,
}

impl Checks {
    pub fn new(mut images: Vec<SourceCheck>) -> Self {
        images.sort_by(|one, other| (one.verdict, &one.image).cmp(&(other.verdict, &other.image)));
        let earlier_versions = Vec::new();
        Self {
            images,
            earlier_versions,
        }
    }

    /// Adds the checks of earlier versions. They do not change [`Checks::worst`], since many registries delete a build as
    /// soon as its tag has moved.
    pub fn with_earlier_versions(self, mut earlier_versions: Vec<SourceCheck>) -> Self {
        earlier_versions.retain(|check| matches!(check.verdict, Verdict::Gone | Verdict::Refused) || is_offline(check));
        Self {
            earlier_versions,
            ..self
        }
    }

    /// Returns the worst verdict. The image of an offline registry only has to be cached.
    pub fn worst(&self) -> Verdict {
        let verdict = |check: &SourceCheck| match (is_offline(check), check.cached) {
            (true, true) => Verdict::Available,
            (true, false) => Verdict::Gone,
            (false, _) => check.verdict,
        };
        self.images.iter().map(verdict).min().unwrap_or(Verdict::Available)
    }

    fn with(&self, verdicts: &[Verdict]) -> impl Iterator<Item = &SourceCheck> {
        self.images
            .iter()
            .filter(|check| verdicts.contains(&check.verdict) && !is_offline(check))
    }

    fn write_notes(&self, f: &mut String) -> fmt::Result {
        let mut errors: BTreeMap<&str, u64> = BTreeMap::new();
        for check in self.with(&[Verdict::Refused, Verdict::NoAnswer]) {
            *errors.entry(&check.detail).or_default() += 1;
        }
        for (error, n_images) in errors {
            writeln!(f, "{}: {error}", count(n_images, "image"))?;
        }
        for check in &self.earlier_versions {
            let (repository, digest) = check.image.split_once('@').unwrap_or_default();
            writeln!(
                f,
                "only the cache has this earlier version of a tag: {repository}@{}",
                short_digest(digest)
            )?;
        }
        if self.with(&[Verdict::Gone, Verdict::Refused]).any(|check| check.cached) || !self.earlier_versions.is_empty()
        {
            writeln!(f, "{MAY_BE_MALICIOUS}\n{SAVE_ONLY_COPIES}")?;
        }
        if self.with(&[Verdict::Gone]).any(|check| !check.cached) {
            writeln!(
                f,
                "if a pod still runs an image that is not cached, kubectl kuik rescue may bring it back"
            )?;
        }
        let counts = [
            (Verdict::Available, "available"),
            (Verdict::Moved, "moved"),
            (Verdict::Gone, "gone"),
            (Verdict::Refused, "refused"),
            (Verdict::NoAnswer, "without an answer"),
        ];
        let counts = counts.map(|(verdict, word)| (self.with(&[verdict]).count(), word));
        let offline = (self.images.iter().filter(|check| is_offline(check)).count(), "offline");
        let counts = counts.into_iter().chain([offline]).filter(|(number, _)| *number > 0);
        let counts: Vec<String> = counts.map(|(number, word)| format!("{number} {word}")).collect();
        writeln!(
            f,
            "checked {}: {}",
            count(self.images.len() as u64, "image"),
            counts.join(", ")
        )
    }
}

fn is_offline(check: &SourceCheck) -> bool {
    Reason::Offline.is_in(&check.detail)
}

impl fmt::Display for Checks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.images.is_empty() {
            return writeln!(f, "no image is in use");
        }
        let mut table = Table::folded(["IMAGE", "SOURCE", "NOTE"]);
        for check in &self.images {
            let copy = if check.cached {
                "the cache has the only copy".to_owned()
            } else {
                "NOT cached either: pulls fail".to_owned()
            };
            let (source, note) = match check.verdict {
                _ if is_offline(check) && check.cached => continue,
                _ if is_offline(check) => ("offline", copy),
                Verdict::Available => continue,
                Verdict::Moved => ("moved", format!("now {}", short_digest(&check.detail))),
                Verdict::Gone => ("gone", copy),
                Verdict::Refused => ("refused", copy),
                Verdict::NoAnswer => ("no answer", "check it again later".to_owned()),
            };
            table.row([check.image.clone(), source.to_owned(), note]);
        }
        if self.worst() != Verdict::Available {
            table.fmt(f)?;
            writeln!(f)?;
        }
        let mut notes = String::new();
        self.write_notes(&mut notes)?;
        f.write_str(&notes)
    }
}
