//! Parses JSON like Go, and so like every container runtime: keys ignore letter case, and the last of repeated keys
//! counts.

use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

/// Parses an object into a type whose fields have names in lower case.
pub(crate) fn read<T: DeserializeOwned>(json: &[u8]) -> Option<T> {
    let fields: Map<String, Value> = serde_json::from_slice(json).ok()?;
    let fields = fields.into_iter().map(|(key, value)| (key.to_ascii_lowercase(), value));
    serde_json::from_value(Value::Object(fields.collect())).ok()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn keys_in_capitals_and_repeated_keys_are_read() {
        let read = |json: &str| read::<BTreeMap<String, u8>>(json.as_bytes());
        let expected = Some(BTreeMap::from([("a".to_owned(), 2), ("b_c".to_owned(), 3)]));
        assert_eq!(read(r#"{"A": 2, "B_c": 3}"#), expected);
        assert_eq!(read(r#"{"a": 1, "a": 2, "b_c": 3}"#), expected);
        assert_eq!(read("[]"), None);
    }
}
