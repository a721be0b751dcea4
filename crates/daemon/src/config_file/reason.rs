//! Explains errors in TOML files: which key is wrong, and how to write it.
//!
//! The explanations repeat no strings from the file, since some are URLs with a password.

use super::form;

/// The table whose keys are hosts. Without quotes, TOML interprets the dots of a host as separators.
const TABLE_OF_HOSTS: &str = "hosts.";
const SIZES: [(&str, u64); 13] = [
    ("Ki", 1 << 10),
    ("Mi", 1 << 20),
    ("Gi", 1 << 30),
    ("Ti", 1 << 40),
    ("k", 1_000),
    ("K", 1_000),
    ("M", 1_000_000),
    ("G", 1_000_000_000),
    ("T", 1_000_000_000_000),
    ("KB", 1_000),
    ("MB", 1_000_000),
    ("GB", 1_000_000_000),
    ("TB", 1_000_000_000_000),
];
const MILLISECONDS: [(&str, u64); 4] = [("ms", 1), ("s", 1_000), ("m", 60_000), ("h", 3_600_000)];
const SECONDS: [(&str, u64); 3] = [("s", 1), ("m", 60), ("h", 3_600)];
const DAYS: [(&str, u64); 3] = [("d", 1), ("days", 1), ("w", 7)];

/// Returns one line about `error`, which is at byte `start` of `text`.
pub(super) fn of(mut error: toml::de::Error, text: &str, start: usize) -> String {
    if let Some(host) = unquoted_host(text, start) {
        return format!("write the host in quotes: {TABLE_OF_HOSTS}{host:?}");
    }
    // With its input, the error quotes the line. Without it, the error lists the names of the tables and the key.
    error.set_input(None);
    let printed = error.to_string();
    let key = printed
        .split_once("\nin `")
        .map(|(_, key)| without_login(key.trim_end().trim_end_matches('`')));
    let message = without_login_in_key(&error.message().replace('\n', " "));
    if let (Some(key), Some(takes)) = (key, takes(&message)) {
        return format!("{key} takes {takes}");
    }
    let Some((kind, expected)) = message
        .strip_prefix("invalid type: ")
        .and_then(|rest| rest.rsplit_once(", expected "))
    else {
        return message;
    };
    let key = key.unwrap_or("the value");
    let is_number = matches!(
        expected,
        "u8" | "u16" | "u32" | "u64" | "usize" | "a nonzero usize" | "a nonzero u64"
    );
    match kind.strip_prefix("string ") {
        Some(value) if is_number => format!("{key} takes {}", number(key, value.trim_matches('"'))),
        _ => form::of(key, kind, expected),
    }
}

/// Returns `key` without the user and password of a URL, which people sometimes write instead of a host.
fn without_login(key: &str) -> &str {
    key.rsplit_once('@').map_or(key, |(_, rest)| rest)
}

/// Removes the user and password of a URL from a message that quotes a key.
fn without_login_in_key(message: &str) -> String {
    match (message.find('`'), message.rfind('@')) {
        (Some(start), Some(end)) if start < end => format!("{}`…{}", &message[..start], &message[end..]),
        _ => message.to_owned(),
    }
}

/// Returns the valid values of a key whose value has the right type but is invalid. Such messages name no key.
fn takes(message: &str) -> Option<String> {
    if message == "invalid socket address syntax" {
        return Some("an address with a port, such as \"[::]:8080\"".to_owned());
    }
    if let Some(rest) = message.strip_prefix("unknown variant ") {
        let (_, expected) = rest.rsplit_once(", expected ")?;
        return Some(expected.replace('`', "\""));
    }
    let (_, expected) = message.strip_prefix("invalid value: ")?.rsplit_once(", expected ")?;
    Some(match expected {
        "u8" => format!("a number from 0 to {}", u8::MAX),
        "u16" => format!("a number from 0 to {}", u16::MAX),
        "u32" => format!("a number from 0 to {}", u32::MAX),
        "u64" | "usize" => "a number of at least 0".to_owned(),
        "a nonzero usize" | "a nonzero u64" => "a number of at least 1".to_owned(),
        other => other.to_owned(),
    })
}

/// Returns the unit that `key` expects, and `value` converted to it.
fn number(key: &str, value: &str) -> String {
    let (what, units): (_, &[_]) = match key.rsplit('_').next() {
        Some("ms") => ("a number of milliseconds", &MILLISECONDS),
        Some("seconds") => ("a number of seconds", &SECONDS),
        Some("days") => ("a number of days", &DAYS),
        Some("bytes") => ("a number of bytes", &SIZES),
        _ => ("a number without quotes", &[]),
    };
    let digits = value.trim_end_matches(|letter: char| letter.is_ascii_alphabetic() || letter == ' ');
    let unit = value[digits.len()..].trim_start();
    let factor = units.iter().find(|(name, _)| *name == unit).map(|(_, factor)| *factor);
    let factor = factor.or_else(|| unit.is_empty().then_some(1));
    match factor.and_then(|factor| digits.parse::<u64>().ok()?.checked_mul(factor)) {
        Some(number) => format!("{what}: write {number}"),
        None => what.to_owned(),
    }
}

/// Returns the host in the table name or key at `start`, if it is not in quotes.
fn unquoted_host(text: &str, start: usize) -> Option<&str> {
    let begin = text.get(..start)?.rfind('\n').map_or(0, |end| end + 1);
    let line = text[begin..].lines().next()?.trim();
    let is_table = line.starts_with('[');
    let name = if is_table {
        line.trim_matches(['[', ']'])
    } else {
        line.split_once('=')?.0.trim()
    };
    let table = text[..begin]
        .lines()
        .rev()
        .find(|line| line.trim_start().starts_with('['));
    let below_hosts = table.is_some_and(|table| table.trim().trim_end_matches(']').ends_with(&TABLE_OF_HOSTS[..5]));
    let host = match name.split_once(TABLE_OF_HOSTS) {
        Some((_, host)) => host,
        None if below_hosts && !is_table => name,
        None => return None,
    };
    // `docker.io.url = ...` ends with a key of the host's table, `docker.io = { ... }` does not.
    let has_key = !is_table && !line.split_once('=')?.1.trim_start().starts_with('{');
    let host = if has_key { host.rsplit_once('.')?.0 } else { host };
    (!host.starts_with(['"', '\'']) && host.contains(['.', ':'])).then_some(without_login(host))
}
