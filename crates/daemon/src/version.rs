//! The version of this program, with the commit from which it was built.
//!
//! Each `main` passes the commit in, so that a new commit compiles only the programs again, and none of their libraries.

use std::sync::OnceLock;

const VERSION: &str = env!("CARGO_PKG_VERSION");

static WITH_COMMIT: OnceLock<String> = OnceLock::new();

/// Takes `option_env!("KUIK_COMMIT")`, which `tools/with-env` sets for the compiler.
pub fn set_commit(commit: Option<&str>) {
    if let Some(commit) = commit.filter(|commit| !commit.is_empty()) {
        WITH_COMMIT.get_or_init(|| format!("{VERSION}+{commit}"));
    }
}

/// Returns a semantic version such as `1.2.3+0a1b2c3d`, or `1.2.3` if the commit is unknown.
pub fn text() -> &'static str {
    WITH_COMMIT.get().map_or(VERSION, String::as_str)
}
