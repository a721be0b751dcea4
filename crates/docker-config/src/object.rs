//! A JSON object whose values are parsed lazily, so that one value of the wrong type does not affect the other values.
//!
//! Keys are compared as in Go's JSON package, ignoring letter case: docker and the kubelet are written in Go.

use std::fmt;

use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::Value as Any;
use serde_json::error::Category;
use serde_json::value::RawValue;

use crate::{Kind, ReadError};

/// The keys and values of a JSON object in their order, including repeated keys.
pub(crate) struct Object<'a>(pub(crate) Vec<(String, Value<'a>)>);

/// The JSON text of one value.
#[derive(Clone, Copy)]
pub(crate) struct Value<'a>(&'a str);

/// A string contains bytes or escapes that are not valid characters.
pub(crate) struct NotText;

impl<'a> Object<'a> {
    /// Returns the last value of this key that is not `null`, as Go does.
    pub(crate) fn get(&self, name: &str) -> Option<Value<'a>> {
        self.all(name).last()
    }

    pub(crate) fn all(&self, name: &str) -> impl Iterator<Item = Value<'a>> {
        let pairs = self.0.iter().filter(move |(key, _)| key.eq_ignore_ascii_case(name));
        pairs
            .map(|(_, value)| *value)
            .filter(|value| value.kind() != Kind::Null)
    }
}

impl<'a> Value<'a> {
    /// Checks that a text is valid JSON, and returns it as a value.
    pub(crate) fn parse(text: &'a str) -> Result<Self, ReadError> {
        match serde_json::from_str::<&RawValue>(text) {
            Ok(value) => Ok(Self(value.get())),
            // Parse again with a parser that checks the values, because its error is more precise.
            Err(error) => Err(read_error(&serde_json::from_str::<Any>(text).err().unwrap_or(error))),
        }
    }

    pub(crate) fn kind(self) -> Kind {
        match self.0.as_bytes().first() {
            Some(b'{') => Kind::Object,
            Some(b'[') => Kind::List,
            Some(b'"') => Kind::Text,
            Some(b't' | b'f') => Kind::Boolean,
            Some(b'n') => Kind::Null,
            _ => Kind::Number,
        }
    }

    /// Parses an object; `None` if the value has another type.
    pub(crate) fn object(self) -> Option<Object<'a>> {
        // Parsing cannot fail: the syntax was checked before this became a `Value`.
        serde_json::from_str(self.0)
            .ok()
            .filter(|_| self.kind() == Kind::Object)
    }

    /// Parses a string; `None` if the value has another type.
    pub(crate) fn string(self) -> Option<Result<String, NotText>> {
        (self.kind() == Kind::Text).then(|| match serde_json::from_str::<String>(self.0) {
            Ok(text) if !text.contains(char::REPLACEMENT_CHARACTER) => Ok(text),
            _ => Err(NotText),
        })
    }

    /// Returns the offset of this value in `text`, which must be the text that it was parsed from.
    pub(crate) fn offset_in(self, text: &str) -> usize {
        (self.0.as_ptr() as usize).saturating_sub(text.as_ptr() as usize)
    }
}

/// Converts the parser's error. Keeps the message only for syntax errors, because other messages quote the input.
fn read_error(error: &serde_json::Error) -> ReadError {
    let (line, column) = (error.line(), error.column());
    match error.classify() {
        Category::Eof => ReadError::Cut { line },
        Category::Syntax => {
            let text = error.to_string();
            let reason = text.split(" at line ").next().unwrap_or_default().to_owned();
            ReadError::Syntax { reason, line, column }
        }
        Category::Data | Category::Io => ReadError::Syntax {
            reason: "unexpected value".to_owned(),
            line,
            column,
        },
    }
}

impl<'de> Deserialize<'de> for Object<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Pairs;

        impl<'de> Visitor<'de> for Pairs {
            type Value = Vec<(String, Value<'de>)>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
                let mut pairs = Vec::new();
                while let Some((key, value)) = map.next_entry::<&'de RawValue, &'de RawValue>()? {
                    // A key with an invalid escape cannot name a registry.
                    let key = serde_json::from_str(key.get()).unwrap_or_default();
                    pairs.push((key, Value(value.get())));
                }
                Ok(pairs)
            }
        }

        deserializer.deserialize_map(Pairs).map(Self)
    }
}
