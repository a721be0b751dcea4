//! Tests that all objects are valid for Kubernetes 1.24 to 1.37 and have no unknown fields.

use std::path::{Path, PathBuf};
use std::process::Command;

use testkit::installed;

use super::chart;
use super::helm::{Chart, helms, scenarios};

const MINORS: std::ops::RangeInclusive<u32> = 24..=37;
/// The last version in the older set of schemas; the newer set starts before it.
const OLD_SCHEMAS_UNTIL: u32 = 30;

/// Validates files against the schemas of Kubernetes 1.`minor` and returns the errors. There are no schemas for other
/// CRDs (monitors, cert-manager).
fn validate(schemas: &Path, minor: u32, files: &[PathBuf]) -> String {
    let mut command = Command::new("python3");
    command
        .env("PYTHONPATH", schemas)
        .args(["-m", "kubernetes_validate", "--strict", "--no-warn", "--quiet"]);
    let output = command
        .args(["-k", &format!("1.{minor}")])
        .args(files)
        .output()
        .expect("python3 starts");
    let errors = format!(
        "{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
    assert_eq!(output.status.success(), !errors.contains("ERROR"), "{errors}");
    errors
}

fn render_all(minor: u32, scenarios: &[&Path], into: &Path) -> Vec<PathBuf> {
    let render = |scenario: &&Path| {
        let chart = chart()
            .kubernetes(&format!("1.{minor}.0"))
            .file(&scenario.display().to_string());
        let path = into.join(format!("{minor}-{}", scenario.file_name().unwrap().to_string_lossy()));
        std::fs::write(
            &path,
            chart
                .text()
                .unwrap_or_else(|error| panic!("{scenario:?} for 1.{minor}: {error}")),
        )
        .expect("write");
        path
    };
    scenarios.iter().map(render).collect()
}

#[test]
#[ignore = "long: 40 s, needs Helm"]
fn objects_are_valid_for_all_versions_of_kubernetes() {
    let (old, new) = (installed("KUIK_SCHEMAS_OLD"), installed("KUIK_SCHEMAS_NEW"));
    let directory = tempfile::tempdir().expect("directory");
    let all = scenarios();
    for minor in MINORS {
        // Two values files cover everything that depends on the version. The oldest and newest version get all files.
        let is_tested = |path: &&Path| {
            minor == *MINORS.start()
                || minor == *MINORS.end()
                || path.ends_with("all-values.yaml")
                || path.ends_with("values.yaml")
        };
        let scenarios: Vec<&Path> = all.iter().map(PathBuf::as_path).filter(is_tested).collect();
        let files = render_all(minor, &scenarios, directory.path());
        assert!(files.len() >= 2, "{files:?}");
        let schemas = if minor <= OLD_SCHEMAS_UNTIL { &old } else { &new };
        let errors = validate(schemas, minor, &files);
        assert!(errors.trim().is_empty(), "1.{minor}: {errors}");
    }
}

#[test]
#[ignore = "needs Helm"]
fn validation_finds_an_unknown_field() {
    let (new, chart) = (installed("KUIK_SCHEMAS_NEW"), chart());
    let directory = tempfile::tempdir().expect("directory");
    let file = directory.path().join("wrong.yaml");
    std::fs::write(
        &file,
        chart
            .text()
            .expect("renders")
            .replace("podManagementPolicy:", "podManagement:"),
    )
    .expect("write");
    assert!(validate(&new, 34, &[file]).contains("podManagement"));
}

#[test]
#[ignore = "needs Helm"]
fn helm_3_and_helm_4_render_the_same() {
    let [three, four] = &helms();
    for scenario in scenarios() {
        // The two versions sort objects of one kind differently.
        let render = |helm: &PathBuf| {
            let mut objects = Chart::by(helm.clone()).file(&scenario.display().to_string()).render().0;
            objects.sort_by_key(|object| {
                (
                    object["kind"].to_string(),
                    object["metadata"]["namespace"].to_string(),
                    object["metadata"]["name"].to_string(),
                )
            });
            objects
        };
        let (by_three, by_four) = (render(three), render(four));
        assert_eq!(by_three.len(), by_four.len(), "{}", scenario.display());
        let differing = by_three.iter().zip(&by_four).find(|(one, other)| one != other);
        assert!(differing.is_none(), "{}: {differing:#?}", scenario.display());
    }
}

#[test]
#[ignore = "needs Helm"]
fn too_old_version_of_kubernetes_is_refused() {
    let chart = chart();
    let error = chart.kubernetes("1.23.17").text().unwrap_err();
    assert!(error.contains("kubeVersion") && error.contains("1.24"), "{error}");
}
