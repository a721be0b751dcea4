//! The parts that the reports of all benchmarks are made of: tables, and targets with their results.

use std::fmt;

/// A performance target: a figure and its limit.
pub(crate) struct Target {
    text: &'static str,
    value: f64,
    bound: f64,
    /// Whether the limit is a minimum.
    at_least: bool,
}

pub(crate) fn table<const N: usize>(
    f: &mut fmt::Formatter<'_>,
    name: &str,
    titles: [&str; N],
    mut rows: impl Iterator<Item = (&'static str, [f64; N])>,
) -> fmt::Result {
    writeln!(f, "\n{name:<20}{}", titles.map(|title| format!("{title:>13}")).concat())?;
    rows.try_for_each(|(name, values)| {
        writeln!(f, "{name:<20}{}", values.map(|value| format!("{value:>13.2}")).concat())
    })
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let met = if self.at_least {
            self.value >= self.bound
        } else {
            self.value <= self.bound
        };
        let sign = if self.at_least { ">=" } else { "<=" };
        let verdict = if met { "met" } else { "MISSED" };
        writeln!(
            f,
            "{:<56}{:>8.2}  (target {sign} {:.2}: {verdict})",
            self.text, self.value, self.bound
        )
    }
}

/// Returns a target with a maximum.
pub(crate) fn at_most(text: &'static str, value: f64, bound: f64) -> Target {
    Target {
        text,
        value,
        bound,
        at_least: false,
    }
}

/// Returns a target with a minimum.
pub(crate) fn at_least(text: &'static str, value: f64, bound: f64) -> Target {
    Target {
        text,
        value,
        bound,
        at_least: true,
    }
}
