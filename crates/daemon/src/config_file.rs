//! Reads configuration files in TOML. Errors have one line that names file, line and key.
//!
//! Each component decides which values are valid.

mod form;
mod invisible;
mod position;
mod reason;

use std::borrow::Cow;
use std::io;
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;

/// The error of an invalid configuration file.
#[derive(Debug, thiserror::Error)]
pub enum ConfigFileError {
    /// The file is unreadable.
    #[error("configuration {} is unreadable", path.display())]
    Read { path: PathBuf, source: io::Error },
    /// The file is not TOML, or has an unknown key or a value of the wrong type.
    #[error("configuration {} {mistake}", path.display())]
    Parse {
        path: PathBuf,
        /// The line and the reason.
        mistake: Mistake,
    },
    /// The file lacks a required key.
    #[error("configuration {}: {reason}", path.display())]
    Lacking {
        path: PathBuf,
        /// The reason in one line, which names the key.
        reason: String,
    },
}

impl ConfigFileError {
    /// Returns the error for a value that is valid TOML, but not valid for the component. `keys` is the path to the
    /// value. The error names the line of the deepest of these keys that is in the file.
    pub fn at(path: &Path, keys: &[&str], reason: impl Into<String>) -> Self {
        let (path, reason) = (path.to_owned(), reason.into());
        let bytes = crate::small_file::read(&path).unwrap_or_default();
        let text = decode(&bytes).unwrap_or_default();
        match position::of(&text, keys) {
            Some(position) => {
                let line = line_at(text.as_bytes(), position);
                let reason = invisible::add_to(reason, &text, line);
                let mistake = Mistake { line, reason };
                Self::Parse { path, mistake }
            }
            None => Self::Lacking { path, reason },
        }
    }
}

/// An error in a text, with its line. Printed as `line N: reason`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {reason}")]
pub struct Mistake {
    /// The line, counted from 1.
    pub line: usize,
    /// The reason in one line, which names the key.
    pub reason: String,
}

/// Reads a configuration file.
///
/// # Errors
/// [`ConfigFileError`].
pub fn read<T: DeserializeOwned>(path: &Path) -> Result<T, ConfigFileError> {
    let bytes = crate::small_file::read(path).map_err(|source| ConfigFileError::Read {
        path: path.to_owned(),
        source,
    })?;
    let parsed = decode(&bytes).and_then(|text| parse(&text));
    parsed.map_err(|mistake| ConfigFileError::Parse {
        path: path.to_owned(),
        mistake,
    })
}

/// Decodes a file. TOML is UTF-8, but Windows tools also write UTF-16, and mark it with the first two bytes.
///
/// # Errors
/// The line of a character in another encoding.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, Mistake> {
    let utf16 = |from: fn([u8; 2]) -> u16| {
        let units: Vec<u16> = bytes[2..].as_chunks().0.iter().map(|unit| from(*unit)).collect();
        Cow::Owned(String::from_utf16_lossy(&units))
    };
    match bytes {
        [0xff, 0xfe, ..] => return Ok(utf16(u16::from_le_bytes)),
        [0xfe, 0xff, ..] => return Ok(utf16(u16::from_be_bytes)),
        _ => {}
    }
    std::str::from_utf8(bytes).map(Cow::Borrowed).map_err(|error| Mistake {
        line: line_at(bytes, error.valid_up_to()),
        reason: "has a character that is not valid UTF-8; save the file as UTF-8".to_owned(),
    })
}

/// Returns the line of the byte at `offset`, counted from 1.
fn line_at(text: &[u8], offset: usize) -> usize {
    text.iter().take(offset).filter(|byte| **byte == b'\n').count() + 1
}

