//! Tests that skopeo can read the image and that its programs run in it.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use super::platform::Architecture;
use super::programs::NAMES;

#[test]
#[ignore = "long: 20 s"]
fn image_is_reproducible_and_valid() {
    let programs = built_programs();
    let work = tempfile::tempdir().unwrap();
    let layouts = ["first", "second"].map(|name| build(&programs, &work.path().join(name)));
    let [first, second] = layouts.each_ref().map(|layout| index(layout));
    assert_eq!(first, second, "the same programs gave another image");
    assert_eq!(first["manifests"][0]["platform"]["os"], "linux");
    for layout in &layouts {
        assert_copied_by_skopeo(layout);
    }
    let root = work.path().join("root");
    unpack(&layouts[0], &root);
    assert_owned(&root);
}

#[test]
#[ignore = "long: 20 s, needs root"]
fn programs_run_in_the_image() {
    let work = tempfile::tempdir().unwrap();
    let root = work.path().join("root");
    unpack(&build(&built_programs(), &work.path().join("image")), &root);
    for name in NAMES {
        assert_runs(&root, name);
    }
}

#[test]
fn directory_with_other_files_is_not_replaced() {
    let work = tempfile::tempdir().unwrap();
    std::fs::write(work.path().join("notes.txt"), "text").unwrap();
    let error = super::blobs::Blobs::create(work.path()).unwrap_err();
    assert!(error.to_string().contains("not empty"), "{error}");
    assert!(work.path().join("notes.txt").exists());
}

/// Returns the directory of the programs that were built with this test.
fn built_programs() -> PathBuf {
    let test = std::env::current_exe().unwrap();
    let directory = test.ancestors().find(|directory| directory.join("kuik").is_file());
    directory.unwrap().to_owned()
}

fn build(programs: &Path, output: &Path) -> PathBuf {
    let programs = format!("{}={}", Architecture::native().unwrap(), programs.display());
    let words = [
        "--tag",
        "kuik.test/kuik:1",
        "--compression",
        "fast",
        "--programs",
        &programs,
    ];
    let words = [&words[..], &["--output", output.to_str().unwrap()]].concat();
    super::run(&words).unwrap();
    output.to_owned()
}

fn index(layout: &Path) -> Value {
    serde_json::from_slice(&std::fs::read(layout.join("index.json")).unwrap()).unwrap()
}

fn document(layout: &Path, descriptor: &Value) -> Value {
    serde_json::from_slice(&std::fs::read(blob(layout, descriptor)).unwrap()).unwrap()
}

fn blob(layout: &Path, descriptor: &Value) -> PathBuf {
    let digest = descriptor["digest"].as_str().unwrap();
    layout.join("blobs").join(digest.replace(':', "/"))
}

/// Copies the image with skopeo, which checks all digests and sizes, and checks its configuration.
fn assert_copied_by_skopeo(layout: &Path) {
    let source = format!("oci:{}:kuik.test/kuik:1", layout.display());
    let copy = tempfile::tempdir().unwrap();
    let target = format!("dir:{}", copy.path().display());
    succeed(Command::new("skopeo").args(["--insecure-policy", "copy", "--quiet", &source, &target]));
    let config = succeed(Command::new("skopeo").args(["inspect", "--config", &source]));
    let config: Value = serde_json::from_str(&config).unwrap();
    assert_eq!(config["config"]["User"], "65532:65532");
    assert_eq!(config["architecture"], Architecture::native().unwrap().name());
    assert_eq!(config["rootfs"]["diff_ids"].as_array().unwrap().len(), 2);
}

fn unpack(layout: &Path, root: &Path) {
    let manifest = document(layout, &index(layout)["manifests"][0]);
    std::fs::create_dir(root).unwrap();
    for layer in manifest["layers"].as_array().unwrap() {
        let archive = blob(layout, layer);
        succeed(Command::new("tar").arg("-C").arg(root).arg("-xpzf").arg(archive));
    }
}

fn assert_owned(root: &Path) {
    assert!(
        std::fs::read_to_string(root.join("etc/passwd"))
            .unwrap()
            .contains("nonroot:x:65532")
    );
    let bundle = std::fs::read_to_string(root.join("etc/ssl/certs/ca-certificates.crt")).unwrap();
    assert!(bundle.matches("BEGIN CERTIFICATE").count() > 100);
    assert_eq!(std::fs::metadata(root.join("tmp")).unwrap().mode() & 0o7777, 0o1777);
    assert!(root.join("usr/share/doc/libc6/copyright").is_file());
}

fn assert_runs(root: &Path, name: &str) {
    let version = succeed(
        Command::new("/usr/sbin/chroot")
            .arg("--userspec=65532:65532")
            .arg(root)
            .args([name, "--version"]),
    );
    assert!(version.contains(env!("CARGO_PKG_VERSION")), "{name}: {version}");
}

/// Runs a command until it exits and returns its output.
fn succeed(command: &mut Command) -> String {
    let output = command.output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {stderr}");
    String::from_utf8(output.stdout).unwrap()
}
