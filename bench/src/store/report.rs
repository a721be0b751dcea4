//! The results, as a table with medians and targets, and as JSON with every round.

use std::fmt;

use serde::Serialize;

use crate::output::{at_least, at_most};
use crate::statistics::median;
use crate::transfer::Transfer;

/// The transfers of one layer.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Round {
    pub(super) file_write: Transfer,
    pub(super) file_read: Transfer,
    pub(super) kuik_upload: Transfer,
    pub(super) kuik_read: Transfer,
    /// The read after that, from the node's disk.
    pub(super) kuik_read_again: Transfer,
    pub(super) distribution_upload: Transfer,
    pub(super) distribution_read: Transfer,
}

/// The results of a run.
#[derive(Debug, Serialize)]
pub(crate) struct Figures {
    pub(super) idle_mebibytes: f64,
    pub(super) rounds: Vec<Round>,
    /// The upload of the large layer, and its read from the store.
    pub(super) large: Option<[Transfer; 2]>,
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "\n{:<34}{:>8}{:>10}", "median", "MB/s", "peak MiB")?;
        let mut row = |name: &str, of: fn(&Round) -> Transfer| {
            let (rates, peaks): (Vec<_>, Vec<_>) = self
                .rounds
                .iter()
                .map(of)
                .map(|one| (one.megabytes_per_second, one.peak_mebibytes))
                .unzip();
            writeln!(f, "{name:<34}{:>8.0}{:>10.0}", median(&rates), median(&peaks)).map(|()| median(&rates))
        };
        row("file: write and sync", |round| round.file_write)?;
        row("file: read", |round| round.file_read)?;
        let upload = row("kuik: into the store", |round| round.kuik_upload)?
            / row("distribution: into the store", |round| round.distribution_upload)?;
        let read = row("kuik: from the store", |round| round.kuik_read)?;
        let read_again = row("kuik: again, from its disk", |round| round.kuik_read_again)?;
        let their_read = row("distribution: from the store", |round| round.distribution_read)?;
        let mut targets = vec![
            at_least("upload / distribution", upload, 1.0),
            at_least("first read / distribution", read / their_read, 1.0),
            at_least("later reads / distribution", read_again / their_read, 1.0),
        ];
        if let Some(large) = self.large {
            for (name, one) in ["large layer: into the store", "large layer: from the store"]
                .iter()
                .zip(large)
            {
                writeln!(
                    f,
                    "{name:<34}{:>8.0}{:>10.0}",
                    one.megabytes_per_second, one.peak_mebibytes
                )?;
            }
            let peak = large[0].peak_mebibytes.max(large[1].peak_mebibytes);
            targets.push(at_most("large layer: MiB above idle", peak - self.idle_mebibytes, 64.0));
        }
        writeln!(f, "{:<42}{:>10.0}\n", "kuik: idle", self.idle_mebibytes)?;
        targets.iter().try_for_each(|target| write!(f, "{target}"))
    }
}
