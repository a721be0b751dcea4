//! The images of `kuik warm` and `kuik save`: from their arguments, from lists in files, and by patterns of tags.

use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};

use admin_commands::parse_name;
use clap::Args;
use daemon::config_file::{Mistake, decode};
use daemon::small_file;
use oci::{ImageReference, ManifestReference, TagPattern};
use transfer::{Source, TagChoice, list_tags};

/// An argument with one of these endings is taken for a mistake if there is such a file.
const LIST_ENDINGS: [&str; 6] = [".txt", ".list", ".lst", ".csv", ".yaml", ".yml"];
/// The first line of a column from a spreadsheet or from kubectl, or of a list in YAML.
const HEADINGS: [&str; 3] = ["image", "images", "images:"];

#[derive(Debug, Args)]
pub(super) struct ImageList {
    /// Images as in a pod's spec, such as nginx:1.27
    #[arg(value_name = "IMAGE", value_parser = parse_argument, required_unless_present = "file")]
    images: Vec<ImageReference>,
    /// File with a list of images and # comments, or - for standard input (repeatable)
    #[arg(long, short, value_name = "FILE")]
    file: Vec<PathBuf>,
    /// For each image that is named without a tag, take all tags at its registry that match this pattern, such as '1.*'
    #[arg(long, value_name = "PATTERN")]
    tags: Option<TagPattern>,
    /// Of the tags that match --tags, take only this many with the highest versions; * then matches only digits and
    /// dots
    #[arg(long, value_name = "NUMBER", requires = "tags")]
    highest: Option<NonZeroUsize>,
}

impl ImageList {
    /// Returns each image once. A mistake in a file is an error before any image is fetched.
    pub(super) fn read(&self) -> Result<Vec<ImageReference>, String> {
        let mut images = self.images.clone();
        for file in &self.file {
            let (name, bytes) = read_file(file)?;
            let listed = parse_list(&bytes).map_err(|mistake| format!("{name} is not a list of images: {mistake}"))?;
            if listed.is_empty() {
                return Err(format!("{name} names no image"));
            }
            images.extend(listed);
        }
        match self.tags {
            None => Ok(distinct(images)),
            Some(_) if images.iter().any(is_repository) => Ok(images),
            Some(_) => Err("--tags needs an image without a tag, such as nginx".to_owned()),
        }
    }

    pub(super) fn has_pattern(&self) -> bool {
        self.tags.is_some()
    }

    /// Replaces each image without a tag by the chosen tags, and prints the choice.
    pub(super) async fn choose_tags(
        &self,
        images: Vec<ImageReference>,
        source: &dyn Source,
    ) -> Result<Vec<ImageReference>, String> {
        let (Some(pattern), highest) = (self.tags.clone(), self.highest) else {
            return Ok(distinct(images));
        };
        let choice = TagChoice { pattern, highest };
        let (repositories, mut images): (Vec<_>, Vec<_>) = images.into_iter().partition(is_repository);
        for ImageReference { repository, .. } in repositories {
            let tags = list_tags(source, &repository)
                .await
                .and_then(|tags| choice.choose(&tags));
            let tags = tags.map_err(|error| format!("{repository}: {error}"))?;
            let names: Vec<&str> = tags.iter().map(|tag| tag.as_str()).collect();
            eprintln!("{repository}: chose {}", names.join(", "));
            if source.is_list_stale(&repository) {
                eprintln!(
                    "warning: the tags of {repository} are from a cache that cannot reach its source, so some may be missing"
                );
            }
            images.extend(
                tags.into_iter()
                    .map(|tag| ImageReference::new(repository.clone(), ManifestReference::Tag(tag))),
            );
        }
        Ok(distinct(images))
    }
}

/// Reads a file, or standard input for `-`. Returns its name for messages, and its content.
pub(super) fn read_file(file: &Path) -> Result<(String, Vec<u8>), String> {
    let (name, read) = if file == Path::new("-") {
        ("standard input".to_owned(), small_file::read_from(std::io::stdin()))
    } else {
        (file.display().to_string(), small_file::read(file))
    };
    let bytes = read.map_err(|error| format!("cannot read {name}: {error}"))?;
    Ok((name, bytes))
}

