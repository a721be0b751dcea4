//! The record of a scenario: every step and the output of every command, with their times.

use std::fs::File;
use std::io::Write;
use std::path::Path;

use anyhow::{Context, Result};
use tokio::time::Instant;

pub(super) struct Journal {
    seed: u64,
    began: Instant,
    file: File,
}

impl Journal {
    pub(super) fn create(seed: u64, logs: &Path) -> Result<Self> {
        Ok(Self {
            seed,
            began: Instant::now(),
            file: File::create(logs.join("scenario.log")).context("create the journal")?,
        })
    }

    pub(super) fn seconds(&self) -> u64 {
        self.began.elapsed().as_secs()
    }

    pub(super) fn note(&self, text: &str) -> Result<()> {
        let text = text.trim_end().replace('\n', "\n          ");
        writeln!(&self.file, "{:4} s  {text}", self.seconds()).context("write the journal")
    }

    /// Notes a line, and prints it too.
    pub(super) fn announce(&self, line: &str) -> Result<()> {
        println!("seed {}, {:4} s  {line}", self.seed, self.seconds());
        self.note(line)
    }
}
