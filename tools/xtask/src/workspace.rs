//! Finds the root of the workspace.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;

/// Returns the directory of the workspace's `Cargo.toml`.
///
/// Read at run time: checkouts share build results, so this program may have been built in another one.
pub(crate) fn workspace_root() -> &'static Path {
    static ROOT: OnceLock<PathBuf> = OnceLock::new();
    ROOT.get_or_init(|| {
        let crate_dir = std::env::var_os("CARGO_MANIFEST_DIR").map(PathBuf::from);
        let root = crate_dir.and_then(|dir| dir.ancestors().nth(2).map(Path::to_owned));
        root.unwrap_or_else(|| PathBuf::from("."))
    })
}
