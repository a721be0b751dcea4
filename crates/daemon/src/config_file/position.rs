//! Finds the position of keys in the text of a configuration file.

use toml::de::{DeTable, DeValue};

/// Follows the path `keys` through the tables of `text`, and returns the byte offset of the deepest key that exists.
/// `None` if the first key is missing, or the text is not TOML.
pub(super) fn of(text: &str, keys: &[&str]) -> Option<usize> {
    let document = DeTable::parse(text).ok()?;
    let mut table = document.get_ref();
    let mut position = None;
    for name in keys {
        let Some((key, value)) = table.iter().find(|(key, _)| key.get_ref() == name) else {
            break;
        };
        position = Some(key.span().start);
        match value.get_ref() {
            DeValue::Table(inner) => table = inner,
            _ => break,
        }
    }
    position
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config_file::ConfigFileError;

    #[test]
    fn the_error_for_a_value_that_the_component_rejects_has_its_line() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("kuik.toml");
        std::fs::write(&file, "port = 1\n[hosts.a]\nurl = \"x\"\n").unwrap();
        let error = |keys: &[&str]| ConfigFileError::at(&file, keys, "is wrong").to_string();
        assert!(error(&["hosts", "a", "url"]).ends_with("kuik.toml line 3: is wrong"));
        assert!(error(&["hosts", "a", "insecure"]).ends_with("kuik.toml line 2: is wrong"));
        assert!(error(&["tls"]).ends_with("kuik.toml: is wrong"));
    }

    #[test]
    fn the_most_specific_key_is_found() {
        let text = "[storage]\nquota_bytes = 1\n\n[upstream.hosts.\"quay.io\"]\nurl = 'x'\n";
        let found = |keys: &[&str]| of(text, keys).map(|position| &text[position..position + 3]);
        assert_eq!(found(&["storage", "quota_bytes"]), Some("quo"));
        assert_eq!(found(&["upstream", "hosts", "quay.io", "url"]), Some("url"));
        assert_eq!(found(&["upstream", "hosts", "quay.io", "realms"]), Some("\"qu"));
        assert_eq!(found(&["fill", "in_flight_max"]), None);
        assert_eq!(of("a = ", &["a"]), None);
    }
}
