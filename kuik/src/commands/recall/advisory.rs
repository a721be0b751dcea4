//! Reads the images to recall from arguments and files. Each becomes a digest or a complete name, as text.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;

use admin_commands::ImageArgument;
use daemon::config_file::{Mistake, decode};
use oci::{Digest, ImageReference};
use reports::proxy_name;

use crate::commands::image_list::{parse_list, read_file};

/// The images of a file.
#[derive(Debug)]
pub(crate) struct Listed {
    pub(crate) images: Vec<String>,
    /// Whether the file is a text, of which only the digests count.
    is_text: bool,
}

/// Parses one image of the command line.
pub(crate) fn parse_argument(text: &str) -> Result<String, String> {
    if text == "-" || std::path::Path::new(text).is_file() {
        return Err("to read a list of images, use --file FILE, or --file - for standard input".to_owned());
    }
    match text.parse()? {
        ImageArgument::Digest(digest) => Ok(digest.to_string()),
        ImageArgument::ShortDigest(_) => {
            Err("write the complete digest; kuik explain or kuik history -o wide shows it".to_owned())
        }
        ImageArgument::Image(image) => name_of(&image),
    }
}

/// Returns each image of the arguments and the files once. A mistake in a file is an error before anything changes.
pub(super) fn read(arguments: &[String], files: &[PathBuf]) -> Result<Vec<String>, String> {
    let mut names = arguments.to_vec();
    for file in files {
        let (name, bytes) = read_file(file)?;
        let Listed { images, is_text } = parse_file(&bytes).map_err(|mistake| {
            format!("cannot read the images in {name}: {mistake}. A file is a list with one image on each line, or a text with digests")
        })?;
        if images.is_empty() {
            return Err(format!("{name} names no image"));
        }
        if is_text {
            eprintln!("note: only the digests of a text are read; name its tags yourself, if they are affected too");
        }
        names.extend(images);
    }
    let mut seen = BTreeSet::new();
    names.retain(|name| seen.insert(name.clone()));
    Ok(names)
}

/// Returns the names as the source registries have them, if the user has copied them from pods or pulls.
pub(super) fn without_proxy(names: Vec<String>, proxy: &[SocketAddr]) -> Vec<String> {
    let original = |name: String| match (digest(&name), name.parse()) {
        (None, Ok(image)) => proxy_name::without_proxy(image, proxy).canonical(),
        _ => name,
    };
    names.into_iter().map(original).collect()
}

/// A file is a list of images, or else any text. Only the digests of a text count, because its words cannot be told from
/// names. A text with a tag on a line of its own is refused: it may be a list with a mistake, or name the repaired tag.
pub(crate) fn parse_file(bytes: &[u8]) -> Result<Listed, Mistake> {
    // Images are ASCII in any encoding of the text around them.
    let text = decode(bytes).map_or_else(|_| String::from_utf8_lossy(bytes).into_owned(), String::from);
    let is_part = |letter: char| letter.is_ascii_alphanumeric() || "@:/._-".contains(letter);
    let (mut names, mut tags, mut prose) = (Vec::new(), Vec::new(), None);
    for (line, content) in (1..).zip(text.replace("\r\n", "\n").split(['\n', '\r'])) {
        if content.trim_start().starts_with('#') {
            continue;
        }
        let words = content
            .split(|letter| !is_part(letter))
            .map(|word| word.trim_matches(['.', ':', '_']));
        let exact: Result<Vec<String>, _> = words.filter_map(with_digest).collect();
        let exact = exact.map_err(|reason| Mistake { line, reason })?;
        let problem = if exact.is_empty() {
            tags_of(content).map(|more| tags.extend(more)).err()
        } else {
            let is_alone = content
                .split('#')
                .next()
                .unwrap_or_default()
                .trim()
                .chars()
                .all(is_part);
            (!is_alone)
                .then(|| "it has other text beside its digest, so the file's tags may be the repaired ones".to_owned())
        };
        prose = prose.or(problem.map(|reason| Mistake { line, reason }));
        names.extend(exact);
    }
    match prose {
        Some(mistake) if names.is_empty() || !tags.is_empty() => Err(mistake),
        _ => Ok(Listed {
            images: [names, tags].concat(),
            is_text: prose.is_some(),
        }),
    }
}

