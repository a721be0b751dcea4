//! Secrets for tests, and the search for them in the output of a program.

mod damaged;
mod quoting;

use std::fmt::Write;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD_NO_PAD, URL_SAFE_NO_PAD};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

pub use damaged::{Planted, damaged_credentials, hosts_with_damaged_keys};
pub use quoting::QuotingRegistry;

/// The configuration of source hosts that contains secrets.
#[derive(Default)]
pub struct Hosts {
    /// The names of the hosts.
    pub names: Vec<String>,
    /// Their sections of the TOML configuration file.
    pub sections: String,
    /// A docker `config.json` for them.
    pub credentials: String,
    /// The secrets, which must not appear in any output.
    pub secrets: Vec<String>,
}

impl Hosts {
    fn add(&mut self, name: String, url: &str, settings: &str) {
        writeln!(self.sections, "[upstream.hosts.{name:?}]\nurl = {url:?}\n{settings}").expect("a string has room");
        self.names.push(name);
    }
}

/// The length of a part of a secret that cannot appear by chance.
const PART_BYTES: usize = 8;

/// Checks that a text contains no part of a secret: in the clear, URL-encoded, in base64, in hexadecimal or as numbers.
///
/// # Panics
/// Panics with the line of `text` that contains one.
#[track_caller]
pub fn assert_hides(text: &str, secret: &str, place: &str) {
    let text = text.to_ascii_lowercase();
    for part in secret.as_bytes().windows(PART_BYTES.min(secret.len())) {
        for spelling in spellings(part) {
            let lower = spelling.to_ascii_lowercase();
            // `contains` is many times faster than `find`, and a log has megabytes.
            if text.contains(&lower) {
                let line = text.lines().find(|line| line.contains(&lower)).unwrap_or(&lower);
                panic!("{place} shows {spelling:?} of {secret:?}: {line}");
            }
        }
    }
}

fn spellings(part: &[u8]) -> Vec<String> {
    let mut hexadecimal = String::new();
    let mut numbers = Vec::new();
    for byte in part {
        write!(hexadecimal, "{byte:02x}").expect("a string has room");
        numbers.push(byte.to_string());
    }
    let mut all = vec![numbers.join(", ")];
    if part.len() >= PART_BYTES {
        all.push(hexadecimal);
    }
    if let Ok(text) = std::str::from_utf8(part) {
        all.push(text.to_owned());
        all.push(utf8_percent_encode(text, NON_ALPHANUMERIC).to_string());
    }
    // Base64 has three spellings of a secret, depending on its offset in a longer text.
    for start in 0..3 {
        let aligned = &part[start.min(part.len())..];
        let aligned = &aligned[..aligned.len() - aligned.len() % 3];
        if aligned.len() >= PART_BYTES - 2 {
            all.push(STANDARD_NO_PAD.encode(aligned));
            all.push(URL_SAFE_NO_PAD.encode(aligned));
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use std::panic::catch_unwind;

    use base64::engine::general_purpose::STANDARD;

    use super::*;

    const SECRET: &str = "Canary+84/secret";

    #[test]
    fn assert_hides_finds_every_encoding_of_a_secret() {
        let login = |user: &str| STANDARD.encode(format!("{user}:{SECRET}"));
        for text in [
            format!("password={SECRET}"),
            format!("a first line\nit begins with {}", &SECRET[..PART_BYTES]),
            SECRET.to_uppercase(),
            "https://alice:Canary%2B84%2Fsecret@registry.test".to_owned(),
            login("alice"),
            login("bob"),
            login("robot$team"),
            format!("{:?}", SECRET.as_bytes()),
        ] {
            assert!(catch_unwind(|| assert_hides(&text, SECRET, "it")).is_err(), "{text}");
        }
        assert_hides("a canary secret, and /secret+84", SECRET, "it");
    }

    #[test]
    fn assert_hides_finds_a_short_secret() {
        assert!(catch_unwind(|| assert_hides("it is pw~1", "pw~1", "it")).is_err());
        assert_hides("it is pw 1", "pw~1", "it");
    }
}
