//! The label of a test: the text of its `#[ignore = "..."]`, which says how long it takes and what it needs.
//!
//! ```text
//! #[ignore = "needs root and crane"]
//! #[ignore = "long: 120 s"]
//! #[ignore = "long: 90 s, needs the test cluster"]
//! ```

use std::str::FromStr;

use anyhow::{Context, Error, Result};

use super::need::Need;

/// A test without `#[ignore]` has the default label.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Label {
    /// The time of a long test on two cores.
    pub(super) seconds: Option<u32>,
    pub(super) needs: Vec<Need>,
}

/// The tests of one command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Group {
    Quick,
    System,
    Long,
}

impl Label {
    pub(super) fn group(&self) -> Group {
        match (self.seconds, self.needs.is_empty()) {
            (Some(_), _) => Group::Long,
            (None, false) => Group::System,
            (None, true) => Group::Quick,
        }
    }
}

impl FromStr for Label {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let expected = || format!("{text:?} is not `needs X and Y`, `long: N s` or `long: N s, needs X and Y`");
        let (seconds, rest) = match text.strip_prefix("long: ").and_then(|rest| rest.split_once(" s")) {
            Some((seconds, rest)) => (Some(seconds.parse().with_context(expected)?), rest),
            None => (None, text),
        };
        if seconds.is_some() && rest.is_empty() {
            return Ok(Self {
                seconds,
                needs: Vec::new(),
            });
        }
        let needs = rest
            .trim_start_matches(", ")
            .strip_prefix("needs ")
            .with_context(expected)?;
        let needs = needs.split(", ").flat_map(|part| part.split(" and "));
        Ok(Self {
            seconds,
            needs: needs.map(str::parse).collect::<Result<_>>()?,
        })
    }
}

impl Group {
    pub(super) const ALL: [Self; 3] = [Self::Quick, Self::System, Self::Long];

    pub(super) fn command(self) -> &'static str {
        match self {
            Self::Quick => "make test",
            Self::System => "make test-system",
            Self::Long => "make e2e",
        }
    }

    /// Returns its profile in `.config/nextest.toml`.
    pub(super) fn profile(self) -> &'static str {
        match self {
            Self::Quick => "default",
            Self::System => "system",
            Self::Long => "long",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn label_gives_time_needs_and_group() {
        for (text, seconds, needs, group) in [
            ("needs root", None, vec![Need::Root], Group::System),
            (
                "needs root, crane and IPv6",
                None,
                vec![Need::Root, Need::Crane, Need::Ipv6],
                Group::System,
            ),
            ("long: 120 s", Some(120), vec![], Group::Long),
            (
                "long: 9 s, needs the test cluster",
                Some(9),
                vec![Need::TestCluster],
                Group::Long,
            ),
        ] {
            let label: Label = text.parse().unwrap();
            assert_eq!((label.seconds, &label.needs, label.group()), (seconds, &needs, group));
        }
    }

    #[test]
    fn test_cannot_be_ignored_for_another_reason() {
        for text in [
            "",
            "flaky",
            "long",
            "long: x s",
            "long: 5 seconds",
            "needs ",
            "needs luck",
        ] {
            assert!(text.parse::<Label>().is_err(), "{text}");
        }
    }
}
