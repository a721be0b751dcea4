//! The results, as a table with medians and targets, and as JSON with every round.

use std::fmt;

use serde::Serialize;

use crate::output::{Target, at_least, at_most};
use crate::rate::Rate;
use crate::statistics::median;

/// The longest time without a commit.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Gap {
    pub(crate) milliseconds: f64,
    /// The same before the leader was lost. It shows how steady the machine is.
    pub(crate) before_milliseconds: f64,
}

/// The results of one round, or their medians.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Round {
    pub(crate) one_writer: Rate,
    pub(crate) many_writers: Rate,
    /// When the leader is killed.
    pub(crate) killed: Gap,
    /// When leadership moves as planned.
    pub(crate) moved: Gap,
}

/// The results of one system.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct SystemFigures {
    median: Round,
    rounds: Vec<Round>,
}

impl SystemFigures {
    pub(crate) fn new(rounds: Vec<Round>) -> Self {
        let rate = |of: fn(&Round) -> Rate| Rate::median(&rounds.iter().map(of).collect::<Vec<_>>());
        let milliseconds = |of: fn(&Round) -> f64| median(&rounds.iter().map(of).collect::<Vec<_>>());
        let median = Round {
            one_writer: rate(|round| round.one_writer),
            many_writers: rate(|round| round.many_writers),
            killed: Gap {
                milliseconds: milliseconds(|round| round.killed.milliseconds),
                before_milliseconds: milliseconds(|round| round.killed.before_milliseconds),
            },
            moved: Gap {
                milliseconds: milliseconds(|round| round.moved.milliseconds),
                before_milliseconds: milliseconds(|round| round.moved.before_milliseconds),
            },
        };
        Self { median, rounds }
    }
}

/// The results of a run.
#[derive(Debug, Serialize)]
pub(crate) struct Figures {
    pub(crate) kuik: SystemFigures,
    pub(crate) etcd: SystemFigures,
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "\n{:<8}{:^30}{:^30}{:^30}",
            "", "1 writer", "64 writers", "longest gap, ms"
        )?;
        writeln!(
            f,
            "{:<8}{:>10}{:>10}{:>10}{:>10}{:>10}{:>10}{:>10}{:>10}{:>10}",
            "median", "writes/s", "p50 ms", "p99 ms", "writes/s", "p50 ms", "p99 ms", "steady", "killed", "moved"
        )?;
        for (
            name,
            Round {
                one_writer,
                many_writers,
                killed,
                moved,
            },
        ) in [("kuik", &self.kuik.median), ("etcd", &self.etcd.median)]
        {
            write!(f, "{name:<8}")?;
            for rate in [one_writer, many_writers] {
                let (p50, p99) = (rate.p50_milliseconds, rate.p99_milliseconds);
                write!(f, "{:>10.0}{p50:>10.2}{p99:>10.2}", rate.requests_per_second)?;
            }
            let steady = killed.before_milliseconds.max(moved.before_milliseconds);
            writeln!(
                f,
                "{steady:>10.0}{:>10.0}{:>10.0}",
                killed.milliseconds, moved.milliseconds
            )?;
        }
        writeln!(f)?;
        targets(&self.kuik.median, &self.etcd.median)
            .iter()
            .try_for_each(|target| write!(f, "{target}"))
    }
}

fn targets(kuik: &Round, etcd: &Round) -> [Target; 4] {
    let ratio = |rate: fn(&Round) -> Rate| rate(kuik).requests_per_second / rate(etcd).requests_per_second;
    [
        at_least("1 writer: writes/s / etcd", ratio(|round| round.one_writer), 1.0),
        at_least("64 writers: writes/s / etcd", ratio(|round| round.many_writers), 1.0),
        at_most(
            "leader killed: time without commits / etcd",
            kuik.killed.milliseconds / etcd.killed.milliseconds,
            1.0,
        ),
        at_most(
            "leader moved: seconds without commits",
            kuik.moved.milliseconds / 1000.0,
            0.2,
        ),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn round(factor: f64) -> Round {
        let rate = Rate {
            requests_per_second: 1000.0 * factor,
            p50_milliseconds: 1.0 / factor,
            p99_milliseconds: 2.0 / factor,
        };
        let gap = Gap {
            milliseconds: 150.0 / factor,
            before_milliseconds: 10.0,
        };
        Round {
            one_writer: rate,
            many_writers: rate,
            killed: gap,
            moved: gap,
        }
    }

    #[test]
    fn kuik_is_compared_with_etcd_by_medians() {
        let figures = |kuik: [f64; 3]| Figures {
            kuik: SystemFigures::new(kuik.map(round).to_vec()),
            etcd: SystemFigures::new(vec![round(1.0)]),
        };
        let (faster, slower) = (
            figures([0.1, 2.0, 2.0]).to_string(),
            figures([0.5, 0.5, 9.0]).to_string(),
        );
        assert_eq!(faster.matches(": met)").count(), 4, "{faster}");
        assert_eq!(slower.matches(": MISSED)").count(), 4, "{slower}");
    }
}
