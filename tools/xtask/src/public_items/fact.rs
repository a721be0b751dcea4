//! One statement about a public item, and its line in the record of a release.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use anyhow::{Context, Error, Result};

pub(super) type Facts = BTreeSet<Fact>;

/// Callers may list all members of this struct, enum or variant, in a literal or a `match`.
pub(super) const EXHAUSTIVE: &str = "exhaustive";
/// Implementations of the trait must have this member.
pub(super) const REQUIRED: &str = "required";
/// Callers may write this struct or variant without brackets.
pub(super) const UNIT: &str = "unit";
/// The statement about a field begins with this word, and continues with the type.
pub(super) const FIELD: &str = "field";
pub(super) const VARIANT: &str = "variant";

/// Something that a caller may rely on, such as `oci::Tag::as_str fn(&self) -> &str`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Fact {
    /// The path by which a caller names the item.
    pub(super) path: String,
    pub(super) statement: String,
}

impl Fact {
    pub(super) fn new(path: &str, statement: &str) -> Self {
        Self {
            path: path.to_owned(),
            statement: statement.to_owned(),
        }
    }

    pub(super) fn crate_name(&self) -> &str {
        self.path.split("::").next().unwrap_or_default()
    }

    /// Returns the path of the module, type, variant or trait that the item is in.
    pub(super) fn parent(&self) -> &str {
        self.path.rsplit_once("::").map_or("", |(parent, _)| parent)
    }

    /// Returns the first word of the statement, such as `fn`, `field` or `impl`.
    pub(super) fn kind(&self) -> &str {
        self.statement.split([' ', '(', '<']).next().unwrap_or_default()
    }
}

impl fmt::Display for Fact {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.path, self.statement)
    }
}

impl FromStr for Fact {
    type Err = Error;

    fn from_str(line: &str) -> Result<Self> {
        let parts = line.split_once(' ');
        let (path, statement) = parts.with_context(|| format!("{line:?} is not a path followed by a statement"))?;
        Ok(Self::new(path, statement))
    }
}

/// Returns the facts about the item at `path`.
pub(super) fn about<'a>(facts: &'a Facts, path: &'a str) -> impl Iterator<Item = &'a Fact> {
    facts
        .range(Fact::new(path, "")..)
        .take_while(move |fact| fact.path == path)
}

/// Whether there is an item at `path`.
pub(super) fn has(facts: &Facts, path: &str) -> bool {
    about(facts, path).next().is_some()
}