fn is_repository(image: &ImageReference) -> bool {
    image.tag.is_none() && image.digest.is_none()
}

fn distinct(mut images: Vec<ImageReference>) -> Vec<ImageReference> {
    let mut seen = BTreeSet::new();
    images.retain(|image| seen.insert(image.canonical()));
    images
}

fn parse_argument(text: &str) -> Result<ImageReference, String> {
    let is_list = LIST_ENDINGS.iter().any(|ending| text.ends_with(ending)) && Path::new(text).is_file();
    if is_list || text == "-" || text.starts_with('#') {
        return Err("to read a list of images, use --file FILE, or --file - for standard input".to_owned());
    }
    if let Some((name, pattern)) = text.rsplit_once(':').filter(|(_, tag)| tag.contains('*')) {
        return Err(format!("for several tags, write {name} --tags '{pattern}'"));
    }
    parse_name(text)
}

pub(crate) fn parse_list(bytes: &[u8]) -> Result<Vec<ImageReference>, Mistake> {
    let text = decode(bytes)?.replace("\r\n", "\n");
    let mut images = Vec::new();
    for (line, content) in (1..).zip(text.split(['\n', '\r'])) {
        let is_heading = |word: &str| HEADINGS.iter().any(|heading| word.eq_ignore_ascii_case(heading));
        if images.is_empty() && words(content).any(is_heading) {
            if words(content).count() > 1 {
                let reason = "has several columns: keep only one, with complete names".to_owned();
                return Err(Mistake { line, reason });
            }
            continue;
        }
        for word in words(content) {
            // Nearly any word is the valid name of an image at Docker Hub.
            if !word.contains(['/', ':', '@']) && words(content).nth(1).is_some() {
                let reason = format!("{word:?} may not be an image: write NAME:TAG, or one image on each line");
                return Err(Mistake { line, reason });
            }
            images.push(parse_name(word).map_err(|reason| Mistake { line, reason })?);
        }
    }
    Ok(images)
}

/// Returns the words of a line, without its comment, quotes, separators, the dashes of YAML, and what precedes an image
/// in a script or a manifest.
fn words(line: &str) -> impl Iterator<Item = &str> {
    let content = line.split('#').next().unwrap_or_default();
    let start = content.trim_start_matches([' ', '\t', '-']);
    let mut prefixes = ["docker pull ", "podman pull ", "image: "].into_iter();
    let content = prefixes
        .find_map(|prefix| start.strip_prefix(prefix))
        .unwrap_or(content);
    let words = content.split(|letter: char| letter.is_whitespace() || ",;\"'\u{feff}".contains(letter));
    words.filter(|word| !word.trim_matches('-').is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_are_read_as_editors_spreadsheets_and_kubectl_write_them() {
        let expected = ["a.test/app:1", "b.test:5000/db"].map(|name| parse_name(name).unwrap());
        for text in [
            "a.test/app:1\nb.test:5000/db",
            "\u{feff}# Release 7\r\n\r\n  a.test/app:1  # web\r\n\tb.test:5000/db\r\n",
            "# one\ra.test/app:1\rb.test:5000/db\r",
            "a.test/app:1 b.test:5000/db",
            "#!/bin/sh\ndocker pull a.test/app:1\n  - image: b.test:5000/db",
            "IMAGE\na.test/app:1,b.test:5000/db\n",
            "\"Image\";\n\"a.test/app:1\";\n\"b.test:5000/db\";\n",
            "---\nimages:\n  - docker://a.test/app:1\n  - 'oci://b.test:5000/db'\n",
        ] {
            let utf16: Vec<u8> = format!("\u{feff}{text}")
                .encode_utf16()
                .flat_map(u16::to_le_bytes)
                .collect();
            for bytes in [text.as_bytes(), &utf16] {
                assert_eq!(parse_list(bytes).unwrap(), expected, "{text:?}");
            }
        }
    }

    #[test]
    fn mistake_names_its_line() {
        assert_eq!(parse_list(b"a.test/app\r\n\r\na.test/App\r\n").unwrap_err().line, 3);
        assert_eq!(parse_list(b"a.test/app 1.2").unwrap_err().line, 1);
        assert_eq!(parse_list(b"image,tag\na.test/app,1").unwrap_err().line, 1);
    }
}
