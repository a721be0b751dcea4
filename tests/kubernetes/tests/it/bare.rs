//! Tests of the cluster without kuik.

use std::time::Duration;

use anyhow::{Context, Result};
use kubernetes_e2e::{Deployment, Fixture, Infrastructure, Source};

/// Timeout for pods that pull directly from the source registry, on a busy machine.
const RUNNING: Duration = Duration::from_secs(120);

#[test]
#[ignore = "needs the test cluster"]
fn cluster_runs_pods_on_both_versions_of_containerd() {
    let fixture = Fixture::bare_own();
    let image = fixture.must(fixture.infra().publish(Source::Public, "bare:1"));
    fixture.must(fixture.cluster().apply(&Deployment::new("bare", &image, 3).manifest()));
    fixture.must(
        fixture
            .cluster()
            .wait_for(&["deployment", "bare"], "available", RUNNING, |deployment| {
                deployment["status"]["readyReplicas"] == 3
            }),
    );
    let nodes = fixture.must(fixture.cluster().list(&["nodes"]));
    let runtime = |node: &serde_json::Value| node["status"]["nodeInfo"]["containerRuntimeVersion"].to_string();
    for version in [
        fixture.must(containerd_of_this_machine(fixture.infra())),
        "2.".to_owned(),
    ] {
        let runs = |node| runtime(node).contains(&format!("//{version}"));
        assert!(nodes.iter().any(runs), "{version}: {nodes:?}");
    }
    fixture.must(fixture.cluster().kubectl(&["delete", "deployment", "bare"]));
}

/// Returns the version of this machine's containerd, in the form that the kubelet reports.
fn containerd_of_this_machine(infra: &Infrastructure) -> Result<String> {
    let output = infra.exec("n2", &["/usr/bin/containerd", "--version"])?;
    let version = output.split_whitespace().nth(2);
    let version = version.with_context(|| format!("no version in {output}"))?;
    let digits = version.trim_start_matches('v').chars();
    Ok(digits.take_while(|c| c.is_ascii_digit() || *c == '.').collect())
}
