//! Errors and warnings, with their line in the file. They never contain a value from the file.

use std::fmt;

use crate::Scope;

/// The reason why the complete file is unusable.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// The file has no bytes, or only white space.
    #[error("it is empty")]
    Empty,
    /// The JSON ends before its last bracket.
    #[error("it is truncated in line {line}")]
    Cut {
        /// The last line, counted from 1.
        line: usize,
    },
    /// The file is not valid JSON.
    #[error("it is not JSON: {reason} at line {line} column {column}")]
    Syntax {
        /// The parser's message, which quotes nothing from the file.
        reason: String,
        /// Counted from 1.
        line: usize,
        /// Counted from 1.
        column: usize,
    },
    /// The file is JSON, but not an object.
    #[error("it is {0} and not an object with `auths`")]
    NotAnObject(Kind),
    /// `auths` is not an object.
    #[error("its `auths` is {0} and not an object with a key for each registry")]
    Auths(Kind),
    /// The file is a Kubernetes object without a `.dockerconfigjson` or `.dockercfg` value.
    #[error("it is a Kubernetes object without `.dockerconfigjson` or `.dockercfg`")]
    OtherObject,
    /// The file has more layers of encoding or wrapping than could happen by mistake.
    #[error("it is nested too deeply")]
    TooDeep,
}

/// An entry of the file without usable credentials.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Warning {
    /// The repositories to which the entry would apply; `None` if its key does not name a registry.
    pub scope: Option<Scope>,
    /// The line of the entry, counted from 1; `None` if the file had to be decoded first.
    pub line: Option<usize>,
    /// The reason why the credentials are unusable.
    pub problem: Problem,
}

/// The problem with an entry. Messages print it after the name of the entry.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Problem {
    /// The key is not a registry, with or without a path.
    #[error("does not name a registry")]
    Key,
    /// The value is not an object.
    #[error("is {0} and not an object with `auth`, or `username` and `password`")]
    NotAnObject(Kind),
    /// A field has a value of another type than string.
    #[error("has {kind} for `{field}`, which must be a string in quotes")]
    NotAString {
        /// The JSON key of the field.
        field: &'static str,
        /// The type that the value has instead.
        kind: Kind,
    },
    /// A string has bytes or escapes that are not valid characters.
    #[error("has characters in `{field}` that are not UTF-8")]
    NotText {
        /// The JSON key of the field.
        field: &'static str,
    },
    /// `auth` is not base64 of `user:password`.
    #[error("has an `auth` that is not base64 of user:password")]
    Auth,
    /// The entry has a password without a user name.
    #[error("has a `password` but no `username`")]
    NoUsername,
    /// The entry has none of the fields for credentials.
    #[error("has no credentials: it needs `auth`, or `username` and `password`")]
    Nothing,
    /// The credentials are in a credential helper, a program on the machine where somebody ran `docker login`.
    #[error("has no credentials here, they are in the credential helper {0:?}")]
    Helper(String),
}

/// A type of JSON value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// `null`
    Null,
    /// `true` or `false`
    Boolean,
    Number,
    Text,
    List,
    Object,
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.scope.as_ref().and_then(Scope::shown);
        match (name, self.line) {
            (Some(name), Some(line)) => write!(f, "{name:?} (line {line})")?,
            (Some(name), None) => write!(f, "{name:?}")?,
            (None, Some(line)) => write!(f, "the entry in line {line}")?,
            (None, None) => f.write_str("an entry")?,
        }
        write!(f, " {}", self.problem)
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Null => "null",
            Self::Boolean => "a boolean",
            Self::Number => "a number",
            Self::Text => "a string",
            Self::List => "a list",
            Self::Object => "an object",
        })
    }
}
