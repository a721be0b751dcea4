//! The test of `cargo install --git`. It installs the last commit, so it does not see uncommitted changes.

use std::path::Path;
use std::process::Command;

use super::root::Root;
use super::{assert_demo_is_served, checkout, run};

#[test]
#[ignore = "long: 600 s, needs namespaces"]
fn cargo_installs_the_plugin_without_rocksdb_and_then_programs_that_serve_a_pull() {
    let (root, work) = (Root::start("minimal"), tempfile::tempdir().unwrap());
    let mut git = Command::new("git");
    run(git.arg("clone").arg(checkout()).arg(work.path().join("clone")));

    // RocksDB's crate runs libclang, even if the library is prebuilt.
    let mut plugin = cargo_install(&root, work.path());
    plugin.env("CXX", "false").env("LIBCLANG_PATH", "/nonexistent");
    plugin.env_remove("ROCKSDB_LIB_DIR").env_remove("ROCKSDB_STATIC");
    run(plugin.arg("kuik"));

    let help = root.run("kubectl-kuik --help");
    assert!(help.contains("Usage: kubectl kuik"), "{help}");
    let crates = run(Command::new("ls").arg(work.path().join("target/debug/build")));
    assert!(crates.lines().any(|name| name == "ring"), "{crates}");
    for unwanted in ["rocksdb", "clang-sys"] {
        assert!(!crates.contains(unwanted), "{crates}");
    }

    run(cargo_install(&root, work.path()).args(["kuik", "cache-node", "proxy"]));

    assert_demo_is_served(&root, "kuik");
}

/// Returns the command of docs/start/install.md without its packages, unoptimised, and outside any checkout.
fn cargo_install(root: &Root, work: &Path) -> Command {
    let mut cargo = Command::new("cargo");
    cargo.args(["install", "--locked", "--debug", "--git"]);
    cargo.arg(format!("file://{}/clone", work.display()));
    cargo.arg("--root").arg(root.path("/usr/local"));
    cargo.env("CARGO_TARGET_DIR", work.join("target")).current_dir(work);
    cargo.env("CARGO_INCREMENTAL", "0");
    cargo
}