/// Parses the text of a configuration file.
///
/// # Errors
/// [`Mistake`].
pub fn parse<T: DeserializeOwned>(text: &str) -> Result<T, Mistake> {
    toml::from_str(text).map_err(|error| {
        let start = error.span().map_or(0, |span| span.start);
        let line = line_at(text.as_bytes(), start);
        let reason = invisible::add_to(reason::of(error, text, start), text, line);
        Mistake { line, reason }
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::net::SocketAddr;
    use std::num::NonZeroUsize;

    use serde::Deserialize;

    use super::*;

    #[derive(Debug, Default, Deserialize)]
    #[serde(deny_unknown_fields, default)]
    struct Settings {
        port: u16,
        admin: Option<SocketAddr>,
        replicas: Option<NonZeroUsize>,
        mode: Option<Mode>,
        quota_bytes: Option<u64>,
        timeout_ms: Option<u64>,
        drain_seconds: Option<u64>,
        hosts: BTreeMap<String, Host>,
    }

    #[derive(Debug, Deserialize)]
    #[serde(rename_all = "lowercase")]
    enum Mode {
        Own,
        Provided,
    }

    #[derive(Debug, Default, Deserialize)]
    #[serde(deny_unknown_fields, default)]
    struct Host {
        url: String,
        insecure: bool,
    }

    fn error(text: &str) -> String {
        parse::<Settings>(text).unwrap_err().to_string()
    }

    #[test]
    fn invisible_character_in_the_line_of_an_error_is_named() {
        for (text, expected) in [
            ("\nport\u{a0}= 1", "column 5 has a non-breaking space (U+00A0)"),
            ("\u{feff}port =\u{2003}1", "column 7 has an unusual space (U+2003)"),
            (
                "mode = \"own\u{200b}\"\r\n",
                "column 12 has an invisible character (U+200B)",
            ),
        ] {
            assert!(error(text).ends_with(expected), "{}", error(text));
        }
        assert!(!error("# a\u{a0}b\r\n\tprot = 1\r\n").contains("column"));
    }

    #[test]
    fn errors_name_line_and_key_in_one_line() {
        for (text, begin, named) in [
            ("port = 1\nprot = 2\n", "line 2: ", "unknown field `prot`"),
            ("\nport = \"x\"", "line 2: ", "port takes a number"),
            (
                "[hosts.a]\ninsecure = \"yes\"",
                "line 2: ",
                "hosts.a.insecure takes true or false, without quotes",
            ),
            ("port = ", "line 1: ", ""),
        ] {
            let error = error(text);
            assert!(error.starts_with(begin) && error.contains(named), "{error}");
            assert_eq!(error.lines().count(), 1);
        }
    }

    #[test]
    fn the_error_for_a_number_with_a_unit_has_the_correct_form() {
        for (text, expected) in [
            (
                "quota_bytes = \"20Gi\"",
                "quota_bytes takes a number of bytes: write 21474836480",
            ),
            (
                "quota_bytes = \"20 GB\"",
                "quota_bytes takes a number of bytes: write 20000000000",
            ),
            (
                "timeout_ms = \"5s\"",
                "timeout_ms takes a number of milliseconds: write 5000",
            ),
            ("timeout_ms = \"soon\"", "timeout_ms takes a number of milliseconds"),
            (
                "drain_seconds = \"5m\"",
                "drain_seconds takes a number of seconds: write 300",
            ),
            ("port = \"5000\"", "port takes a number without quotes: write 5000"),
        ] {
            assert_eq!(error(text), format!("line 1: {expected}"));
        }
    }

    #[test]
    fn the_error_for_an_invalid_value_names_the_key_and_valid_values() {
        for (text, expected) in [
            (
                "admin = \"8080\"",
                "admin takes an address with a port, such as \"[::]:8080\"",
            ),
            (
                "admin = \"localhost:8080\"",
                "admin takes an address with a port, such as \"[::]:8080\"",
            ),
            ("port = 70000", "port takes a number from 0 to 65535"),
            ("port = -1", "port takes a number from 0 to 65535"),
            ("replicas = 0", "replicas takes a number of at least 1"),
            ("replicas = \"2\"", "replicas takes a number without quotes: write 2"),
            ("mode = \"self\"", "mode takes \"own\" or \"provided\""),
        ] {
            assert_eq!(error(text), format!("line 1: {expected}"));
        }
    }

    #[test]
    fn the_error_for_a_host_without_quotes_shows_them() {
        for (text, host) in [
            ("[hosts.docker.io]\ninsecure = true", "docker.io"),
            ("[hosts.registry.corp.test]\n", "registry.corp.test"),
            ("[hosts.registry.test:5000]\n", "registry.test:5000"),
            ("hosts.docker.io.insecure = true", "docker.io"),
            ("hosts.docker.io = { insecure = true }", "docker.io"),
            ("[hosts]\ndocker.io = { insecure = true }", "docker.io"),
            ("[hosts]\ndocker.io.url = \"http://a.test\"", "docker.io"),
        ] {
            let error = error(text);
            assert!(
                error.ends_with(&format!("write the host in quotes: hosts.\"{host}\"")),
                "{error}"
            );
        }
        assert!(error("[hosts.\"docker.io\"]\nurll = 1").contains("unknown field `urll`"));
        assert!(error("[hosts.localhost]\nurll = 1").contains("unknown field `urll`"));
    }

    #[test]
    fn errors_do_not_repeat_strings_of_the_file() {
        let url = "http://alice:s3cret@registry.test";
        for text in [
            format!("[hosts]\n\"docker.io\" = \"{url}\""),
            format!("[hosts.\"docker.io\"]\ninsecure = \"{url}\""),
            format!("hosts = \"{url}\""),
            format!("port = \"{url}\""),
            format!("port = {url}"),
            format!("port = \"{url}"),
            format!("\"{url}\" = 1"),
            format!("[hosts.\"{url}\"]\ninsecure = 1"),
            format!("[hosts.{url}]\ninsecure = true"),
        ] {
            let mistake = parse::<Settings>(&text).unwrap_err();
            assert!(!format!("{mistake} {mistake:?}").contains("s3cret"), "{mistake}");
        }
    }

    #[test]
    fn utf_16_is_read_and_other_encodings_are_an_error() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("kuik.toml");
        let text = "\u{feff}# M\u{fc}ller\nport = 1\n";
        std::fs::write(
            &file,
            text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>(),
        )
        .unwrap();
        assert_eq!(read::<Settings>(&file).unwrap().port, 1);
        std::fs::write(&file, b"port = 1\n# M\xfcller\n").unwrap();
        let error = read::<Settings>(&file).unwrap_err().to_string();
        assert!(
            error.ends_with("line 2: has a character that is not valid UTF-8; save the file as UTF-8"),
            "{error}"
        );
    }

    #[test]
    fn errors_name_the_file() {
        let missing = read::<Settings>(Path::new("/nowhere/x.toml")).unwrap_err();
        assert_eq!(missing.to_string(), "configuration /nowhere/x.toml is unreadable");
    }
}