/// Parses a line of a list that has no digest.
fn tags_of(line: &str) -> Result<Vec<String>, String> {
    let images = parse_list(line.as_bytes()).map_err(|mistake| mistake.reason)?;
    images.iter().map(name_of).collect()
}

/// Returns the image if a word is `DIGEST` with or without its algorithm, ends with `@DIGEST`, or is a link to a digest.
/// A damaged digest is an error.
fn with_digest(word: &str) -> Option<Result<String, String>> {
    let lower = word.to_ascii_lowercase();
    let Some(at) = lower.find("sha256:") else {
        return digest(&format!("sha256:{lower}")).map(|digest| Ok(digest.to_string()));
    };
    let Some(digest) = digest(&lower[at..]) else {
        return Some(Err(format!("{word} is no complete digest: correct it, or delete it")));
    };
    let image = word[..at]
        .strip_suffix('@')
        .and_then(|name| parse_argument(&format!("{name}@{digest}")).ok());
    Some(Ok(image.unwrap_or_else(|| digest.to_string())))
}

fn digest(text: &str) -> Option<Digest> {
    text.parse().ok().filter(|digest: &Digest| digest.verifier().is_ok())
}

/// A name without a tag would silently stand for `latest`, while its author may mean all tags.
fn name_of(image: &ImageReference) -> Result<String, String> {
    if image.tag.is_none() && image.digest.is_none() {
        return Err(format!(
            "{image} has neither a tag nor a digest: a recall is for one image, not for a repository"
        ));
    }
    Ok(image.canonical())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_and_advisories_are_read() {
        let [one, two] = [b"1", b"2"].map(|text| Digest::sha256(text).to_string());
        let (named, upper) = (format!("a.test/app@{one}"), two.to_uppercase());
        let (bare, both) = (&two["sha256:".len()..], vec![named.as_str(), two.as_str()]);
        for (text, expected) in [
            (
                format!("\u{feff}# GHSA-1\r\n{named}\r\n{two}  # arm64\r\n# {one}\r\n"),
                both.clone(),
            ),
            (format!("IMAGE\n{two}\nb.test/db:1\n"), vec![&two, "b.test/db:1"]),
            (format!("{named}\n{bare}\n"), both.clone()),
            (
                format!("image,digest\na.test/app:1@{one},x\na.test/app:2,\"{upper}\"\n"),
                both.clone(),
            ),
            (
                format!(
                    "## Affected\n\nUse a.test/app:3 instead.\n\n| tag | digest |\n|---|---|\n| 1 | `{named}` |\n\nAlso **{two}**."
                ),
                both.clone(),
            ),
            (
                format!("{{\n \"images\": [\"docker-pullable://{named}\",\n \"{two}\"]\n}}"),
                both.clone(),
            ),
        ] {
            assert_eq!(parse_file(text.as_bytes()).unwrap().images, expected, "{text}");
        }
    }

    #[test]
    fn text_without_digests_and_names_without_tags_are_refused() {
        assert_eq!(parse_file(b"a.test/app:1\nPlease stop using it\n").unwrap_err().line, 2);
        let with_typo = format!("{}\na.test/app:1\na.test/B:1\n", Digest::sha256(b"1"));
        assert_eq!(parse_file(with_typo.as_bytes()).unwrap_err().line, 3);
        let digest = Digest::sha256(b"1");
        let with_repaired = format!("## Affected\n- {digest}\n## Fixed\n- a.test/app:3\n");
        assert_eq!(parse_file(with_repaired.as_bytes()).unwrap_err().line, 2);
        let damaged = format!("x,{digest}\ny,{}\n", &digest.as_str()[..69]);
        assert_eq!(parse_file(damaged.as_bytes()).unwrap_err().line, 2);
        assert_eq!(
            parse_file(format!("x,{}", digest.encoded()).as_bytes()).unwrap().images,
            [digest.as_str()]
        );
        let in_latin_1 = [b"Caf\xe9: ", Digest::sha256(b"1").as_str().as_bytes()].concat();
        assert_eq!(parse_file(&in_latin_1).unwrap().images.len(), 1);
        assert!(
            parse_file(b"a.test/app\n")
                .unwrap_err()
                .reason
                .contains("not for a repository")
        );
        assert!(
            parse_argument("sha256:0123456789ab")
                .unwrap_err()
                .contains("complete digest")
        );
    }
}
