//! The fuzz targets for kuik's own parsers of foreign bytes. `make fuzz` runs them with libFuzzer, and `make test` with
//! seeded edits of their examples.
//!
//! A target panics if a parser panics, or if its result breaks a rule. Add the input of a finding to the examples.

#![allow(clippy::unwrap_used, reason = "a panic is a finding")]

mod archives;
mod backups;
mod files;
mod protocol;

/// One parser, or a family of parsers.
#[derive(Clone, Copy)]
pub struct Target {
    pub name: &'static str,
    pub check: fn(&[u8]),
    /// Inputs from which the search begins.
    pub examples: fn() -> Vec<Vec<u8>>,
}

pub const TARGETS: [Target; 10] = [
    protocol::NAMES,
    protocol::RANGES,
    protocol::MANIFESTS,
    protocol::CHALLENGES,
    files::CREDENTIALS,
    files::CERTIFICATES,
    files::STORE_URLS,
    files::IMAGE_LISTS,
    backups::BACKUPS,
    archives::ARCHIVES,
];

/// Returns examples in which `DIGEST` is a valid digest.
fn texts(examples: &[&str]) -> Vec<Vec<u8>> {
    let digest = oci::Digest::sha256(b"example");
    examples
        .iter()
        .map(|text| text.replace("DIGEST", digest.as_str()).into())
        .collect()
}

/// Parses a text. What is accepted must mean the same when it is written and parsed again.
fn parsed<T: std::str::FromStr + std::fmt::Display + std::fmt::Debug + PartialEq>(text: &str) -> Option<T> {
    let value: T = text.parse().ok()?;
    assert_eq!(value.to_string().parse::<T>().ok().as_ref(), Some(&value), "{text:?}");
    Some(value)
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::{Index, select};

    use super::*;

    /// Returns an example in which some short ranges are replaced by random bytes, or by a part of the example.
    fn edited(examples: Vec<Vec<u8>>) -> impl Strategy<Value = Vec<u8>> {
        let edit = (
            any::<[Index; 2]>(),
            0..8_usize,
            0..24_usize,
            prop::option::of(vec(any::<u8>(), 0..3)),
        );
        (select(examples), vec(edit, 0..4)).prop_map(|(mut bytes, edits)| {
            for (positions, n_removed, n_copied, random) in edits {
                let [at, from] = positions.map(|position| position.index(bytes.len() + 1));
                let new = random.unwrap_or_else(|| bytes[from..].iter().take(n_copied).copied().collect());
                bytes.splice(at..(at + n_removed).min(bytes.len()), new);
            }
            bytes
        })
    }

    #[test]
    fn parsers_survive_their_examples_and_edits_of_them() {
        for target in TARGETS {
            println!("{}", target.name);
            let examples = (target.examples)();
            examples.iter().for_each(|example| (target.check)(example));
            proptest!(ProptestConfig::with_cases(500), |(bytes in edited(examples))| (target.check)(&bytes));
        }
    }
}
