//! Chooses the tags of a repository by a pattern.

use std::collections::BTreeSet;
use std::num::NonZeroUsize;

use oci::{Repository, Tag, TagPattern};

use crate::error::{Result, fail, retrying};
use crate::source::Source;

/// Limit of listed tags; the largest public repositories have about 100,000.
const LISTED_MAX: usize = 500_000;
/// A pattern that matches more tags than this is rejected as a likely mistake, unless `highest` is set.
const CHOSEN_MAX: usize = 100;
/// A tag that begins with a higher number is a date or a commit, such as `20260127`. A year is still a version.
const MAJOR_MAX: u128 = 9999;

/// The rank of a tag. The fields are compared in this order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Version<'tag> {
    is_version: bool,
    /// The first numbers with dots between them, without the zeros at their end.
    numbers: Vec<u128>,
    /// As in semantic versions, `1.2.0-rc1` comes before `1.2.0`.
    is_release: bool,
    /// `1.2.0` names a build more exactly than `1.2` does.
    precision: usize,
    /// The rest of the tag, as words that are each followed by a number.
    suffix: Vec<(&'tag str, u128)>,
}

#[derive(Clone, Debug)]
pub struct TagChoice {
    pub pattern: TagPattern,
    pub highest: Option<NonZeroUsize>,
}

/// Returns all tags of a repository.
///
/// # Errors
/// If the source does not list them.
pub async fn list_tags(source: &dyn Source, repository: &Repository) -> Result<BTreeSet<Tag>> {
    let (mut tags, mut last) = (BTreeSet::new(), None);
    while tags.len() <= LISTED_MAX {
        let page = retrying(|| source.tags_after(repository, last.as_ref())).await?;
        let n_before = tags.len();
        last = page.last().cloned();
        tags.extend(page);
        if tags.len() == n_before {
            return Ok(tags);
        }
    }
    fail(format!("it has more than {LISTED_MAX} tags"))
}

impl TagChoice {
    /// Returns the chosen tags, the highest version first. If `highest` is set, `*` matches only digits and dots, so
    /// `1.*` selects neither `1.9-rc1` nor `1.8-alpine`.
    ///
    /// # Errors
    /// If no tag matches, or too many.
    pub fn choose(&self, tags: &BTreeSet<Tag>) -> Result<Vec<Tag>> {
        let pattern = self.pattern.to_string();
        let is_image = |tag: &&Tag| meta::Lookup::subject_of(tag).is_none();
        let mut chosen = Vec::from_iter(
            tags.iter()
                .filter(|tag| self.pattern.matches(tag))
                .filter(is_image)
                .cloned(),
        );
        chosen.sort_by(|one, other| Version::of(other.as_str()).cmp(&Version::of(one.as_str())));
        let Some(example) = chosen.first().cloned() else {
            return fail(format!("none of its {} tags matches {pattern}", tags.len()));
        };
        let Some(highest) = self.highest else {
            return match chosen.len() {
                ..=CHOSEN_MAX => Ok(chosen),
                n_tags => fail(format!(
                    "{n_tags} tags match {pattern}: narrow the pattern, or add --highest NUMBER"
                )),
            };
        };
        chosen.retain(|tag| letters(tag.as_str()) == letters(&pattern));
        chosen.truncate(highest.get());
        if chosen.is_empty() {
            return fail(format!(
                "with --highest, * stands only for numbers, so write out the rest of a tag like {example}"
            ));
        }
        Ok(chosen)
    }
}

impl<'tag> Version<'tag> {
    fn of(tag: &'tag str) -> Self {
        let is_digit = |letter: char| letter.is_ascii_digit();
        let (_prefix, rest) = split_while(tag, |letter| !is_digit(letter));
        let (core, mut rest) = split_while(rest, |letter| is_digit(letter) || letter == '.');
        let mut numbers: Vec<u128> = core.split('.').flat_map(str::parse).collect();
        let (is_version, precision) = (numbers.first().is_some_and(|major| *major <= MAJOR_MAX), numbers.len());
        while numbers.pop_if(|number| *number == 0).is_some() {}
        let mut suffix = Vec::new();
        while !rest.is_empty() {
            let (word, digits);
            (word, rest) = split_while(rest, |letter| !is_digit(letter));
            (digits, rest) = split_while(rest, is_digit);
            suffix.push((word, digits.parse().unwrap_or(0)));
        }
        Self {
            is_version,
            numbers,
            is_release: suffix.is_empty(),
            precision,
            suffix,
        }
    }
}

/// Splits `text` before its first letter that does not `belong` to the first part.
fn split_while(text: &str, belongs: impl Fn(char) -> bool) -> (&str, &str) {
    text.split_at(text.find(|letter| !belongs(letter)).unwrap_or(text.len()))
}

fn letters(text: &str) -> String {
    let text = text.strip_prefix('v').unwrap_or(text);
    text.replace(|letter: char| letter.is_ascii_digit() || ".*".contains(letter), "")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(pattern: &str, highest: usize) -> String {
        let tags = "1.9.0 1.10.0 1.10.2 1.11.0-rc1 1.10.2-alpine 1.9.0-alpine v2.0.0 latest".split(' ');
        let choice = TagChoice {
            pattern: pattern.parse().unwrap(),
            highest: NonZeroUsize::new(highest),
        };
        match choice.choose(&tags.map(|tag| tag.parse().unwrap()).collect()) {
            Ok(tags) => tags.iter().map(Tag::as_str).collect::<Vec<_>>().join(" "),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn versions_are_ordered_as_semantic_versions_and_dates_come_last() {
        for descending in [
            "2.4.3-ubi9 2.4.1-ubi9 2.4-ubi9 2.3.9-ubi9",
            "3.23.0 3.22.2 20260127 20251224",
            "1.10.0 1.10 1.10.0-rc.10 1.10.0-rc.9 1.10.0-beta.11 1.10.0-alpha 1.9.9",
            "v2025.1 v2024.12.3 v17.2",
            "jdk-21.0.1 jdk-21 jdk-17.0.9",
            "2026-01-27 2025-12-24",
        ] {
            let choice = TagChoice {
                pattern: "*".parse().unwrap(),
                highest: None,
            };
            let chosen = choice
                .choose(&descending.split(' ').map(|tag| tag.parse().unwrap()).collect())
                .unwrap();
            assert_eq!(Vec::from_iter(chosen.iter().map(Tag::as_str)).join(" "), descending);
        }
    }

    #[test]
    fn highest_versions_are_compared_as_numbers_and_have_no_other_suffix() {
        assert_eq!(chosen("1.*", 2), "1.10.2 1.10.0");
        assert_eq!(chosen("*", 1), "v2.0.0");
        assert_eq!(chosen("1.*-alpine", 5), "1.10.2-alpine 1.9.0-alpine");
        assert_eq!(chosen("1.9*", 0), "1.9.0 1.9.0-alpine");
        assert_eq!(chosen("3.*", 1), "none of its 8 tags matches 3.*");
        assert!(chosen("1.11*", 1).ends_with("a tag like 1.11.0-rc1"));
    }
}
