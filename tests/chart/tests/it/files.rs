//! Finds and reads the files of the chart and of the workspace.

use std::path::PathBuf;

/// Read at run time: checkouts share build results, so this test may have been built in another one.
pub(super) fn workspace_root() -> PathBuf {
    let package = PathBuf::from(std::env::var_os("CARGO_MANIFEST_DIR").expect("cargo runs the test"));
    package.ancestors().nth(2).unwrap().to_owned()
}

/// Returns the directory of the chart.
pub(super) fn directory() -> PathBuf {
    workspace_root().join("charts/kube-image-keeper")
}

/// Reads a file of the chart.
pub(super) fn read(name: &str) -> String {
    std::fs::read_to_string(directory().join(name)).expect(name)
}
