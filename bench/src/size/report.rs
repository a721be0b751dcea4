//! The figures of a small and a large cache, side by side.

use std::fmt;

use serde::Serialize;

/// The results of the benchmark.
#[derive(Debug, Serialize)]
pub(crate) struct Figures {
    /// Number of tags in the small cache, and in the large one.
    pub(super) tags: [u32; 2],
    pub(super) rows: Vec<Row>,
}

/// One measurement of both caches.
#[derive(Debug, Serialize)]
pub(super) struct Row {
    name: &'static str,
    small: f64,
    large: f64,
    target: Option<Target>,
}

/// The most that a figure of the large cache should be.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Target {
    Value(f64),
    /// A multiple of the small cache's figure.
    Ratio(f64),
}

impl Figures {
    /// Adds a row, and prints it as progress.
    pub(super) fn add(&mut self, name: &'static str, [small, large]: [f64; 2], target: Option<Target>) {
        let row = Row {
            name,
            small,
            large,
            target,
        };
        eprintln!("{row}");
        self.rows.push(row);
    }
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [small, large] = self.tags;
        writeln!(f, "{:<52}{small:>10}{large:>10}{:>8}", "tags", "ratio")?;
        self.rows.iter().try_for_each(|row| writeln!(f, "{row}"))
    }
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            name,
            small,
            large,
            target,
        } = *self;
        let ratio = large / small;
        write!(f, "{name:<52}{small:>10.2}{large:>10.2}{ratio:>8.2}")?;
        let verdict = |is_met| if is_met { "met" } else { "MISSED" };
        match target {
            Some(Target::Value(max)) => write!(f, "  at most {max}: {}", verdict(large <= max)),
            Some(Target::Ratio(max)) => write!(f, "  at most {max} times: {}", verdict(ratio <= max)),
            None => Ok(()),
        }
    }
}
