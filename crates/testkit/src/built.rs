//! Finds the programs that were built with a test.

use std::io;
use std::path::PathBuf;

/// Returns the directory in which cargo puts the programs of this test's profile, such as `target/debug`.
///
/// # Errors
/// If `kuik` has not been built.
pub fn built_programs() -> io::Result<PathBuf> {
    let test = std::env::current_exe()?;
    let directory = test.ancestors().find(|directory| directory.join("kuik").is_file());
    let missing = || io::Error::other("kuik is not built: run `make test`, which builds it");
    directory.map(PathBuf::from).ok_or_else(missing)
}
