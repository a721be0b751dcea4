//! Finds the images that a user may have meant by an unknown name. Pure.

use oci::{ImageReference, ManifestReference};
use proto::report::Image;

use crate::images::DIGEST_CHARS_MIN;

/// Maximum number of suggestions.
const SUGGESTED_MAX: usize = 3;
/// Maximum number of wrong letters in a name.
const TYPING_ERRORS_MAX: usize = 2;
/// The weight of a difference between names, relative to a difference between tags.
const NAME_WEIGHT: usize = 100;

/// Returns the known images whose names are closest to `image`.
pub(super) fn near<'known>(image: &ImageReference, known: impl Iterator<Item = &'known Image>) -> Vec<String> {
    let repository = image.repository.to_string();
    let tag = match image.manifest() {
        ManifestReference::Tag(tag) => tag.to_string(),
        ManifestReference::Digest(_) => String::new(),
    };
    let distance_of = |image: &Image| {
        let between_names = distance_of_names(&repository, &image.repository)?;
        let between_tags = distance(&tag, &image.tag).min(NAME_WEIGHT - 1);
        Some(between_names * NAME_WEIGHT + between_tags)
    };
    // The first digits of a digest, without `sha256:`, are also a valid name.
    let digits = repository
        .rsplit('/')
        .next()
        .filter(|name| name.len() >= DIGEST_CHARS_MIN);
    let digest = digits.map(|digits| format!("sha256:{digits}"));
    let distance_of = |image: &Image| {
        if digest.as_ref().is_some_and(|digest| image.digest.starts_with(digest)) {
            Some(0)
        } else {
            distance_of(image)
        }
    };
    let mut near: Vec<_> = known
        .filter_map(|image| Some((distance_of(image)?, format!("{}:{}", image.repository, image.tag))))
        .collect();
    near.sort();
    near.into_iter().take(SUGGESTED_MAX).map(|(_, image)| image).collect()
}

/// Returns `None` if the names are too different for a typo.
fn distance_of_names(name: &str, known: &str) -> Option<usize> {
    let errors = distance(name, known);
    let last = |name: &str| name.rsplit('/').next().unwrap_or_default().to_owned();
    match errors {
        0..=TYPING_ERRORS_MAX => Some(errors),
        // The host or a folder is missing or different.
        _ if last(name) == last(known) => Some(TYPING_ERRORS_MAX + 1),
        _ => None,
    }
}

/// The number of letters to add, leave out or replace to turn one text into the other (Levenshtein).
fn distance(one: &str, other: &str) -> usize {
    let mut row: Vec<usize> = (0..=other.len()).collect();
    for (i, a) in one.bytes().enumerate() {
        let mut diagonal = row[0];
        row[0] = i + 1;
        for (j, b) in other.bytes().enumerate() {
            let replaced = diagonal + usize::from(a != b);
            diagonal = row[j + 1];
            row[j + 1] = replaced.min(row[j] + 1).min(diagonal + 1);
        }
    }
    row[other.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn image(name: &str) -> Image {
        let (repository, tag) = name.rsplit_once(':').unwrap();
        Image {
            repository: repository.to_owned(),
            tag: tag.to_owned(),
            digest: format!("sha256:{tag:0<12}"),
            ..Image::default()
        }
    }

    #[test]
    fn the_nearest_names_are_suggested_first() {
        let known = [
            "docker.io/library/nginx:1.27",
            "docker.io/library/nginx:1.9",
            "docker.io/library/redis:7",
            "reg.test:5000/team/app:1",
        ];
        let known: Vec<Image> = known.into_iter().map(image).collect();
        let near = |name: &str| near(&name.parse().unwrap(), known.iter());
        assert_eq!(
            near("nginx:1.28"),
            ["docker.io/library/nginx:1.27", "docker.io/library/nginx:1.9"]
        );
        assert_eq!(near("ngnix:1.9")[0], "docker.io/library/nginx:1.9");
        assert_eq!(near("app"), ["reg.test:5000/team/app:1"]);
        assert_eq!(near("reg.test/team/app:1"), ["reg.test:5000/team/app:1"]);
        assert_eq!(near("700000000000"), ["docker.io/library/redis:7"]);
        assert_eq!(near("postgres"), [] as [String; 0]);
    }
}
