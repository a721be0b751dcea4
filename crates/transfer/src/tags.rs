//! Chooses the tags of a repository by a pattern.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::num::NonZeroUsize;

use oci::{Repository, Tag, TagPattern};

use crate::error::{Result, fail, retrying};
use crate::source::Source;

/// Limit of listed tags; the largest public repositories have about 100,000.
const LISTED_MAX: usize = 500_000;
/// A pattern that matches more tags than this is rejected as a likely mistake, unless `highest` is set.
const CHOSEN_MAX: usize = 100;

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
        chosen.sort_by_cached_key(|tag| Reverse(numbers(tag.as_str())));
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

fn numbers(tag: &str) -> Vec<u128> {
    tag.split(|letter: char| !letter.is_ascii_digit())
        .flat_map(str::parse)
        .collect()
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
    fn highest_versions_are_compared_as_numbers_and_have_no_other_suffix() {
        assert_eq!(chosen("1.*", 2), "1.10.2 1.10.0");
        assert_eq!(chosen("*", 1), "v2.0.0");
        assert_eq!(chosen("1.*-alpine", 5), "1.10.2-alpine 1.9.0-alpine");
        assert_eq!(chosen("1.9*", 0), "1.9.0 1.9.0-alpine");
        assert_eq!(chosen("3.*", 1), "none of its 8 tags matches 3.*");
        assert!(chosen("1.11*", 1).ends_with("a tag like 1.11.0-rc1"));
    }
}
