//! The wall clock that the programs of a scenario see, through libfaketime. Their monotonic clock stays right.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result};

/// The programs read the offset again after so many seconds.
const CACHE_SECONDS: u64 = 1;

/// A clock whose offset is in a file.
pub(super) struct Clock {
    file: PathBuf,
}

impl Clock {
    /// Creates a clock that is right.
    pub(super) fn create(directory: &Path) -> Result<Self> {
        let file = directory.join("clock");
        fs::write(&file, "+0\n").context("write the clock")?;
        Ok(Self { file })
    }

    /// Returns the environment variables with which a program sees this clock.
    pub(super) fn variables(&self) -> Result<Vec<(&'static str, OsString)>> {
        Ok(vec![
            ("LD_PRELOAD", library()?.into()),
            ("FAKETIME_TIMESTAMP_FILE", self.file.clone().into()),
            ("FAKETIME_CACHE_DURATION", CACHE_SECONDS.to_string().into()),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1".into()),
        ])
    }

    /// Sets the clock so many seconds ahead, and waits until running programs see that.
    pub(super) fn set(&self, offset_s: i64) -> Result<()> {
        let next = self.file.with_extension("next");
        fs::write(&next, format!("{offset_s:+}\n")).context("write the clock")?;
        fs::rename(next, &self.file).context("set the clock")?;
        sleep(Duration::from_secs(2 * CACHE_SECONDS));
        Ok(())
    }
}

/// Returns the path of libfaketime for programs with threads.
pub(super) fn library() -> Result<PathBuf> {
    let multiarch = format!("/usr/lib/{}-linux-gnu", std::env::consts::ARCH);
    let directories = [multiarch.as_str(), "/usr/lib64", "/usr/lib"].into_iter();
    let mut paths = directories.map(|directory| Path::new(directory).join("faketime/libfaketimeMT.so.1"));
    let found = paths.find(|path| path.is_file());
    found.context("libfaketime is not installed: run tools/setup chaos")
}
