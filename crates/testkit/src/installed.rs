//! Finds what `tools/setup` has installed.

use std::path::PathBuf;

/// Returns the path in a variable of `tools/with-env`, such as `KUIK_HELM3`.
///
/// # Panics
/// Panics if the path does not exist. A test that calls this names its requirement in `#[ignore = "needs ..."]`, so that
/// the test runner skips it on such a machine.
#[track_caller]
pub fn installed(variable: &str) -> PathBuf {
    let path = std::env::var_os(variable).map(PathBuf::from);
    match path.filter(|path| path.exists()) {
        Some(path) => path,
        None => panic!("{variable} is not installed: run the test with `make test-system ARGS=NAME`"),
    }
}
