//! Explains how to write a value that has the wrong type.

/// The table whose keys are hosts, which need quotes.
const HOSTS: &str = "hosts.";

/// Returns one line about `key`. `found` is the type of its value, and `expected` the valid type, both in the words of
/// serde. The line repeats no values except booleans.
pub(super) fn of(key: &str, found: &str, expected: &str) -> String {
    let name = key.rsplit('.').next().unwrap_or(key);
    let is_table = expected == "a map" || expected.starts_with("struct ");
    match (expected, found) {
        ("a sequence", "map") => format!("{key} takes a list of tables: write [[{key}]]"),
        ("a sequence", _) => format!("{key} takes a list: write {name} = [\"…\"]"),
        ("a boolean", "string \"true\"") => format!("{key} takes true or false, without quotes: write {name} = true"),
        ("a boolean", "string \"false\"") => format!("{key} takes true or false, without quotes: write {name} = false"),
        ("a boolean", _) => format!("{key} takes true or false, without quotes"),
        ("a string" | "path string", "sequence") => format!("{key} takes one string, not a list: write {name} = \"…\""),
        ("a string" | "path string", _) => format!("{key} takes a string: write {name} = \"…\""),
        ("socket address", _) => format!("{key} takes an address with a port, such as \"[::]:8080\""),
        ("u8" | "u16" | "u32" | "u64" | "usize" | "a nonzero u64" | "a nonzero usize", _) => {
            format!("{key} takes a whole number")
        }
        _ if is_table => {
            let key = quoted(key);
            format!("{key} takes a table: write [{key}], and its keys below")
        }
        (_, found) if found.starts_with("string ") => format!("{key} does not take a string; expected {expected}"),
        _ => format!("{key} does not take {found}; expected {expected}"),
    }
}

/// Returns `key` with quotes around the host in it.
fn quoted(key: &str) -> String {
    match key.split_once(HOSTS) {
        Some((before, host)) if host.contains(['.', ':']) => format!("{before}{HOSTS}{host:?}"),
        _ => key.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::net::SocketAddr;
    use std::num::NonZeroU64;
    use std::path::PathBuf;

    use serde::Deserialize;

    use crate::config_file::parse;

    #[derive(Debug, Default, Deserialize)]
    #[serde(deny_unknown_fields, default)]
    struct Settings {
        port: u16,
        seconds: Option<NonZeroU64>,
        admin: Option<SocketAddr>,
        rules: Vec<Host>,
        hosts: BTreeMap<String, Host>,
    }

    #[derive(Debug, Default, Deserialize)]
    #[serde(deny_unknown_fields, default)]
    struct Host {
        url: String,
        insecure: bool,
        ca_files: Vec<PathBuf>,
    }

    #[test]
    fn the_error_for_a_value_of_the_wrong_type_has_the_correct_form() {
        for (text, expected) in [
            (
                "[hosts.a]\nca_files = \"/ca.pem\"",
                "hosts.a.ca_files takes a list: write ca_files = [\"…\"]",
            ),
            ("[rules]\nurl = \"a\"", "rules takes a list of tables: write [[rules]]"),
            (
                "[hosts.a]\ninsecure = \"false\"",
                "hosts.a.insecure takes true or false, without quotes: write insecure = false",
            ),
            (
                "[hosts.a]\ninsecure = 0",
                "hosts.a.insecure takes true or false, without quotes",
            ),
            ("[hosts.a]\nurl = 5000", "hosts.a.url takes a string: write url = \"…\""),
            (
                "[hosts.a]\nurl = [\"http://a.test\"]",
                "hosts.a.url takes one string, not a list: write url = \"…\"",
            ),
            (
                "[hosts]\n\"quay.io\" = \"http://a.test\"",
                "hosts.\"quay.io\" takes a table: write [hosts.\"quay.io\"], and its keys below",
            ),
            (
                "admin = 8080",
                "admin takes an address with a port, such as \"[::]:8080\"",
            ),
            ("port = 1.5", "port takes a whole number"),
            ("seconds = 0", "seconds takes a number of at least 1"),
            ("seconds = \"2m\"", "seconds takes a number of seconds: write 120"),
        ] {
            let error = parse::<Settings>(text).unwrap_err().reason;
            assert_eq!(error, expected);
        }
    }
}
