//! Finds the PEM sections in a text, even if it was copied carelessly.
//!
//! Tools and people indent sections, put them on one line, write `\n` for line ends, omit the line end between two
//! sections, and put text around them. This parser accepts all that, since the labels are unambiguous. Error messages
//! never quote the text: it may be a private key. Source: RFC 7468.

use base64::Engine;
use base64::alphabet::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};

const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";
const DASHES: &str = "-----";
/// Maximum length of a label. The longest one in use has 29 letters.
const LABEL_BYTES_MAX: usize = 64;

/// The error for a key in the old format that needs a password.
pub(super) const IS_ENCRYPTED: &str = "is encrypted";

/// Ignores the padding of the last characters, as Go and OpenSSL do.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_padding_mode(DecodePaddingMode::Indifferent)
        .with_decode_allow_trailing_bits(true),
);

/// The content between a BEGIN and its END.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Section<'a> {
    pub(super) label: &'a str,
    /// The line of its BEGIN, counted from 1.
    pub(super) line: usize,
    /// The decoded bytes, or why they are unreadable.
    pub(super) bytes: Result<Vec<u8>, &'static str>,
}

/// Returns all sections of a text.
pub(super) fn sections(text: &str) -> impl Iterator<Item = Section<'_>> {
    let mut at = 0;
    std::iter::from_fn(move || {
        let begin = at + text[at..].find(BEGIN)?;
        let line = text[..begin].matches('\n').count() + 1;
        let (section, length) = section(&text[begin + BEGIN.len()..], line);
        at = begin + BEGIN.len() + length;
        Some(section)
    })
}

/// Returns the section whose label starts `text`, and the length of its text.
fn section(text: &str, line: usize) -> (Section<'_>, usize) {
    let damaged = |label, cause, length| {
        let bytes = Err(cause);
        (Section { label, line, bytes }, length)
    };
    let label = text.split_once(DASHES).map(|(label, _)| label);
    let is_label = |label: &&str| label.len() <= LABEL_BYTES_MAX && !label.contains(['\n', '\r']);
    let Some(label) = label.filter(is_label) else {
        return damaged("", "has a BEGIN line that does not end with five dashes", 0);
    };
    let body = &text[label.len() + DASHES.len()..];
    let next = body.find(BEGIN).unwrap_or(body.len());
    let Some(end) = body[..next].find(END) else {
        return damaged(label, "has no END line", label.len() + DASHES.len() + next);
    };
    let bytes = decode(&body[..end]);
    (Section { label, line, bytes }, label.len() + DASHES.len() + end)
}

fn decode(body: &str) -> Result<Vec<u8>, &'static str> {
    // Headers, as in keys encrypted the old way, end with an empty line.
    let body = match body.contains(':') {
        true if body.contains("ENCRYPTED") => return Err(IS_ENCRYPTED),
        true => body
            .replace('\r', "")
            .split_once("\n\n")
            .map(|(_, body)| body.to_owned()),
        false => None,
    }
    .unwrap_or_else(|| body.to_owned());
    decode_base64(&body).ok_or("has invalid base64 between its BEGIN and END lines")
}

/// Decodes base64. Ignores white space and characters beyond ASCII, and line ends written as `\n`.
pub(super) fn decode_base64(text: &str) -> Option<Vec<u8>> {
    let text = text.replace("\\r", "").replace("\\n", "");
    let letters: String = text
        .chars()
        .filter(|letter| letter.is_ascii() && !letter.is_ascii_whitespace())
        .collect();
    BASE64.decode(letters).ok()
}
